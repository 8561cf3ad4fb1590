//! Tests the rules under "When a call ends" in `docs/protocol.md`, in virtual time. Each kind of
//! call is ended in each possible way. The program exits at that instant, and the test then checks
//! the keys on the nodes.
//!
//! Not covered: work that blocks its thread, and sockets. `native/api/shutdown.rs` tests those.

mod judge;
mod program;
#[path = "../../../../tests/simulation/seed.rs"]
mod seed;
mod world;

use std::collections::BTreeMap;

use judge::Breach;
use program::{Bug, Call, Case, Ending};
use world::Layout;

/// How many stop times (`Case::moment_ms`) are tried for each combination of `layout`,
/// `has_scripts` and `is_taken`. Each combination draws different times.
const MOMENTS: u64 = 8;

#[test]
fn a_program_may_exit_when_its_work_has_returned_failed_or_reached_its_limit() {
    assert_holds(&[Ending::Returns, Ending::Fails, Ending::Panics, Ending::Limit], 1);
}

#[test]
fn a_program_may_exit_when_its_lock_was_lost() {
    assert_holds(&[Ending::LostAtRenewal, Ending::LostAtRelease], 1);
}

#[test]
fn a_program_may_exit_when_its_call_was_stopped_at_any_moment() {
    assert_holds(&[Ending::Stop, Ending::Unpolled], MOMENTS);
}

#[test]
fn a_program_may_exit_after_a_shutdown_at_any_moment() {
    assert_holds(&[Ending::Shutdown, Ending::ShutdownAndJoin], MOMENTS);
}

#[test]
fn each_clause_finds_its_planted_bug() {
    for (bug, call, ending, breach) in [
        (Bug::ExitsWithWork, Call::Using, Ending::Fails, Breach::StillLocked),
        (Bug::ExitsWithWork, Call::Once, Ending::Returns, Breach::NotMarked),
        (Bug::HidesFailure, Call::Once, Ending::Fails, Breach::MarkedUnfinished),
        (Bug::ReleasesFirst, Call::Acquire, Ending::Returns, Breach::FreedBeforeTold),
        (Bug::DetachesWork, Call::Using, Ending::ShutdownAndJoin, Breach::FreedDuringWork),
        (Bug::IgnoresStop, Call::Lead, Ending::Stop, Breach::BeganAfterStop),
        (Bug::Lingers, Call::Using, Ending::Returns, Breach::EndedLate),
        (Bug::IgnoresRelease, Call::Acquire, Ending::LostAtRelease, Breach::SuccessAfterLoss),
    ] {
        let finds = |case| Case { bug: Some(bug), ..case }.run().contains(&breach);
        assert!(cases(call, ending, MOMENTS).into_iter().any(finds), "{bug:?} is not found");
    }
}

fn assert_holds(endings: &[Ending], moments: u64) {
    let of_call = |call| endings.iter().flat_map(move |ending| cases(call, *ending, moments));
    let mut found = BTreeMap::<_, Vec<Case>>::new();
    for case in Call::ALL.into_iter().flat_map(of_call) {
        for breach in case.run() {
            found.entry((breach, case.call, case.ending)).or_default().push(case);
        }
    }

    for ((breach, ..), cases) in &found {
        println!("{breach:?} in {} cases, such as {:?}", cases.len(), cases[0]);
    }
    assert!(found.is_empty(), "{} kinds of cases break the contract", found.len());
}

/// Returns the cases for each combination of `layout`, `has_scripts` and `is_taken`, with `moments`
/// stop times each.
fn cases(call: Call, ending: Ending, moments: u64) -> Vec<Case> {
    let step_ms = program::LAST_MOMENT_MS / moments;
    let mut cases = Vec::new();
    for layout in Layout::ALL {
        for (has_scripts, is_taken) in [(true, false), (true, true), (false, false), (false, true)]
        {
            for (step, seed) in (0..).zip(seed::seeds(moments)) {
                let seed = seed + cases.len() as u64;
                let moment_ms = step * step_ms + world::mix(seed) % step_ms;
                let bug = None;
                cases.push(Case {
                    call,
                    ending,
                    layout,
                    has_scripts,
                    is_taken,
                    moment_ms,
                    seed,
                    bug,
                });
            }
        }
    }
    cases
}
