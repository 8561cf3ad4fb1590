//! Tests of the checking subcommands: their output, their artefacts and their exit codes.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

fn run(folder: &Path, arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_redlatch-harness"))
        .args(arguments.split_whitespace())
        .args(["--out".as_ref(), folder.as_os_str()])
        .output()
        .expect("the command runs")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn error(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("a folder")
}

const ARTEFACTS: [&str; 4] = ["replay.txt", "history.jsonl", "junit.xml", "timeline.html"];

fn assert_artefacts(folder: &Path) {
    for name in ARTEFACTS {
        let length = fs::metadata(folder.join(name)).map_or(0, |file| file.len());
        assert!(length > 0, "{name} is missing in {}", folder.display());
        assert!(name != "timeline.html" || length < 300_000, "the page has {length} bytes");
    }
}

#[test]
fn a_scorecard_of_an_older_version_keeps_its_rows() {
    let folder = folder();
    let file = "tests/live/scorecard-0.1.6.json";
    for (name, row, count) in [
        ("card.md", "| clock-jump ² | ❌ two holders; late write rejected |", 2),
        ("card.md", "| client-paused | ✅ late write rejected |", 2),
        ("card.html", "clock-jump ²</th><td class=failed", 1),
        ("card.html", "calm</th><td class=none", 1),
    ] {
        let path = folder.path().join(name);
        let output = run(&path, &format!("scorecard --from {file} --one-server {file}"));
        // A scenario with two holders does not count as passed, even if the late write was rejected
        // for its fence.
        assert!(text(&output).contains("passed 1 of 2"), "{}{}", text(&output), error(&output));

        let page = fs::read_to_string(path).expect("the table");
        assert_eq!(page.matches(row).count(), count, "{row}\n{page}");
    }
}

#[test]
fn few_seeds_prove_little_and_exit_with_2() {
    let folder = folder();
    let output = run(folder.path(), "sim --seeds 20");
    let text = text(&output);
    assert_eq!(output.status.code(), Some(2), "{text}{}", error(&output));
    assert!(text.starts_with("seeds 0x0 to 0x13, 1 to 7 nodes, 1 to 5 clients"), "{text}");
    for profile in ["synchronous", "lossy", "asynchronous"] {
        assert!(text.contains(profile), "{text}");
    }
    assert!(text.contains("never happened, so this proves little"), "{text}");
}

#[test]
fn a_run_that_proves_little_gets_more_seeds_up_to_its_limit() {
    let folder = folder();
    for (max_seeds, code) in [(5, 2), (20_000, 0)] {
        let arguments = format!("sim --profile synchronous --seeds 1 --max-seeds {max_seeds}");
        let output = run(folder.path(), &arguments);
        assert_eq!(output.status.code(), Some(code), "{}{}", text(&output), error(&output));
    }
}

#[test]
fn the_same_seeds_give_the_same_hash_on_another_number_of_jobs() {
    let folder = folder();
    let hash = |jobs: &str| {
        let output = run(folder.path(), &format!("sim --seeds 300 --profile lossy --jobs {jobs}"));
        let text = text(&output);
        let row = text.lines().find(|line| line.starts_with("lossy")).map(str::to_owned);
        row.and_then(|row| row.split_whitespace().last().map(str::to_owned)).expect("a row")
    };
    assert_eq!(hash("1"), hash("3"));
}

#[test]
fn a_seed_is_replayed_with_its_timeline_and_so_is_its_folder() {
    let folder = folder();
    let first = run(folder.path(), "replay --seed 0x11 --profile asynchronous --nodes 5");
    assert_eq!(first.status.code(), Some(0), "{}{}", text(&first), error(&first));
    assert!(text(&first).contains("everything holds"));
    let left = folder.path().join("replay-asynchronous-0x11");
    assert_artefacts(&left);
    assert!(left.join("plan.json").exists());
    let second = run(folder.path(), &format!("replay {}", left.display()));
    assert_eq!(second.status.code(), Some(0), "{}{}", text(&second), error(&second));
    let history = |output| {
        let text = text(output);
        text.lines().find(|line| line.contains("history")).map(str::to_owned).expect("a hash")
    };
    assert_eq!(history(&first), history(&second));
}

#[test]
fn a_replay_does_not_pass_if_a_fault_cannot_affect_its_target() {
    use redlatch_harness::plan::{Fault, FaultKind, Plan, Profile, Target};

    let folder = folder();
    let calm = Plan::calm(1, Profile::Asynchronous);
    for (kind, target, problem) in [
        (FaultKind::Pause, Target::Node(calm.shape.nodes), ", which does not exist"),
        (FaultKind::Pause, Target::Link(0, 0), ": change its target to a node or a client"),
        (FaultKind::Evict, Target::Client(0), ": change its target to a node"),
    ] {
        let mut plan = calm.clone();
        plan.faults.push(Fault { at_us: 0, for_us: 1_000, target, kind });
        fs::write(folder.path().join("plan.json"), plan.to_json_pretty()).expect("a file");

        let output = run(folder.path(), &format!("replay {}", folder.path().display()));
        assert_eq!(output.status.code(), Some(2), "{}{}", text(&output), error(&output));
        assert!(error(&output).contains(&format!("{target}{problem}")), "{}", error(&output));
    }
}

#[test]
fn a_planted_bug_leaves_its_story_and_its_folder_can_be_replayed() {
    let folder = folder();
    let junit = folder.path().join("reports/bugs.xml");
    let arguments = format!("bugs M06 X8 --stories --junit {}", junit.display());
    let output = run(folder.path(), &arguments);
    let text_of_all = text(&output);
    assert_eq!(output.status.code(), Some(0), "{text_of_all}{}", error(&output));
    assert!(text_of_all.contains("2 of 2 found"), "{text_of_all}");
    assert!(text_of_all.contains("I1 witness") && text_of_all.contains("no other sees it there"));
    for bug in ["M06", "X8"] {
        assert_artefacts(&folder.path().join(format!("bugs-{bug}")));
    }
    let junit = fs::read_to_string(junit).expect("a report");
    assert!(junit.contains("M06 release does not compare"), "{junit}");
    let again = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"))
        .arg("replay")
        .arg(folder.path().join("bugs-M06"))
        .current_dir(folder.path())
        .output()
        .expect("the command runs");
    assert_eq!(again.status.code(), Some(0), "{}{}", text(&again), error(&again));
    assert!(text(&again).contains("redlatch-harness bugs M06"), "{}", text(&again));
}

#[test]
fn a_model_is_explored_by_its_name() {
    let folder = folder();
    let output = run(folder.path(), "model --only nonsense");
    let text = text(&output);
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(text.contains("no model has such a name"), "{text}");
    let output = run(folder.path(), "model --only N4");
    assert_eq!(output.status.code(), Some(0), "{}{}", self::text(&output), error(&output));
    let release_requested_at = run(folder.path(), "model --only N4 --max-states 5");
    assert_eq!(release_requested_at.status.code(), Some(2));
    assert!(
        self::text(&release_requested_at).contains("given up after"),
        "{}",
        self::text(&release_requested_at)
    );
}

#[test]
fn wrong_arguments_say_what_is_right() {
    let folder = folder();
    let cases = [
        ("bugs M99", "there is no bug \"M99\"; there are M01"),
        ("sim --first x", "\"x\" is not a seed: use a number such as 17 or 0x11"),
        ("sim --profile calm", "unknown profile \"calm\""),
        ("replay /no/such/folder", "has neither plan.json nor replay.txt"),
        ("replay", "<FOLDER|--seed"),
    ];
    for (arguments, wanted) in cases {
        let output = run(folder.path(), arguments);
        let error = error(&output);
        assert_eq!(output.status.code(), Some(2), "{arguments}: {error}");
        let is_right =
            error.contains(wanted) || arguments == "replay" && error.contains("required");
        assert!(is_right, "{arguments}: {error}");
    }
}
