//! Usage errors and their messages.

use crate::support::run;

#[test]
fn bad_usage_has_a_code_of_its_own_and_asks_no_node() {
    // An unreachable node: any attempt to contact it would block.
    let nodes = ["redis://192.0.2.1:6379".to_owned()];
    let cases: &[(&[&str], &str)] = &[
        (&[], "Usage: redlatch"),
        (&["frobnicate"], "unrecognized subcommand 'frobnicate'"),
        (&["run"], "<RESOURCE>"),
        (&["run", "report"], "<COMMAND>"),
        (
            &["run", "report", "echo", "hi"],
            "tip: put '--' before the command: redlatch run report -- echo hi\n",
        ),
        (
            &["run", "--wait", "1m", "report", "sh", "-c", "exit 1"],
            "redlatch run --wait 1m report -- sh -c 'exit 1'\n",
        ),
        (&["lead", "scheduler", "ls", "-l"], "redlatch lead scheduler -- ls -l\n"),
        (&["run", "backup", "pg_dump", "-h", "db"], "redlatch run backup -- pg_dump -h db\n"),
        (&["run", "usage", "du", "-sh"], "redlatch run usage -- du -sh\n"),
        (&["lead", "web", "serve", "--help"], "redlatch lead web -- serve --help\n"),
        (&["run", "df", "-h"], "unexpected argument '-h'"),
        (&["run", "-h", "db", "report", "--", "true"], "'-n redis://HOST'"),
        (&["acquire", "-h", "db", "report"], "'-n redis://HOST'"),
        (&["status", "report", "-h", "db"], "'-n redis://HOST'"),
        (&["acquire", "report", "-hdb"], "'-n redis://HOST'"),
        (&["-h", "db", "run", "report", "--", "true"], "'-n redis://HOST'"),
        (&["-V", "run", "report", "--", "true"], "unexpected argument '-V'"),
        (&["run", "--once", "backup", "--", "true"], "'--once <DURATION>': expected a duration"),
        (&["status", "-n", "localhost", "report"], "does not begin with redis://; use"),
        (&["run", "-w", "10", "report", "--", "true"], "'--wait 10s'"),
        (&["acquire", "--timeout", "10", "report"], "'--wait 10s'"),
        (&["run", "-n", "report", "--", "true"], "'--wait 0'"),
        (&["run", "report", "-n", "--", "true"], "'--wait 0'"),
        (&["run", "-E", "3", "report", "--", "true"], "run --exit-if-running 3 report -- true\n"),
        (&["acquire", "-E", "3", "report"], "for 'run', use '--exit-if-running CODE'"),
        (&["run", "-n", "my.lock", "echo", "hi"], "redlatch run --wait 0 my.lock -- echo hi\n"),
        (&["run", "my.lock", "-c", "echo hi"], "redlatch run my.lock -- sh -c 'echo hi'\n"),
        (&["run", "-w", "5", "a", "grep", "-n", "b"], "run --wait 5s a -- grep -n b\n"),
        (&["release", "report"], "the lease that 'redlatch acquire' has printed"),
        (&["run", "my", "lock", "--", "true"], "quotation marks"),
        (&["run", "--limit", "3", "a", "b", "--", "true"], "--limit takes one resource"),
        (&["run", "--", "echo", "hi"], "<RESOURCE>"),
        (&["run", "--ttl", "5", "report", "--", "true"], "time unit needed"),
        (&["run", "--ttl", "1us", "report", "--", "true"], "1 ms to 100 years"),
        (&["run", "--ttl", "2ms", "report", "--", "true"], "ask for a longer ttl"),
        (&["run", "--ttl", "101y", "report", "--", "true"], "1 ms to 100 years"),
        (&["run", "--node-timeout", "0", "report", "--", "true"], "node timeout is zero"),
        (&["run", "--restart-guard", "101y", "report", "--", "true"], "1 ms to 100 years"),
        (&["run", "--plain", "--restart-guard", "1m", "report", "--", "true"], "restart guard"),
        (&["run", "--once", "5s", "--wait", "5s", "report", "--", "true"], "must be shorter"),
        (&["run", "-q", "-v", "report", "--", "true"], "cannot be used with"),
        (&["acquire", "one", "two"], "slot"),
        (&["acquire", ""], "resource 1 has 0 bytes"),
        (&["acquire", "{a}", "{a}"], "name each one once"),
        (&["status", "one", "two"], "slot"),
        (&["status", "-n", "redis://a", "-n", "redis://a", "report"], "listed twice"),
        (&["doctor", "report"], "unexpected argument 'report'"),
        (&["doctor", "--ttl", "101y"], "1 ms to 100 years"),
        (&["completions", "tcsh"], "possible values"),
        (&["man", "frobnicate"], "no command `frobnicate`"),
    ];
    for (args, expected) in cases {
        let ended = run(&nodes, *args).with_code(64);
        assert!(ended.stderr.contains(expected), "{args:?}: {ended:?}");
        assert_eq!(ended.stdout, "", "{args:?}");
        let starts_well = ended.stderr.starts_with("redlatch: ") || args.is_empty();
        assert!(starts_well, "{args:?}: {ended:?}");
    }
    // `--quiet` hides runtime messages, but not usage errors.
    run(&nodes, ["run", "-q", "--ttl", "101y", "report", "--", "true"])
        .with_code(64)
        .assert_stderr_contains("1 ms to 100 years");
}

#[test]
fn nodes_must_be_named() {
    let ended = run(&[], ["status", "report"]).with_code(64);
    for place in ["-n URL", "REDLATCH_NODES", "~/.config/redlatch.toml"] {
        assert!(ended.stderr.contains(place), "{ended:?}");
    }
}

#[test]
fn the_version_is_printed() {
    let ended = run(&[], ["-V"]).with_code(0);
    assert_eq!(ended.stdout, format!("redlatch {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn the_help_has_the_codes_an_example_and_short_lines() {
    let help = run(&[], ["--help"]).with_code(0).stdout;
    for code in ["0", "1", "64", "65", "69", "70", "74", "75", "76", "126", "127", "128+N"] {
        let is_row = |line: &str| line.trim_start().starts_with(&format!("{code}  "));
        assert!(help.lines().any(is_row), "no row for {code}: {help}");
    }
    for args in [&["run", "--wait", "1m", "-h"][..], &["status", "report", "-h"], &["-h", "run"]] {
        assert!(run(&[], args).with_code(0).stdout.contains("Usage:"), "{args:?}");
    }
    let short = run(&[], ["-h"]).with_code(0).stdout;
    let (start, _) = short.split_once("Usage:").expect("the usage");
    assert!(
        start.contains("\n  redlatch run --key-prefix lock: nightly-report -- ./report.sh\n"),
        "{short}"
    );
    let run_help = run(&[], ["run", "--help"]).with_code(0).stdout;
    assert!(
        run_help
            .contains("redlatch run --key-prefix lock: --wait 1m nightly-report -- ./report.sh"),
        "{run_help}"
    );
    assert!(run_help.contains("REDLATCH_FENCE"), "{run_help}");
    for line in help.lines().chain(run_help.lines()) {
        assert!(line.chars().count() <= 100, "{line}");
    }
}
