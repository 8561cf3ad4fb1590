//! Carries a plan out on real servers or in the simulator, and judges it.
//!
//! ```text
//!                       ┌─── run ────┐
//! Scenario ──▶ Plan ────┤            ├──▶ Record ──judge──▶ Run
//!                       └─ simulate ─┘
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::context::Context;
use super::stage::{MAX_SLOW_START, Recording, Stage};
use super::verdict::FinishedRun;
use super::{Run, RunError, simulation, skew};
use crate::live::adapter::{
    Ability, Adapter, AdapterCommand, AdapterError, Hello, Init, MAX_START, Options,
};
use crate::live::node::{Backend, clock};
use crate::live::plan::{MAX_RUN, Plan};
use crate::live::scale::Scale;
use crate::live::scenario::{RANDOM, SCENARIOS, Scenario};
use crate::live::show_progress;
use crate::sim::System;

/// The nodes and the client with which a plan is run.
#[derive(Debug)]
pub struct Setup {
    /// The backend that provides the nodes.
    pub backend: Arc<dyn Backend + Send + Sync>,
    /// The command that starts the client under test.
    pub adapter: AdapterCommand,
    /// The prefix of resource names, so that runs on the same server do not collide.
    pub prefix: String,
}

/// Starts a client to learn its capabilities and its limits.
///
/// # Errors
/// If the client or the nodes do not start.
pub(crate) fn introduce(
    backend: &dyn Backend,
    nodes: u8,
    command: &AdapterCommand,
) -> Result<Hello, RunError> {
    let servers = backend.start_with_true_clocks(nodes.into())?;

    // The client acquires no lock, so any plausible settings will do.
    let options = Options {
        max_ttl: Duration::from_secs(1),
        restart_guard: true,
        node_timeout: Some(Duration::from_millis(160)),
    };
    let urls = servers.iter().map(|server| server.url()).collect();
    let init = Init { nodes: urls, client: "c0".into(), options };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (_adapter, hello) = runtime.block_on(start_patiently(command, &init, MAX_START))?;
    Ok(hello)
}

/// Starts a client. If it does not start within `first_timeout`, tries once more with the timeout
/// `MAX_SLOW_START`.
async fn start_patiently(
    command: &AdapterCommand,
    init: &Init,
    first_timeout: Duration,
) -> Result<(Adapter, Hello), AdapterError> {
    match Adapter::start(command, init, first_timeout).await {
        Err(error @ AdapterError::Hung { .. }) => {
            show_progress(&format!(
                "the client starts again with more time: {error}. Does it flush each line?"
            ));
            Adapter::start(command, init, MAX_SLOW_START).await
        }
        started => started,
    }
}

/// Carries `plan` out on real servers, with all times multiplied by `scale`, and judges the record.
/// Blocks for a few seconds.
///
/// `Ok` does not mean that the client has passed: see [`Run::violations`] and [`Run::unknown`]. In
/// a test, use `random::Subject`, which turns both into errors.
///
/// # Errors
/// [`RunError`] if the plan could not be carried out.
pub fn run(setup: &Setup, plan: &Plan, scale: Scale) -> Result<Run, RunError> {
    let untested = |why: &str| Ok(Run::impossible(&setup.adapter.name, plan, scale, why));
    if plan.has_skew() && clock::preload().is_none() {
        return untested(skew::NO_LIBFAKETIME);
    }
    match play_and_judge(setup, plan, scale) {
        Err(error) if plan.has_skew() && skew::may_cause(&error) => untested(&error.to_string()),
        result => result,
    }
}

fn play_and_judge(setup: &Setup, plan: &Plan, scale: Scale) -> Result<Run, RunError> {
    let scenario = &scenario_of(plan)?;
    let origin = Instant::now();
    let max_run = scale.of(MAX_RUN);
    let scaled_plan = &scale.plan(plan);
    let stage = Stage::new(setup, scenario, scaled_plan, scale, origin)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let played = runtime.block_on(async { timeout(max_run, stage.play()).await });
    // Don't wait for tasks that are still blocked. They finish on their own.
    runtime.shutdown_background();

    let Ok(recording) = played else {
        let message = format!("the run did not end within {max_run:?}");
        return Err(std::io::Error::new(std::io::ErrorKind::TimedOut, message).into());
    };
    let Recording { record, hello, context } = recording?;

    let finished = FinishedRun {
        scenario,
        original_plan: plan,
        plan: scaled_plan,
        scale,
        record: &record,
        context: &context,
        hello,
        elapsed: origin.elapsed(),
    };
    Ok(finished.judge())
}

/// Carries `plan` out in the simulator, with a lock that claims these abilities, and judges it as
/// [`run`] does. Equal plans give equal runs.
///
/// # Errors
/// [`RunError`] if the plan has too many nodes or clients, or a fault that is not simulated.
pub fn simulate(
    system: &impl System,
    abilities: &[Ability],
    plan: &Plan,
    scale: Scale,
) -> Result<Run, RunError> {
    let scenario = &scenario_of(plan)?;
    let origin = Instant::now();
    let scaled_plan = &scale.plan(plan);
    let record = simulation::play(system, abilities, scenario, scaled_plan, scale)
        .map_err(|error| RunError::Plan(error.to_string()))?;

    let finished = FinishedRun {
        scenario,
        original_plan: plan,
        plan: scaled_plan,
        scale,
        record: &record,
        context: &Context::default(),
        hello: Hello::new("simulated", abilities),
        elapsed: origin.elapsed(),
    };
    Ok(finished.judge())
}

/// Returns the scenario that `plan` names, adjusted to the plan's faults. The adjustment waives the
/// guarantees that no client can keep under those faults.
fn scenario_of(plan: &Plan) -> Result<Scenario, RunError> {
    // Check separately for `RANDOM`, the scenario that random plans name. It is not in `SCENARIOS`,
    // because it generates no faults: each random plan brings its own.
    let named = if plan.scenario == RANDOM.name { &RANDOM } else { scenario(&plan.scenario)? };
    Ok(named.adjusted_to(plan))
}

/// Looks up a scenario. The error lists the valid names.
pub(in crate::live) fn scenario(name: &str) -> Result<&'static Scenario, RunError> {
    Scenario::named(name).ok_or_else(|| {
        let names: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        RunError::Plan(format!("there is no scenario {name:?}; choose from {}", names.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_starts_too_slowly_gets_more_time_to_name_its_limits() {
        let hello = r#"{"id":1,"ok":true,"name":"slow","caps":[],"one_server":true}"#;
        let script = format!("read line; sleep 0.1; echo '{hello}'; read line");
        let command = AdapterCommand::from(["sh", "-c", script.as_str()]);
        let init = Init { nodes: Vec::new(), client: "c0".into(), options: Options::default() };

        let started = start_patiently(&command, &init, Duration::ZERO).await;
        assert!(started.is_ok_and(|(_, hello)| hello.limits.is_one_server));
    }
}
