//! `status`.

use std::path::Path;

use redlatch_tests::Cluster;

use crate::support::{
    REDLATCH, ended, eventually, holders, program, run, run_with_input, start_script, token, word,
};

#[test]
fn a_lock_is_free_held_and_free_again() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let free = run(&nodes, ["status", "job"]).with_code(1);
    assert!(free.stdout.starts_with("job: free\n"), "{free:?}");
    let lease = run(&nodes, ["acquire", "job"]).with_code(0).stdout;
    let held = run(&nodes, ["status", "job"]).with_code(0);
    assert!(held.stdout.starts_with("job: held "), "{held:?}");
    assert!(held.stdout.matches(": held for ").count() >= 2, "{held:?}");
    for node in cluster.iter() {
        assert!(held.stdout.contains(&format!("  {}: ", node.addr())), "{held:?}");
    }
    assert!(!held.stdout.contains(word(&lease, "token")), "{held:?}");
    assert!(word(&lease, "fence").parse::<u64>().is_ok(), "{lease}");
    run_with_input(&nodes, &["release"], &lease).with_code(0);
    run(&nodes, ["status", "job"]).with_code(1);
}

#[test]
fn its_json_has_the_documented_fields() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    // The counters are ahead of every clock, so a node that replies late has the same fence too.
    cluster.command(&["SET", "redlatch:fence:{job}", "4000000000000000"]);
    let mut running =
        start_script(&cluster, &["run", "job"], "echo $REDLATCH_FENCE; exec sleep 600");
    let fence = running.line();
    eventually("all have it", || holders(&cluster, "job") == 3);
    let token = token(&cluster, "job").expect("a token");
    cluster[2].kill();
    let json = run(&nodes, ["status", "--json", "job"]).with_code(0).json();
    assert_eq!(json["version"], 1);
    assert_eq!(json["resources"], serde_json::json!(["job"]));
    assert_eq!(json["state"], "held");
    assert!(json["remaining_ms"].as_u64().is_some_and(|left| (1..=600_000).contains(&left)));
    assert_eq!(json["nodes"].as_array().map(Vec::len), Some(3));
    let node = &json["nodes"][0];
    assert_eq!(node["node"], cluster[0].addr().to_string());
    assert_eq!(node["state"], "held");
    assert!(node["remaining_ms"].as_u64().is_some());
    assert_eq!(node["fence"].to_string(), fence);
    assert!(node["error"].is_null());
    let dead = &json["nodes"][2];
    assert_eq!(dead["state"], "unknown");
    assert!(dead["remaining_ms"].is_null());
    assert!(dead["error"].as_str().is_some_and(|error| !error.is_empty()));
    assert!(!json.to_string().contains(&token));
}

#[test]
fn what_cannot_be_told_has_codes_of_its_own() {
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    // Two nodes have different tokens, as while the lock is being acquired.
    cluster[0].command(&["SET", "job", "one", "PX", "600000"]);
    cluster[1].command(&["SET", "job", "two", "PX", "600000"]);
    let ended = run(&nodes, ["status", "job"]).with_code(75);
    assert!(ended.stdout.starts_with("job: undecided\n"), "{ended:?}");
    cluster[0].kill();
    cluster[1].kill();
    let ended = run(&nodes, ["status", "--json", "job"]).with_code(69);
    assert_eq!(ended.json()["state"], "undecided");
    let summary = "redlatch: only 1 of 3 nodes is reachable (2 needed): ";
    assert!(ended.stderr.starts_with(summary), "{ended:?}");
    assert!(!ended.stderr.contains(&cluster[2].addr().to_string()), "{ended:?}");
}

/// The lock must not be reported as free just because most nodes are down.
#[test]
fn the_example_in_the_help_tells_free_from_unknown() {
    let help = run(&[], ["status", "--help"]).with_code(0).stdout;
    let (_, example) = help.split_once("Example:\n").expect("an example");
    let cluster = Cluster::start(3);
    let nodes = cluster.urls();
    let folder = Path::new(REDLATCH).parent().expect("a folder").display();
    let script = format!("PATH={folder}:$PATH\n{example}");
    let says = || ended(program("sh", &nodes, ["-c", &script])).stdout;
    assert!(says().ends_with("\nfree\n"), "{}", says());
    run(&nodes, ["acquire", "--key-prefix", "lock:", "report"]).with_code(0);
    assert!(says().ends_with("\nheld\n"), "{}", says());
    cluster[0].kill();
    cluster[1].kill();
    assert!(says().ends_with("\nunknown\n"), "{}", says());
}

#[test]
fn a_lock_that_never_expires_is_told_so() {
    let cluster = Cluster::start(3);
    cluster.command(&["SET", "job", "foreign"]);
    let ended = run(&cluster.urls(), ["status", "job"]).with_code(0);
    assert!(ended.stdout.starts_with("job: held without end\n"), "{ended:?}");
}
