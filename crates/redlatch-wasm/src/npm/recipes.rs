//! The decisions of the recipes, for TypeScript.
//!
//! A key is passed as two arguments: its `value`, and its remaining ttl, `left`. `left` is negative
//! if there is no key, and infinite if the key never expires.

use alloc::vec;
use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use redlatch_core::internal::inspection::{self, Content, Sighting};
use redlatch_core::internal::recipes::Failure;
use redlatch_core::internal::recipes::lead::Candidacy;
use redlatch_core::internal::recipes::mark::{MarkRound, Marking};
use redlatch_core::internal::recipes::once::{self, Contest, Step};
use redlatch_core::internal::recipes::revoke::{RevocationEnd, Survey};
use redlatch_core::internal::recipes::semaphore::{self, Search};
use redlatch_core::internal::wire::KeyState;
use redlatch_core::wire::Dialect;
use redlatch_core::{NodeId, Op, Token, Ttl};
use wasm_bindgen::prelude::*;

use super::host::{Client, Core};
use super::imports::{Output, Steps};
use super::names::{Progress, StepKind};
use super::values::{bits, duration, link_of, millis, or_negative, texts, write};
use crate::driver::{Query, Target};
use crate::requests;

#[wasm_bindgen]
impl Core {
    /// As [`Sighting::content`].
    pub fn content(&self, value: &[u8], left: f64) -> u32 {
        sighting(value, left).content() as u32
    }

    /// Returns [`inspection::is_held`] as 1 or 0, or -1 if more nodes have to reply.
    pub fn is_held(&self, with_token: u32, without_token: u32, on_probation: u32) -> i32 {
        let [with, without, on_probation] =
            [with_token, without_token, on_probation].map(|it| self.0.nodes(it));
        inspection::is_held(self.0.quorum, with, without, on_probation).map_or(-1, i32::from)
    }

    /// Starts a [`Revocation`](redlatch_core::internal::recipes::revoke::Revocation), replacing any
    /// earlier one of this `Core`. Returns the `Content` that may not be revoked, or -1.
    ///
    /// `values` and `left` have each key on all nodes, one key after the other. `left` is `NaN` if
    /// the node has failed.
    pub fn revocation(&self, token: &[u8], is_foreign: bool, values: &[u8], left: &[f64]) -> i32 {
        let Ok(token) = Token::from_hex(token) else { return Content::Record as i32 };
        let mut reads = Vec::new();
        let nodes = iter::repeat(self.0.quorum.nodes()).flatten();
        for (node, (value, left)) in nodes.zip(texts(values).iter().zip(left)) {
            reads.push((node, (!left.is_nan()).then(|| sighting(value, *left))));
        }

        let survey = Survey { token, is_foreign, reads };
        match survey.begin(self.0.quorum) {
            Ok(revocation) => drop(self.0.revocation.replace(Some((survey, revocation)))),
            Err(content) => return content as i32,
        }
        -1
    }

    /// Begins the revocation's next pass, and outputs its command for each of the keys `names`.
    /// Returns the pass's nodes as a bit mask, or the bitwise complement of a `RevocationEnd`.
    pub fn revocation_pass(&self, output: &Output, names: &[u8]) -> i32 {
        let Some((survey, revocation)) = &mut *self.0.revocation.borrow_mut() else {
            return !(RevocationEnd::NoQuorum as i32);
        };
        match revocation.next_pass() {
            Ok(pass) => {
                texts(names).into_iter().for_each(|name| write_op(output, name, survey.op(pass)));
                bits(pass.nodes) as i32
            }
            Err(end) => !(end as i32),
        }
    }

    /// Records whether a node has replaced a key in this pass, unless it `has_failed`.
    pub fn revocation_reply(&self, node: usize, is_replaced: bool, has_failed: bool) {
        if let (Some((_, revocation)), Some(node)) =
            (&mut *self.0.revocation.borrow_mut(), NodeId::new(node))
        {
            revocation.handle_reply(node, (!has_failed).then_some(is_replaced));
        }
    }

    /// Returns how long a candidate pauses after `failure`, or -1 if `lead` must fail. `denials` is
    /// how often the candidate was denied access since it last found the lock held: see
    /// [`Candidacy::handle_failure`].
    pub fn lead_pause(&self, denials: u32, failure: u32) -> f64 {
        or_negative(Candidacy { denials }.handle_failure(failure_of(failure)))
    }

    /// Returns the ttl of a job's lock: see [`once::lock_ttl`]. Pass 0 for an option that is not
    /// set. On error, writes the message to `output` and returns -1.
    pub fn job_ttl(
        &self,
        output: &Output,
        keep: f64,
        recover_after: f64,
        restart_guard: f64,
    ) -> f64 {
        let optional = |ms: f64| (ms > 0.0).then(|| duration(ms));
        let ttl = once::lock_ttl(duration(keep), optional(recover_after), optional(restart_guard));
        or_negative(ttl.map_err(|reason| write(output, &[reason.as_bytes()])).ok())
    }

    /// Starts a [`Marking`], replacing any earlier one of this `Core`.
    pub fn marking(&self, keep: f64, validity: f64, is_http: bool, probation: u32, timeout: f64) {
        self.0.marking.replace(Some(Marking {
            on_probation: self.0.nodes(probation),
            first_timeout: Some(duration(timeout)),
            ..Marking::new(self.0.quorum, duration(keep), duration(validity), is_http)
        }));
    }

    /// Outputs [`Marking::next`]: a `MarkEnd`, or else -1 and the round's delay, nodes and ttl.
    pub fn mark_step(&self, steps: &Steps, elapsed: f64, is_awaited: bool) {
        let Some(marking) = &mut *self.0.marking.borrow_mut() else { return };
        match marking.next(duration(elapsed), is_awaited) {
            Ok(round) => write_round(steps, -1, round),
            Err(end) => steps.step(end as i32, 0.0, 0.0, 0.0, 0.0),
        }
    }

    /// Records the reply of `node`, unless that is -1. Outputs [`Marking::end`] or -1, and the
    /// round of [`Marking::take_fills`].
    pub fn mark_reply(
        &self,
        steps: &Steps,
        node: i32,
        is_stored: bool,
        elapsed: f64,
        is_last: bool,
    ) {
        let Some(marking) = &mut *self.0.marking.borrow_mut() else { return };
        if let Some(node) = NodeId::new(node as usize) {
            marking.handle_answer(node, is_stored);
        }
        let fills = marking.take_fills(duration(elapsed), is_last);
        write_round(steps, marking.end().map_or(-1, |end| end as i32), fills);
    }

    /// Outputs the command of an [`Op::Mark`] for the key `name`.
    pub fn mark_command(
        &self,
        output: &Output,
        name: &[u8],
        token: &[u8],
        ttl: f64,
        is_fill: bool,
    ) {
        if let (Ok(token), Ok(ttl)) = (Token::from_hex(token), Ttl::new(duration(ttl))) {
            write_op(output, name.to_vec(), Op::Mark { token, ttl, is_fill });
        }
    }

    /// Returns how many requests a recipe may make in addition to the default budget, or -1 if it
    /// is limited to that default. `delay` is negative if the application has set no retry delay.
    pub fn extra_requests(&self, wait: f64, delay: f64, is_metered: bool) -> i32 {
        let nodes = self.0.quorum.nodes().len() as u32;
        let delay = (delay >= 0.0).then(|| duration(delay));
        requests::extra(duration(wait), nodes, delay, is_metered).map_or(-1, |it| it as i32)
    }

    /// Starts a [`Search`] for a permit, replacing any earlier search of this `Core`. `extra` is
    /// from [`Self::extra_requests`].
    pub fn search(
        &self,
        link: u32,
        permits: usize,
        wait: f64,
        seed: u32,
        extra: i32,
        is_metered: bool,
    ) {
        let search = Search::new(self.0.quorum, link_of(link), permits, duration(wait), seed);
        self.0.search.replace(Some(search.with_budget(extra.try_into().ok(), is_metered)));
    }

    /// As [`Search::has_spent_budget`].
    pub fn search_has_spent_budget(&self) -> bool {
        self.0.search.borrow().as_ref().is_some_and(Search::has_spent_budget)
    }

    /// As [`Search::max_requests`].
    pub fn search_requests(&self, is_granted: bool) -> u32 {
        self.0.search.borrow().as_ref().map_or(0, |search| search.max_requests(is_granted))
    }

    /// As [`Search::read_timeout`].
    pub fn search_read_timeout(&self) -> f64 {
        self.0.search.borrow().as_ref().map_or(0.0, |search| millis(search.read_timeout()))
    }

    /// As [`Search::handle_failure`].
    pub fn search_failure(&self, failure: u32, voters: u32) {
        if let Some(search) = &mut *self.0.search.borrow_mut() {
            search.handle_failure(failure_of(failure), self.0.nodes(voters));
        }
    }

    /// As [`Search::handle_keys`].
    pub fn search_keys(&self, node: usize, values: &[u8]) -> bool {
        let mut search = self.0.search.borrow_mut();
        let (Some(search), Some(node)) = (&mut *search, NodeId::new(node)) else { return true };
        search.handle_keys(node, &texts(values))
    }

    /// Outputs [`Search::next`]: a [`StepKind`], a delay, the step's target, and the two entries of
    /// [`Search::queues`].
    ///
    /// The target is the number of the permit to try, or a bit mask of the nodes to read.
    pub fn search_step(&self, steps: &Steps, elapsed: f64) {
        let Some(search) = &mut *self.0.search.borrow_mut() else { return };
        let (kind, after, target) = match search.next(duration(elapsed)) {
            semaphore::Step::Try(permit) => (StepKind::Attempt, Duration::ZERO, permit as u32),
            semaphore::Step::Read { after, nodes } => (StepKind::Inspect, after, bits(nodes)),
            semaphore::Step::Fail => (StepKind::Fail, Duration::ZERO, 0),
        };
        let [one, other] = search.queues.map(|it| it as f64);
        steps.step(kind as i32, millis(after), target.into(), one, other);
    }

    /// Starts a [`Contest`] for a call of `once`, replacing any earlier contest of this `Core`.
    ///
    /// `elapsed` is how long the call has taken so far. `wait` is negative if that option is not
    /// set. `extra` is from [`Self::extra_requests`]. For `needs_life`, see [`Contest::watching`].
    pub fn contest(
        &self,
        keep: f64,
        wait: f64,
        elapsed: f64,
        is_http: bool,
        extra: i32,
        needs_life: bool,
    ) {
        let Client { quorum, contest, .. } = &*self.0;
        let wait = (wait >= 0.0).then(|| duration(wait));
        let new = Contest::new(self.0.now(), *quorum, duration(keep), wait, is_http);
        let new = new.with_extra_requests(extra.try_into().unwrap_or(0)).watching(needs_life);
        contest.replace(Some(new.after(duration(elapsed))));
    }

    /// As [`once::outage_wait`]. `wait` is negative if that option is not set.
    pub fn outage_wait(&self, keep: f64, wait: f64) -> f64 {
        millis(once::outage_wait(duration(keep), (wait >= 0.0).then(|| duration(wait))))
    }

    /// As [`Contest::handle_failed_extension`].
    pub fn contest_failed_extension(&self, token: &[u8]) {
        let mut contest = self.0.contest.borrow_mut();
        if let (Some(contest), Ok(token)) = (&mut *contest, Token::from_hex(token)) {
            contest.handle_failed_extension(token);
        }
    }

    /// As [`once::begin_within`].
    pub fn begin_within(&self, keep: f64, wait: f64) -> f64 {
        millis(once::begin_within(duration(keep), duration(wait)))
    }

    /// As [`Contest::handle_failure`], for an attempt that a grace has `postponed` by this time.
    pub fn contest_failure(&self, failure: u32, postponed: f64) {
        if let Some(contest) = &mut *self.0.contest.borrow_mut() {
            contest.handle_postponement(duration(postponed));
            contest.handle_failure(self.0.now(), failure_of(failure));
        }
    }

    /// As [`Contest::read_timeout`].
    pub fn contest_read_timeout(&self) -> f64 {
        self.0.contest.borrow().as_ref().map_or(0.0, |it| millis(it.read_timeout(self.0.now())))
    }

    /// As [`Contest::handle_sighting`], but returns a [`Progress`].
    pub fn contest_sighting(&self, value: &[u8], left: f64, node: usize) -> u32 {
        let mut contest = self.0.contest.borrow_mut();
        let (Some(contest), Some(node)) = (&mut *contest, NodeId::new(node)) else { return 0 };
        let is_enough = contest.handle_sighting(self.0.now(), node, &sighting(value, left));
        (match contest.is_done() {
            _ if !is_enough => Progress::Open,
            Some(true) => Progress::Done,
            Some(false) => Progress::NotDone,
            None => Progress::Enough,
        }) as u32
    }

    /// Outputs [`Contest::next`] as a [`StepKind`], the delay before it, a detail, the obstacle,
    /// and the requests that were spent.
    ///
    /// The detail is the nodes to inspect as a bit mask. For an obstacle, it is
    /// [`Contest::retry_after`], or -1.
    pub fn contest_step(&self, steps: &Steps, random: u8) {
        let Some(contest) = &mut *self.0.contest.borrow_mut() else { return };
        let now = self.0.now();
        let (kind, after, detail, obstacle) = match contest.next(now, random) {
            Step::Attempt { after } => (StepKind::Attempt, after, 0.0, 0),
            Step::Look { after, nodes } => (StepKind::Inspect, after, bits(nodes).into(), 0),
            Step::Done => (StepKind::Done, Duration::ZERO, 0.0, 0),
            Step::Running => (StepKind::Running, Duration::ZERO, 0.0, 0),
            Step::Blocked(obstacle) => {
                let retry_after = or_negative(contest.retry_after(now, obstacle));
                (StepKind::Blocked, Duration::ZERO, retry_after, obstacle as u32)
            }
            Step::Fail => (StepKind::Fail, Duration::ZERO, 0.0, 0),
        };
        let spent = contest.spent_requests();
        steps.step(kind as i32, millis(after), detail, obstacle.into(), spent.into());
    }
}

fn write_round(steps: &Steps, end: i32, round: MarkRound) {
    steps.step(end, millis(round.after), bits(round.nodes).into(), round.ttl.millis() as f64, 0.0);
}

fn write_op(output: &Output, name: Vec<u8>, op: Op) {
    let target = Target { names: vec![name], key_prefix: 0, dialect: Dialect::SCRIPTS };
    target.encode(Query::Op(&op), |args| write(output, args));
}

fn sighting(value: &[u8], left: f64) -> Sighting {
    let remaining = left.is_finite().then(|| duration(left));
    let key = KeyState { holder: (left >= 0.0).then_some(0), remaining, fence: None };
    Sighting { key, token: Token::from_hex(value).ok() }
}

const fn failure_of(number: u32) -> Failure {
    match number {
        _ if number == Failure::Contended as u32 => Failure::Contended,
        _ if number == Failure::Outage as u32 => Failure::Outage,
        _ if number == Failure::Suspended as u32 => Failure::Suspended,
        _ if number == Failure::Denied as u32 => Failure::Denied,
        _ => Failure::Invalid,
    }
}
