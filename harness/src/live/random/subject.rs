//! Tests a lock client on real servers from within `cargo test`.
//!
//! The client runs as a child process, its *adapter*. A *plan* lists the faults of one run, and is
//! either random or drawn from a named *scenario*. A run passes, shows a violation, or is
//! *unknown*: it has proved nothing, for example because its faults missed the client.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{env, iter, panic, thread};

use proptest::test_runner::TestCaseError;

use super::plans::{Plans, plans};
use crate::live::adapter::{Ability, AdapterCommand};
use crate::live::campaign::{Job, run_until_conclusive};
use crate::live::node::{self, Backend};
use crate::live::plan::Plan;
use crate::live::run::verdict::FAULT_MISSED;
use crate::live::run::{self, Run, RunError, Setup};
use crate::live::scale::Scale;
use crate::live::scenario::{SCENARIOS, Scenario, Sizes};
use crate::live::{count, show_progress};
use crate::report::{self, Case};

/// How many processes of the client compete.
const CLIENTS: u8 = 3;
const MAX_NODES: u8 = 9;
/// The maximum number of tries for a plan whose faults miss the client.
const MAX_TRIES: usize = 4;

/// A lock client, and the servers on which it is tested.
///
/// Its checks pass only if a run has proved something. As in `redlatch-harness live`, they fit
/// their ttls to the client, and repeat a run with longer times if the machine was too slow. Each
/// run has new servers, and blocks for some seconds.
#[derive(Debug)]
pub struct Subject {
    setup: Arc<Setup>,
    sizes: Sizes,
    /// The factor by which the times of a plan are stretched to suit the client.
    scale: Scale,
    /// The features that the client says it has, such as fencing tokens.
    claims: Vec<Ability>,
    possible_faults: Vec<node::Ability>,
    /// A plan has shown a violation, so proptest is trying simpler ones.
    is_shrinking: AtomicBool,
}

impl Subject {
    /// Starts the servers and the `adapter` once, to learn what both can do. A client for one
    /// server gets one, whatever `nodes` is.
    ///
    /// # Errors
    /// If they do not start, or `nodes` is not 1 to 9.
    pub fn new(
        backend: impl Backend + Send + Sync + 'static,
        nodes: u8,
        adapter: impl Into<AdapterCommand>,
    ) -> Result<Self, RunError> {
        if !(1..=MAX_NODES).contains(&nodes) {
            return Err(RunError::Plan(format!("a run has 1 to {MAX_NODES} nodes, not {nodes}")));
        }

        let adapter = adapter.into();
        let (hello, limits) = on_own_thread(|| run::introduce(&backend, nodes, &adapter))?;
        let nodes = if limits.is_one_server { 1 } else { nodes };
        let pace = backend.pace();
        let prefix = format!("test-{:x}", fastrand::u32(..));

        Ok(Self {
            sizes: Sizes { nodes, clients: CLIENTS, pace },
            scale: Scale::new(pace, None).within(limits),
            claims: hello.abilities,
            possible_faults: node::abilities(&backend)?,
            setup: Arc::new(Setup { backend: Arc::new(backend), adapter, prefix }),
            is_shrinking: AtomicBool::new(false),
        })
    }

    /// Returns plans with the faults that the client claims to survive, and the servers can have.
    #[must_use]
    pub fn plans(&self) -> Plans {
        plans(self.sizes).within(&self.claims).on(&self.possible_faults)
    }

    /// Runs a plan as a case of proptest.
    ///
    /// # Errors
    /// If the client has broken a promise, or the run has proved nothing or could not be made. The
    /// error has the seed, the cause, the faults and the path of the timeline.
    pub fn check(&self, plan: &Plan) -> Result<Run, TestCaseError> {
        let is_shrinking = self.is_shrinking.load(Ordering::Relaxed);
        if is_shrinking {
            let faults = count(plan.faults.len(), "fault");
            show_progress(&format!(
                "shrinking: trying {faults} and {} clients",
                plan.shape.clients
            ));
        }

        let mut verdict = self.judge(plan);
        // A violation does not always reproduce on real servers, so try a second time.
        if is_shrinking && verdict.is_ok() {
            verdict = self.judge(plan);
        }

        match verdict {
            Ok(run) => Ok(run),
            Err(error @ RunError::Violated(_)) => {
                self.is_shrinking.store(true, Ordering::Relaxed);
                Err(TestCaseError::fail(error.to_string()))
            }
            // Reject the plan: if it failed, it would replace the one with the violation.
            Err(error) if is_shrinking => Err(TestCaseError::reject(error.to_string())),
            Err(error) => Err(TestCaseError::fail(error.to_string())),
        }
    }

    /// Runs a named scenario. `calm` also tries the rules that random plans do not reach.
    ///
    /// # Errors
    /// As [`check`](Self::check), and if these servers cannot have the scenario's fault.
    pub fn check_scenario(&self, name: &str, seed: u64) -> Result<Run, RunError> {
        let scenario = run::scenario(name)?;
        match self.reason_to_skip(scenario) {
            Some(why) => Err(RunError::Plan(format!("{name} {why}"))),
            None => self.judge(&scenario.plan(seed, self.sizes)),
        }
    }

    /// Runs each scenario that applies to the client and the servers, two at a time. That takes a
    /// minute or two, so it writes each verdict and its warnings to standard error. It also names
    /// the scenarios and rules that it leaves out.
    ///
    /// # Errors
    /// As [`check`](Self::check). The error lists each scenario that has not passed.
    pub fn check_all_scenarios(&self, seed: u64) -> Result<Vec<Run>, RunError> {
        let next_index = AtomicUsize::new(0);
        let verdicts = thread::scope(|scope| {
            let helper = scope.spawn(|| self.judge_remaining(&next_index, seed));
            let mut verdicts = self.judge_remaining(&next_index, seed);
            verdicts.extend(helper.join().unwrap_or_else(|cause| panic::resume_unwind(cause)));
            verdicts
        });
        combine_verdicts(verdicts)
    }

    /// Runs scenarios until none is left. Threads divide the work by sharing `next_index`.
    fn judge_remaining(&self, next_index: &AtomicUsize, seed: u64) -> Vec<Result<Run, RunError>> {
        let mut verdicts = Vec::new();
        while let Some(scenario) = SCENARIOS.get(next_index.fetch_add(1, Ordering::Relaxed)) {
            if let Some(verdict) = self.judge_and_report(scenario, seed) {
                verdicts.push(verdict);
            }
        }
        verdicts
    }

    /// Returns why `scenario` cannot run on these servers, or `None` if it can.
    fn reason_to_skip(&self, scenario: &Scenario) -> Option<String> {
        if !scenario.fits(self.sizes.nodes) {
            return Some("needs more nodes".to_owned());
        }
        let need = scenario.needs.iter().find(|need| !self.possible_faults.contains(need))?;
        Some(format!("needs nodes that can {need}"))
    }

    /// Runs a scenario if it applies, and shows the result.
    fn judge_and_report(&self, scenario: &Scenario, seed: u64) -> Option<Result<Run, RunError>> {
        let name = scenario.name;
        if let Some(why) = self.reason_to_skip(scenario) {
            show_progress(&format!("{name}: left out, because it {why}"));
            return None;
        }

        let verdict = self.judge(&scenario.plan(seed, self.sizes));
        let lines = match &verdict {
            Ok(run) => iter::once("passed".to_owned()).chain(remarks(run)).collect(),
            Err(RunError::Violated(_)) => vec!["FAILED".to_owned()],
            Err(_) => vec!["unknown".to_owned()],
        };
        show_progress(&format!("{name}: {}", lines.join("\n  ")));
        Some(verdict)
    }

    /// Runs a plan, and turns a violation or an unknown result into an error.
    fn judge(&self, plan: &Plan) -> Result<Run, RunError> {
        let title = format!("{}, seed {:#x}", plan.scenario, plan.seed);
        let cannot_run = |error| RunError::Unknown(format!("{title} could not be run: {error}"));
        let (run, scale) = self.run(plan).map_err(cannot_run)?;

        if let Some(finding) = run.violations.first() {
            let cause = format!("{}: {}", finding.headline(), finding.story);
            let details = self.write_details(&run, scale, "failed");
            return Err(RunError::Violated(format!("{title}: {cause}\n{details}")));
        }
        if let Some(why) = &run.unknown {
            let details = self.write_details(&run, scale, "unknown");
            return Err(RunError::Unknown(format!("{title} proved nothing: {why}\n{details}")));
        }
        Ok(run)
    }

    /// Runs a plan, and repeats it if its faults miss. Returns the last run, and its time scale.
    fn run(&self, plan: &Plan) -> Result<(Run, Scale), RunError> {
        let job = Job { setup: Arc::clone(&self.setup), plan: plan.clone() };

        let mut tries = 0;
        loop {
            let (scale, result) = on_own_thread(|| run_until_conclusive(&job, self.scale));
            let run = result?;
            tries += 1;

            let should_retry = have_faults_missed(&run) && run.violations.is_empty();
            if !should_retry || tries == MAX_TRIES {
                return Ok((run, scale));
            }
        }
    }

    /// Writes the timeline of a run. Returns a line for each fault, and one with the path.
    fn write_details(&self, run: &Run, scale: Scale, verdict: &str) -> String {
        let Plan { scenario, seed, faults, .. } = &run.plan;
        let name = format!("{}-{scenario}-{seed:#x}-{verdict}", self.setup.prefix);
        let folder = target_folder().join("redlatch-harness").join(name);

        let case = Case { replay: self.replay_command(&folder, scale), ..run.case.clone() };
        let timeline = match report::write(&folder, &case) {
            Ok(files) => format!("timeline: {}", files.html.display()),
            Err(error) => format!("no timeline: cannot write {}: {error}", folder.display()),
        };
        // The times of a finding count from the start of the run, and may have been stretched.
        let planned = faults.iter().map(|fault| format!("planned: {}", fault.with_times()));
        planned.chain([timeline]).map(|line| format!("  {line}\n")).collect()
    }

    /// Returns the command that runs the plan in `folder` again, on the backend's default servers.
    fn replay_command(&self, folder: &Path, scale: Scale) -> String {
        let Setup { backend, adapter, .. } = &*self.setup;
        let plan = folder.join("plan.json").display().to_string();
        let ttl = scale.ttl().map(|ttl| format!("{}ms", ttl.as_millis()));

        let mut argv = vec!["redlatch-harness", "live", "--plan", &plan];
        argv.extend(["--backend", backend.name()]);
        if let Some(ttl) = &ttl {
            argv.extend(["--ttl", ttl]);
        }
        argv.push("--");
        argv.extend(adapter.argv.iter().map(String::as_str));

        // Only a zero byte cannot be quoted, and the adapter would not have started with one.
        shlex::try_join(argv).unwrap_or_default()
    }
}

/// Whether a run is unknown because its faults had no effect on the client.
fn have_faults_missed(run: &Run) -> bool {
    run.unknown.as_ref().is_some_and(|why| why.starts_with(FAULT_MISSED))
}

/// Returns the runs if all have passed, or else one error that lists all the others.
fn combine_verdicts(verdicts: Vec<Result<Run, RunError>>) -> Result<Vec<Run>, RunError> {
    let mut runs = Vec::new();
    let mut errors = Vec::new();
    for verdict in verdicts {
        match verdict {
            Ok(run) => runs.push(run),
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() {
        return Ok(runs);
    }

    let messages: Vec<_> = errors.iter().map(RunError::to_string).collect();
    if errors.iter().any(|error| matches!(error, RunError::Violated(_))) {
        return Err(RunError::Violated(messages.join("\n")));
    }
    Err(RunError::Unknown(messages.join("\n")))
}

/// Returns the first warning of each kind, and the rules that a run has skipped.
fn remarks(run: &Run) -> Vec<String> {
    let mut lines = Vec::new();
    let mut seen_headlines = HashSet::new();
    for warning in &run.warnings {
        if seen_headlines.insert(warning.headline()) {
            lines.push(format!("warning: {}: {}", warning.headline(), warning.story));
        }
    }

    if let Some(skipped_rules) = &run.case.proven {
        lines.extend(skipped_rules.lines().map(str::to_owned));
    }
    lines
}

/// Returns the folder in which cargo has built this test. In a workspace, that is not `./target`.
fn target_folder() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    let found = program.ancestors().find(|folder| folder.join("CACHEDIR.TAG").exists());
    found.unwrap_or(Path::new("target")).to_owned()
}

/// Runs `work` on a new thread. A run blocks on its own runtime, which tokio forbids on the thread
/// of an async test.
fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let ended = thread::scope(|scope| scope.spawn(work).join());
    ended.unwrap_or_else(|cause| panic::resume_unwind(cause))
}
