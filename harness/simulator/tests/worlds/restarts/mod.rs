//! Restarts nodes without the restart guard (R23), beside readers, fences, jobs, semaphores and
//! revocations. A node comes back empty or with a snapshot, which may take time to load.
//!
//! The rule does not prevent every second holder, so [`Promise`] says where it has to. Each plan
//! also runs without the rule, which shows what the rule costs, and that it does no harm.
//!
//! Not modelled: wrong clocks, append-only files, sentinels, and a host that dies without closing
//! its connections.

pub(crate) mod calls;
pub(crate) mod plan;
pub(crate) mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;

use redlatch_core::{Cause, Retry};

use self::calls::{End, Outcome, Tenure};
use self::plan::{Bug, Call, Crash, Kind, PROMPT_STOP, Plan, SECOND};
use self::world::GRACE;
use crate::kernel::MS;
use crate::seed::seeds;

const SEEDS: u64 = 2_000;

/// Each plan's run with the rule, and without it.
static RUNS: LazyLock<Vec<(Run, Run)>> = LazyLock::new(|| {
    let run = |plan: Plan| (Run::of(plan.clone()), Run::of(plan.without_rule()));
    seeds(SEEDS).map(Plan::draw).map(run).collect()
});

/// The reason why two calls must not rely on one lock together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Promise {
    /// No node loses anything.
    NothingLost,
    /// One of three or more nodes restarts. A contender hears the other nodes, and comes while it
    /// has that node in doubt.
    Veto,
    /// The contender can know of each restart, and the holder's work ends within the grace.
    Grace,
    /// The contender can know of each restart. The holder is connected, renews, and stops promptly.
    EarlyRenewal,
}

/// Why a plan does harm only with the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trace {
    /// The two calls overlap without the rule too, but a revocation excuses them there.
    Revocation,
    /// The holder has learnt of a loss that it would have missed, and takes so long to stop that
    /// its work lasts longer than it would have.
    StopOutlastsWork,
    /// A call was granted at another time, or got another permit, and has met a fault or a rival
    /// outside the promises.
    Delay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    /// Two calls work under one lock or permit together.
    Overlap,
    /// A call gets a lower fence than one that was granted before it began, or a writer the same.
    FenceOrder,
    JobRunsTwice,
    /// A replica skips a job that is neither running nor done.
    JobSkipped,
    /// A revoked holder renews its lock, or its key comes back.
    RevocationUndone,
}

#[test]
fn no_second_holder_comes_where_the_rule_promises_that() {
    let mut cured = BTreeMap::<_, usize>::new();
    for (with, without) in &*RUNS {
        assert_eq!(with.broken_promises(&with.plan), BTreeSet::new(), "{with:#?}");
        for promise in without.broken_promises(&with.plan) {
            *cured.entry(promise).or_default() += 1;
        }
    }

    // Check that the plans put the promises to the test.
    println!("without the rule, of {SEEDS} plans: {cured:?}");
    assert_eq!(
        Vec::from_iter(cured.into_keys()),
        [Promise::Veto, Promise::Grace, Promise::EarlyRenewal]
    );
}

#[test]
fn each_part_of_the_rule_is_needed() {
    for (bug, promise) in [
        (Bug::NoVeto, Promise::Veto),
        (Bug::NoGrace, Promise::Grace),
        (Bug::KeepsVote, Promise::EarlyRenewal),
        (Bug::NoEarlyRenewal, Promise::EarlyRenewal),
    ] {
        assert_is_found(bug, plans(), |run| run.broken_promises(&run.plan).contains(&promise));
    }
}

/// Only an old snapshot or a late command can lower a fence, make a job look as if it were running,
/// or undo a revocation.
#[test]
fn fences_jobs_and_revocations_are_safe_wherever_they_are_without_the_rule() {
    for run in RUNS.iter().flat_map(|(with, without)| [with, without]) {
        assert_eq!(run.unexcused_harms(), [], "{run:#?}");
    }

    for (bug, kind, harm) in [
        (Bug::RewritesKey, Kind::Job, Harm::JobSkipped),
        (Bug::RewritesKey, Kind::RevokeNow, Harm::RevocationUndone),
        (Bug::ClockResets, Kind::Write, Harm::FenceOrder),
    ] {
        let has_kind = |plan: &Plan| plan.calls.iter().any(|call| call.kind == kind);
        let plans = plans().filter(|plan| has_kind(plan) && !plan.excuses_harm());
        assert_is_found(bug, plans, |run| run.unexcused_harms().contains(&harm));
    }
}

/// The rule delays calls, and a delayed call can meet a fault that it would have missed. So each
/// plan that does harm only with the rule is traced to such a cause. No cured plan makes up for
/// one.
#[test]
fn the_rule_does_no_harm_of_its_own() {
    use Harm::{FenceOrder, JobRunsTwice, JobSkipped, Overlap, RevocationUndone};
    for harm in [Overlap, FenceOrder, JobRunsTwice, JobSkipped, RevocationUndone] {
        let mut causes = BTreeMap::<_, usize>::new();
        for (with, without) in RUNS.iter().filter(|(a, b)| a.does(harm) && !b.does(harm)) {
            let cause = with.trace(harm, without);
            let cause =
                cause.unwrap_or_else(|| panic!("{harm:?}: {with:#?}\n{:#?}", without.outcomes));
            *causes.entry(cause).or_default() += 1;
        }
        println!("{harm:?} only with the rule: {causes:?}");
    }
}

#[test]
fn a_rejected_holder_keeps_its_other_keys_until_its_work_has_stopped() {
    let releases_early = |run: &Run| run.holders().any(|it| it.tenure.has_released_early);
    for (with, _) in &*RUNS {
        assert!(!releases_early(with), "{with:#?}");
    }
    assert_is_found(Bug::ReleasesEarly, plans(), releases_early);
}

#[test]
fn a_call_fails_anew_only_by_the_veto_a_lost_lock_or_its_deadline() {
    for (with, without) in &*RUNS {
        assert_eq!(with.new_failure(without), None, "{with:#?}\n{:#?}", without.outcomes);
    }

    let without_rule = |run: &Run| Run::of(run.plan.clone().without_rule());
    assert_is_found(Bug::FailsInGrace, plans(), |run| {
        run.new_failure(&without_rule(run)).is_some()
    });
}

/// Each story has a holder, a restart that empties the first node, and a contender. The first plan
/// of a pair is outside the promises and has an overlap. The second is just inside, and has none.
#[test]
fn the_promises_end_where_the_rule_does() {
    let back_at = 3 * SECOND;
    let story = |nodes, loading, holder: Call, contender: Call| {
        let saved_at = (loading > 0).then_some(0);
        let crashes = vec![Crash { node: 0, at: 2 * SECOND, back_at, loading, saved_at }];
        let calls = vec![Call { at: 100 * MS, ..holder }, Call { client: 1, ..contender }];
        Plan { crashes, calls, leftover_until: SECOND, ..Plan::calm(0, nodes) }
    };
    let slow = Call { stop: PROMPT_STOP, ..Call::WRITE };
    let absent = Call { renews: false, ttl: 90 * SECOND, work: 80 * SECOND, ..Call::WRITE };
    let comes = |at| Call { at, ..Call::WRITE };

    for (miss, outside, inside) in [
        (
            "a new client takes an empty server for a new set-up",
            story(1, 0, slow, comes(back_at)),
            story(1, 0, slow, comes(SECOND)),
        ),
        (
            "the grace has passed during a loading that a new client has not seen",
            story(1, 3 * SECOND, slow, comes(back_at + 3 * SECOND)),
            story(1, 3 * SECOND, slow, comes(back_at + 2 * SECOND)),
        ),
        (
            "a lease outlasts the doubt",
            story(3, 0, absent, Call { retry: Retry::never(), ..comes(back_at + 62 * SECOND) }),
            story(3, 0, absent, Call { retry: Retry::never(), ..comes(back_at + 59 * SECOND) }),
        ),
    ] {
        let overlaps = [outside, inside].map(|plan| Run::of(plan).does(Harm::Overlap));
        assert_eq!(overlaps, [true, false], "{miss}");
    }
}

/// The contender does not hear the restarted node, so it gets no grace. Without the rule, it finds
/// no majority until the holder has finished unaware.
#[test]
fn an_early_loss_lets_no_contender_in_while_the_work_stops() {
    let crash = Crash { node: 0, at: 2 * SECOND, back_at: 3 * SECOND, loading: 0, saved_at: None };
    let holder = Call { at: 100 * MS, work: 5 * SECOND, stop: PROMPT_STOP, ..Call::WRITE };
    let calls = vec![holder, Call { client: 1, at: 3 * SECOND + 250 * MS, ..Call::WRITE }];
    let mut plan = Plan { crashes: vec![crash], calls, leftover_until: SECOND, ..Plan::calm(0, 3) };
    plan.clients[1].links[0].stall = 0..100 * SECOND;

    let overlaps = [plan.clone(), plan.without_rule()].map(|it| Run::of(it).does(Harm::Overlap));
    assert_eq!(overlaps, [false, false]);
}

/// Returns more plans than the search for any planted bug needs.
fn plans() -> impl Iterator<Item = Plan> {
    seeds(100_000).map(Plan::draw)
}

fn assert_is_found(bug: Bug, plans: impl Iterator<Item = Plan>, shows: impl Fn(&Run) -> bool) {
    let mut runs = plans.map(|plan| Run::of(Plan { bug: Some(bug), ..plan }));
    let tries = runs.position(|run| shows(&run)).unwrap_or_else(|| panic!("{bug:?} is not found"));
    println!("{bug:?} is found in plan {tries}");
}

#[derive(Debug)]
struct Run {
    plan: Plan,
    outcomes: Vec<Outcome>,
}

/// A call that was granted a lock.
#[derive(Clone, Copy)]
struct Holder<'a> {
    /// The call's place in its plan.
    index: usize,
    call: &'a Call,
    tenure: &'a Tenure,
}

impl Run {
    fn of(plan: Plan) -> Self {
        Self { outcomes: calls::run(&plan), plan }
    }

    /// Returns the promises that this run breaks, if its clients are taken for those of `plan`.
    fn broken_promises(&self, plan: &Plan) -> BTreeSet<Promise> {
        let mut broken = BTreeSet::new();
        for (first, second) in self.rivals().filter(|(first, _)| !self.is_revoked(*first)) {
            let granted_at = second.tenure.lease.start;
            let leases_overlap = granted_at < first.tenure.lease.end;
            let work_overlaps = granted_at < first.tenure.stopped_at;

            if leases_overlap && !plan.loses_data() {
                broken.insert(Promise::NothingLost);
            }
            if leases_overlap && first.heeds_veto(plan) && second.heeds_veto(plan) {
                broken.insert(Promise::Veto);
            }
            let has_grace = first.heeds_grace(plan) && second.heeds_grace(plan);
            let overlaps = has_grace && work_overlaps && granted_at < first.tenure.promised_until;
            let mut restarts = plan.crashes.iter().filter(|it| it.back_at > first.call.at);
            if overlaps && restarts.all(|it| granted_at < it.back_at + GRACE) {
                broken.insert(Promise::Grace);
            }
            if overlaps && first.watches(plan) {
                broken.insert(Promise::EarlyRenewal);
            }
        }
        broken
    }

    fn unexcused_harms(&self) -> Vec<Harm> {
        let harms = [Harm::FenceOrder, Harm::JobSkipped, Harm::RevocationUndone];
        harms.into_iter().filter(|harm| !self.plan.excuses_harm() && self.does(*harm)).collect()
    }

    fn does(&self, harm: Harm) -> bool {
        let jobs = || self.outcomes.iter().filter(|it| it.call.kind == Kind::Job);
        match harm {
            Harm::Overlap => self.overlaps().next().is_some(),
            Harm::FenceOrder => self.rivals().any(|(first, second)| {
                let min = first.tenure.fence + u64::from(second.call.kind != Kind::Read);
                first.tenure.lease.start < second.call.at && second.tenure.fence < min
            }),
            Harm::JobRunsTwice => jobs().filter(|it| it.end == End::Finished).count() > 1,
            Harm::JobSkipped => jobs().any(|it| self.is_baseless_skip(it)),
            Harm::RevocationUndone => self.outcomes.iter().any(|it| self.is_undone(it)),
        }
    }

    fn overlaps(&self) -> impl Iterator<Item = (Holder<'_>, Holder<'_>)> {
        self.rivals().filter(|(first, second)| {
            !self.is_revoked(*first) && second.tenure.lease.start < first.tenure.stopped_at
        })
    }

    /// Explains a harm that the same plan does not do `without` the rule. Each overlap needs a
    /// cause in its own two calls.
    fn trace(&self, harm: Harm, without: &Self) -> Option<Trace> {
        let twin = |holder: Holder<'_>| without.outcomes[holder.index].tenure.as_ref();
        let is_delayed = |holder: Holder<'_>| {
            twin(holder).is_none_or(|it| {
                it.name != holder.tenure.name
                    || it.lease.start.abs_diff(holder.tenure.lease.start) > 100 * MS
            })
        };
        if harm != Harm::Overlap {
            let ends_otherwise =
                |(a, b): (&Outcome, &Outcome)| a.ended_at.abs_diff(b.ended_at) > 100 * MS;
            return self
                .outcomes
                .iter()
                .zip(&without.outcomes)
                .any(ends_otherwise)
                .then_some(Trace::Delay);
        }

        let trace = |(first, second): (Holder<'_>, Holder<'_>)| {
            let works_longer =
                twin(first).is_some_and(|it| it.stopped_at <= second.tenure.lease.start);
            let twins = twin(first).zip(twin(second));
            if twins.is_some_and(|(a, b)| {
                a.name == b.name && a.lease.start < b.lease.start && b.lease.start < a.stopped_at
            }) {
                Some(Trace::Revocation)
            } else if first.tenure.has_released_early {
                None
            } else if is_delayed(first) {
                Some(Trace::Delay)
            } else if works_longer {
                Some(Trace::StopOutlastsWork)
            } else {
                is_delayed(second).then_some(Trace::Delay)
            }
        };
        self.overlaps().map(trace).min().flatten()
    }

    fn is_baseless_skip(&self, skip: &Outcome) -> bool {
        let mut winners = self.outcomes.iter().filter(|it| it.call.kind == Kind::Job);
        let is_basis = |winner: &Outcome| {
            let Some(tenure) = &winner.tenure else { return false };
            let is_done = winner.end == End::Finished && tenure.stopped_at <= skip.ended_at;
            // The extension that makes a winner precedes its work, and its release follows it.
            let is_running =
                winner.call.at <= skip.ended_at && skip.call.at <= tenure.stopped_at + SECOND;
            is_done || is_running && skip.end == End::SkippedAsRunning
        };
        matches!(skip.end, End::SkippedAsRunning | End::SkippedAsDone) && !winners.any(is_basis)
    }

    fn is_undone(&self, revocation: &Outcome) -> bool {
        let End::Revoked { at, is_back } = revocation.end else { return false };
        let renews = |it: Holder<'_>| {
            it.tenure.lease.start < revocation.call.at && it.tenure.extended_from > at
        };
        is_back || self.holders().filter(|it| it.call.kind != Kind::Alone).any(renews)
    }

    /// Returns a call for a free lock that succeeds only `without` the rule, for no allowed reason.
    fn new_failure(&self, without: &Self) -> Option<usize> {
        self.outcomes.iter().zip(&without.outcomes).position(|(with, without)| {
            if with.call.kind != Kind::Alone || without.end != End::Finished {
                return false;
            }

            // A delayed call can run into a fault that it would have missed. A last attempt can
            // also share the refused connection of a holder that has just tried to reconnect.
            let period = with.call.at..with.ended_at;
            let meets_crash = self.plan.crashes.iter().any(|crash| {
                let outage = crash.at..crash.back_at + crash.loading + 50 * MS;
                period.contains(&crash.at) || outage.contains(&period.end)
            });
            let links = &self.plan.clients[with.call.client].links;
            let stall_begins = links.iter().any(|link| period.contains(&link.stall.start));
            // A call that waits for a hung node gets less validity, or reaches the end of its wait.
            let is_stalled = links.iter().any(|link| link.stalls_in(&period));

            let is_wait_over =
                u128::from(period.end - period.start) >= with.call.retry.wait().as_nanos();

            let is_allowed = match with.end {
                End::Finished | End::Vetoed => true,
                End::Failed(_) | End::Lost if meets_crash => true,
                End::Failed(Cause::DeadlineExceeded) => with.call.has_deadline(),
                End::Failed(Cause::NoQuorum) if is_stalled && is_wait_over => true,
                End::Failed(_) => stall_begins,
                End::Lost => is_stalled && !with.call.renews,
                End::GaveUp | End::SkippedAsRunning | End::SkippedAsDone | End::Revoked { .. } => {
                    false
                }
            };
            !is_allowed
        })
    }

    fn holders(&self) -> impl Iterator<Item = Holder<'_>> {
        let outcomes = self.outcomes.iter().enumerate();
        outcomes.filter_map(|(index, it)| {
            Some(Holder { index, call: &it.call, tenure: it.tenure.as_ref()? })
        })
    }

    /// Returns the pairs of holders that exclude each other, in the order of their grants.
    fn rivals(&self) -> impl Iterator<Item = (Holder<'_>, Holder<'_>)> {
        let pairs = self.holders().flat_map(|first| self.holders().map(move |it| (first, it)));
        pairs.filter(|(first, second)| {
            let are_readers = first.call.kind == Kind::Read && second.call.kind == Kind::Read;
            let is_in_order = first.tenure.lease.start < second.tenure.lease.start;
            first.tenure.name == second.tenure.name && is_in_order && !are_readers
        })
    }

    /// Returns `true` if an operator may have freed the holder's lock on purpose.
    fn is_revoked(&self, holder: Holder<'_>) -> bool {
        let mut revocations =
            self.plan.calls.iter().filter(|it| matches!(it.kind, Kind::Revoke | Kind::RevokeNow));
        revocations.any(|it| it.at < holder.tenure.stopped_at)
    }
}

impl Holder<'_> {
    fn heeds_veto(self, plan: &Plan) -> bool {
        let [crash] = plan.crashes[..] else { return false };
        let granted_at = self.tenure.lease.start;

        let hears_others = self.is_connected(plan, &self.acquiring(), |node| node != crash.node);
        // The doubt follows the attempt's ttl, and a job's attempt is a claim of a few seconds.
        let ttl = if self.call.kind == Kind::Job { 0 } else { self.call.ttl };
        let has_doubt = granted_at < crash.back_at + ttl.max(60 * SECOND);
        plan.nodes >= 3
            && (granted_at < crash.at || self.has_rule(plan) && hears_others && has_doubt)
    }

    fn heeds_grace(self, plan: &Plan) -> bool {
        let restarts = |node| plan.crashes.iter().any(|crash| crash.node == node);
        self.has_rule(plan)
            && self.tenure.is_warned
            && self.is_connected(plan, &self.acquiring(), restarts)
    }

    fn watches(self, plan: &Plan) -> bool {
        let is_prompt = plan.clients[self.call.client].reconnects_after == Some(0)
            && self.call.stop <= PROMPT_STOP;
        self.call.renews && is_prompt && self.is_connected(plan, &self.tenure.lease, |_| true)
    }

    fn has_rule(self, plan: &Plan) -> bool {
        plan.clients[self.call.client].has_rule
    }

    const fn acquiring(self) -> Range<u64> {
        self.call.at..self.tenure.lease.start
    }

    fn is_connected(self, plan: &Plan, period: &Range<u64>, to: impl Fn(usize) -> bool) -> bool {
        let mut links = plan.clients[self.call.client].links.iter().enumerate();
        !links.any(|(node, link)| to(node) && link.stalls_in(period))
    }
}
