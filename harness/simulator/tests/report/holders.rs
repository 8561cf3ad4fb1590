//! Tests that a timeline shows "two holders" only where there really were two. The tests cover the
//! whole path from a history to the drawing in `timeline.html`.

use std::fs;
use std::process::Command;

use redlatch_simulator::check::Invariants;
use redlatch_simulator::history::{Event, History, Process, What};
use redlatch_simulator::internal::{Sessions, Shared, timeline_json};
use redlatch_simulator::plan::{Plan, Profile};
use redlatch_simulator::report::Case;
use redlatch_simulator::sim::replay;

use crate::folder;
use crate::seed::seeds;
use crate::stories::{C0, C1, MS, Story};

#[test]
fn readers_that_overlap_are_not_two_holders() {
    let system = Shared::new(Sessions::default());
    let run = |seed| {
        let plan = Plan::draw(seed, Profile::Synchronous);
        let (outcome, history) = replay(&plan, &system, Invariants::ALL).expect("a world");
        assert_eq!(outcome.violation, None, "seed {seed}");
        Case::of_run(&plan, &history, "sim", "")
    };
    let cases: Vec<Case> = seeds(16).map(run).collect();
    assert_eq!(with_two_holders("readers", &cases), "");

    let canaries: Vec<Case> = cases.iter().map(|case| without(What::Reader, case)).collect();
    assert_ne!(with_two_holders("writers", &canaries), "", "no readers overlap");
}

#[test]
fn a_client_that_crashed_before_the_page_begins_is_no_holder() {
    let granted = |token| What::Granted { token, fence: 0, until: 60_000 * MS };
    let mut story = Story::new();
    story.client(MS, 0, granted(C0));
    story.client(2 * MS, 0, What::Crashed).client(3 * MS, 0, What::Restarted);
    // Add more events than fit on a page, so that the page begins at the fault.
    for millis in 4..10_000 {
        story.client(millis * MS, 1, What::Retrying);
    }
    story.note(10_000 * MS, Process::Harness, What::FaultBegan { fault: 0 });
    story.client(10_001 * MS, 1, granted(C1));
    let case = Case { history: story.history, ..Case::default() };

    let canary = without(What::Crashed, &case);
    assert_eq!(with_two_holders("crashed", &[case]), "");
    assert_ne!(with_two_holders("alive", &[canary]), "");
}

/// Returns the files of the cases whose timelines show two holders, one per line.
fn with_two_holders(name: &str, cases: &[Case]) -> String {
    let folder = folder(&format!("holders_{name}"));
    let mut node = Command::new("node");
    node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/holders.mjs"));
    for (number, case) in cases.iter().enumerate() {
        let file = folder.join(format!("{number}.json"));
        fs::write(&file, timeline_json(case)).expect("it can be written");
        node.arg(file);
    }
    let output = node.output().expect("Node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn without(left_out: What, case: &Case) -> Case {
    let mut history = History::recording();
    for &Event { time, process, what } in case.history.events() {
        if what != left_out {
            history.note(time, process, what);
        }
    }
    Case { history, ..case.clone() }
}
