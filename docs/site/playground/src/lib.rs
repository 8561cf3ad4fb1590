//! The simulator in the reader's browser: the playground on the start page of the website.
//!
//! `Playground.vue` passes in faults and gets the history of five nodes and three clients, which
//! the harness's timeline draws. Each call simulates everything from the beginning, which takes a
//! few milliseconds. Equal faults give equal histories.

mod naive;

use std::cell::RefCell;

use redlatch_simulator::check::Invariants;
use redlatch_simulator::history::{Event, History, What};
use redlatch_simulator::internal::{Sessions, World, timeline_json};
use redlatch_simulator::plan::{Fault, Network, Plan, PlanError, Profile, Retries, Shape, Work};
use redlatch_simulator::report::Case;
use redlatch_simulator::sim::System;

use naive::Naive;

/// As in `verdict.js`.
const TTL_MS: u32 = 1_500;

thread_local! {
    /// The buffer for the input from JavaScript, and then for the output.
    static TEXT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Resizes the buffer to `len` bytes, and returns a pointer to it.
#[unsafe(export_name = "text")]
extern "C" fn text(len: usize) -> *mut u8 {
    TEXT.with_borrow_mut(|text| {
        text.resize(len, 0);
        text.as_mut_ptr()
    })
}

/// Reads a JSON list of faults from the buffer, and replaces it with the history in JSON, or with
/// an error message. Returns the new length.
#[unsafe(export_name = "simulate")]
extern "C" fn simulate(seed: u32, is_naive: bool, is_guarded: bool) -> usize {
    TEXT.with_borrow_mut(|text| {
        let history = match serde_json::from_slice(text) {
            Ok(faults) if is_naive => history(&Naive, &plan(seed, false, faults)),
            Ok(faults) => history(&Sessions::LISTENING, &plan(seed, is_guarded, faults)),
            Err(error) => Err(PlanError::new(error.to_string())),
        };
        *text = history.unwrap_or_else(|error| error.to_string()).into_bytes();
        text.len()
    })
}

/// Returns a plan with five nodes, and three clients that constantly contend for one lock. The
/// lock's settings are the defaults of `using` in `docs/reference.md`.
fn plan(seed: u32, is_guarded: bool, faults: Vec<Fault>) -> Plan {
    // Any clock may jump.
    let calm = Plan::calm(seed.into(), Profile::Asynchronous);
    let shape = Shape {
        nodes: 5,
        clients: 3,
        horizon_ms: 7_000,
        ttl_ms: TTL_MS,
        node_timeout_ms: TTL_MS / 10,
        retries: Retries {
            max_attempts: u32::MAX,
            wait_ms: Some(10_000),
            delay_min_ms: 10,
            delay_max_ms: 200,
        },
        queues: true,
        renewal_ms: Some(u32::MAX),
        restart_guard_ms: is_guarded.then_some(TTL_MS),
        network: Network { latency_us: 25_000, ..calm.shape.network },
        work: Work {
            think_ms: 400,
            hold_ms: 1_200,
            access_permille: 1_000,
            careless: true,
            ..calm.shape.work
        },
        ..calm.shape
    };
    Plan { shape, faults, ..calm }
}

/// Runs the plan until its horizon, and returns the history. Messages and reads are left out: there
/// is no room for them in the picture.
fn history<S: System>(system: &S, plan: &Plan) -> Result<String, PlanError> {
    let mut world = World::new(system, plan, Invariants::NONE)?;
    let end = u64::from(plan.shape.horizon_ms) * 1_000_000;
    while world.now() < end && world.step() {}
    let mut history = History::recording();
    for &Event { time, process, what } in world.history().events() {
        let is_left_out = matches!(
            what,
            What::Sent { .. }
                | What::Executed { .. }
                | What::Reply { .. }
                | What::Dropped { .. }
                | What::Read { .. }
        );
        if time < end && !is_left_out {
            history.note(time, process, what);
        }
    }
    Ok(timeline_json(&Case::of_run(plan, &history, "playground", "")))
}
