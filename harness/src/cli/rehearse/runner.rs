//! Runs the user's command for `rehearse`, once for each plan of faults.
//!
//! The library starts the servers, injects the faults, and returns its observations as `Rehearsed`.
//! This file turns those into a verdict, lines for the terminal, and a timeline.
//!
//! An *outage* is a fault during which no lock can be acquired. An *overlap* means that two of the
//! command's workers held a lock at once.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redlatch_harness::live::count;
use redlatch_harness::live::plan::Plan;
use redlatch_harness::live::rehearsal::command::{self as rehearsal, Rehearsed, Task};
use redlatch_harness::live::scenario::Scenario;
use redlatch_harness::plan::FaultKind;
use redlatch_harness::report::{Case, CaseResult};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::caveats::PassedRun;
use super::schedule::draw_plan;
use super::{Args, verdict};
use crate::cli::findings::Entry;
use crate::cli::runs::{Artefacts, FinishedRun, OnFinish, Runner};
use crate::cli::{CommandLine, Error, quote};

const DATA_LOSS_WARNING: &str =
    "this also deletes all other keys of the first server, such as a queue";

/// Runs the user's command under each plan.
pub(super) struct CommandRunner<'a> {
    args: &'a Args,
    /// Set when the harness gets a signal, such as that of Ctrl-C.
    is_cancelled: Arc<AtomicBool>,
    /// The keys that were identified as locks, across all runs.
    lock_keys: RefCell<BTreeSet<String>>,
}

impl Runner for CommandRunner<'_> {
    /// Runs the plans sequentially, because the command may use fixed ports and files.
    fn run_plans(&self, plans: Vec<Plan>, on_finish: OnFinish<'_>) -> Result<(), Error> {
        let Args { command: argv, locks, timeout, nodes, .. } = self.args;
        let task = Task {
            argv,
            locks,
            timeout: *timeout,
            // With `--outage` or `--smoke`, an outage begins at the first lock, not on connecting.
            outage_waits_for_lock: self.args.outage_length().is_some(),
            is_cancelled: &self.is_cancelled,
        };

        for plan in plans {
            announce(&plan);
            let rehearsed = rehearsal::rehearse(&*nodes.backend()?, &plan, &task);
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Err("stopped by a signal".into());
            }

            on_finish(match rehearsed {
                Ok(rehearsed) => self.finish_run(plan, rehearsed),
                Err(error) => {
                    FinishedRun::setup_failed(&plan, error.to_string(), self.replay_command(&plan))
                }
            });
        }
        Ok(())
    }

    /// Draws the plan again. The fallbacks are not expected, as `old` was drawn in the same way.
    fn with_seed(&self, old: &Plan, seed: u64) -> Plan {
        let Some(scenario) = Scenario::named(&old.scenario) else { return old.clone() };
        draw_plan(self.args, scenario, seed).unwrap_or_else(|_| old.clone())
    }
}

impl<'a> CommandRunner<'a> {
    /// Creates a runner. It catches signals, so that it can stop the command's children first.
    pub(super) fn new(args: &'a Args) -> Result<Self, Error> {
        let is_cancelled = Arc::default();
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&is_cancelled))?;
        }
        Ok(Self { args, is_cancelled, lock_keys: RefCell::default() })
    }

    pub(super) fn into_lock_keys(self) -> BTreeSet<String> {
        self.lock_keys.into_inner()
    }

    /// Judges a run, and converts it into the form that the reporter needs.
    fn finish_run(&self, plan: Plan, rehearsed: Rehearsed) -> FinishedRun {
        self.lock_keys.borrow_mut().extend(rehearsed.locks.iter().cloned());

        let exit = self.describe_exit(&rehearsed);
        let replay = self.replay_command(&plan);
        let failures = verdict::failures(&rehearsed);
        let result = verdict::judge(&plan, &rehearsed, &exit, &replay);
        let description = Description::new(&plan, &rehearsed, &result, &exit);

        let caption = description.timeline_caption(&plan.scenario, &rehearsed.output);
        let artefacts = Artefacts {
            folder: format!("rehearse-{}-{:#x}", plan.scenario, plan.seed),
            // The timeline shows `proven` as its headline, whether or not the run passed.
            case: Case { replay: replay.clone(), proven: Some(caption), ..rehearsed.case },
        };

        FinishedRun {
            plan,
            result,
            failures,
            stories: Vec::new(),
            counts: format!("the fault struck {}", count(rehearsed.rounds, "time")),
            lines: description.terminal_lines(),
            findings: description.untested,
            caveats: description.caveats,
            overlap: rehearsed.overlap,
            artefacts: Some(artefacts),
            replay,
            has_broken_setup: !rehearsed.has_used_nodes,
        }
    }

    /// Says how the command ended. After a timeout, adds what the servers did meanwhile.
    fn describe_exit(&self, rehearsed: &Rehearsed) -> String {
        if let Some(status) = rehearsed.status {
            return format!("the command ended with {status}");
        }

        let timeout = humantime::format_duration(self.args.timeout);
        format!("the command was stopped after {timeout} (--timeout). {}", rehearsed.servers)
    }

    /// Returns the command that repeats one run.
    fn replay_command(&self, plan: &Plan) -> String {
        let args = self.args;
        let mut line = CommandLine::new("rehearse");
        line.option("--scenario", &plan.scenario);
        line.seed(plan.seed);

        if let Some(ttl) = args.times.scale(&args.nodes).ttl() {
            line.duration("--ttl", ttl);
        }
        // `--outage` is an error for a scenario that has none.
        if args.outage_length().is_some()
            && let Some(length) = rehearsal::outage(plan)
        {
            line.duration("--outage", length);
        }

        args.nodes.add_to(&mut line);
        for pattern in &args.locks {
            line.option("--lock", quote(pattern));
        }
        line.option("--timeout", quote(humantime::format_duration(args.timeout).to_string()));
        line.user_command(&args.command);
        line.build()
    }
}

/// The texts about one run.
struct Description {
    /// How the command ended, and what happened to its locks.
    story: String,
    /// Whether the run passed, and no lock had two holders. The terminal then omits the story.
    is_uneventful: bool,
    /// For a run that passed, what it does and does not prove.
    caveats: Option<String>,
    /// For a run that passed, a short entry for each gap in the test.
    untested: Vec<Entry>,
}

impl Description {
    fn new(plan: &Plan, rehearsed: &Rehearsed, result: &CaseResult, exit: &str) -> Self {
        let story = verdict::describe(plan, rehearsed, result, exit);
        if *result != CaseResult::Valid {
            return Self { story, is_uneventful: false, caveats: None, untested: Vec::new() };
        }

        let passed = PassedRun {
            plan,
            had_two_holders: rehearsed.overlap.is_some(),
            time_since_fault: rehearsed.time_since_first_fault,
        };
        Self {
            story,
            is_uneventful: !passed.had_two_holders,
            caveats: passed.explanation(),
            untested: passed.untested(),
        }
    }

    fn terminal_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.is_uneventful {
            lines.push(self.story.clone());
        }
        lines.extend(self.caveats.clone());
        lines
    }

    fn timeline_caption(&self, scenario: &str, command_output: &str) -> String {
        let caveats = self.caveats.as_deref().unwrap_or_default();
        let headline = format!("In {scenario}, {} {caveats}", self.story);
        format!("{}\n\n{command_output}", headline.trim_end())
    }
}

/// Prints which fault comes next.
fn announce(plan: &Plan) {
    let fault = Scenario::named(&plan.scenario).map_or("", |scenario| scenario.fault);
    say!("{:<8}{:<21} {fault}", "running", plan.scenario);
    if plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. })) {
        say!("{:<8}The harness shortens the ttls of all keys. TIME does not change.", "");
    }
    if rehearsal::wipes_data(plan) {
        say!("{:<8}{DATA_LOSS_WARNING}", "warning");
    }
}
