//! `redlatch-harness stress` and `soak` find planted bugs.
//!
//! Separate runs, which take minutes and hours, show that they find nothing in correct code:
//! `just harness stress` (part of `just test-faults`) and `just harness soak`.

use std::fs;
use std::process::{Command, Output};
use std::thread;

use crate::alone;

fn stress(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"));
    command.args(["stress", "--seed", "2", "--clients", "6", "--resources", "2", "--for", "4s"]);
    command.args(args).output().expect("the command of this package")
}

fn text(output: &Output) -> String {
    let (out, errors) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(errors))
}

/// Each planted bug must be reported as the right kind of problem. A memory leak is not tested,
/// because it needs more acquires to show than a test can afford.
#[test]
fn what_is_wrong_on_purpose_is_found() {
    let _alone = alone();
    let planted =
        [("exclusion", "witness"), ("task", "task"), ("client", "connection"), ("key", "key")];
    thread::scope(|scope| {
        let runs =
            planted.map(|(plant, what)| (what, scope.spawn(move || stress(&["--plant", plant]))));
        for (what, run) in runs {
            let output = run.join().expect("no panic");
            let text = text(&output);
            assert_eq!(output.status.code(), Some(1), "{what}: {text}");
            assert!(text.contains(&format!("FAILED  {what}: ")), "{what}: {text}");
        }
    });
}

mod nightly {
    use super::*;

    #[test]
    #[ignore = "takes a minute or more"]
    fn a_long_run_lists_what_failed_and_how_to_repeat_it() {
        let _alone = alone();
        let folder = tempfile::tempdir().expect("a folder");
        let page = folder.path().join("page.md");
        let output = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"))
            .args(["soak", "--for", "30s", "--adapter", "toy", "--out"])
            .arg(&page)
            .output()
            .expect("the command of this package");
        assert_eq!(output.status.code(), Some(1), "{}", text(&output));
        let page = fs::read_to_string(&page).expect("a page");
        assert!(page.contains("Repeat it: `redlatch-harness live --scenario "), "{page}");
        for check in ["Protocol, simulated", "Scenarios on real servers, toy", "40 clients"] {
            assert!(page.contains(&format!("| {check}")), "{page}");
        }
    }
}
