//! Replicas that run one job with the shipped `Contest` and `Session`, and their nodes.

use std::time::Duration;

use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::Failure;
use redlatch_core::internal::recipes::mark::{MarkEnd, MarkRound, Marking};
use redlatch_core::internal::recipes::once::{self, Contest, Step};
use redlatch_core::internal::settings::MAX_REQUESTS;
use redlatch_core::wire::{Answer, Dialect, Form, Keys, Wire};
use redlatch_core::{
    Cause, Command, CommandId, Config, Event, Instant, Lease, NodeId, Op, Quorum, Renewal, Reply,
    Session, Token, Ttl,
};
use redlatch_node::{Key, Node, Value, no_listener};

use crate::kernel::{Due, EPOCH_MS, Kernel, MS, Output, lend};

pub(crate) const KEEP: Duration = Duration::from_secs(3_600);
const NAME: &[u8] = b"job@1";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) nodes: usize,
    pub(crate) replicas: usize,
    /// The replicas begin within this time.
    pub(crate) spread_ms: u64,
    /// How long a replica waits for the winner. 0 stands for a call without a wait.
    pub(crate) wait_ms: u64,
    pub(crate) keep: Duration,
    /// The round-trip time. Each message takes half of it, ±30%.
    pub(crate) round_trip_ms: u64,
    pub(crate) recover_after: Option<Duration>,
    /// All replicas but the first begin this much later.
    pub(crate) late_ms: u64,
    /// The job takes this long, and up to 2 s more.
    pub(crate) work_ms: u64,
    pub(crate) max_hold: Duration,
    /// Whether a replica skips a running job only after a sign of life, as `once` does. Otherwise
    /// it behaves like `run_once`.
    pub(crate) needs_life: bool,
    pub(crate) fault: Option<Fault>,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// The first node refuses connections.
    Down,
    /// The first node does not reply.
    Hang,
    /// The first node is down, and the second node has a key left over from a failed run.
    Leftover,
    /// The first replica freezes permanently after it has sent its acquires.
    Frozen,
    /// The job fails the first time.
    JobFails,
    /// The first winner crashes as its job begins.
    Crash,
    /// The first winner crashes as its job ends, before it marks the job.
    CrashAtEnd,
    /// All nodes are down from 24 s to 28 s.
    OutageWhileWorking,
    /// All nodes go down for 4 s when the first claim is granted.
    OutageAtClaim,
    /// The nodes run the first extension of a claim, but then a 4 s outage loses all replies and
    /// the lock's further commands. When the replica inspects the nodes afterwards, it finds its
    /// own keys.
    LostExtension,
    /// All nodes are down for a second from the end of the job.
    OutageAtEnd,
    /// All nodes stall for the first 2 s.
    Stall,
    /// For the first 7 s, only the first replica can reach the nodes.
    CutOff,
    /// The replicas other than the first lose contact with all nodes after their first attempt.
    /// They regain it at 10 s.
    CutOffAfterAttempt,
    /// The last node has a loser's key as the job begins, and the first node hangs for 12 s from
    /// the end of the job.
    HangAtEnd,
    /// The keys on two nodes are deleted as the job ends.
    Revoked,
    /// The winner's "done" marks reach the nodes long after `keep` has passed.
    LateMarks,
    /// A tenth of the messages is lost.
    Loss,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    /// A replica skips the job whenever its attempt is rejected.
    SkipsOnContention,
    /// An attempt takes the lock with its full ttl, instead of starting with a short claim.
    NoClaim,
    /// A replica trusts the first node that replies.
    OneNodeIsEvidence,
    /// The winner releases its lock when it is done.
    ForgetsRun,
    /// A replica ignores the pauses between its attempts and inspections (`Step::Look`).
    NeverPauses,
    /// The winner sends its mark only once.
    MarksOnce,
    /// A replica that cannot extend its claim fails (`FailsWithClaim`), or mistakes its own keys
    /// for another winner's keys (`TrustsOwnKeys`).
    FailsWithClaim,
    TrustsOwnKeys,
    /// A winner's keys expire exactly after `keep`. They should live longer than that, by the
    /// length of a claim. Otherwise they look like a claim in their last seconds, so other replicas
    /// wait for them to expire and run the job again.
    NoSurplus,
    /// A replica takes a winner's key for a sign of life.
    TrustsKey,
    /// A winner renews its lock only as other holders do.
    NoHeartbeats,
    /// In an outage, a call without a wait fails immediately (`NoPatience`), or only after 10 s
    /// (`LongPatience`).
    NoPatience,
    LongPatience,
    /// These three bugs send fills at the wrong time.
    ///
    /// A fill writes the "done" mark to a node that lacks the winner's key. `FillsAtOnce` fills at
    /// each rejection, `FillsInScript` as part of the mark's script, and `FillsAfterMajority` only
    /// after a majority has stored the mark.
    FillsAtOnce,
    FillsInScript,
    FillsAfterMajority,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum End {
    Ran,
    JobFailed,
    Done,
    Running,
    Error,
}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// How each replica has ended, unless it is frozen.
    pub(crate) ends: Vec<End>,
    /// The number of replicas that wrongly skipped the job.
    ///
    /// Skipping a job as running is wrong unless some replica had won the job and was still going
    /// to run it. Skipping a job as done is wrong unless some replica had finished the job.
    ///
    /// If a replica needs a sign of life, the winner must also have been alive during the call, and
    /// in the last 15 s of its wait.
    pub(crate) baseless_skips: usize,
    /// The longest call of a replica that has failed.
    pub(crate) slowest_error_ms: u64,
    pub(crate) max_requests: u64,
    /// How many nodes have the mark shortly before `keep` has passed, and shortly after.
    pub(crate) marks: [usize; 2],
    /// Whether the winner has stopped resending its "done" mark without a confirmation. A real
    /// driver reports that.
    pub(crate) is_mark_unconfirmed: bool,
}

impl Scenario {
    pub(crate) fn run(self, seed: u64) -> Outcome {
        let mut world = World {
            scenario: self,
            quorum: Quorum::of(self.nodes).expect("1 to 16 nodes"),
            kernel: Kernel::new(seed),
            nodes: (1..=self.nodes as u64).map(Node::new).collect(),
            replicas: Vec::new(),
            sessions: Vec::new(),
            outcome: Outcome::default(),
            runs: 0,
            claimed_at: None,
            finished_at: None,
        };
        if self.fault == Some(Fault::Leftover) {
            let key = Key { token: Token::new([7; 16], 1), expires_at: EPOCH_MS + 3_000_000 };
            world.nodes[1].set_key(NAME, Some(key));
        }
        if self.fault == Some(Fault::HangAtEnd) {
            let key = Key { token: Token::new([7; 16], 1), expires_at: EPOCH_MS + 60 };
            world.nodes[self.nodes - 1].set_key(NAME, Some(key));
        }
        let wait = match self.bug {
            Some(Bug::NoPatience) => Some(0),
            Some(Bug::LongPatience) => Some(10_000),
            Some(_) | None => Some(self.wait_ms).filter(|wait| *wait > 0),
        };
        for replica in 0..self.replicas {
            let at = if replica == 0 {
                0
            } else {
                self.late_ms * MS + world.kernel.dice.between(0, self.spread_ms * MS)
            };
            let (now, wait) = (Instant::from_nanos(at), wait.map(Duration::from_millis));
            let contest = Contest::new(now, world.quorum, self.keep, wait, true)
                .watching(self.needs_life && self.bug != Some(Bug::TrustsKey));
            world.replicas.push(Replica {
                contest,
                began: at,
                look: 0,
                requests: 0,
                won: None,
                died: u64::MAX,
                mark: None,
            });
            world.kernel.at(at, replica, Own::Step(0));
        }
        while let Some((number, due)) = world.kernel.advance() {
            match due {
                Due::Command(command) => world.run_command(number, command),
                // Treat every input as a timer. This world has no notifications, and its replies
                // have no hints.
                Due::Input(_) => world.input(number, Session::handle_timeout),
                Due::Own(event) => world.handle(number, event),
            }
        }
        world.end()
    }
}

struct Replica {
    contest: Contest,
    began: u64,
    /// The number of the pending inspection. Replies to earlier inspections are dropped.
    look: u64,
    requests: u64,
    /// When the replica's claim was granted, and when the replica released it. The interval has no
    /// end if the replica never releases.
    won: Option<(u64, u64)>,
    /// When the last command of a crashed replica has arrived.
    died: u64,
    mark: Option<(Marking, Token)>,
}

impl Replica {
    fn mark(&mut self) -> &mut (Marking, Token) {
        self.mark.as_mut().expect("the job has ended")
    }
}

/// One lock of a replica.
struct Hold {
    replica: usize,
    session: Session,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Claiming,
    Prolonging,
    Working,
    Over,
}

/// An event of this world. Its number identifies a replica.
enum Own {
    /// The inspection with this number is over.
    Step(u64),
    Attempt,
    Look(NodeId, u64),
    Sighting(NodeId, u64, Value),
    /// A reply for the session with this number.
    Reply(usize, CommandId, Reply),
    Extend(usize),
    Worked(usize),
    /// The latest round of sending the "done" mark has timed out.
    MarkRound,
    /// The fills that were sent after a `MarkRound` have timed out, so the next round may begin.
    NextMark,
    SendMark(NodeId, Ttl),
    Mark(NodeId, Ttl),
    Fill(NodeId, Ttl),
    Marked(NodeId, bool),
}

struct World {
    scenario: Scenario,
    quorum: Quorum,
    kernel: Kernel<Own>,
    nodes: Vec<Node>,
    replicas: Vec<Replica>,
    sessions: Vec<Hold>,
    outcome: Outcome,
    runs: usize,
    /// When the first claim was granted.
    claimed_at: Option<u64>,
    finished_at: Option<u64>,
}

impl World {
    fn handle(&mut self, replica: usize, event: Own) {
        match event {
            Own::Step(look) if look == self.replicas[replica].look => self.step(replica),
            Own::Attempt => self.attempt(replica),
            Own::Look(node, look) => {
                let mut buffer = [0; 256];
                let args = wire().encode_look(false, &mut buffer).expect("a command");
                if let Some(value) = self.execute(replica, node, args.as_slice()) {
                    self.send(replica, node, Own::Sighting(node, look, value));
                }
            }
            Own::Sighting(node, look, value) if look == self.replicas[replica].look => {
                let sighting = lend(&value, Sighting::of).expect("an answer to a look");
                let (now, contest) = (self.kernel.instant(), &mut self.replicas[replica].contest);
                let is_credulous = self.scenario.bug == Some(Bug::OneNodeIsEvidence);
                let nodes = self.quorum.nodes().iter().filter(|it| *it == node || is_credulous);
                let is_enough = nodes.map(|it| contest.handle_sighting(now, it, &sighting)).last();
                if is_enough == Some(true) {
                    self.step(replica);
                }
            }
            Own::Reply(hold, id, reply) => {
                self.input(hold, |it, now| it.handle_reply(now, id, reply))
            }
            // Ignore the error: if the lock is lost, the session also reports that as an event.
            Own::Extend(hold) => self.input(hold, |session, now| _ = session.extend(now)),
            Own::Worked(hold) if self.sessions[hold].stage == Stage::Working => {
                self.finish(replica, hold)
            }
            Own::MarkRound => {
                self.fill(replica, self.scenario.bug != Some(Bug::FillsAfterMajority));
                self.kernel.after(200 * MS, replica, Own::NextMark);
            }
            Own::NextMark => self.mark(replica),
            Own::Fill(node, ttl) => {
                if self.store_mark(replica, node, ttl, true) == Some(Value::Status("OK")) {
                    self.send(replica, node, Own::Marked(node, true));
                }
            }
            Own::SendMark(node, ttl) => self.send(replica, node, Own::Mark(node, ttl)),
            Own::Mark(node, ttl) => {
                if self.scenario.bug == Some(Bug::FillsInScript) {
                    self.handle(replica, Own::Fill(node, ttl));
                }
                if let Some(value) = self.store_mark(replica, node, ttl, false) {
                    self.send(replica, node, Own::Marked(node, value == Value::ints([1])));
                }
            }
            Own::Marked(node, is_stored) => {
                self.replicas[replica].mark().0.handle_answer(node, is_stored);
                self.fill(replica, false);
            }
            Own::Step(_) | Own::Sighting(..) | Own::Worked(_) => {}
        }
    }

    fn end(mut self) -> Outcome {
        let kept_until =
            EPOCH_MS + (self.finished_at.unwrap_or(0) + nanos(self.scenario.keep)) / MS;
        self.outcome.marks = [kept_until - 100, kept_until + 100].map(|wall| {
            let keys = self.nodes.iter().filter_map(|node| node.key(wall, NAME));
            keys.filter(|key| key.token.is_done()).count()
        });
        self.outcome
    }

    // The loop of a driver.

    fn step(&mut self, replica: usize) {
        let (now, random) = (self.kernel.now(), self.kernel.dice.next() as u8);
        let Replica { contest, look, .. } = &mut self.replicas[replica];
        *look += 1;
        let look = *look;
        let pauses = self.scenario.bug != Some(Bug::NeverPauses);
        let due = |after| if pauses { now + nanos(after) } else { now };
        match contest.next(Instant::from_nanos(now), random) {
            Step::Attempt { after } => self.kernel.at(due(after), replica, Own::Attempt),
            Step::Look { after, nodes } => {
                let mut end = due(after);
                for node in nodes {
                    let at = self.arrival(due(after));
                    self.count(replica);
                    self.kernel.at(at, replica, Own::Look(node, look));
                    // A driver continues when all nodes have replied, or after a second.
                    let may_hang = matches!(
                        self.scenario.fault,
                        Some(Fault::Hang | Fault::Loss | Fault::Stall)
                    );
                    end = end
                        .max(at + if may_hang { 1_000 } else { self.scenario.round_trip_ms } * MS);
                }
                self.kernel.at(end, replica, Own::Step(look));
            }
            Step::Done => self.skip(replica, End::Done),
            Step::Running => self.skip(replica, End::Running),
            Step::Blocked(_) | Step::Fail => {
                let call_ms = (now - self.replicas[replica].began) / MS;
                self.outcome.slowest_error_ms = self.outcome.slowest_error_ms.max(call_ms);
                self.outcome.ends.push(End::Error);
            }
        }
    }

    fn attempt(&mut self, replica: usize) {
        let config = self.config();
        let has_claim = self.scenario.bug != Some(Bug::NoClaim);
        let mut session = Session::new(if has_claim { once::claim(config) } else { config });
        let (now, nonce) = (self.kernel.instant(), u128::from(self.kernel.dice.next()));
        session.set_max_commands(MAX_REQUESTS - self.replicas[replica].contest.spent_requests());
        session.acquire(now, nonce.to_be_bytes(), None).expect("a new session is idle");
        self.begin(replica, session, Stage::Claiming);
    }

    fn begin(&mut self, replica: usize, session: Session, stage: Stage) {
        self.sessions.push(Hold { replica, session, stage });
        self.drive(self.sessions.len() - 1);
    }

    /// Passes an input to a session, unless its replica is frozen.
    fn input(&mut self, hold: usize, input: impl FnOnce(&mut Session, Instant)) {
        let Hold { replica, session, .. } = &mut self.sessions[hold];
        if *replica > 0 || self.scenario.fault != Some(Fault::Frozen) {
            input(session, self.kernel.instant());
            self.drive(hold);
        }
    }

    fn drive(&mut self, hold: usize) {
        let replica = self.sessions[hold].replica;
        while let Some(output) = self.kernel.poll(hold, &mut self.sessions[hold].session) {
            match output {
                Output::Command(command) => {
                    self.count(replica);
                    self.transmit(hold, command.id.node(), Due::Command(command));
                }
                Output::Event(event) => self.report(replica, hold, event),
            }
        }
    }

    fn report(&mut self, replica: usize, hold: usize, event: Event) {
        let (now, config) = (self.kernel.instant(), self.config());
        let Hold { session, stage, .. } = &mut self.sessions[hold];
        match (*stage, event) {
            (Stage::Claiming, Event::Granted(_)) => {
                let lease = session.hand_over(now).expect("it was just granted");
                self.replicas[replica].won = Some((now.as_nanos(), u64::MAX));
                self.claimed_at.get_or_insert(now.as_nanos());
                let mut session = Session::adopt(config, now, &lease);
                session.extend(now).expect("it is held");
                self.begin(replica, session, Stage::Prolonging);
            }
            (Stage::Claiming, Event::Failed { cause, .. }) => {
                let is_contended = matches!(cause, Cause::Contended { .. });
                if is_contended && self.scenario.bug == Some(Bug::SkipsOnContention) {
                    return self.skip(replica, End::Running);
                }
                let failure = if is_contended { Failure::Contended } else { Failure::Outage };
                self.replicas[replica].contest.handle_failure(now, failure);
                self.step(replica);
            }
            (Stage::Prolonging, Event::Extended(_))
                if self.runs == 0 && self.scenario.fault == Some(Fault::Crash) =>
            {
                self.runs += 1;
                self.crash(replica, hold);
            }
            (Stage::Prolonging, Event::Extended(_)) => {
                *stage = Stage::Working;
                let work = self.scenario.work_ms * MS + self.kernel.dice.between(0, 2_000 * MS);
                self.kernel.after(work, replica, Own::Worked(hold));
            }
            (Stage::Prolonging, Event::AtRisk { lease, .. }) => {
                self.extension_failed(replica, hold, lease);
            }
            (Stage::Prolonging, Event::Lost { lease, .. }) => {
                self.extension_failed(replica, hold, Lease { valid_until: now, ..lease });
            }
            (Stage::Working, Event::Lost { .. }) => self.end_with(replica, hold, End::Error),
            (_, _) => {}
        }
    }

    fn extension_failed(&mut self, replica: usize, hold: usize, lease: Lease) {
        let now = self.kernel.instant();
        if self.scenario.bug != Some(Bug::TrustsOwnKeys) {
            self.replicas[replica].contest.handle_failed_extension(lease.token);
        }

        if lease.valid_until > now.saturating_add(once::LAST_EXTENSION) {
            self.kernel.after(nanos(once::PAUSE), replica, Own::Extend(hold));
        } else if self.scenario.bug == Some(Bug::FailsWithClaim) {
            self.end_with(replica, hold, End::Error);
        } else {
            self.release(replica, hold);
            self.replicas[replica].contest.handle_failure(now, Failure::Outage);
            self.step(replica);
        }
    }

    fn finish(&mut self, replica: usize, hold: usize) {
        self.runs += 1;
        if self.runs == 1 && self.scenario.fault == Some(Fault::JobFails) {
            self.end_with(replica, hold, End::JobFailed);
        } else if self.runs == 1 && self.scenario.fault == Some(Fault::CrashAtEnd) {
            self.crash(replica, hold);
        } else if self.scenario.bug == Some(Bug::ForgetsRun) {
            self.end_with(replica, hold, End::Ran);
        } else {
            let now = self.kernel.instant();
            let lease = self.sessions[hold].session.hand_over(now).expect("it was not lost");
            let validity = lease.valid_until.saturating_duration_since(now);
            let mut marking = Marking::new(self.quorum, self.scenario.keep, validity, true);
            marking.on_probation = self.sessions[hold].session.on_probation();
            self.replicas[replica].mark = Some((marking, lease.token));
            self.finished_at = Some(now.as_nanos());
            if self.scenario.fault == Some(Fault::Revoked) {
                self.nodes[..2].iter_mut().for_each(|node| node.set_key(NAME, None));
            }
            self.outcome.ends.push(End::Ran);
            self.mark(replica);
        }
        self.drive(hold);
    }

    fn crash(&mut self, replica: usize, hold: usize) {
        self.sessions[hold].session.hand_over(self.kernel.instant());
        self.replicas[replica].died = self.kernel.now() + self.scenario.round_trip_ms * MS;
    }

    fn mark(&mut self, replica: usize) {
        let now = self.kernel.now();
        let elapsed = Duration::from_nanos(now - self.finished_at.unwrap_or(now));
        let next = self.replicas[replica].mark().0.next(elapsed, false);
        self.outcome.is_mark_unconfirmed |= next == Err(MarkEnd::Unconfirmed);
        let Ok(round) = next else { return };
        let at = now + nanos(round.after);
        for node in round.nodes {
            self.count(replica);
            self.kernel.at(at, replica, Own::SendMark(node, round.ttl));
        }
        if self.scenario.bug != Some(Bug::MarksOnce) {
            self.kernel.at(at + 1_000 * MS, replica, Own::MarkRound);
        }
    }

    fn store_mark(
        &mut self,
        replica: usize,
        node: NodeId,
        ttl: Ttl,
        is_fill: bool,
    ) -> Option<Value> {
        let op = Op::Mark { token: self.replicas[replica].mark().1, ttl, is_fill };
        let mut buffer = [0; 256];
        let args = wire().encode(&op, Form::Sha1, &mut buffer).expect("a mark");
        self.execute(replica, node, args.as_slice())
    }

    fn fill(&mut self, replica: usize, is_round_over: bool) {
        let elapsed = Duration::from_nanos(self.kernel.now() - self.finished_at.unwrap_or(0));
        let (marking, _) = self.replicas[replica].mark();
        let MarkRound { mut nodes, ttl, .. } = marking.take_fills(elapsed, is_round_over);
        if self.scenario.bug == Some(Bug::FillsAtOnce) {
            nodes = marking.rejected.minus(marking.stored);
        }
        for node in nodes {
            self.count(replica);
            self.send(replica, node, Own::Fill(node, ttl));
        }
    }

    fn end_with(&mut self, replica: usize, hold: usize, end: End) {
        self.release(replica, hold);
        self.outcome.ends.push(end);
    }

    fn release(&mut self, replica: usize, hold: usize) {
        let now = self.kernel.now();
        self.sessions[hold].stage = Stage::Over;
        let _lost = self.sessions[hold].session.release(Instant::from_nanos(now));
        if let Some((_, until)) = &mut self.replicas[replica].won {
            *until = now + self.scenario.round_trip_ms * MS;
        }
    }

    /// Records a skip, and checks the invariant that every skip has a winner. The check reads only
    /// what the replicas did, not the nodes.
    fn skip(&mut self, replica: usize, end: End) {
        let began = self.replicas[replica].began;
        let Scenario { needs_life, wait_ms, .. } = self.scenario;
        let alive_at = if needs_life { began + wait_ms.saturating_sub(15_000) * MS } else { 0 };
        let has_won = |other: &Replica| {
            other.died >= alive_at && other.won.is_some_and(|(_, until)| until >= began)
        };
        let has_basis = if end == End::Done {
            self.finished_at.is_some()
        } else {
            self.replicas.iter().any(has_won)
        };
        self.outcome.baseless_skips += usize::from(!has_basis);
        self.outcome.ends.push(end);
    }

    fn config(&self) -> Config {
        let Scenario { keep, recover_after, max_hold, .. } = self.scenario;
        let ttl = once::lock_ttl(keep, recover_after, None).expect("legal times");
        let config = Config::new(self.quorum, Ttl::new(ttl).expect("a ttl")).expect("a long ttl");
        let config = config.with_renewal(Renewal::up_to(max_hold));
        match self.scenario.bug {
            Some(Bug::NoHeartbeats) => config,
            Some(Bug::NoSurplus) => once::winner(config, Duration::MAX, false),
            Some(_) | None => once::winner(config, keep, false),
        }
    }

    // The network and the nodes.

    fn count(&mut self, replica: usize) {
        self.replicas[replica].requests += 1;
        self.outcome.max_requests = self.outcome.max_requests.max(self.replicas[replica].requests);
    }

    fn arrival(&mut self, sent: u64) -> u64 {
        let at = sent + self.kernel.delay(self.scenario.round_trip_ms * MS);
        if self.scenario.fault == Some(Fault::Stall) { at.max(2_000 * MS) } else { at }
    }

    fn send(&mut self, replica: usize, node: NodeId, message: Own) {
        self.transmit(replica, node, Due::Own(message));
    }

    fn transmit(&mut self, number: usize, node: NodeId, due: Due<Own>) {
        let is_lost = match self.scenario.fault {
            Some(Fault::Hang) => node.index() == 0,
            Some(Fault::HangAtEnd) => node.index() == 0 && self.has_just_ended(12_000),
            Some(Fault::LostExtension) if self.has_just_claimed() => match due {
                Due::Command(_) => self.claimed_at != Some(self.kernel.now()),
                Due::Own(_) | Due::Input(_) => matches!(due, Due::Own(Own::Reply(..))),
            },
            Some(Fault::Loss) => self.kernel.dice.chance(100),
            Some(Fault::Frozen) => number == 0 && matches!(due, Due::Own(Own::Reply(..))),
            Some(_) | None => false,
        };
        if !is_lost {
            let is_mark = matches!(due, Due::Own(Own::Mark(..)));
            let is_late = is_mark && self.scenario.fault == Some(Fault::LateMarks);
            let now = self.kernel.now();
            let at = self.arrival(now + if is_late { 2 * nanos(self.scenario.keep) } else { 0 });
            self.kernel.send(None, at - now, number, due);
        }
    }

    fn run_command(&mut self, hold: usize, Command { id, op, .. }: Command) {
        let (replica, mut buffer) = (self.sessions[hold].replica, [0; 512]);
        let args = wire().encode(&op, Form::Sha1, &mut buffer).expect("a command");
        let value = self.execute(replica, id.node(), args.as_slice());
        let answer = value.map(|value| lend(&value, |value| wire().decode(&op, value)));
        let reply = if let Some(Answer::Reply(it)) = answer { it } else { Reply::Unknown };
        self.send(replica, id.node(), Own::Reply(hold, id, reply));
    }

    fn has_just_claimed(&self) -> bool {
        self.claimed_at.is_some_and(|at| self.kernel.now() < at + 4_000 * MS)
    }

    fn has_just_ended(&self, within_ms: u64) -> bool {
        self.finished_at.is_some_and(|at| self.kernel.now() < at + within_ms * MS)
    }

    fn execute(&mut self, replica: usize, node: NodeId, args: &[&[u8]]) -> Option<Value> {
        let is_down = matches!(self.scenario.fault, Some(Fault::Down | Fault::Leftover));
        let wall = self.kernel.wall();
        let is_out = match self.scenario.fault {
            Some(Fault::OutageAtClaim) => self.has_just_claimed(),
            Some(Fault::OutageAtEnd) => self.has_just_ended(1_000),
            Some(Fault::OutageWhileWorking) => (24_000..28_000).contains(&(self.kernel.now() / MS)),
            Some(Fault::CutOffAfterAttempt) => {
                let has_attempted = self.replicas[replica].look > 1;
                replica > 0 && has_attempted && self.kernel.now() < 10_000 * MS
            }
            Some(Fault::CutOff) => replica > 0 && self.kernel.now() < 7_000 * MS,
            Some(_) | None => false,
        };
        (!is_out && (node.index() > 0 || !is_down))
            .then(|| self.nodes[node.index()].execute(wall, args, &mut no_listener))
    }
}

fn wire() -> Wire<'static> {
    Wire::new(Keys::new(&[NAME]).expect("a name"), Dialect::SCRIPTS).expect("one key")
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}
