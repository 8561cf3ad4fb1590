//! Passwords and tokens are not shown.

use std::process::Stdio;

use redlatch_tests::{Cluster, unique_resource};

use crate::support::{ended, redlatch, run, run_with_input, start, token, word};

#[test]
fn a_wrong_password_is_told_without_it() {
    let cluster = Cluster::start_with(3, |_, builder| builder.password("opensesame"));
    let right = cluster.urls();
    run(&right, ["run", "job", "--", "true"]).with_code(0);
    let wrong: Vec<_> = right.iter().map(|url| url.replace("opensesame", "barley")).collect();
    for args in [
        &["run", "-v", "--wait", "0", "job", "--", "true"][..],
        &["acquire", "-v", "--wait", "0", "job"],
        &["status", "-v", "job"],
        &["declare-fresh", "-v"],
    ] {
        let ended = run(&wrong, args);
        let said = format!("{}{}", ended.stdout, ended.stderr);
        assert!(!said.contains("barley") && !said.contains("opensesame"), "{args:?}: {ended:?}");
        assert_eq!(ended.code, Some(69), "{args:?}: {ended:?}");
        let why = said.contains("WRONGPASS") || said.contains("assword");
        assert!(why || args[0] == "declare-fresh", "{ended:?}");
    }
}

#[test]
fn a_refused_password_gets_a_hint_at_percent_encoding_that_works() {
    let cluster = Cluster::start(1);
    cluster[0].command(&["ACL", "SETUSER", "locker", "on", ">p%41s", "~*", "&*", "+@all"]);
    let lock_with = |password: &str| {
        let urls = vec![format!("redis://locker:{password}@{}", cluster[0].addr())];
        run(&urls, ["run", "job", "--", "true"])
    };

    let said = lock_with("p%41s").with_code(69).stderr;
    assert!(said.contains("percent-encode") && said.contains("% as %25"), "{said}");
    assert!(!said.contains("p%41s") && !said.contains("pAs"), "{said}");
    lock_with("p%2541s").with_code(0);
}

#[test]
fn an_address_that_does_not_work_is_told_without_its_password() {
    for url in ["redis://:sesame@", "http://user:sesame@host", "redis:/user:sesame@host", "sesame"]
    {
        let ended = run(&[], ["status", "-n", url, "report"]).with_code(64);
        assert!(!ended.stderr.contains("sesame"), "{ended:?}");
        assert!(ended.stderr.contains("node 1"), "{ended:?}");
    }
    // Cases in which clap echoes its input.
    for args in [
        &["redis://user:sesame@host"][..],
        &["status", "--nodes=redis://user:sesame@host", "report"],
        &["run", "report", "--ttl", "redis://user:sesame@host"],
        &["completions", "redis://user:sesame@host/1 and http://a:sesame@b"],
    ] {
        let ended = run(&[], args).with_code(64);
        assert!(!ended.stderr.contains("sesame"), "{ended:?}");
    }
}

#[test]
fn an_address_in_the_wrong_place_is_shown_without_its_password() {
    let cluster = Cluster::start(1);
    for url in
        ["redis://user:sesame@host", "redis://user:open sesame@host", "redis://h?pass=sesame"]
    {
        for args in [
            &["status", "--config", url, "report"][..],
            &["run", "report", "--", url],
            &["run", "--verbose", url, "--", "true"],
            &["release", url],
        ] {
            let ended = run(&cluster.urls(), args);
            assert!(!ended.stderr.contains("sesame") && !ended.stderr.is_empty(), "{ended:?}");
        }
    }
}

#[test]
fn no_form_of_address_shows_its_password() {
    // Nothing listens on port 1.
    for url in [
        "redis://:sesame@127.0.0.1:1",
        "redis://user:ses%2Fame@127.0.0.1:1/0",
        "rediss://user:sesame@127.0.0.1:1",
        "redis+unix:///nowhere?user=me&pass=sesame",
        "redis+sentinel://user:sesame@127.0.0.1:1/main?sentinel_username=me&sentinel_password=sesame",
        "redis+cluster://:sesame@127.0.0.1:1",
        // These URLs contain mistakes.
        "redis://user:ses/ame@127.0.0.1:1",
        "redis+sentinel://127.0.0.1:1?sentinel_password=sesame",
        "redis+unix:///nowhere?password=sesame",
    ] {
        for args in [
            &["doctor"][..],
            &["doctor", "--json"],
            &["status", "report"],
            &["acquire", "-v", "--wait", "0", "report"],
            &["run", "-v", "--wait", "0", "report", "--", "true"],
            &["load-scripts", "-v"],
        ] {
            let ended = run(&[url.to_owned()], args);
            let shown = format!("{}{}", ended.stdout, ended.stderr);
            assert!(ended.code != Some(0) && !shown.is_empty(), "{url}: {ended:?}");
            assert!(!shown.contains("sesame") && !shown.contains("ame@"), "{url}: {shown}");
        }
    }
}

#[test]
fn the_command_gets_the_addresses_of_the_nodes_only_if_it_is_meant_to() {
    let cluster = Cluster::start(1);
    let shown = |flags: &[&str]| {
        let print = ["--", "sh", "-c", "echo \"[$REDLATCH_NODES]\""];
        let args = [&["run"], flags, &["job"], &print[..]].concat();
        run(&cluster.urls(), args).with_code(0).stdout
    };
    assert_eq!(shown(&[]), "[]\n");
    assert_eq!(shown(&["--keep-nodes"]), format!("[{}]\n", cluster.urls().join(",")));
    let nested = ["run", "job", "--", env!("CARGO_BIN_EXE_redlatch"), "status", "other"];
    assert!(run(&cluster.urls(), nested).with_code(64).stderr.contains("--keep-nodes"));
}

#[test]
fn a_token_is_shown_where_it_was_asked_for_and_nowhere_else() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let resource = unique_resource("token");
    let acquired = run(&nodes, ["acquire", "-v", &resource]).with_code(0);
    let lease = acquired.stdout.clone();
    let token = word(&lease, "token").to_owned();
    let mut said = acquired.stderr;
    for args in [
        &["extend", "-v"][..],
        &["status", "-v", &resource],
        &["acquire", "-v", "--wait", "0", &resource],
        &["run", "-v", "--wait", "0", &resource, "--", "true"],
        &["release", "-v", "--json"],
        &["release", "-v"],
        &["extend", "-v"],
    ] {
        let ended = run_with_input(&nodes, args, &lease);
        said += &ended.stderr;
        if args[0] != "extend" {
            said += &ended.stdout;
        }
    }
    assert!(said.contains(&resource), "{said}");
    assert!(!said.contains(&token), "{said}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_token_is_in_no_arguments_and_in_no_environment() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let resource = unique_resource("ps");
    // The script prints what `ps` shows for itself and for its parent, redlatch.
    let script = "for pid in $$ $PPID; do cat /proc/$pid/cmdline /proc/$pid/environ; done; read go";
    let args = ["run", "--node-timeout", "1m", "--wait", "1m", &resource, "--", "sh", "-c", script];
    let mut command = redlatch(&nodes, args);
    // Keep the developer's own secrets out of this test.
    command.env_clear().env("PATH", "/usr/bin:/bin").env("REDLATCH_NODES", nodes.join(","));
    command.stdin(Stdio::piped());
    let mut running = start(command);
    crate::support::eventually("the lock is held", || token(&cluster, &resource).is_some());
    let token = token(&cluster, &resource).expect("a token");
    drop(running.stdin());
    let shown = running.end().stdout;
    assert!(shown.contains("REDLATCH_FENCE") && shown.contains(&resource), "{shown}");
    assert!(!shown.contains(&token), "{shown}");
    let ended = ended(redlatch(&nodes, ["release", "--token", &token])).with_code(64);
    assert!(ended.stderr.contains("unexpected argument"), "there is no such flag: {ended:?}");
}
