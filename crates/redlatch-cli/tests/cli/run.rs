//! `run`: the success path, and failures before the command is started.

use std::time::Duration;

use redlatch_tests::{Cluster, Fault, FaultProxy, Match, unique_resource};

use crate::support::{
    REDLATCH, ended, eventually, holders, is_free, program, redlatch, run, start, start_script,
};

#[test]
fn the_command_runs_under_the_lock_and_its_lock_is_released() {
    let cluster = Cluster::start(5);
    let script = "echo \"$REDLATCH_RESOURCE $REDLATCH_FENCE\"; read go; exit 0";
    let mut running = start_script(&cluster, &["run", "job"], script);
    let line = running.line();
    let (name, fence) = line.split_once(' ').expect("two words");
    assert_eq!(name, "job");
    assert!(fence.parse::<u64>().expect("a number") > 0);
    assert!(holders(&cluster, "job") >= 3, "{:?}", cluster.owner_of("job"));
    // The command shares redlatch's standard input, so closing it ends the command. Redlatch logs
    // nothing meanwhile.
    drop(running.stdin());
    let ended = running.end().with_code(0);
    assert_eq!(ended.stderr, "");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn the_command_in_the_quick_start_runs() {
    let cluster = Cluster::start(3);
    let page = include_str!("../../../../docs/quick-start.md").replace("\\\n", "");
    let shown = page.lines().find(|line| line.starts_with("redlatch run ")).expect("a command");
    let script = shown.replacen("redlatch", REDLATCH, 1);
    let ended = ended(program("sh", &cluster.urls(), ["-c", &script])).with_code(0);
    let fence = ended.stdout.trim_end().strip_prefix("writing with fence ").expect("its output");
    assert!(fence.parse::<u64>().is_ok(), "{fence}");
}

/// Runs the shell commands in `docs/recipes.md`. The `status` and `revoke` commands find no lock.
#[test]
fn the_commands_in_the_recipes_run() {
    let cluster = Cluster::start(3);
    let blocks = include_str!("../../../../docs/recipes.md").split("```sh\n").skip(1);
    let commands: Vec<_> = blocks.filter_map(|rest| rest.lines().next()).collect();
    assert_eq!(commands.len(), 6);
    for shown in commands {
        let script = shown.replacen("redlatch", REDLATCH, 1);
        let ended = ended(program("sh", &cluster.urls(), ["-c", &script]));
        let is_free = ended.stdout.starts_with("report: free\n");
        let ended = ended.with_code(i32::from(is_free));
        assert!(is_free || ended.stdout.contains(" with fence "), "{shown}: {ended:?}");
    }
}

#[test]
fn the_commands_code_is_passed_back() {
    let cluster = Cluster::start(3);
    for code in [0, 1, 2, 7, 64, 76, 255] {
        let script = format!("exit {code}");
        let ended = run(&cluster.urls(), ["run", "job", "--", "sh", "-c", &script]);
        assert_eq!(ended.with_code(code).stderr, "");
    }
    // If signal N terminates the command, the exit code is 128 + N, as in a shell.
    run(&cluster.urls(), ["run", "job", "--", "sh", "-c", "kill -KILL $$"]).with_code(137);
    run(&cluster.urls(), ["run", "job", "--", "sh", "-c", "kill -SEGV $$"]).with_code(139);
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_command_that_cannot_be_run_has_the_codes_of_shells_and_leaves_no_lock() {
    let cluster = Cluster::start(3);
    let missing = run(&cluster.urls(), ["run", "job", "--", "no-such-command"]).with_code(127);
    assert!(missing.stderr.starts_with("redlatch: cannot run no-such-command: "), "{missing:?}");
    let directory = run(&cluster.urls(), ["run", "job", "--", "/"]).with_code(126);
    assert!(directory.stderr.starts_with("redlatch: cannot run /: "), "{directory:?}");
    assert!(is_free(&cluster, "job"));
}

#[test]
fn fences_grow_and_are_absent_where_none_was_asked_for() {
    let cluster = Cluster::start(3);
    let print = ["sh", "-c", "echo ${REDLATCH_FENCE-none}"];
    let mut before = 0;
    for _ in 0..5 {
        let ended = run(&cluster.urls(), ["run", "job", "--"].into_iter().chain(print));
        let fence: u64 = ended.with_code(0).stdout.trim().parse().expect("a number");
        assert!(fence > before, "{fence} after {before}");
        before = fence;
    }
    for flag in ["--no-fence", "--plain"] {
        let args = ["run", flag, "job", "--"].into_iter().chain(print);
        let mut command = redlatch(&cluster.urls(), args);
        // The command must not inherit the fence of an outer lock.
        command.env("REDLATCH_FENCE", "1");
        assert_eq!(crate::support::ended(command).with_code(0).stdout, "none\n", "{flag}");
    }
}

#[test]
fn several_resources_are_locked_together() {
    let cluster = Cluster::start(3);
    let (one, two) = (unique_resource("{a}:1"), unique_resource("{a}:2"));
    let mut running =
        start_script(&cluster, &["run", &one, &two], "echo \"$REDLATCH_RESOURCE\"; read go");
    running.wait_for(&one);
    running.wait_for(&two);
    assert!(holders(&cluster, &one) >= 2);
    assert!(holders(&cluster, &two) >= 2);
    drop(running.stdin());
    running.end().with_code(1);
    assert!(is_free(&cluster, &one) && is_free(&cluster, &two));
}

#[test]
fn a_taken_lock_is_told_by_a_code_of_its_own() {
    let cluster = Cluster::start(5);
    run(&cluster.urls(), ["acquire", "job"]).with_code(0);
    let flags = ["--wait", "0"];
    let command = ["job", "--", "echo", "ran"];
    let ended = run(&cluster.urls(), ["run"].iter().chain(&flags).chain(&command)).with_code(75);
    assert_eq!(ended.stdout, "");
    assert!(ended.stderr.contains(" is held by ") && ended.stderr.contains("(pid "), "{ended:?}");
    assert_eq!(ended.stderr.lines().count(), 1, "{ended:?}");
    assert!(!ended.stderr.contains("127.0.0.1:"), "{ended:?}");
    let verbose = run(&cluster.urls(), ["run", "-v"].iter().chain(&flags).chain(&command));
    let verbose = verbose.with_code(75).stderr;
    assert_eq!(verbose.matches("\nredlatch:   127.0.0.1:").count(), 5, "{verbose}");
    let quiet = run(&cluster.urls(), ["run", "-q"].iter().chain(&flags).chain(&command));
    assert_eq!(quiet.with_code(75).stderr, "");
}

#[test]
fn a_wait_that_ends_while_nodes_are_slow_is_no_want_of_a_quorum() {
    let cluster = Cluster::start(3);
    run(&cluster.urls(), ["acquire", "job"]).with_code(0);
    let proxies: Vec<_> = cluster.iter().map(FaultProxy::start).collect();
    let urls: Vec<_> = proxies.iter().map(FaultProxy::url).collect();
    // The exit code must be the same whether or not the wait ends in the middle of an attempt.
    for proxy in &proxies {
        proxy.inject(Match::any(), Fault::DelayReply(Duration::from_millis(150)));
    }
    let args = ["run", "--wait", "8s", "job", "--", "echo", "ran"];
    run(&urls, args).with_code(75);
}

#[test]
fn without_a_majority_the_error_gives_the_reason_and_on_request_the_nodes() {
    let cluster = Cluster::start(5);
    for node in cluster.iter().take(3) {
        node.kill();
    }
    for wait in ["0", "4s"] {
        let args = ["run", "--wait", wait, "job", "--", "echo", "ran"];
        let ended = run(&cluster.urls(), args).with_code(69);
        assert_eq!(ended.stdout, "");
        let down: Vec<_> = cluster.iter().take(3).map(|node| node.addr().to_string()).collect();
        let summary = &format!(
            "redlatch: the command was not run: cannot lock job: only 2 of 5 nodes are reachable \
             (3 needed): {}: Connection refused",
            down.join(", ")
        );
        assert!(ended.stderr.starts_with(summary), "{ended:?}");
        assert_eq!(ended.stderr.lines().count(), 1, "{ended:?}");
        let ended = run(&cluster.urls(), ["run", "-v"].iter().chain(&args[1..])).with_code(69);
        let (_settings, error) = ended.stderr.split_once('\n').unwrap();
        assert!(error.starts_with(summary), "{ended:?}");
        for (index, node) in cluster.iter().enumerate() {
            let is_named = ended.stderr.contains(&format!("{}: ", node.addr()));
            assert_eq!(is_named, index < 3, "{ended:?}");
        }
    }
    assert!(is_free(&cluster, "job"));
}

#[test]
fn a_lock_that_is_freed_while_somebody_waits_is_taken() {
    let cluster = Cluster::start(3);
    let lease = run(&cluster.urls(), ["acquire", "--json", "job"]).with_code(0);
    let proxy = FaultProxy::start(&cluster[0]);
    let mut nodes = cluster.urls();
    nodes[0] = proxy.url();
    let running = start(redlatch(&nodes, ["run", "job", "--", "echo", "ran"]));
    eventually("it was refused and has tried again", || proxy.count("EVALSHA") >= 2);
    crate::support::run_with_input(&cluster.urls(), &["release"], &lease.stdout).with_code(0);
    assert_eq!(running.end().with_code(0).stdout, "ran\n");
}

#[test]
fn a_command_that_waits_says_who_holds_the_lock() {
    let cluster = Cluster::start(3);
    let args = ["run", "job", "--", "sleep", "600"];
    let holder = start(redlatch(&cluster.urls(), args));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = format!("{host} (pid {})", holder.pid());
    eventually("its name is known", || {
        run(&cluster.urls(), ["status", "job"]).stdout.contains(&name)
    });
    let script = format!("exec {REDLATCH} run --wait 1h job -- true 2>&1");
    let mut waiting = start(program("sh", &cluster.urls(), ["-c", &script]));
    let line = waiting.line();
    let expected = format!("redlatch: waiting for lock job, held by {name} for ");
    assert!(line.starts_with(&expected), "{line}");
}

#[test]
fn a_hung_node_and_a_dead_one_are_not_waited_for() {
    let cluster = Cluster::start(5);
    cluster[1].pause();
    cluster[3].kill();
    let args = ["run", "--node-timeout", "1h", "job", "--", "echo", "ran"];
    let mut running = start(redlatch(&cluster.urls(), args));
    eventually("it has ended", || running.has_ended());
    assert_eq!(running.end().with_code(0).stdout, "ran\n");
}

#[test]
fn what_happens_is_told_on_request() {
    let cluster = Cluster::start(3);
    let ended = run(&cluster.urls(), ["run", "-v", "job", "--", "true"]).with_code(0);
    let lines: Vec<_> = ended.stderr.lines().collect();
    assert_eq!(lines.len(), 3, "{ended:?}");
    assert!(lines[0].starts_with("redlatch: settings from "), "{ended:?}");
    assert!(lines[1].starts_with("redlatch: acquired job after "), "{ended:?}");
    assert_eq!(lines[2], "redlatch: released job");
}

#[test]
fn the_restart_guard_and_declare_fresh_go_together() {
    let cluster = Cluster::start(3);
    let flags = ["run", "--restart-guard", "10m", "--wait", "0"];
    let guarded = || flags.iter().copied().chain(["job", "--", "echo", "ran"]);
    run(&cluster.urls(), guarded()).with_code(69).assert_stderr_contains("try again in");
    cluster.command(&["FLUSHALL"]);
    let fresh = run(&cluster.urls(), ["declare-fresh"]).with_code(0);
    assert_eq!(fresh.stdout.lines().count(), 3, "{fresh:?}");
    assert_eq!(run(&cluster.urls(), guarded()).with_code(0).stdout, "ran\n");
    let again = run(&cluster.urls(), ["declare-fresh", "--json"]).with_code(69);
    assert_eq!(again.json()["fresh"].as_array().map(Vec::len), Some(0), "{again:?}");
    assert!(again.stderr.contains("0 of 3 nodes are fresh now"), "{again:?}");
}
