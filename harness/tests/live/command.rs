//! `redlatch-harness live`, as users run it.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use redlatch_harness::internal::{SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::node::{Backend, Pace, Processes};
use tempfile::TempDir;

use crate::adapters::{STAND_IN, example, python};
use crate::sample::sample;

const SIZES: Sizes = Sizes { nodes: 3, clients: 2, pace: Pace::Quick };

/// A lock client that contacts no node and grants every lock.
const LIAR: &str = r#"
echo "lie 0" >&2
while read -r line; do
    id=${line#*\"id\":}; id=${id%%[,\}]*}
    case $line in
    *'"op":"init"'*) echo "{\"id\":$id,\"ok\":true,\"name\":\"liar 1\",\"caps\":[]}" ;;
    *'"op":"acquire"'*) n=$((n + 1)); echo "lie $n" >&2; echo "{\"id\":$id,\"ok\":true,\"handle\":\"h$n\",\"valid_ms\":400}" ;;
    *) echo "{\"id\":$id,\"ok\":true}" ;;
    esac
done
"#;

pub(crate) fn harness(folder: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"));
    command.current_dir(folder).args(args).output().expect("the command of this package")
}

pub(crate) fn text(output: &Output) -> String {
    let (out, errors) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(errors))
}

#[track_caller]
pub(crate) fn assert_status(output: &Output, status: i32) {
    assert_eq!(output.status.code(), Some(status), "{}", text(output));
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_cannot_have_a_false_clock_is_untested_and_keeps_its_baseline() {
    let check = |(before_start, on_release, why): (&str, &str, &str)| {
        let folder = TempDir::new().expect("a folder");
        fs::write(folder.path().join("known"), "clock-skew: two holders").expect("a baseline");
        let release = "def release(request):";
        let source = example().replace(release, &format!("{release}\n    {on_release}"));
        // libfaketime breaks `time.sleep`, which would end a waiting client for another reason.
        let source = source.replace("time.sleep(", "__import__('select').select([], [], [], ");
        let (start, python) = (format!("{before_start}\nexec \"$@\""), python());

        let mut args = vec!["live", "--scenario=clock-skew", "--strict", "--baseline=known", "--"];
        args.extend(["sh", "-c", &start, "sh", &python, "-c", &source]);
        let output = harness(folder.path(), &args);

        assert_status(&output, 0);
        let text = text(&output);
        assert!(text.contains("\nuntested  Wrong wall clocks") && text.contains(why), "{text}");
        assert!(text.contains("0 passed, 1 skipped") && !text.contains("\ngone"), "{text}");
    };
    let clients = [
        ("[ -z \"$FAKETIME\" ] || exit 7", "", "exit status: 7"),
        ("unset LD_PRELOAD", "", "does not reach"),
        // Don't expect the exit status in the text: on a slow machine, an exit may look like a
        // hang.
        ("", "sys.exit(8)", "c0 failed: "),
        ("", "if count == 1: raise Failure('other', 'no timer')", "no timer"),
    ];
    std::thread::scope(|scope| {
        for client in clients {
            scope.spawn(move || check(client));
        }
    });
}

#[test]
fn the_list_names_every_scenario() {
    let folder = TempDir::new().expect("a folder");
    let output = harness(folder.path(), &["live", "--list"]);
    assert_status(&output, 0);
    for scenario in SCENARIOS {
        assert!(text(&output).contains(scenario.name), "{}", scenario.name);
    }
}

#[test]
#[ignore = "needs Redis 6.2"]
fn a_server_that_is_too_old_is_named_as_the_cause() {
    let folder = TempDir::new().expect("a folder");
    let old = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/servers/oldest/redis/redis-server");
    let output = harness(folder.path(), &["live", "--scenario", "calm", "--server", old]);

    assert_status(&output, 2);
    assert!(text(&output).contains("needs Redis 7.0 or later"), "{}", text(&output));
}

#[test]
fn the_help_lists_the_checks_of_redlatch_itself_apart() {
    let help = text(&harness(Path::new("."), &["--help"]));
    let (first, own) = help.split_once("Commands that check Redlatch").expect("two lists");

    assert!(first.contains("Commands:\n  rehearse ") && !first.contains("\n  sim "), "{help}");
    assert!(own.contains("\n  sim "), "{help}");
}

#[test]
fn a_client_that_is_wrong_is_told_with_a_picture_and_a_command_that_does_it_again() {
    let folder = TempDir::new().expect("a folder");
    fs::write(folder.path().join("it's a liar"), LIAR).expect("a file");
    let args = ["live", "--scenario", "calm", "--seed", "0x11", "--junit", "out/live.xml", "--"];
    let output = harness(folder.path(), &[&args[..], &["sh", "it's a liar"]].concat());
    assert_status(&output, 1);
    let text = text(&output);
    let first = text.lines().next().expect("a first line");
    assert!(first.starts_with("seed 0x11") && first.contains("n5 k3 r2"), "{first}");
    let last = text.lines().last().expect("a last line");
    let replay = "redlatch-harness live --scenario calm --seed 0x11 --nodes 5 --clients 3 -- sh \"it's a liar\"";
    assert_eq!(last, replay);
    let junit = fs::read_to_string(folder.path().join("out/live.xml")).expect("a report");
    assert!(junit.contains("<failure message=\"I"), "{junit}");
    assert!(junit.contains("<testcase name=\"calm\""), "{junit}");
    assert!(text.contains("'s stderr at ") && text.contains(" ms: “lie "), "{text}");
    assert!(text.contains("--rule taken") && text.contains("--rule wait"), "{text}");
    assert!(text.contains("\n\nfailure   two holders, in: calm\n"), "{text}");
    assert_eq!(text.matches("No node had the lock's key").count(), 1, "{text}");
    assert!(text.contains("\nuntested  The rule `refused` was skipped"), "{text}");

    let artefacts = "target/redlatch-harness/live-calm-liar-1-0x11";
    for file in ["timeline.html", "history.jsonl", "plan.json", "replay.txt"] {
        assert!(folder.path().join(artefacts).join(file).exists(), "{file}");
    }
    let output = harness(folder.path(), &["replay", artefacts]);
    assert_status(&output, 1);

    // The same plan passes with a correct client.
    let plan = format!("{artefacts}/plan.json");
    assert_status(&harness(folder.path(), &["live", "--simulated", "--plan", &plan]), 0);
}

#[test]
fn files_for_upload_quote_the_command_only_on_request() {
    const WORDS: &str = "from-a-dot-env-file";
    let refusal = r#"{\"id\":$id,\"ok\":false,\"kind\":\"other\",\"error\":\"$words\"}"#;
    let granted = r#"{\"id\":$id,\"ok\":true,\"handle\":\"h$n\",\"valid_ms\":400}"#;
    let cases = [
        ("rehearse", "redis-cli -u $REDLATCH_NODES ping; echo $words; false".to_owned()),
        ("live", "echo $words >&2; false".to_owned()),
        ("live", "read -r _; echo $words; read -r _".to_owned()),
        ("live", r#"read -r _; echo "{\"kind\":\"$words\"}"; read -r _"#.to_owned()),
        ("live", LIAR.replace("lie ", "$words ")),
        ("live", LIAR.replace(granted, refusal)),
        ("live", LIAR.replace("h$n", "$words").replace(r#"echo "lie $n" >&2"#, "echo $words >&2")),
    ];

    let check = |subcommand: &str, script: &str, is_requested: bool| {
        let folder = TempDir::new().expect("a folder");
        fs::write(folder.path().join("script"), format!("words={WORDS}\n{script}"))
            .expect("a file");
        let mut args = vec![subcommand, "--nodes=1", "--scenario=calm", "--summary=sum"];
        args.extend(["--out=upload", "--junit=upload/junit.xml"]);
        args.extend(is_requested.then_some("--quote-output"));
        args.extend(["--", "sh", "script"]);
        let text = text(&harness(folder.path(), &args));

        let summary = fs::read_to_string(folder.path().join("sum")).expect("a summary");
        assert!(text.contains(WORDS) && summary.contains(WORDS), "{script}\n{text}\n{summary}");
        let uploaded = read_all(&folder.path().join("upload"));
        assert_eq!(uploaded.contains(WORDS), is_requested, "{script}\n{text}");
    };
    for (subcommand, script) in &cases {
        std::thread::scope(|scope| {
            scope.spawn(|| check(subcommand, script, true));
            check(subcommand, script, false);
        });
    }
}

/// Returns the text of all files below `path`.
fn read_all(path: &Path) -> String {
    let Ok(entries) = fs::read_dir(path) else { return fs::read_to_string(path).expect("a file") };
    entries.map(|entry| read_all(&entry.expect("an entry").path())).collect()
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_scenario_that_needs_a_fence_is_only_named_in_the_closing_lines() {
    let folder = TempDir::new().expect("a folder");
    fs::write(folder.path().join("my_lock.py"), example().replace(STAND_IN, "")).expect("a file");

    // The README's command, for two of its scenarios.
    let mut readme = include_str!("../../../README.md").lines();
    let line = readme.find(|it| it.starts_with("redlatch-harness live")).expect("its command");
    let (flags, program) = line.split_once(" -- python3 ").expect("a client in Python");
    let python = python();
    let rest = ["--faults", "client", "--", &python, program];
    let args: Vec<_> = flags.split(' ').skip(1).chain(rest).collect();
    let text = text(&harness(folder.path(), &args));

    // Accept a run without a late write. A write is only late if another client has written during
    // the pause, and a busy machine can delay that client.
    let is_named = text.lines().any(|it| it.starts_with("expected ") && it.contains("paused"));
    assert!(is_named || !text.contains("late write"), "{text}");
    assert!(text.contains("\n2 runs: ") && !text.contains("late write accepted"), "{text}");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_plan_is_rejected_if_its_faults_miss_the_only_server_of_a_client() {
    let folder = TempDir::new().expect("a folder");
    let mut plan = Scenario::named("node-hung").expect("a scenario").plan(7, SIZES);
    plan.faults[0].target = redlatch_harness::plan::Target::Node(1);
    fs::write(folder.path().join("plan.json"), plan.to_json_pretty()).expect("a file");

    let args = ["live", "--plan=plan.json", "--", &python(), "-c", &example()];
    let output = harness(folder.path(), &args);
    assert_status(&output, 2);
    assert!(text(&output).contains("the client uses only n0"), "{}", text(&output));
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_client_that_blocks_without_nodes_leaves_nobody_untested() {
    let folder = TempDir::new().expect("a folder");
    let connect = "socket_timeout=0.4)\n";
    let block = "    try: node.ping()\n    except redis.ConnectionError: time.sleep(600)\n";
    let in_init = example().replace(connect, &format!("{connect}{block}"));
    let handler = "    except redis.RedisError";
    let block = "    except redis.ConnectionError: time.sleep(600)\n";
    let in_acquire = example().replace(handler, &format!("{block}{handler}"));

    for source in sample([in_init, in_acquire]) {
        let args = ["live", "--smoke", "--scenario=calm", "--", &python(), "-c", &source];
        let text = text(&harness(folder.path(), &args));
        assert!(text.contains("\nuntested  The rule `nobody` was skipped"), "{text}");
    }
}

#[test]
fn what_cannot_be_run_is_not_known() {
    let folder = TempDir::new().expect("a folder");
    let unknown = |args: &[&str], told: &str| {
        let output = harness(folder.path(), args);
        assert_status(&output, 2);
        assert!(text(&output).contains(told), "{}", text(&output));
    };
    unknown(&["live", "--scenario", "no-such"], "unknown scenario");
    unknown(&["live", "--scenario", "calm", "--", "/no/such/program"], "does not start");
    unknown(&["live", "--backend", "external"], "--node");
    unknown(&["live", "--budget", "0s"], "the time was over");
}

#[test]
fn a_client_that_cannot_start_ends_the_job_with_its_error() {
    let folder = TempDir::new().expect("a folder");
    let client = r"printf 'Error: no module redlok\n    at main\nNode.js\n' >&2; exit 1";
    for (flags, runs) in [
        ("--summary=sum", "\n3 runs: "),
        ("--scenario=calm", "\n1 run: "),
        ("--write-baseline=new", "\n3 runs: "),
        ("--random=9 --strict", "\n3 runs: "),
        ("--random=9", ""),
    ] {
        let mut args = vec!["live", "--jobs=1", "--nodes=1"];
        args.extend(flags.split(' ').chain(["--", "sh", "-c", client]));
        let output = harness(folder.path(), &args);
        assert_status(&output, 2);

        let text = text(&output);
        let last = text.lines().last().expect("a last line");
        assert!(last.contains("did not start") && last.contains("no module redlok"), "{text}");
        assert!(text.contains(runs) && !text.contains("the time was over"), "{text}");
    }

    assert!(!folder.path().join("new").exists());
    let summary = fs::read_to_string(folder.path().join("sum")).expect("a summary");
    assert!(summary.contains("```text\nError: no module redlok\n    at main\n"), "{summary}");
    assert!(summary.contains("| left out | the client did not start |"), "{summary}");
}

#[test]
fn servers_of_somebody_else_are_not_killed() {
    let folder = TempDir::new().expect("a folder");
    let servers = Processes::new().without_clocks().start(5).expect("five servers");
    let urls: Vec<String> = servers.iter().map(|server| server.url()).collect();
    let nodes = urls.iter().flat_map(|url| ["--node", url]);
    let args = ["live", "--scenario", "calm", "node-down", "--seed", "3", "--backend", "external"];
    let args: Vec<&str> = args.into_iter().chain(nodes).collect();
    let output = harness(folder.path(), &args);
    assert_status(&output, 0);
    let text = text(&output);
    assert!(text.contains("node-down: these nodes cannot"), "{text}");
    assert!(text.contains("1 run: 1 passed"), "{text}");
}

#[test]
fn a_baseline_accepts_the_failures_that_it_lists_and_no_others() {
    let folder = TempDir::new().expect("a folder");
    fs::write(folder.path().join("liar"), LIAR).expect("a file");
    let live = |flags: &[&str], status| {
        let args =
            [&["live", "--nodes=1", "--scenario=calm"], flags, &["--", "sh", "liar"]].concat();
        let output = harness(folder.path(), &args);
        assert_status(&output, status);
        text(&output)
    };
    let path = folder.path().join("ci/known.txt");
    live(&["--write-baseline", "ci/known.txt"], 0);
    let written = fs::read_to_string(&path).expect("a baseline");
    assert!(written.contains("calm: two holders (rule taken)  # in "), "{written}");

    let edited = format!("\u{feff}{written}\nCalm : hangs # fixed?\n").replace('\n', "\r\n");
    fs::write(&path, edited).expect("a file");
    let text = live(&["--baseline", "ci/known.txt", "--summary", "summary.md"], 0);
    assert!(text.contains("`calm: hangs` did not happen"), "{text}");
    assert!(text.contains("\nexcused   two holders") && !text.contains("\nfailure "), "{text}");
    let summary = fs::read_to_string(folder.path().join("summary.md")).expect("a summary");
    assert!(summary.contains("| calm | skipped | accepted by the baseline: "), "{summary}");

    fs::write(&path, written.replace("(rule taken)", "(rule other)")).expect("a file");
    let text = live(&["--baseline", "ci/known.txt", "--junit", "junit.xml"], 1);
    assert!(text.contains("does not have `calm: two holders (rule taken)`"), "{text}");
    let junit = fs::read_to_string(folder.path().join("junit.xml")).expect("a report");
    assert!(junit.contains("--rule taken"), "{junit}");

    fs::write(&path, "flush: two holders\n").expect("a file");
    let text = live(&["--baseline", "ci/known.txt", "--summary", "failed.md"], 1);
    let summary = fs::read_to_string(folder.path().join("failed.md")).expect("a summary");
    assert!(summary.lines().any(|it| it.contains("FAILED") && it.contains(": ")), "{summary}");
    assert!(text.contains("the baseline does not have `calm: "), "{text}");
    let replay = format!("```sh\n{}\n```", text.lines().last().expect("a last line"));
    for words in ["#### calm: FAILED\n\nFault: no fault.", "'s stderr at ", &replay] {
        assert!(summary.contains(words), "{summary}");
    }

    fs::write(&path, "\nclam: hangs\n").expect("a file");
    let text = live(&["--baseline", "ci/known.txt"], 2);
    assert!(text.contains("ci/known.txt: line 2: unknown scenario \"clam\""), "{text}");
}

#[test]
#[ignore = "needs the adapters of `just setup`"]
fn a_baseline_names_each_command_that_compares_no_token() {
    let folder = TempDir::new().expect("a folder");
    let release = r#"node.eval(RELEASE, 1, *locks.pop(request["handle"]))"#;
    let deletes_twice = r#"node.delete(key := locks.pop(request["handle"])[0]) + node.unlink(key)"#;
    let (python, source) = (python(), example().replace(release, deletes_twice));
    // A plan runs once, whereas a scenario would run five times for a baseline.
    let plan = Scenario::named("calm").expect("a scenario").plan(1, Sizes { nodes: 1, ..SIZES });
    fs::write(folder.path().join("plan.json"), plan.to_json_pretty()).expect("a file");

    let args = ["live", "--plan=plan.json", "--write-baseline=known", "--"];
    let output = harness(folder.path(), &[&args[..], &[&python, "-c", &source]].concat());
    assert_status(&output, 0);

    let written = fs::read_to_string(folder.path().join("known")).expect("a baseline");
    assert!(written.contains("(command DEL)") && written.contains("(command UNLINK)"), "{written}");
}

#[test]
fn a_missing_server_gets_one_line_that_says_what_to_install() {
    let folder = TempDir::new().expect("a folder");
    for args in [&["live"][..], &["live", "--random", "1"], &["rehearse", "--", "true"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlatch-harness"));
        let output = command.current_dir(&folder).env("PATH", "").args(args).output();
        let output = output.expect("the command of this package");
        assert_status(&output, 2);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("apt-get install redis-server"), "{error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    }
}
