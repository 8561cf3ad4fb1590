//! Tests that `run` never skips its command silently by mistake, but can skip it on purpose if the
//! lock is busy.

use redlatch_tests::Cluster;

use crate::support::{Ended, REDLATCH, ended, redlatch, run, run_with_input, started};

/// Nests one `redlatch run` for each set of flags, with `echo ran` as the innermost command.
fn nested(cluster: &Cluster, levels: &[&str]) -> Ended {
    let lines: Vec<_> = levels.iter().map(|flags| format!("run --keep-nodes {flags} --")).collect();
    let mut args = Vec::new();
    for line in &lines {
        args.push(REDLATCH);
        args.extend(line.split(' '));
    }
    args.extend(["echo", "ran"]);
    run(&cluster.urls(), &args[1..])
}

#[test]
fn a_leftover_key_that_blocks_the_lock_after_a_restart_is_no_reason_to_skip() {
    let cluster = Cluster::start(3);
    cluster[1].command(&["SET", "job", &"1".repeat(40), "PX", "3600000"]);
    cluster[0].command(&["SET", "other", "1"]);
    cluster[0].command(&["SAVE"]);
    cluster[0].restart();

    let args = "run --ttl 1h --wait 0 --exit-if-running 0 job -- echo ran".split(' ');
    run(&cluster.urls(), args).with_code(75).assert_stderr_contains("in a restart");
}

#[test]
fn a_job_below_its_own_lock_fails_and_is_not_done() {
    let cluster = Cluster::start(1);
    for levels in [
        &["--once 10m job", "--once 10m job"][..],
        &["job", "--once 10m job"],
        &["--no-fence job", "--once 10m job"],
        &["job", "other", "--once 10m job"],
        &["job", "--limit 2 job", "--once 10m job"],
        &["a:job", "--key-prefix a: --once 10m job"],
        &["job", "--wait 0 --exit-if-running 0 job"],
        &["--shared job", "--wait 0 --exit-if-running 0 job"],
    ] {
        nested(&cluster, levels).with_code(75).assert_stderr_contains("locks are not re-entrant");
        run(&cluster.urls(), ["status", "job"]).with_code(1);
    }
}

#[test]
fn a_job_below_its_own_lock_fails_after_the_nodes_have_forgotten_the_fence() {
    let cluster = Cluster::start(1);
    let inner = format!("'{REDLATCH}' run --wait 0 --exit-if-running 0 job -- echo ran");
    let script = format!("echo started; cat; {inner}");
    let mut outer = started(&cluster, &["run", "--keep-nodes", "job"], &script);

    assert_eq!(cluster[0].query::<u32>(&["DEL", "redlatch:fence:{job}"]), 1);
    drop(outer.stdin());
    outer.end().with_code(75).assert_stderr_contains("locks are not re-entrant");
}

#[test]
fn the_same_name_under_another_prefix_or_on_other_nodes_is_another_lock() {
    let cluster = Cluster::start(1);
    let levels = ["job", "--key-prefix a: --once 10m job"];
    assert_eq!(nested(&cluster, &levels).with_code(0).stdout, "ran\n");

    run(&cluster.urls(), ["acquire", "--key-prefix=b:", "--ttl=10m", "job"]).with_code(0);
    let other = Cluster::start(1);
    run(&other.urls(), ["acquire", "--ttl=10m", "job"]).with_code(0);

    for outer in ["job", "--no-fence job"] {
        for place in ["--key-prefix b:".to_owned(), format!("-n {}", other[0].url())] {
            let inner = format!("{place} --once 10m --wait 0 job");
            let skipped = nested(&cluster, &[outer, &inner]).with_code(0);
            assert_eq!([skipped.stdout, skipped.stderr], ["", ""]);
        }
    }
}

#[test]
fn the_outer_locks_are_harmless_in_a_script_and_do_not_grow_with_each_successor() {
    let cluster = Cluster::start(1);
    let mut inherited = "1 2 of another version\n".to_owned();

    for _generation in 0..3 {
        let args = ["run", "it's $a name", "--", "printenv", "REDLATCH_OUTER_LOCKS"];
        let mut command = redlatch(&cluster.urls(), args);
        command.env("REDLATCH_OUTER_LOCKS", &inherited);
        inherited = ended(command).with_code(0).stdout.replace('\n', "");

        // Check that the variable still has only one entry. Entries are separated by commas, so
        // `is_plain` does not allow a comma.
        let is_plain = |it: char| it.is_ascii_alphanumeric() || it == ':';
        assert!(!inherited.is_empty() && inherited.chars().all(is_plain), "{inherited}");
    }
}

#[test]
fn a_job_that_cannot_be_marked_quotes_the_server() {
    let cluster = Cluster::start(1);
    let mut job = started(&cluster, &["run", "--once", "10m", "job"], "echo started; cat");
    cluster[0].command(&["CONFIG", "SET", "maxmemory", "1"]);
    drop(job.stdin());
    job.end()
        .with_code(0)
        .assert_stderr_contains(&format!("when its lock expires; {}: OOM", cluster[0].addr()));
}

#[test]
fn only_a_busy_lock_is_skipped_in_silence() {
    let cluster = Cluster::start(3);
    let skip = |flags| nested(&cluster, &[&format!("--wait 0 --exit-if-running 9 {flags}")]);
    assert_eq!(skip("busy").with_code(0).stdout, "ran\n");

    run(&cluster.urls(), ["acquire", "--ttl=10m", "busy"]).with_code(0);
    let skipped = skip("busy").with_code(9);
    assert_eq!([skipped.stdout, skipped.stderr], ["", ""]);

    for node in cluster.iter() {
        node.command(&["SET", "record", "never expires"]);
    }
    skip("record").with_code(75).assert_stderr_contains("record");

    nested(&cluster, &["--once 10m done"]).with_code(0);
    skip("done").with_code(75).assert_stderr_contains("finished");

    cluster[0].kill();
    cluster[2].command(&["DEL", "record"]);
    assert_ne!(skip("record").stderr, "");

    cluster[1].kill();
    for name in ["busy", "free"] {
        skip(name)
            .with_code(69)
            .assert_stderr_contains(&format!("the command was not run: cannot lock {name}"));
    }
}

#[test]
fn a_capital_m_gets_a_warning_and_stays_months() {
    let cluster = Cluster::start(1);
    let warning = "M in 10M means months; write 10m for minutes, or 10months";
    nested(&cluster, &["--quiet --once 10M job"]).with_code(0).assert_stderr_contains(warning);
    assert!(cluster[0].pttl_ms("job") > Some(300 * 86_400_000));
    assert_eq!(nested(&cluster, &["--once 10months other"]).with_code(0).stderr, "");

    let file = cluster[0].directory().join("months.toml");
    std::fs::write(&file, "ttl = '10M'").expect("a file");
    nested(&cluster, &[&format!("--config {} lock", file.display())])
        .with_code(0)
        .assert_stderr_contains(warning);
}

#[test]
fn a_lease_that_is_not_found_names_the_prefix_and_the_nodes() {
    let cluster = Cluster::start(1);
    let nodes = cluster.urls();
    let lease = run(&nodes, ["acquire", "--key-prefix=a:", "--ttl=10m", "job"]).with_code(0).stdout;

    for verb in ["extend", "release"] {
        let ended = run_with_input(&nodes, &[verb], &lease).with_code(76);
        ended
            .assert_stderr_contains("no key prefix")
            .assert_stderr_contains(&cluster[0].addr().to_string());
    }
}
