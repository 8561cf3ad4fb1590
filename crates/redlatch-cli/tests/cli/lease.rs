//! `acquire`, `extend`, `release`: a script manages the lease itself.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use redlatch_tests::{Cluster, unique_resource};

use crate::support::{holders, is_free, read, redlatch, run, run_with_input, word};

#[test]
fn a_lease_goes_round_by_standard_input() {
    let cluster = Cluster::start(5);
    let nodes = cluster.urls();
    for json in [&[][..], &["--json"]] {
        let resource = unique_resource("pipe");
        let acquire = ["acquire", "--ttl", "200s", &resource];
        let lease = run(&nodes, acquire.iter().chain(json)).with_code(0).stdout;
        let told = run(&nodes, ["status", "--json", &resource]).with_code(0).json();
        assert_eq!(told["state"], "held");
        let extended = run_with_input(&nodes, &["extend"], &lease).with_code(0).stdout;
        assert_ne!(extended, lease, "it is good for longer");
        run(&nodes, ["status", &resource]).with_code(0);
        let released = run_with_input(&nodes, &["release"], &extended).with_code(0);
        assert_eq!((released.stdout.as_str(), released.stderr.as_str()), ("", ""));
        run(&nodes, ["status", &resource]).with_code(1);
        assert!(is_free(&cluster, &resource));
    }
}

#[test]
fn a_lease_goes_round_by_a_file_that_only_its_owner_reads() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let file = cluster[0].directory().join("lease");
    let link = cluster[0].directory().join("link");
    fs::write(&file, "of another lock").expect("a file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("its owner");
    symlink(&file, &link).expect("a link");
    let name = link.to_str().expect("a path in UTF-8");

    let acquired = run(&nodes, ["acquire", "--lease-file", name, "job"]).with_code(0);
    assert_eq!(acquired.stdout, "", "the token is in the file alone");
    let before = read(&file);
    assert_eq!(mode(&file), 0o600);
    let extended = run(&nodes, ["extend", "--lease-file", name]).with_code(0);
    assert_eq!(extended.stdout, "");
    let after = read(&file);
    assert_eq!(word(&before, "token"), word(&after, "token"));
    assert_eq!(word(&before, "fence"), word(&after, "fence"));
    let until = |line| word(line, "valid_until_ms").parse::<u64>().expect("a number");
    assert!(until(&before) < until(&after));
    assert_eq!(mode(&file), 0o600);
    assert!(link.is_symlink(), "the link was followed, not replaced");
    run(&nodes, ["release", "--lease-file", name]).with_code(0);
    assert!(is_free(&cluster, "job"));
    let drafts = fs::read_dir(cluster[0].directory()).expect("the folder").filter(|entry| {
        let name = entry.as_ref().expect("an entry").file_name();
        name.to_string_lossy().starts_with(".redlatch-")
    });
    assert_eq!(drafts.count(), 0);
}

fn mode(path: &std::path::Path) -> u32 {
    fs::metadata(path).expect("the file").permissions().mode() & 0o777
}

/// A FIFO is rejected as a lease file, because reading it would block forever. Another user could
/// have planted one in a shared folder.
#[test]
fn a_lease_file_is_a_regular_file() {
    let cluster = Cluster::start(1);
    let pipe = cluster[0].directory().join("pipe");
    let made = std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo");
    assert!(made.success());
    let pipe = pipe.to_str().expect("a path in UTF-8");
    for args in
        [&["acquire", "--lease-file", pipe, "report"][..], &["release", "--lease-file", pipe]]
    {
        run(&cluster.urls(), args)
            .with_code(74)
            .assert_stderr_contains("not a regular file of yours");
    }
    #[cfg(target_os = "linux")]
    if rustix::process::geteuid().is_root() {
        let link = cluster[0].directory().join("planted");
        symlink("/etc/passwd", &link).expect("a link");
        std::os::unix::fs::lchown(&link, Some(65_534), None).expect("another owner");
        let link = link.to_str().expect("a path in UTF-8");
        run(&cluster.urls(), ["acquire", "--lease-file", link, "report"]).with_code(74);
    }
}

#[test]
fn the_json_of_a_lease_has_the_documented_fields() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let (one, two) = (unique_resource("{json}:1"), unique_resource("{json}:2"));
    let lease = run(&nodes, ["acquire", "--json", "--ttl", "200s", &one, &two]).with_code(0);
    let json = lease.json();
    let names: Vec<_> = json.as_object().expect("an object").keys().cloned().collect();
    let mut expected =
        ["version", "resources", "token", "fence", "ttl_ms", "valid_until_ms", "valid_until"];
    expected.sort_unstable();
    assert_eq!(names, expected);
    assert_eq!(json["version"], 1);
    assert_eq!(json["resources"], serde_json::json!([one, two]));
    assert_eq!(json["token"].as_str().map(str::len), Some(40));
    assert!(json["fence"].as_u64().is_some_and(|fence| fence > 0));
    assert_eq!(json["ttl_ms"], 200_000);
    let until = json["valid_until"].as_str().expect("a string");
    let until = humantime::parse_rfc3339(until).expect("a time by RFC 3339");
    let until = until.duration_since(std::time::UNIX_EPOCH).expect("a time after 1970");
    assert_eq!(json["valid_until_ms"].as_u64().map(u128::from), Some(until.as_millis()));

    let token = json["token"].as_str().expect("a string");
    assert!(cluster.holds(&one, token) >= 2 && cluster.holds(&two, token) >= 2);
    let extended = run_with_input(&nodes, &["extend"], &lease.stdout).with_code(0).json();
    assert!(extended["valid_until_ms"].as_u64() > json["valid_until_ms"].as_u64());
    let released = run_with_input(&nodes, &["release", "--json"], &lease.stdout).with_code(0);
    let expected = serde_json::json!({ "version": 1, "resources": [one, two], "released": true });
    assert_eq!(released.json(), expected);

    let lease = run(&nodes, ["acquire", "--json", "--no-fence", &one]).with_code(0).json();
    assert!(lease["fence"].is_null());
}

#[test]
fn a_lease_that_is_over_is_neither_extended_nor_released() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let lease = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    // Simulate an expired lease.
    let lease = lease.replace(word(&lease, "valid_until_ms"), "1700000000000");
    cluster.command(&["DEL", "job"]);
    let next = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    for command in ["extend", "release"] {
        let ended = run_with_input(&nodes, &[command], &lease).with_code(76);
        assert_eq!(ended.stdout, "");
        assert!(ended.stderr.starts_with("redlatch: lock "), "{ended:?}");
    }
    let json = run_with_input(&nodes, &["release", "--json"], &lease).with_code(76).json();
    assert_eq!(json["released"], false);
    // The next holder is unaffected.
    let held = cluster.holds("job", word(&next, "token"));
    assert!(held >= 2, "{:?}", cluster.owner_of("job"));
}

#[test]
fn a_lease_that_nodes_have_forgotten_is_lost() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let lease = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    for node in cluster.iter().take(2) {
        node.command(&["DEL", "job"]);
    }
    run_with_input(&nodes, &["extend"], &lease)
        .with_code(76)
        .assert_stderr_contains("most nodes do not have it any more");
}

#[test]
fn a_lease_is_not_harmed_when_too_few_nodes_extend_it() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let lease = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    cluster[0].pause();
    cluster[1].pause();
    let ended = run_with_input(&nodes, &["extend", "--node-timeout", "500ms"], &lease)
        .with_code(69)
        .assert_stderr_contains("was not renewed, and expires in");
    assert_eq!(ended.stdout, "");
    run_with_input(&nodes, &["status"], "").with_code(64).assert_stderr_contains("RESOURCE");
    cluster[0].resume();
    cluster[1].resume();
    assert!(cluster.holds("job", word(&lease, "token")) >= 2);
    run_with_input(&nodes, &["extend"], &lease).with_code(0);
}

#[test]
fn a_release_says_that_the_lock_was_lost_before() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let lease = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    cluster.command(&["FLUSHALL"]);
    let next = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    let ended = run_with_input(&nodes, &["release", "--json"], &lease).with_code(76);
    assert_eq!(ended.json()["released"], false);
    assert!(ended.stderr.contains("was lost or released before"), "{ended:?}");
    run_with_input(&nodes, &["release"], &next).with_code(0);
}

#[test]
fn a_release_that_is_not_confirmed_tells_when_the_lock_is_free() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let lease = run(&nodes, ["acquire", &unique_resource("silent")]).with_code(0).stdout;
    cluster[0].kill();
    cluster[1].kill();
    run_with_input(&nodes, &["release", "--node-timeout", "500ms"], &lease)
        .with_code(69)
        .assert_stderr_contains("it is free in");
}

#[test]
fn what_is_no_lease_is_refused() {
    let cluster = Cluster::start(3);
    for command in ["extend", "release"] {
        for text in ["", "sesame", "{}", "{\"version\":1,\"token\":\"sesame\"}"] {
            let ended = run_with_input(&cluster.urls(), &[command], text).with_code(65);
            assert!(!ended.stderr.contains("sesame"), "{ended:?}");
        }
        let args = [command, "--lease-file", "/nonexistent/lease"];
        run(&cluster.urls(), args).with_code(74);
    }
}

#[test]
fn a_lease_that_cannot_be_written_is_given_back() {
    let cluster = Cluster::start(3);
    // A bad path is detected before the lock is acquired.
    for path in ["/nonexistent/lease", "/"] {
        let args = ["acquire", "--lease-file", path, "job"];
        let ended = run(&cluster.urls(), args).with_code(74);
        assert!(ended.stderr.starts_with("redlatch: "), "{ended:?}");
        assert!(!ended.stderr.contains(".redlatch-"), "{ended:?}");
        assert_eq!(holders(&cluster, "job"), 0);
    }
    // A full disk is detected only after the lock is acquired.
    #[cfg(target_os = "linux")]
    {
        let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("a full disk");
        let mut command = redlatch(&cluster.urls(), ["acquire", "job"]);
        command.stdout(full);
        crate::support::ended(command)
            .with_code(74)
            .assert_stderr_contains("cannot write to standard output");
        assert!(is_free(&cluster, "job"));
    }
}
