//! `redlatch-harness stress` and `soak` find planted bugs.
//!
//! Separate runs, which take minutes and hours, show that they find nothing in correct code:
//! `just harness stress` (part of `just test-faults`) and `just harness soak`.

use std::path::Path;
use std::{fs, thread};

use crate::conclusive::first_conclusive;
use crate::fixture::harness;

/// Each planted bug must be reported as the right kind of problem. A memory leak is not tested,
/// because it needs more acquires to show than a test can afford.
#[test]
fn what_is_wrong_on_purpose_is_found() {
    let planted =
        [("exclusion", "witness"), ("task", "task"), ("client", "connection"), ("key", "key")];
    thread::scope(|scope| {
        for (bug, problem) in planted {
            scope.spawn(move || assert_found(bug, problem));
        }
    });
}

fn assert_found(bug: &str, problem: &str) {
    // Each repeat lasts longer, in case the machine is too slow to get a lock in that time.
    let run = |seconds| {
        let line = format!("stress --seed 2 --clients 6 --resources 2 --for {seconds}s --plant");
        harness(Path::new("."), &line, &[bug])
    };
    let is_found = |text: &str| text.contains(&format!("FAILED  {problem}: "));

    let (status, text) = first_conclusive(run, |(_, text)| is_found(text));
    assert!(status == Some(1) && is_found(&text), "{bug}: {text}");
}

mod nightly {
    use super::*;

    #[test]
    #[ignore = "takes a minute or more"]
    fn a_long_run_lists_what_failed_and_how_to_repeat_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let page = folder.path().join("page.md");
        let line = "soak --for 30s --adapter toy --out";
        let (status, text) = harness(Path::new("."), line, &[&page.to_string_lossy()]);
        assert_eq!(status, Some(1), "{text}");

        let page = fs::read_to_string(&page).expect("a page");
        assert!(page.contains("Repeat it: `redlatch-harness live --scenario "), "{page}");
        for check in ["Protocol, simulated", "Scenarios on real servers, toy", "40 clients"] {
            assert!(page.contains(&format!("| {check}")), "{page}");
        }
    }
}
