//! The clients of these tests, and runs that tolerate a busy machine.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use redlatch_harness::internal::{Job, Scale, Scenario, Setup, Sizes, campaign};
use redlatch_harness::live::adapter::AdapterCommand;
use redlatch_harness::live::node::{Pace, Processes};
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::run::Run;

use crate::conclusive::first_conclusive;

pub(crate) const SIZES: Sizes = Sizes { nodes: 5, clients: 3, pace: Pace::Quick };
const HARNESS: &str = env!("CARGO_BIN_EXE_redlatch-harness");

pub(crate) fn adapter(name: &str) -> AdapterCommand {
    // Two tests must not install the same adapter concurrently.
    static INSTALLATION: Mutex<()> = Mutex::new(());
    let _turn = INSTALLATION.lock();

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("adapters").join(name);
    let mut adapter = AdapterCommand::load(&folder).expect("an adapter of the tree");
    adapter.install().expect("an adapter that can be installed");
    // Some adapters run the harness, and `load` assumes that the current executable is the harness.
    // Here it is the test binary, so substitute the harness's path.
    let this = std::env::current_exe().expect("the path of this program");
    let words = adapter.argv.iter_mut().filter(|word| **word == this.to_string_lossy());
    words.for_each(|word| *word = HARNESS.to_owned());
    adapter
}

/// Returns the toy client with only these bugs.
pub(crate) fn toy(bugs: &[&str]) -> AdapterCommand {
    let mut toy = adapter("toy");
    toy.argv.splice(1.., bugs.iter().map(|bug| (*bug).to_owned()));
    toy
}

pub(crate) fn setup(backend: Processes, adapter: AdapterCommand) -> Arc<Setup> {
    Arc::new(Setup { backend: Arc::new(backend), adapter, prefix: "test".to_owned() })
}

pub(crate) fn plan(scenario: &str, seed: u64) -> Plan {
    Scenario::named(scenario).expect("a scenario").plan(seed, SIZES)
}

/// Runs a scenario on five nodes, as `run_plans` does.
pub(crate) fn run_scenario(
    adapter: AdapterCommand,
    scenario: &str,
    is_conclusive: impl Fn(&Run) -> bool,
) -> Run {
    run_plans(&setup(Processes::new(), adapter), |seed| plan(scenario, seed), is_conclusive)
}

/// Runs the plans of successive seeds, and returns the first run that `is_conclusive`, or the last.
pub(crate) fn run_plans(
    setup: &Arc<Setup>,
    plan: impl Fn(u64) -> Plan,
    is_conclusive: impl Fn(&Run) -> bool,
) -> Run {
    first_conclusive(|seed| run_plan(setup, plan(seed)), is_conclusive)
}

/// Runs a plan through `campaign`, which stretches its times, such as the ttl, after a stall.
pub(crate) fn run_plan(setup: &Arc<Setup>, plan: Plan) -> Run {
    let job = Job { setup: Arc::clone(setup), plan };

    let mut ended = None;
    campaign(vec![job], 1, None, Scale::ONE, None, |_, _, run| ended = Some(run));
    ended.expect("one job").expect("a run")
}

/// Returns `true` if the run has passed or failed.
pub(crate) fn has_verdict(run: &Run) -> bool {
    run.unknown().is_none() || run.violations().next().is_some()
}

/// Runs the harness's command in `folder`, and returns its exit status and its standard output.
pub(crate) fn harness(folder: &Path, line: &str, more: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(HARNESS);
    command.current_dir(folder).args(line.split(' ')).args(more);

    let output = command.output().expect("the command of this package");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}
