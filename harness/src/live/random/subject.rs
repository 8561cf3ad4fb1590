//! Tests a lock client on real servers from within `cargo test`.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{env, panic, thread};

use proptest::test_runner::TestCaseError;
use redlatch_simulator::internal::write_case;

use super::plans::{Plans, plans};
use crate::live::adapter::{self, AdapterCommand, unique_name};
use crate::live::campaign::{Job, run_until_conclusive};
use crate::live::command_line::{CommandLine, Source};
use crate::live::node::{self, Backend};
use crate::live::plan::Plan;
use crate::live::run::outcome::{DoubtKind, Rigor, Run, Verdict};
use crate::live::run::{self, RunError, Setup};
use crate::live::scale::Scale;
use crate::live::scenario::{SCENARIOS, Scenario, Sizes};
use crate::live::{count, show_progress};

/// How many times a plan is run at most if its faults keep having no effect on the client.
const MAX_TRIES: usize = 4;
/// How many processes of the client compete.
const CLIENTS: u8 = 3;
const MAX_NODES: u8 = 9;

/// A lock client, and the servers on which it is tested.
///
/// Its checks pass only if a run has proved something, except that `clock-skew` may print
/// `untested` and pass. As in `redlatch-harness live`, the checks adapt their ttls to the client,
/// and repeat a run with longer times if the machine was too slow. Each run has new servers, and
/// blocks for a few seconds.
#[derive(Debug)]
pub struct Subject {
    setup: Arc<Setup>,
    sizes: Sizes,
    /// The factor that scales a plan's times to a ttl that the client supports. Some clients accept
    /// only whole seconds.
    scale: Scale,
    /// The features that the client says it has, such as fencing tokens.
    claims: Vec<adapter::Ability>,
    /// The faults that the servers support.
    node_abilities: Vec<node::Ability>,
    /// Whether a plan has failed, so that proptest is now trying simpler ones.
    is_shrinking: AtomicBool,
}

impl Subject {
    /// Starts the servers and the `adapter` once, to learn what both can do. A single-server client
    /// gets one server, regardless of `nodes`.
    ///
    /// # Errors
    /// If the servers or the adapter do not start, or `nodes` is not 1 to 9.
    pub fn new(
        backend: impl Backend + Send + Sync + 'static,
        nodes: u8,
        adapter: impl Into<AdapterCommand>,
    ) -> Result<Self, RunError> {
        if !(1..=MAX_NODES).contains(&nodes) {
            return Err(RunError::Plan(format!("a run has 1 to {MAX_NODES} nodes, not {nodes}")));
        }

        let adapter = adapter.into();
        // The adapter reports its features, and which ttls and how many servers it can use.
        let hello = on_own_thread(|| run::introduce(&backend, nodes, &adapter))?;
        let nodes = if hello.limits.is_one_server { 1 } else { nodes };
        // The pace sets the base ttl and node timeout that suit these servers.
        let pace = backend.pace();
        // The prefix keeps the names of concurrent tests distinct, for example the names of report
        // folders.
        let prefix = unique_name("test");

        Ok(Self {
            sizes: Sizes { nodes, clients: CLIENTS, pace },
            // Start with the default ttl, rounded up to a ttl that the client can set.
            scale: Scale::new(pace, None).within(hello.limits),
            claims: hello.abilities,
            node_abilities: node::abilities(&backend)?,
            setup: Arc::new(Setup { backend: Arc::new(backend), adapter, prefix }),
            is_shrinking: AtomicBool::new(false),
        })
    }

    /// Returns plans with the faults that the client claims to survive, and that the servers
    /// support.
    #[must_use]
    pub fn plans(&self) -> Plans {
        plans(self.sizes).within(&self.claims).on(&self.node_abilities)
    }

    /// Runs a plan as a proptest case.
    ///
    /// # Errors
    /// If the client has violated a guarantee, or the run was inconclusive or could not be carried
    /// out. The error has the seed, the cause, the faults and the path of the timeline.
    pub fn check(&self, plan: &Plan) -> Result<Run, TestCaseError> {
        if self.is_shrinking.load(Ordering::Relaxed) {
            return self.check_simpler_plan(plan);
        }

        let verdict = self.verdict_of(plan);
        if let Err(error) = &verdict {
            show_error(&plan.scenario, error);
        }
        // After a violation, treat all further calls as shrinking. Proptest does not tell a test
        // when it shrinks, but it begins right after the first failure.
        if matches!(verdict, Err(RunError::Violated(_))) {
            self.is_shrinking.store(true, Ordering::Relaxed);
        }
        verdict.map_err(|error| TestCaseError::fail(error.to_string()))
    }

    /// Checks whether a plan that proptest has simplified still fails.
    fn check_simpler_plan(&self, plan: &Plan) -> Result<Run, TestCaseError> {
        let faults = count(plan.faults.len(), "fault");
        let clients = plan.shape.clients;
        show_progress(&format!("shrinking: trying {faults} and {clients} clients"));

        let mut verdict = self.verdict_of(plan);
        // A failure does not always reproduce on real servers, so try a second time.
        if verdict.is_ok() {
            verdict = self.verdict_of(plan);
        }

        match verdict {
            Ok(run) => Ok(run),
            Err(error @ RunError::Violated(_)) => Err(TestCaseError::fail(error.to_string())),
            // This run was inconclusive, so `reject` the plan, which makes proptest skip it. With
            // `fail`, proptest would report this plan instead of the one that has really failed.
            Err(error) => Err(TestCaseError::reject(error.to_string())),
        }
    }

    /// Runs a named scenario. The scenario `calm` also checks rules that random plans do not reach.
    ///
    /// # Errors
    /// As [`check`](Self::check), and if these servers do not support the scenario's fault.
    pub fn check_scenario(&self, name: &str, seed: u64) -> Result<Run, RunError> {
        let scenario = run::scenario(name)?;
        match self.reason_to_skip(scenario) {
            Some(why) => Err(RunError::Plan(format!("{name} {why}"))),
            None => self.verdict_of(&scenario.plan(seed, self.sizes)),
        }
    }

    /// Runs each scenario that applies to the client and the servers, two at a time. That takes a
    /// minute or two, so this method shows its progress: it writes each verdict and its warnings to
    /// standard error. It also names the scenarios and rules that it leaves out.
    ///
    /// # Errors
    /// As [`check`](Self::check). The error lists each scenario that has not passed.
    pub fn check_all_scenarios(&self, seed: u64) -> Result<Vec<Run>, RunError> {
        let next_index = AtomicUsize::new(0);
        let verdicts = thread::scope(|scope| {
            let helper = scope.spawn(|| self.check_remaining_scenarios(&next_index, seed));
            let mut verdicts = self.check_remaining_scenarios(&next_index, seed);
            verdicts.extend(helper.join().unwrap_or_else(|cause| panic::resume_unwind(cause)));
            verdicts
        });
        combine_verdicts(verdicts)
    }

    /// Runs scenarios until none is left. Threads divide the work by sharing `next_index`.
    fn check_remaining_scenarios(
        &self,
        next_index: &AtomicUsize,
        seed: u64,
    ) -> Vec<Result<Run, RunError>> {
        let mut verdicts = Vec::new();
        while let Some(scenario) = SCENARIOS.get(next_index.fetch_add(1, Ordering::Relaxed)) {
            if let Some(why) = self.reason_to_skip(scenario) {
                show_progress(&format!("{}: left out, because it {why}", scenario.name));
                continue;
            }

            let verdict = self.verdict_of(&scenario.plan(seed, self.sizes));
            match &verdict {
                Ok(run) => show_pass(run),
                Err(error) => show_error(scenario.name, error),
            }
            verdicts.push(verdict);
        }
        verdicts
    }

    /// Returns why `scenario` cannot run on these servers, or `None` if it can.
    fn reason_to_skip(&self, scenario: &Scenario) -> Option<String> {
        if !scenario.fits(self.sizes.nodes) {
            return Some("needs more nodes".to_owned());
        }
        let need = scenario.needs.iter().find(|need| !self.node_abilities.contains(need))?;
        Some(format!("needs nodes that can {need}"))
    }

    /// Runs a plan, and turns a failed or unknown verdict into an error.
    fn verdict_of(&self, plan: &Plan) -> Result<Run, RunError> {
        let title = format!("{}, seed {:#x}", plan.scenario, plan.seed);
        let cannot_run = |error| RunError::Unknown(format!("{title} could not be run: {error}"));
        let run = self.run_until_faults_hit(plan).map_err(cannot_run)?;

        match run.verdict(Rigor::Declared) {
            Verdict::Failed(found) => {
                let details = self.write_details(&run, "failed");
                Err(RunError::Violated(format!("{title}: {found}\n{details}")))
            }
            Verdict::Unknown(why) => {
                let details = self.write_details(&run, "unknown");
                Err(RunError::Unknown(format!("{title} proved nothing: {why}\n{details}")))
            }
            Verdict::Untested(why) => {
                show_progress(&format!("{}: untested\n  {why}", plan.scenario));
                Ok(run)
            }
            Verdict::Passed | Verdict::Warned => Ok(run),
        }
    }

    /// Runs a plan as the `live` command does, including its retries. If the faults have still had
    /// no effect on the client, starts over with `self.scale`, for at most `MAX_TRIES` tries in
    /// total.
    fn run_until_faults_hit(&self, plan: &Plan) -> Result<Run, RunError> {
        let job = Job { setup: Arc::clone(&self.setup), plan: plan.clone() };

        let mut tries = 0;
        loop {
            let (_, result) = on_own_thread(|| run_until_conclusive(&job, self.scale));
            let run = result?;
            tries += 1;

            let has_missed = run.open_doubt().is_some_and(|it| it.kind == DoubtKind::FaultMissed);
            if !has_missed || tries == MAX_TRIES {
                return Ok(run);
            }
        }
    }

    /// Writes the timeline of a run. Returns a line for each fault, and one with the path.
    fn write_details(&self, run: &Run, verdict: &str) -> String {
        let Plan { scenario, seed, faults, .. } = &run.plan;
        let name = format!("{}-{scenario}-{seed:#x}-{verdict}", self.setup.prefix);
        let folder = target_folder().join("redlatch-harness").join(name);

        // Build the command that replays this run. It reads `plan.json`, which `write_case`
        // creates below, and uses the backend's default servers.
        let mut replay = CommandLine::replay(Source::File(&folder.join("plan.json")), run.scale);
        replay.option("--backend", self.setup.backend.name());
        replay.user_command(&self.setup.adapter.argv);

        let timeline = match write_case(&folder, &run.case(replay.build())) {
            Ok(files) => format!("timeline: {}", files.html.display()),
            Err(error) => format!("no timeline: cannot write {}: {error}", folder.display()),
        };

        // Label the faults' times as "planned", because they differ from the times in a finding. A
        // finding counts from the start of the run, and the run may have scaled the plan's times
        // up.
        let planned = faults.iter().map(|fault| format!("planned: {}", fault.with_times()));
        planned.chain([timeline]).map(|line| format!("  {line}\n")).collect()
    }
}

/// Returns the runs if all have passed, or else one error that lists the runs that have not.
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

/// Tells the user on standard error that `run` has passed, with the first warning of each kind and
/// the skipped checks. Prints nothing for an untested run, which `verdict_of` has reported.
fn show_pass(run: &Run) {
    if let Verdict::Untested(_) = run.verdict(Rigor::Declared) {
        return;
    }

    let mut problems = HashSet::new();
    let warnings = run.warnings().filter(|found| problems.insert(found.problem));
    let mut lines = vec![format!("{}: passed", run.plan.scenario)];
    lines.extend(warnings.map(|found| format!("warning: {found}")));
    lines.extend(run.skipped().iter().map(ToString::to_string));
    show_progress(&lines.join("\n  "));
}

/// Writes an error's cause to stderr immediately, because the test may continue for minutes.
fn show_error(scenario: &str, error: &RunError) {
    let verdict = if matches!(error, RunError::Violated(_)) { "FAILED" } else { "unknown" };
    show_progress(&format!("{scenario}: {verdict}\n  {}", error.to_string().trim_end()));
}

/// Runs `work` on a new thread. A run blocks on its own runtime, which tokio forbids on the thread
/// of an async test.
fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let ended = thread::scope(|scope| scope.spawn(work).join());
    ended.unwrap_or_else(|cause| panic::resume_unwind(cause))
}

/// Returns the folder in which cargo has built this test. In a workspace, that is not `./target`.
fn target_folder() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    // Cargo puts this file at the top of its target folder.
    let found = program.ancestors().find(|folder| folder.join("CACHEDIR.TAG").exists());
    found.unwrap_or(Path::new("target")).to_owned()
}
