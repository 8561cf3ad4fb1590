//! Runs one plan of faults against a lock client, and explains the result unless it has passed.
//!
//! A run on real servers can be *unknown*: it shows no violation, but proves nothing. Two nested
//! loops repeat such runs:
//!
//! - `run_until_conclusive`, which the command line uses too, makes up for a slow machine. It may
//!   raise the *scale*, the factor by which all times of the plan are stretched.
//! - `run_until_faults_hit` starts over at the original scale if the faults have still missed.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Subject, on_own_thread};
use crate::live::campaign::{Job, run_until_conclusive};
use crate::live::plan::Plan;
use crate::live::run::verdict::FAULT_MISSED;
use crate::live::run::{Run, RunError, Setup};
use crate::live::scale::Scale;
use crate::live::show_progress;
use crate::report::{self, Case};

/// The maximum number of tries for a plan whose faults miss the client.
const MAX_TRIES: usize = 4;

impl Subject {
    /// Runs a plan, and turns a violation or an unknown result into an error.
    pub(super) fn verdict_of(&self, plan: &Plan) -> Result<Run, RunError> {
        let title = format!("{}, seed {:#x}", plan.scenario, plan.seed);
        let cannot_run = |error| RunError::Unknown(format!("{title} could not be run: {error}"));
        let (run, scale) = self.run_until_faults_hit(plan).map_err(cannot_run)?;

        if let Some(finding) = run.violations.first() {
            let cause = format!("{}: {}", finding.headline(), finding.story);
            let details = self.write_details(&run, scale, "failed");
            return Err(RunError::Violated(format!("{title}: {cause}\n{details}")));
        }
        if let Some(why) = &run.unknown {
            let details = self.write_details(&run, scale, "unknown");
            return Err(RunError::Unknown(format!("{title} proved nothing: {why}\n{details}")));
        }
        if let Some(why) = run.untested() {
            show_progress(&format!("{}: untested\n  {why}", plan.scenario));
        }
        Ok(run)
    }

    /// Runs a plan, and repeats it if its faults miss. Returns the last run, and its time scale.
    fn run_until_faults_hit(&self, plan: &Plan) -> Result<(Run, Scale), RunError> {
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

        // A `Case` is the content of a report. Writing it also saves the plan as `plan.json`.
        let case = Case { replay: self.replay_command(&folder, scale), ..run.case.clone() };
        let timeline = match report::write(&folder, &case) {
            Ok(files) => format!("timeline: {}", files.html.display()),
            Err(error) => format!("no timeline: cannot write {}: {error}", folder.display()),
        };

        // Label these times as planned, because those in a violation differ: they count from the
        // start of the run, and may have been stretched.
        let planned = faults.iter().map(|fault| format!("planned: {}", fault.with_times()));
        planned.chain([timeline]).map(|line| format!("  {line}\n")).collect()
    }

    /// Returns the command that runs the plan in `folder` again, on the backend's default servers.
    fn replay_command(&self, folder: &Path, scale: Scale) -> String {
        let Setup { backend, adapter, .. } = &*self.setup;
        let plan = folder.join("plan.json").display().to_string();
        // The command line expresses the scale as a ttl. An unstretched run needs none.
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

/// Returns the folder in which cargo has built this test. In a workspace, that is not `./target`.
fn target_folder() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    // Cargo puts this file at the top of its target folder.
    let found = program.ancestors().find(|folder| folder.join("CACHEDIR.TAG").exists());
    found.unwrap_or(Path::new("target")).to_owned()
}
