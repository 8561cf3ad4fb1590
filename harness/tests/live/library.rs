//! Tests of the live harness as a library, and of its documentation.

use std::time::Duration;

use redlatch::Redlatch;
use redlatch_harness::internal::scorecard::{self, Cell, Column, Scorecard};
use redlatch_harness::internal::{SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::node::Pace;
use redlatch_harness::live::rehearsal::Rehearsal;
use redlatch_harness::live::run::RunError;

#[test]
fn the_guide_shows_the_tests_of_the_example() {
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let tests = include_str!("../../../examples/cargo-test/tests/faults.rs");
    let adapter = include_str!("../../../examples/cargo-test/src/bin/adapter.rs");
    let example = unindented(&[tests, adapter].concat());

    let (_, readme) = include_str!("../../../README.md").split_once("## Run the harness").unwrap();
    let guide = [
        include_str!("../../../docs/cargo-test.md"),
        include_str!("../../../examples/cargo-test/README.md"),
        readme,
    ]
    .concat();
    let blocks: Vec<_> = guide.split("```rust\n").skip(1).collect();
    assert!(blocks.len() >= 3, "there are blocks to look at");
    for (block, _) in blocks.into_iter().filter_map(|rest| rest.split_once("```")) {
        // Compare paragraph by paragraph, because the guide omits some lines.
        for part in block.split("\n\n") {
            assert!(example.contains(&unindented(part)), "copy this from the example:\n{part}");
        }
    }
}

#[tokio::test]
async fn a_fault_has_begun_when_it_is_played() {
    let cluster = Rehearsal::start(1).expect("a server");
    let sizes = Sizes { nodes: 1, clients: 1, pace: Pace::Quick };
    let mut plan = Scenario::named("node-read-only").expect("a scenario").plan(1, sizes);
    plan.faults[0].at_ms = 0;
    plan.faults[0].for_ms = 10_000;
    let node = &cluster.nodes()[0];

    node.command(&["SET", "key", "value"]).expect("an answer");
    drop(cluster.play("flush", 1).expect("the scenario"));
    assert_eq!(node.query(&["DBSIZE"]), Ok(0));

    let faults = cluster.carry_out(plan).expect("the plan");
    assert!(node.command(&["SET", "key", "value"]).is_err());
    faults.over().await.expect("its end");
}

#[tokio::test]
async fn work_that_meets_no_fault_proves_nothing() {
    let cluster = Rehearsal::start(3).expect("three servers").with_keys(["report"]);
    for scenario in ["calm", "node-down", "slow-link", "flush", "clock-jump"] {
        let ended = cluster.during(scenario, 1, async {}).await;
        assert!(matches!(ended, Err(RunError::Unknown(_))), "{scenario}: {ended:?}");
    }

    let connect = async { redis::Client::open(&*cluster.urls()[0])?.get_connection() };
    assert!(cluster.during("slow-link", 1, connect).await.is_err());

    let redlatch = Redlatch::new(cluster.urls()).expect("a client");
    let acquire = redlatch.acquire("report", Duration::from_secs(600));
    drop(cluster.during("node-hung", 1, acquire).await.expect("a fault").expect("a lock"));
}

#[tokio::test]
async fn a_fault_that_destroys_a_lock_leaves_it_no_majority() {
    let cluster = Rehearsal::start(5).expect("five servers").with_keys(["report"]);
    for scenario in ["clock-jump", "eviction", "flush", "restart-without-data"] {
        for node in cluster.nodes() {
            node.command(&["SET", "report", "held", "EX", "600"]).expect("an answer");
        }
        cluster.during(scenario, 1, async {}).await.expect(scenario);

        let kept = cluster.nodes().iter().filter(|it| it.query(&["EXISTS", "report"]) == Ok(true));
        assert_eq!(kept.count(), 2, "{scenario}");
    }
}

#[tokio::test]
async fn faults_by_name_strike_and_are_over_in_the_end() {
    let cluster = Rehearsal::start(5).expect("five servers");
    let faults = cluster.play("flush", 1).expect("the scenario");
    let strikes = faults.over().await.expect("faults that could be carried out");
    assert!(strikes.iter().all(|strike| strike.ended.is_some()), "{strikes:?}");
    assert!(cluster.play("no-such", 1).is_err());
    assert!(cluster.play("failover", 1).is_err(), "there is no server that follows");
    for scenario in ["client-paused", "client-killed", "clock-skew", "partition-at-start"] {
        assert!(cluster.play(scenario, 1).is_err(), "nothing would happen in {scenario}");
    }
}

#[test]
fn each_scenario_draws_the_same_plan_from_the_same_seed_and_it_comes_back_from_json() {
    let sizes = Sizes { nodes: 5, clients: 3, pace: Pace::Quick };
    let mut names = Vec::new();
    for scenario in SCENARIOS {
        let plan = scenario.plan(7, sizes);
        assert_eq!(plan, scenario.plan(7, sizes), "{}", scenario.name);
        let json = plan.to_json_pretty();
        let back = redlatch_harness::live::plan::Plan::from_json(&json);
        assert_eq!(back.expect("its own plan"), plan, "{json}");
        assert!(Scenario::named(scenario.name).is_some());
        assert!(!names.contains(&scenario.name), "{} is there twice", scenario.name);
        names.push(scenario.name);
    }
    let other = |plan: &str| redlatch_harness::live::plan::Plan::from_json(plan);
    let json = SCENARIOS[0].plan(7, sizes).to_json_pretty();
    assert!(other(&json.replace("\"version\": 1", "\"version\": 2")).is_err());
    assert!(other(&json.replace("\"nodes\": 5", "\"nodes\": 0")).is_err());
    assert!(other(&json.replace("\"seed\"", "\"sead\"")).is_err());
}

#[test]
fn a_plan_is_rejected_if_the_target_of_a_fault_does_not_exist() {
    use redlatch_harness::live::plan::Plan;
    use redlatch_harness::plan::Target::{Client, Link, Node};
    use redlatch_harness::plan::{Direction, FaultKind};

    let sizes = Sizes { nodes: 3, clients: 2, pace: Pace::Quick };
    let mut plan = Scenario::named("node-hung").expect("a scenario").plan(7, sizes);
    // A cut can affect each kind of target.
    plan.faults[0].kind = FaultKind::Cut { direction: Direction::Both };
    for (target, exists) in [
        (Node(2), true),
        (Node(3), false),
        (Client(2), false),
        (Link(1, 2), true),
        (Link(2, 2), false),
        (Link(1, 3), false),
    ] {
        plan.faults[0].target = target;
        assert_eq!(Plan::from_json(&plan.to_json_pretty()).is_ok(), exists, "{target}");
    }

    // The harness must still read each plan that it saves, even for the smallest sizes.
    for (nodes, clients) in [(1, 1), (2, 1), (3, 2)] {
        let fitting = SCENARIOS.iter().filter(|it| nodes > 1 || it.name != "two-hung");
        let plans = fitting.map(|it| it.plan(7, Sizes { nodes, clients, ..sizes }));
        for plan in plans.filter(|plan| plan.shape.nodes > 0) {
            assert_eq!(Plan::from_json(&plan.to_json_pretty()), Ok(plan));
        }
    }
}

#[test]
fn the_scorecard_tells_what_was_seen_twice() {
    let mut cell = Cell { scenario: "calm".to_owned(), runs: 2, ..Cell::default() };
    assert_eq!(cell.text(), "✅");
    cell.add("key left behind", "a key was left");
    assert_eq!((cell.text().as_str(), cell.is_in_doubt()), ("✅", true));
    cell.add("key left behind", "again");
    cell.add("two holders", "two at once");
    cell.add("two holders", "and again");
    assert_eq!(
        (cell.text().as_str(), cell.is_in_doubt()),
        ("❌ two holders; key left behind", false)
    );
    cell.found.clear();
    cell.unknown = Some("nothing struck".to_owned());
    assert_eq!(cell.text(), "–");

    let column = Column { adapter: "mine".to_owned(), cells: vec![cell], ..Column::default() };
    let card = Scorecard { clients: vec![column], ..Scorecard::default() };
    let back = scorecard::from_json(&scorecard::json(&card)).expect("what it wrote");
    assert_eq!(scorecard::markdown(&back, None), scorecard::markdown(&card, None));
}

#[test]
fn the_scorecard_has_a_summary_and_joins_equal_rows() {
    let cell = |name: &str| Cell { scenario: name.to_owned(), runs: 2, ..Cell::default() };
    let cells = vec![cell("calm"), cell("node-down")];
    let column =
        |name: &str| Column { adapter: name.to_owned(), cells: cells.clone(), ..Column::default() };
    let clients = vec![column("pottery"), column("rslock"), column("mine")];
    let page = scorecard::markdown(&Scorecard { clients, ..Scorecard::default() }, None);

    let (summary, all) = page.split_once("## All scenarios").expect("the heading");
    assert_eq!(summary.lines().filter(|line| line.starts_with('|')).count(), 7, "{summary}");
    assert!(summary.contains("| One server crashes | ✅ | ✅ |\n"), "{summary}");
    assert!(all.contains("| calm, node-down | ✅ | ✅ | ✅ |\n"), "{all}");
}

#[test]
fn the_scorecard_shows_two_holders_of_a_client_that_passes_and_its_json_keeps_the_verdict() {
    let mut cell = Cell { scenario: "calm".to_owned(), runs: 2, ..Cell::default() };
    for _ in 0..2 {
        cell.add_remark(scorecard::WRITE_REJECTED, "its fence was too low");
    }
    assert_eq!(cell.text(), "✅ late write rejected");
    for _ in 0..2 {
        cell.add_remark("two holders", "the keys were evicted");
    }
    assert_eq!(cell.text(), "❌ two holders; late write rejected");
    assert_eq!(cell.failures().count(), 0);

    let column = Column { cells: vec![cell], ..Column::default() };
    let card = Scorecard { clients: vec![column], ..Scorecard::default() };
    let json: serde_json::Value = serde_json::from_str(&scorecard::json(&card)).expect("JSON");
    assert_eq!(json["clients"][0]["cells"][0]["found"], serde_json::json!([]));
    let back = scorecard::from_json(&json.to_string()).expect("what it wrote");
    assert_eq!(scorecard::markdown(&back, None), scorecard::markdown(&card, None));
}
