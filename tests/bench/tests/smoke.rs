//! One subject on real servers, so that the benchmark itself cannot rot.

use std::process::Command;

use redlatch_bench::arena::Arena;
use redlatch_bench::record::Run;

#[test]
fn a_subject_is_measured_on_real_servers_and_leaves_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let json = folder.path().join("run.json");
    let mut bench = Command::new(env!("CARGO_BIN_EXE_redlatch-bench"));
    bench.args([
        "--rounds",
        "1",
        "--seconds",
        "0.2",
        "--subject",
        "ours-plain",
        "--subject",
        "raw-1t",
    ]);
    bench.args(["--scenario", "one", "--scenario", "hung1", "--scenario", "contention-2"]);
    let output = bench.arg("--json").arg(&json).output().expect("the benchmark runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let text = std::fs::read_to_string(&json).expect("what it wrote");
    let run: Run = serde_json::from_str(&text).expect("a run");
    // Contention runs with a shared client and with one client per worker, but not with the floor.
    // Our client runs on one thread, and on two.
    assert_eq!(run.records.len(), 3 + 3 + 4, "{errors}");
    for record in &run.records {
        assert_eq!(record.failure, None);
        assert_eq!(record.keys_left, 0, "{record:?}");
        assert_eq!(record.phases.len(), record.scenario.phases());
        for phase in &record.phases {
            assert!(phase.measured.pairs_counted > 0, "{record:?}");
            assert!(phase.measured.allocations > Some(0), "{record:?}");
            assert!(phase.seen.calls["evalsha"] > 0.0, "{record:?}");
        }
    }
    let report = String::from_utf8(output.stdout).expect("text");
    assert!(report.contains("## One worker"), "{report}");
}

#[test]
fn a_scenario_on_a_single_node_gives_the_client_one_url() {
    let arena = Arena::start().expect("servers");
    for (name, nodes) in [("single-one", 1), ("single-far-many", 1), ("one", 5), ("far-many", 5)] {
        assert_eq!(arena.urls(&name.parse().expect("a scenario")).len(), nodes, "{name}");
    }
}

#[test]
fn a_released_lock_leaves_its_fence_in_memory_and_its_commands_in_the_log() {
    let mut bench = Command::new(env!("CARGO_BIN_EXE_redlatch-bench"));
    let output = bench.args(["footprint", "native", "--locks", "1000"]).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let table = String::from_utf8(output.stdout).expect("text");
    let figures: Vec<u32> = table.split('|').filter_map(|cell| cell.trim().parse().ok()).collect();
    let [held, released, log] = figures[..] else { panic!("{table}") };
    assert!(held > released && released > 0 && log > 0, "{table}");
}

#[test]
fn a_client_is_measured_in_a_hang_and_in_a_burst() {
    let mut bench = Command::new(env!("CARGO_BIN_EXE_redlatch-bench"));
    bench.args(["recovery", "ours-fenced", "--rate", "10", "--burst", "50"]);
    let output = bench.output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let table = String::from_utf8(output.stdout).expect("text");
    assert!(table.contains(" 0 of 70 ") && table.contains(" 0 of 50 "), "{table}");
}
