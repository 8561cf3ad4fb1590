//! A job that runs once, as a state machine with the interface of [`Session`].
//!
//! ```text
//!        ┌──────────────────────────────────────────────────┐
//!        ▼                                                  │ the key is free
//!   Attempting ──▶ Prolonging ──▶ Working ──▶ Marking       │
//!        │             │ Abandoning                         │
//!        └─────────────┴──▶ Pausing ◀──▶ Reading ──▶ Queued ┘
//!                                           └──▶ Ended
//! ```
//!
//! [`Contest`] decides what follows a failed attempt, and [`Marking`](super::mark::Marking) how the
//! mark is stored. A job turns their decisions into the timers, events and [queries](Query) of one
//! lock, so that a driver needs no loop besides the one that runs its sessions.

mod mark;
mod query;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::mem;
use core::ops::{Deref, DerefMut};
use core::time::Duration;

use self::mark::{Finish, Mark};
pub use self::query::{Query, QueryKind};
use super::Failure;
use super::mark::MarkEnd;
use super::once::{self, Contest, LAST_EXTENSION, Obstacle, PAUSE, Step, Terms, Verdict};
use crate::command::{Command, Kind};
use crate::config::Config;
use crate::event::{Cause, Event, Loss, Released, WrongPhase};
use crate::inspection::Sighting;
use crate::lease::Lease;
use crate::load::SlotUse;
use crate::node_list::NodeList;
use crate::quorum::{NodeId, NodeSet, Tally};
use crate::session::Session;
use crate::session::responses::{Response, Responses};
use crate::settings::{MAX_REQUESTS, WAIT};
use crate::time::{Instant, nanos};

/// A session that may [compete](Self::compete) for a run of a job. Any other session passes
/// through unchanged, so one loop drives both.
///
/// The application sees a job as one acquire. [`Event::Granted`] means that it has won, and holds
/// the full lock. [`Event::Failed`] means that it must not work, and the [`verdict`](Self::verdict)
/// says whether that is an error. After the work, it [finishes](Self::finish) or releases the job.
pub struct Job<E> {
    session: Session<E>,
    run: Option<Box<Run<E>>>,
}

struct Run<E> {
    /// Always [`Self::advance`]. With a direct call, the linker would keep the contest and the mark
    /// in programs that run no job, and a Worker's size is limited.
    advance: fn(&mut Self, &mut Session<E>),
    /// The winner's configuration.
    config: Config,
    terms: Terms,
    contest: Contest,
    phase: Phase<E>,
    /// When the phase acts next, or `Instant::MAX`.
    timer: Instant,
    /// Why the latest attempt has failed.
    failure: (Cause, Tally),
    /// The client's node list, as of the latest read.
    list: NodeList,
    /// The command budget of the first attempt.
    max_commands: u32,
    reads: u32,
    /// The nodes whose latest read has failed.
    unreadable: NodeSet,
    verdict: Option<Verdict>,
    event: Option<Event>,
    queries: VecDeque<Query>,
}

enum Phase<E> {
    /// The session acquires a claim.
    Attempting,
    /// The session extends its claim to the full ttl. The timer repeats a failed extension.
    Prolonging,
    /// The session releases a claim that it could not extend. These are the responses to that
    /// extension, and the nodes that have denied it, which explain the failure.
    Abandoning(Box<Responses<E>>, NodeSet),
    /// The timer reads these nodes.
    Pausing(NodeSet),
    /// These nodes have yet to reply to the latest read.
    Reading(NodeSet),
    /// The timer starts an attempt, which needs a slot.
    Queued,
    /// The driver has handled that timer.
    Admitted,
    /// The application has the lock. Once it has finished, its release stores the mark.
    Working(Option<Finish>),
    Marking(Mark),
    /// The application has its result, and no lock. The session may still clean up.
    Ended,
}

impl<E> Job<E> {
    /// Makes the next acquire of this new session compete for a run. The call began at `since`.
    ///
    /// The session's configuration must have the [full ttl](once::lock_ttl), and must not wait.
    pub fn compete(&mut self, since: Instant, terms: Terms) {
        let config = once::winner(*self.session.config(), terms.keep, terms.is_metered);
        let max_commands = self.session.max_commands();
        let contest = Contest::new(since, config.quorum(), &terms);
        self.session.restart(once::claim(config), budget(max_commands, &contest));

        self.run = Some(Box::new(Run {
            advance: Run::advance,
            config,
            terms,
            contest,
            phase: Phase::Attempting,
            timer: Instant::MAX,
            failure: (Cause::Cancelled, Tally::default()),
            list: NodeList::unchecked(config.quorum()),
            max_commands,
            reads: 0,
            unreadable: NodeSet::EMPTY,
            verdict: None,
            event: None,
            queries: VecDeque::new(),
        }));
    }

    /// Records that the work is done. The next [`release`](Self::release) then replaces the lock
    /// with the mark, which lasts for `keep`, and ends with [`Event::Released`].
    ///
    /// `outlives_caller` means that the platform lets commands finish after the call has returned,
    /// as `waitUntil` does. Otherwise the event waits briefly for the slower nodes: the process may
    /// exit next, and the mark has to survive the failure of a node.
    pub fn finish(&mut self, keep: Duration, outlives_caller: bool) {
        if let Some(Run { phase: Phase::Working(finish), .. }) = self.run.as_deref_mut() {
            let patience = if outlives_caller { Duration::ZERO } else { PAUSE };
            *finish = Some(Finish { keep, patience });
        }
    }

    /// As [`Session::release`].
    pub fn release(&mut self, now: Instant) -> Result<(), WrongPhase> {
        let Some(run) = &mut self.run else { return self.session.release(now) };
        match run.phase {
            Phase::Attempting | Phase::Working(None) => self.session.release(now),
            Phase::Working(Some(finish)) => {
                let on_probation = self.session.on_probation();
                let Some(lease) = self.session.hand_over(now) else {
                    return self.session.release(now);
                };

                let mark =
                    Mark::new(now, &run.config, run.terms.is_http, &lease, finish, on_probation);
                run.phase = Phase::Marking(mark);
                *self.session.responses_mut() = Responses::untimed();
                Ok(())
            }
            Phase::Prolonging
            | Phase::Abandoning(..)
            | Phase::Pausing(_)
            | Phase::Reading(_)
            | Phase::Queued
            | Phase::Admitted => {
                let _nothing_held = self.session.release(now);
                run.end(Cause::Cancelled, None);
                Ok(())
            }
            Phase::Marking(_) | Phase::Ended => Err(WrongPhase::Idle),
        }
    }

    /// Stops retrying the mark, for example because the client is gone.
    pub fn stop_marking(&mut self) {
        if let Some(Run { phase: Phase::Marking(mark), .. }) = self.run.as_deref_mut() {
            mark.stop();
        }
    }

    /// As [`Session::handle_timeout`]. Only this input starts a further attempt, so that a driver
    /// can apply backpressure by delaying it.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.session.handle_timeout(now);
        if let Some(run) = &mut self.run
            && matches!(run.phase, Phase::Queued)
            && now >= run.timer
        {
            run.phase = Phase::Admitted;
        }
    }

    /// Returns `true` if a heartbeat or a read is due. Where requests are scarce, the driver then
    /// [hastens](Self::hasten) the other jobs whose commands can share that request.
    #[must_use]
    pub fn is_request_due(&self, now: Instant) -> bool {
        match self.run.as_deref() {
            Some(Run { phase: Phase::Pausing(_), timer, .. }) => now >= *timer,
            Some(Run { phase: Phase::Working(_), .. }) => self.session.is_renewal_due(now),
            Some(_) | None => false,
        }
    }

    /// Sends a heartbeat or a read that is due soon. Jobs that share one request stay in step.
    pub fn hasten(&mut self, now: Instant) {
        match self.run.as_deref_mut() {
            Some(Run { phase: Phase::Pausing(_), timer, .. })
                if *timer <= now.saturating_add(PAUSE) =>
            {
                *timer = now;
            }
            Some(Run { phase: Phase::Working(_), .. }) => self.session.hasten_renewal(now),
            Some(_) | None => return,
        }
        self.session.handle_timeout(now);
    }

    /// Handles a node's result of [`QueryKind::Read`]. Returns `true` if the results of the other
    /// nodes are not needed.
    pub fn handle_sighting(
        &mut self,
        now: Instant,
        list: &NodeList,
        (read, node): (u32, NodeId),
        result: Result<Sighting, E>,
    ) -> bool {
        self.session.handle_timeout(now);
        let Some(run) = self.run.as_deref_mut().filter(|run| run.reads == read) else {
            return true;
        };
        let Phase::Reading(awaited) = &mut run.phase else { return true };

        run.list = *list;
        awaited.remove(node);
        match result {
            Ok(_) => run.unreadable.remove(node),
            Err(_) => run.unreadable.insert(node),
        }
        if result.as_ref().is_ok_and(|seen| run.contest.handle_sighting(now, node, seen)) {
            *awaited = NodeSet::EMPTY;
        }

        // If another client has the lock, only the reads can explain a later outage.
        if let (Cause::Contended { .. }, _) = run.failure {
            let responses = self.session.responses_mut();
            match result {
                Err(error) => responses.set(node, Response::Failed(error)),
                Ok(seen) if matches!(responses.latest(node, now), Response::Failed(_)) => {
                    responses.set(node, Response::Rejected { remaining: seen.key.remaining });
                }
                Ok(_) => {}
            }
        }
        awaited.is_empty()
    }

    /// Handles a node's result of [`QueryKind::Mark`]: whether it has the mark.
    pub fn handle_mark(&mut self, now: Instant, node: NodeId, result: Result<bool, E>) {
        self.session.handle_timeout(now);
        let Some(Run { phase: Phase::Marking(mark), .. }) = self.run.as_deref_mut() else { return };

        mark.handle_result(node, result.as_ref().ok().copied());
        let response = match result {
            Ok(true) => Response::Accepted,
            Ok(false) => Response::Rejected { remaining: None },
            Err(error) => Response::Failed(error),
        };
        self.session.responses_mut().set(node, response);
    }

    /// As [`Session::poll_command`].
    pub fn poll_command(&mut self) -> Option<Command> {
        let mut command = self.session.poll_command();
        if self.run.is_none() {
            return command;
        }
        if command.is_none() {
            self.advance();
            command = self.session.poll_command();
        }

        if let (Some(Command { id, .. }), Some(Phase::Prolonging)) = (&mut command, self.phase()) {
            id.extends_claim = id.kind == Kind::Extend;
        }
        command
    }

    /// Returns the next query to send. Drain the queries after the commands.
    pub fn poll_query(&mut self) -> Option<Query> {
        self.run.as_mut()?.queries.pop_front()
    }

    /// As [`Session::poll_event`]. A failed attempt that does not end the call is reported as
    /// [`Event::Retrying`], whether or not another attempt follows.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.advance();
        let Some(run) = &mut self.run else { return self.session.poll_event() };
        let is_working = matches!(run.phase, Phase::Working(_));
        run.event.take().or_else(|| if is_working { self.session.poll_event() } else { None })
    }

    /// As [`Session::poll_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let of_session = self.session.poll_timeout();
        let Some(run) = &self.run else { return of_session };
        let at = if run.event.is_some() { self.session.now() } else { run.timer };
        Some(of_session.unwrap_or(at).min(at)).filter(|at| *at < Instant::MAX)
    }

    /// Returns what a job has found out that ends with [`Event::Failed`]. With `None`, it has
    /// failed as a lock does.
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        self.run.as_ref()?.verdict
    }

    /// Returns how long a further attempt may wait for a slot, or `None` if this is no job. After
    /// that time, the nodes may have forgotten a run that began after the latest read.
    #[must_use]
    pub fn max_queued(&self) -> Option<Duration> {
        self.run.as_ref().map(|run| run.max_queued())
    }

    /// Returns `true` once the job's release has begun to store its mark.
    #[must_use]
    pub fn is_marking(&self) -> bool {
        matches!(self.phase(), Some(Phase::Marking(_)))
    }

    /// As [`Session::lease`]. A claim does not count.
    #[must_use]
    pub fn lease(&self) -> Option<Lease> {
        self.session.lease().filter(|_| self.is_of_application())
    }

    /// As [`Session::loss`].
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        self.session.loss().filter(|_| self.is_of_application())
    }

    /// As [`Session::was_lost_before_release`].
    #[must_use]
    pub fn was_lost_before_release(&self) -> bool {
        match self.phase() {
            Some(Phase::Marking(mark)) => mark.end == Some(MarkEnd::Lost),
            _ => self.session.was_lost_before_release(),
        }
    }

    /// As [`Session::is_waiting`].
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.session.is_waiting() || matches!(self.phase(), Some(Phase::Queued))
    }

    /// Returns until when a retry may be queued for a slot.
    pub(crate) fn wait_deadline(&self) -> Instant {
        match self.run.as_deref() {
            Some(run @ Run { phase: Phase::Queued, .. }) => {
                run.timer.saturating_add(run.max_queued())
            }
            _ => self.session.wait_deadline(),
        }
    }

    /// As [`Session::slot_use`].
    #[must_use]
    pub fn slot_use(&self) -> SlotUse {
        let is_prolonging = matches!(self.phase(), Some(Phase::Prolonging));
        if is_prolonging { SlotUse::Replied } else { self.session.slot_use() }
    }

    /// As [`Session::has_spent_budget`].
    #[must_use]
    pub fn has_spent_budget(&self) -> bool {
        let of_run = |run: &Run<E>| run.contest.spent_requests() == MAX_REQUESTS;
        self.run.as_deref().map_or_else(|| self.session.has_spent_budget(), of_run)
    }

    /// As [`Session::is_quiet`]. The mark may still be retried.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.session.is_quiet() && self.is_settled(|mark| mark.is_reported)
    }

    /// As [`Session::is_over`].
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.session.is_over() && self.is_settled(Mark::is_over)
    }

    /// Returns `true` if only the session has work left.
    fn is_settled(&self, of_mark: fn(&Mark) -> bool) -> bool {
        match self.phase() {
            None | Some(Phase::Attempting | Phase::Working(_) | Phase::Ended) => true,
            Some(Phase::Marking(mark)) => of_mark(mark),
            Some(_) => false,
        }
    }

    fn is_of_application(&self) -> bool {
        matches!(self.phase(), None | Some(Phase::Working(_)))
    }

    fn phase(&self) -> Option<&Phase<E>> {
        self.run.as_ref().map(|run| &run.phase)
    }

    fn advance(&mut self) {
        if let Some(run) = &mut self.run {
            (run.advance)(run, &mut self.session);
        }
    }
}

impl<E> From<Session<E>> for Job<E> {
    fn from(session: Session<E>) -> Self {
        Self { session, run: None }
    }
}

/// For the inputs and getters that a job leaves as they are.
impl<E> Deref for Job<E> {
    type Target = Session<E>;

    fn deref(&self) -> &Session<E> {
        &self.session
    }
}

impl<E> DerefMut for Job<E> {
    fn deref_mut(&mut self) -> &mut Session<E> {
        &mut self.session
    }
}

impl<E> Run<E> {
    /// Acts on the latest input. Repeated calls are harmless.
    fn advance(&mut self, session: &mut Session<E>) {
        while !matches!(self.phase, Phase::Working(_))
            && let Some(event) = session.poll_event()
        {
            self.handle_event(session, event);
        }

        let (now, max_queued) = (session.now(), self.max_queued());
        match &mut self.phase {
            Phase::Prolonging if now >= self.timer => {
                self.timer = Instant::MAX;
                let _lost = session.extend(now);
            }
            &mut Phase::Pausing(nodes) if now >= self.timer => self.read(now, nodes),
            Phase::Reading(awaited) if awaited.is_empty() => self.decide(session),
            Phase::Admitted if now < self.timer.saturating_add(max_queued) => {
                self.attempt(session);
            }
            Phase::Admitted => {
                self.failure.0 = Cause::NoQuorum;
                self.verdict = Some(Verdict::Overloaded);
                self.contest.handle_failure(now, Failure::Outage);
                self.decide(session);
            }
            Phase::Marking(mark) => {
                if let Some(end) = mark.advance(now, &mut self.queries) {
                    self.event = Some(Event::Released(match end {
                        MarkEnd::Stored | MarkEnd::Lost => Released::Confirmed,
                        MarkEnd::Unconfirmed => {
                            Released::Unconfirmed { expires_at: mark.expires_at }
                        }
                    }));
                }
                self.timer = mark.timeout();
            }
            Phase::Attempting
            | Phase::Prolonging
            | Phase::Abandoning(..)
            | Phase::Pausing(_)
            | Phase::Reading(_)
            | Phase::Queued
            | Phase::Working(_)
            | Phase::Ended => {}
        }
    }

    fn handle_event(&mut self, session: &mut Session<E>, event: Event) {
        let now = session.now();
        let has_claim = session.config().ttl() < self.config.ttl();
        match (&mut self.phase, event) {
            (Phase::Attempting, Event::Granted(_)) if has_claim => {
                session.prolong(self.config);
                self.phase = Phase::Prolonging;
            }
            (Phase::Attempting, Event::Granted(lease))
            | (Phase::Prolonging, Event::Extended(lease)) => {
                self.enter(Phase::Working(None), Instant::MAX);
                self.event = Some(Event::Granted(lease));
            }
            (Phase::Attempting, Event::Retrying { .. }) => self.event = Some(event),
            (Phase::Attempting, Event::Failed { cause, tally }) => self.fail(session, cause, tally),
            (Phase::Prolonging, Event::AtRisk { lease, .. }) => {
                self.contest.handle_failed_extension(lease.token);
                self.timer = now.saturating_add(PAUSE);
                if lease.valid_until <= now.saturating_add(LAST_EXTENSION) {
                    let (responses, denied) = session.take_explanation();
                    self.enter(Phase::Abandoning(Box::new(responses), denied), Instant::MAX);
                    let _lost = session.release(now);
                }
            }
            (Phase::Attempting | Phase::Prolonging, Event::Lost { lease, loss }) => {
                self.contest.handle_failed_extension(lease.token);
                // No work runs, so the other keys need not keep rivals out (R23).
                let _idle = session.release(now);
                // Nodes that reject the extension may have restored the mark, so read them.
                let cause = match loss {
                    Loss::Rejected => Cause::Contended { retry_after: None },
                    Loss::Expired | Loss::MaxHold | Loss::Shutdown => Cause::NoQuorum,
                };
                self.fail(session, cause, Tally::default());
            }
            (Phase::Abandoning(responses, denied), Event::Released(_) | Event::Lost { .. }) => {
                session.restore_explanation(mem::replace(responses, Responses::NEW), *denied);
                self.fail(session, Cause::NoQuorum, Tally::default());
            }
            _ => {}
        }
    }

    /// Handles a failed attempt, or a claim that could not be extended.
    fn fail(&mut self, session: &mut Session<E>, cause: Cause, tally: Tally) {
        self.failure = (cause, tally);
        self.verdict = None;
        let failure = match cause {
            // After a deadline, the nodes may have forgotten another run: see `once::winner`.
            Cause::Cancelled | Cause::DeadlineExceeded => return self.end(cause, None),
            _ if session.is_denied() => Failure::Denied,
            Cause::Contended { .. } => Failure::Contended,
            Cause::NoQuorum | Cause::TooLate | Cause::Quarantined { .. } => Failure::Outage,
        };

        let now = session.now();
        self.event = Some(Event::Retrying { at: now, cause, tally });
        self.contest.handle_postponement(session.postponement());
        self.contest.handle_failure(now, failure);
        self.decide(session);
    }

    fn decide(&mut self, session: &Session<E>) {
        let now = session.now();
        let [.., random] = derive_nonce(session.nonce(), self.reads);
        let taken = Cause::Contended { retry_after: None };
        // Without a majority in sight, a winner could renew its lock, finish or fail unseen.
        let is_blind = self.unreadable.len() >= self.config.quorum().majority();

        match self.contest.next(now, random) {
            Step::Attempt { after } => self.enter(Phase::Queued, now.saturating_add(after)),
            Step::Look { after: Duration::ZERO, nodes } => self.read(now, nodes),
            Step::Look { after, nodes } => {
                self.enter(Phase::Pausing(nodes), now.saturating_add(after));
            }
            Step::Done => self.end(taken, Some(Verdict::Done)),
            Step::Running if is_blind && !self.terms.needs_life => self.end(Cause::NoQuorum, None),
            Step::Running => self.end(taken, Some(Verdict::Running)),
            Step::Blocked(Obstacle::NoWinner | Obstacle::NoSignOfLife) if is_blind => {
                self.end(Cause::NoQuorum, None);
            }
            Step::Blocked(obstacle) => {
                let retry_after = self.contest.retry_after(now, obstacle);
                self.end(Cause::Contended { retry_after }, Some(Verdict::Blocked(obstacle)));
            }
            Step::Fail => self.end(self.failure.0, self.verdict),
        }
    }

    fn read(&mut self, now: Instant, nodes: NodeSet) {
        self.reads += 1;
        let timeout = self.contest.begin_read(now);
        self.queries.push_back(Query { nodes, timeout, kind: QueryKind::Read(self.reads) });
        self.enter(Phase::Reading(nodes), Instant::MAX);
    }

    fn attempt(&mut self, session: &mut Session<E>) {
        // The contest tells the owners of keys apart by their nonces, so each attempt has its own.
        let (nonce, proposal) = (derive_nonce(session.nonce(), self.reads), session.proposal());
        session.restart(once::claim(self.config), budget(self.max_commands, &self.contest));
        let _is_idle = session.acquire_on(session.now(), &self.list, nonce, proposal);
        self.enter(Phase::Attempting, Instant::MAX);
    }

    fn max_queued(&self) -> Duration {
        Duration::from_nanos(nanos(WAIT).min(nanos(self.terms.keep) / 2))
    }

    fn end(&mut self, cause: Cause, verdict: Option<Verdict>) {
        self.enter(Phase::Ended, Instant::MAX);
        self.verdict = verdict;
        self.event = Some(Event::Failed { cause, tally: self.failure.1 });
    }

    fn enter(&mut self, phase: Phase<E>, timer: Instant) {
        self.phase = phase;
        self.timer = timer;
    }
}

/// Returns the command budget of an attempt: what the contest leaves of `max_commands`.
const fn budget(max_commands: u32, contest: &Contest) -> u32 {
    if max_commands == u32::MAX {
        u32::MAX
    } else {
        max_commands.saturating_sub(contest.spent_requests())
    }
}

/// Returns another nonce of the same client, whose id is the first half of each of its nonces.
///
/// The core draws no random numbers, so this scrambles the second half as SplitMix64 does (Steele,
/// Lea and Flood, "Fast splittable pseudorandom number generators", 2014).
const fn derive_nonce(nonce: [u8; 16], salt: u32) -> [u8; 16] {
    let nonce = u128::from_be_bytes(nonce);
    let bits = (nonce as u64).wrapping_add(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(salt as u64 + 1));
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (nonce >> 64 << 64 | (bits ^ (bits >> 31)) as u128).to_be_bytes()
}
