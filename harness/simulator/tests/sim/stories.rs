//! Well-known failures of Redlock, as plans written by hand.

use redlatch_simulator::check::Situation::{self, *};
use redlatch_simulator::check::{Coverage, Invariant};
use redlatch_simulator::internal::{Sessions, Shared};
use redlatch_simulator::plan::Profile::{Asynchronous, Lossy, Synchronous};
use redlatch_simulator::plan::{
    Direction, Fault, FaultKind, Keep, Older, Plan, Profile, ResourceMode, Retries, Target,
};
use redlatch_simulator::sim::check;

use crate::passes;
use crate::seed::{first_seed, seeds};

fn fault(at_ms: u64, for_ms: u64, target: Target, kind: FaultKind) -> Fault {
    Fault { at_us: at_ms * 1_000, for_us: for_ms * 1_000, target, kind }
}

/// Asserts that the story passes with many seeds, and that each situation occurs in some run.
#[track_caller]
fn shows(profile: Profile, situations: &[Situation], story: impl Fn(&mut Plan)) -> Coverage {
    let missing = |coverage: &Coverage| situations.iter().find(|it| !coverage.contains(**it));
    let mut coverage = Coverage::default();

    // For some base seeds, a rare situation needs more than the usual 200 runs.
    for (runs, seed) in seeds(20_000).enumerate() {
        if runs >= 200 && missing(&coverage).is_none() {
            break;
        }

        let mut plan = Plan::calm(seed, profile);
        story(&mut plan);
        coverage = coverage.union(passes(&plan).coverage);
    }

    assert_eq!(missing(&coverage), None);
    coverage
}

/// Injects the same kind of fault every 100 ms.
fn again_and_again(plan: &mut Plan, for_ms: u64, who: impl Fn(u64) -> Target, kind: FaultKind) {
    for round in 0..9 {
        plan.faults.push(fault(50 + round * 100, for_ms, who(round), kind));
    }
}

#[test]
fn a_node_that_restarts_empty_lets_a_second_holder_in_but_not_past_the_fence() {
    let crash = |plan: &mut Plan| {
        let kind = FaultKind::Crash { keep: Keep::Nothing };
        plan.shape.clients = 3;
        again_and_again(plan, 1, |round| Target::Node((round % 3) as u8), kind);
    };
    shows(Lossy, &[NodeForgot, TwoHolders], crash);
    let coverage = shows(Synchronous, &[NodeForgot, Quarantined], |plan| {
        crash(plan);
        plan.shape.restart_guard_ms = Some(plan.shape.ttl_ms);
    });
    assert!(!coverage.contains(TwoHolders));
}

/// R23. A client with a budget of commands stands for HTTP, and cannot notice the restart.
#[test]
fn the_grace_keeps_a_second_holder_out_after_the_only_node_has_restarted_empty() {
    let restart = |has_budget: bool| {
        move |plan: &mut Plan| {
            // The seed's second bit decides whether the clients have a budget.
            plan.seed = plan.seed << 2 | u64::from(has_budget) << 1;
            plan.shape.nodes = 1;
            let kind = FaultKind::Crash { keep: Keep::Nothing };
            plan.faults.push(fault(500, 1, Target::Node(0), kind));
        }
    };
    assert!(!shows(Lossy, &[NodeForgot, Postponed], restart(false)).contains(TwoHolders));
    assert!(!shows(Lossy, &[TwoHolders], restart(true)).contains(Postponed));
}

/// R21. With a restart guard, no attempt is postponed.
#[test]
fn a_call_takes_longer_while_its_nodes_refuse_connections() {
    let coverage = shows(Synchronous, &[Overtime], |plan| {
        plan.shape.restart_guard_ms = Some(plan.shape.ttl_ms);
        let kind = FaultKind::Crash { keep: Keep::All };
        plan.faults.extend((0..3).map(|node| fault(500, 50, Target::Node(node), kind)));
    });
    assert!(!coverage.contains(Postponed));
}

#[test]
fn a_node_that_loses_its_fence_numbers_too_counts_on_from_its_clock() {
    shows(Synchronous, &[Quarantined], |plan| {
        let kind = FaultKind::Crash { keep: Keep::Nothing };
        again_and_again(plan, 1, |_| Target::Node(0), kind);
        plan.shape.restart_guard_ms = Some(1_000);
        plan.shape.clocks.wall_skew_ms = 19;
        assert!(Invariant::FenceUnique.holds_under(plan));
    });
}

/// Each node restarts from a snapshot that predates the fence of some writer.
#[test]
fn readers_come_after_all_writers_although_nodes_come_back_with_older_data() {
    let mut coverage = Coverage::default();
    for (seed, nodes) in seeds(100).zip([1, 3].into_iter().cycle()) {
        let mut plan = Plan::calm(seed, Synchronous);
        (plan.shape.nodes, plan.shape.clients) = (nodes, 3);
        (plan.shape.restart_guard_ms, plan.shape.horizon_ms) = (Some(1_600), 4_000);
        let crash = FaultKind::Crash { keep: Keep::Synced };
        plan.faults.extend((0..nodes).map(|node| fault(1_900, 1, Target::Node(node), crash)));

        let outcome = check(&plan, &Shared::new(Sessions::default()));
        coverage = coverage.union(outcome.unwrap_or_else(|it| panic!("{it}")).coverage);
    }
    assert!(coverage.contains(NodeForgot));
}

/// One client's clock was once a year ahead. Then the lock was free for days, and its fence number
/// expired on the nodes.
#[test]
fn a_client_from_the_future_leaves_no_fence_that_is_too_high() {
    const DAY_US: i64 = 24 * 60 * 60 * 1_000_000;
    shows(Asynchronous, &[], |plan| {
        let kind = FaultKind::WallSkew { by_us: 365 * DAY_US };
        plan.faults.push(fault(0, 300, Target::Client(0), kind));
        for node in 0..3 {
            let kind = FaultKind::Jump { by_us: 3 * DAY_US };
            plan.faults.push(fault(500, 0, Target::Node(node), kind));
        }
    });
}

#[test]
fn a_holder_paused_beyond_its_lease_writes_too_late_and_its_fence_is_refused() {
    let pause = |plan: &mut Plan| {
        plan.shape.work.access_permille = 1_000;
        plan.shape.work.hold_ms = 90;
        again_and_again(plan, 95, |round| Target::Client((round % 2) as u8), FaultKind::Pause);
    };
    shows(Synchronous, &[HolderPaused, OldFenceRejected], pause);
    shows(Synchronous, &[LostUpdate], |plan| {
        pause(plan);
        plan.shape.resource = ResourceMode::Unfenced;
    });
}

#[test]
fn where_only_writes_are_fenced_an_update_is_lost_between_a_read_and_the_first_write() {
    shows(Synchronous, &[LostUpdate], |plan| {
        plan.shape.resource = ResourceMode::FencedWrites;
        plan.shape.work.access_permille = 1_000;
        plan.shape.work.hold_ms = 90;
        plan.shape.clients = 4;
        again_and_again(plan, 95, |round| Target::Client((round % 4) as u8), FaultKind::Pause);
    });
}

#[test]
fn a_node_whose_clock_jumps_lets_a_second_holder_in_but_not_past_the_fence() {
    shows(Asynchronous, &[TwoHolders], |plan| {
        let jump = FaultKind::Jump { by_us: 100_000 };
        again_and_again(plan, 0, |round| Target::Node((round % 3) as u8), jump);
    });
}

#[test]
fn a_laptop_whose_clock_sleeps_with_it_believes_for_too_long() {
    shows(Asynchronous, &[TwoHolders], |plan| {
        plan.shape.work.hold_ms = 300;
        again_and_again(plan, 90, |round| Target::Client((round % 2) as u8), FaultKind::Suspend);
    });
}

#[test]
fn an_even_number_of_nodes_split_in_half_grants_nobody_and_hangs_nobody() {
    shows(Synchronous, &[Failed], |plan| {
        plan.shape.nodes = 4;
        let halves = FaultKind::Split { nodes: 0b0011, clients: 0b01 };
        again_and_again(plan, 60, |_| Target::All, halves);
    });
}

#[test]
fn a_ring_of_majorities_is_no_way_around_the_quorum() {
    shows(Synchronous, &[Retried], |plan| {
        (plan.shape.nodes, plan.shape.clients) = (5, 5);
        again_and_again(plan, 90, |_| Target::All, FaultKind::MajoritiesRing { first: 1 });
    });
}

#[test]
fn an_extension_that_is_cut_off_leaves_the_lease_at_risk_until_it_lapses() {
    shows(Synchronous, &[Extended, AtRisk, Expired, ExtensionHit], |plan| {
        plan.shape.renewal_ms = Some(600);
        plan.shape.work.hold_ms = 600;
        let kind = FaultKind::Cut { direction: Direction::Replies };
        again_and_again(plan, 80, |_| Target::All, kind);
    });
}

#[test]
fn a_yes_that_comes_when_nobody_waits_any_more_is_given_back() {
    shows(Synchronous, &[LateAcceptance, ReleaseOvertook], |plan| {
        plan.shape.network.ordered = false;
        again_and_again(plan, 90, |_| Target::Node(0), FaultKind::Reorder { by_us: 60_000 });
    });
}

#[test]
fn an_acquire_is_given_up_when_most_nodes_deny_access_and_not_before() {
    // The test needs no assertion of its own, because the simulator checks this behaviour. I11
    // (`Termination`) fails if an acquire continues although most nodes deny access, and I13
    // (`Api`) fails if it stops earlier. The planted bugs S6 and S5 prove that.
    for target in [Target::Node(0), Target::All] {
        let deny = |plan: &mut Plan| again_and_again(plan, 60, |_| target, FaultKind::Refuse);
        shows(Synchronous, &[Failed], deny);
    }
}

/// While a new node list is rolled out, every majority of the old list must overlap every majority
/// of the new list. That is guaranteed only if the lists differ by at most one node.
#[test]
fn nodes_have_to_be_added_one_at_a_time() {
    let rollout = |nodes| {
        move |plan: &mut Plan| {
            plan.shape.nodes = 5;
            plan.shape.clients = 4;
            plan.shape.older = Some(Older { nodes, ttl_ms: 50 });
            // Disable fences in the case that expects two holders. Its disjoint majorities would
            // also put fences out of order, which is not what this test looks for.
            if nodes == 3 {
                plan.shape.fenced = false;
                plan.shape.resource = ResourceMode::Unfenced;
            }
        }
    };
    assert!(!shows(Synchronous, &[], rollout(4)).contains(TwoHolders));
    shows(Asynchronous, &[TwoHolders], rollout(3));
}

/// Pollers must break a tie even if their wait is only as long as a reservation (`RESERVATION_MS`,
/// 500 ms). Each run of this test ends with a split vote (`Stage::Lockstep`), after which each node
/// reserves its key for a different poller. The simulator fails the run if no poller gets the lock.
#[test]
fn pollers_break_a_tie_if_they_wait_as_long_as_a_reservation_lasts() {
    shows(Synchronous, &[], |plan| {
        plan.shape.clients = 3;
        plan.shape.queues = true;
        plan.shape.retries =
            Retries { max_attempts: 1_000, wait_ms: Some(500), ..plan.shape.retries };
    });
}

#[test]
fn a_plan_that_breaks_more_than_its_profile_says_is_refused() {
    let refused = |kind, who| {
        let mut plan = Plan::calm(first_seed(), Synchronous);
        plan.faults.push(fault(1, 1, who, kind));
        plan.validate().unwrap_err().to_string()
    };
    let forgets = refused(FaultKind::Crash { keep: Keep::Nothing }, Target::Node(0));
    assert!(forgets.contains("a node forgets, unguarded"), "{forgets}");
    let jumps = refused(FaultKind::Jump { by_us: 1 }, Target::Node(0));
    assert!(jumps.contains("a clock is not as assumed"), "{jumps}");
}
