//! The `rehearse` command: runs a user's command, such as a test suite, on real servers that fail.
//!
//! The command runs once for each plan. The library starts the servers, injects the faults, and
//! returns its observations as `Rehearsed`. `CommandRunner` turns those into a verdict, lines for
//! the terminal, and a timeline. An *overlap* means that two workers held a lock at once.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redlatch_core::internal::settings::WAIT as DEFAULT_WAIT;
use redlatch_simulator::internal::{CaseResult, parse_seed};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::baseline::{COMMAND_FAILS, COMMAND_HANGS, Failure, TWO_HOLDERS};
use super::findings::{Entry, Severity};
use super::nodes::Nodes;
use super::runs::{Artefacts, FinishedRun, LeftOut, OnFinish, Reporter, Reports, Runner, Schedule};
use super::scenarios::{Scenarios, Times, why_unsupported};
use super::{CommandLine, Error, Verdict, heading, quote, random_seed};
use crate::live::count;
use crate::live::node::Ability;
use crate::live::plan::Plan;
use crate::live::rehearsal::command as rehearsal;
use crate::live::rehearsal::command::{Rehearsed, Task};
use crate::live::scenario::Scenario;
use crate::plan::FaultKind;
use crate::report::Case;

/// How many lock keys `describe_locks` names at most.
const MAX_LISTED_KEYS: usize = 20;

/// The outage length for `--smoke`. It is longer than a client waits for a lock by default, even on
/// a busy machine.
const SMOKE_OUTAGE: Duration = Duration::from_secs(15);

/// The scenarios of `--smoke`: no fault, a lock that vanishes, an outage before and after a grant.
const SMOKE_SCENARIOS: [&str; 4] =
    ["calm", "clock-jump", "partition-majority", "partition-minority"];

/// How many times each scenario runs, unless `--write-baseline` asks for more.
const DEFAULT_ROUNDS: u64 = 1;

const DATA_LOSS_WARNING: &str =
    "this also deletes all other keys of the first server, such as a queue";

const SECOND_HOLDER: &str = "Your checks held although two workers had the lock at once. That \
    counts only if they look during the work: a retry can repair a lost update.";

const NO_SECOND_HOLDER: &str = "No second holder came, so this run does not show that your data \
    is protected. Let workers compete for one lock, and pause for over a second between read and \
    write: a waiter may try only once a second.";

const UNKNOWN_HOLDERS: &str = "The harness cannot tell whether a second holder came";

const DETAILS: &str = "\
The command runs once for each scenario, with an empty stdin. REDLATCH_NODES has the URLs of the
nodes, separated by commas, and REDLATCH_SCENARIO names the scenario. Each fault, except a
failover, repeats until the command ends. The harness then kills any leftover processes.

Scenarios: start with --smoke. Without it, --scenario and --faults, the harness runs those that a
good lock library hides: locks are still granted, and a single server never fails. So your code
for a lost or unavailable lock may never run. In the harder ones, the pause between faults
doubles each time, so that your application can recover. client-paused, client-killed, clock-skew
and partition-at-start need `live`. clock-jump only shortens all ttls, which does not affect
code that reads TIME.

Outages: by default, they begin with your first command and last a few seconds at most, so a call
that waits sees no error. With --outage or --smoke, they begin when you first ask for a lock. A
partition then also refuses connections, so that a client without a timeout gets an error. The
verdict says how long the outage lasted, and whether your command ended before it did. The
harness cannot see whether one of your calls has failed.

ioredis can sit out an outage without an error, because by default it retries a command for up to
42 s. node-redlock retries on top of that, and sits out 45 s too. To make its calls fail, give
ioredis `maxRetriesPerRequest: 0` in the test.

Locks: faults target your locks, but a failing server also affects your other keys. A key counts
as a lock if a client sets it only when it is free, or deletes it with its token. A lock that
overwrites its key may need --lock. The harness checks the first 24 lock keys for two holders, for
each lock's ttl. Each acquire must use a new token, and its release must send that token.";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command runs once for each scenario, with the URLs of the nodes in REDLATCH_NODES, separated by \
commas. Start with --smoke. Without it, --scenario and --faults, these are the scenarios in which \
locks must still be granted, so your code for a lost or unavailable lock may never run.")]
#[command(after_long_help = DETAILS)]
pub(crate) struct Args {
    /// Runs the short set that tests your own code: no fault, a lock that vanishes, long outages
    #[arg(long, conflicts_with_all = ["scenario", "faults"])]
    smoke: bool,
    /// Lets outages begin at your first lock and last this long; choose more than your calls wait
    /// [default with --smoke: 15s]
    #[arg(long, value_name = "TIME", value_parser = parse_outage)]
    outage: Option<Duration>,
    #[command(flatten)]
    scenarios: Scenarios,
    #[command(flatten)]
    times: Times,
    /// The keys of your locks, such as 'lock:*'; can be repeated [default: keys used like locks]
    #[arg(long = "lock", value_name = "PATTERN")]
    locks: Vec<String>,
    /// Stops the command and its children after this time, which is a failure
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = super::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    nodes: Nodes,
    /// Seed for the faults, such as 17 or 0x11 [default: random]
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
    #[command(flatten)]
    reports: Reports,
    /// Your command, after --, such as `npm test`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl Args {
    /// Returns `true` if no flag selects scenarios, so that the default set runs. That set consists
    /// of the scenarios in which a correct application keeps getting its locks.
    const fn is_default_set(&self) -> bool {
        !self.smoke && !self.scenarios.has_names() && self.scenarios.faults.is_empty()
    }

    /// Returns the length of outages, or `None` to keep each scenario's default.
    fn outage_length(&self) -> Option<Duration> {
        let default = if self.smoke { Some(SMOKE_OUTAGE) } else { None };
        self.outage.or(default)
    }
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    let mut reporter = Reporter::new("rehearse", &args.reports)?;
    let seed = args.seed.unwrap_or_else(random_seed);
    let Schedule { plans, left_out } = schedule_scenarios(args, seed)?;
    if args.outage.is_some() && plans.iter().all(|plan| rehearsal::outage(plan).is_none()) {
        return Err("--outage needs a scenario with an outage: use --smoke".into());
    }

    let runner = CommandRunner::new(args)?;

    let title = heading(&format!("seed {seed:#x}"));
    let nodes = args.nodes.count().into();
    say!("{title}  {} on {}", count(plans.len(), "run"), count(nodes, "node"));
    if args.is_default_set() {
        reporter.note(describe_untried_scenarios(args, &plans));
    }
    reporter.register(&plans, left_out)?;

    reporter.run_and_report(&runner, plans)?;
    reporter.note(describe_locks(&runner.into_lock_keys()));
    reporter.finish()
}

fn parse_outage(text: &str) -> Result<Duration, String> {
    let length = super::parse_duration(text)?;
    let range = Duration::from_millis(100)..=Duration::from_hours(1);
    if !range.contains(&length) {
        return Err("it must be 100ms to 1h".to_owned());
    }
    Ok(length)
}

/// Lists the keys that the harness identified as locks, so that the user can check whether it
/// guessed right.
fn describe_locks(locks: &BTreeSet<String>) -> String {
    let name = |key: &String| format!(" `{}`", key.replace('`', "'").escape_debug());
    let names: String = locks.iter().take(MAX_LISTED_KEYS).map(name).collect();
    let more = if locks.len() > MAX_LISTED_KEYS { " …" } else { "" };
    format!("Taken for locks: {}{names}{more}. `--lock` selects others.", count(locks.len(), "key"))
}

/// Schedules the selected scenarios. A scenario that cannot run is an error if the user has named
/// it.
fn schedule_scenarios(args: &Args, seed: u64) -> Result<Schedule, Error> {
    let abilities = args.nodes.abilities()?;

    let mut possible = Vec::new();
    let mut left_out = Vec::new();
    for scenario in selected_scenarios(args, seed) {
        match check_possible(args, scenario, &abilities, seed) {
            Ok(()) => possible.push(scenario),
            Err(reason) if args.scenarios.has_names() => {
                return Err(format!("{}: {reason}", scenario.name).into());
            }
            Err(reason) => left_out.push(LeftOut { scenario: scenario.name, reason }),
        }
    }

    let mut plans = Vec::new();
    for round in 0..args.reports.rounds(DEFAULT_ROUNDS) {
        for scenario in &possible {
            // Skip a scenario whose plan cannot be drawn. `check_possible` has already reported it.
            if let Ok(plan) = draw_plan(args, scenario, seed.wrapping_add(round)) {
                plans.push(plan);
            }
        }
    }
    Ok(Schedule { plans, left_out })
}

/// Returns the scenarios that the flags select, or by default the harmless ones.
fn selected_scenarios(args: &Args, seed: u64) -> Vec<&'static Scenario> {
    let mut scenarios: Vec<_> = args.scenarios.chosen().collect();
    if args.smoke {
        scenarios.retain(|scenario| SMOKE_SCENARIOS.contains(&scenario.name));
    } else if args.is_default_set() {
        scenarios.retain(|scenario| is_harmless(args, scenario, seed));
    }
    scenarios
}

/// Returns whether a correct application keeps getting its locks in this scenario.
fn is_harmless(args: &Args, scenario: &Scenario, seed: u64) -> bool {
    draw_plan(args, scenario, seed).is_ok_and(|plan| rehearsal::is_harmless(scenario, &plan))
}

/// Checks that both the nodes and `rehearse` itself support the scenario's fault.
fn check_possible(
    args: &Args,
    scenario: &Scenario,
    abilities: &[Ability],
    seed: u64,
) -> Result<(), String> {
    if let Some(reason) = why_unsupported(scenario, &args.nodes, abilities) {
        return Err(reason);
    }
    draw_plan(args, scenario, seed)?;
    Ok(())
}

/// Lists the scenarios that could have run but are not in the default set, so that the user can
/// request them.
fn describe_untried_scenarios(args: &Args, plans: &[Plan]) -> String {
    let any_seed = 0;
    let mut others = Vec::new();
    // This is called only if no flag selects scenarios, so `chosen` yields all of them.
    for scenario in args.scenarios.chosen() {
        let is_possible = draw_plan(args, scenario, any_seed).is_ok();
        let is_planned = plans.iter().any(|plan| plan.scenario == scenario.name);
        if is_possible && !is_planned {
            others.push(scenario.name);
        }
    }

    format!(
        "Not tried: an outage and the loss of a lock, so your code for them may be untested. \
         `--smoke` tries both. Left out: {}. Of these, `flush`, \
         `restart-without-data` and `restart-everysec` also delete your other keys, such as a queue.",
        others.join(", ")
    )
}

/// Draws a plan, and applies `--ttl` and `--outage`. Fails if a rehearsal cannot cause the fault.
fn draw_plan(args: &Args, scenario: &Scenario, seed: u64) -> Result<Plan, String> {
    let drawn = rehearsal::plan(scenario, seed, args.nodes.count(), args.nodes.pace())
        .map_err(|error| error.to_string())?;
    // Multiply all times of the plan by the ratio of `--ttl` to the default ttl.
    let mut plan = args.times.scale(&args.nodes).plan(&drawn);

    if let Some(length) = args.outage_length() {
        rehearsal::set_outage(&mut plan, length);
    }
    Ok(plan)
}

/// Runs the user's command under each plan.
struct CommandRunner<'a> {
    args: &'a Args,
    /// Set when the harness receives a signal, such as SIGINT from Ctrl-C.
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
            // With `--outage` or `--smoke`, an outage begins when the command takes its first lock,
            // rather than when it connects.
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

    /// Draws a new plan from the scenario of `old`, with `seed`. Returns a copy of `old` if drawing
    /// fails. That should not happen, because `old` was drawn with the same settings.
    fn with_seed(&self, old: &Plan, seed: u64) -> Plan {
        let Some(scenario) = Scenario::named(&old.scenario) else { return old.clone() };
        draw_plan(self.args, scenario, seed).unwrap_or_else(|_| old.clone())
    }
}

impl<'a> CommandRunner<'a> {
    /// Creates a runner, and installs signal handlers, so that the harness can stop the command's
    /// children before it exits.
    fn new(args: &'a Args) -> Result<Self, Error> {
        let is_cancelled = Arc::default();
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&is_cancelled))?;
        }
        Ok(Self { args, is_cancelled, lock_keys: RefCell::default() })
    }

    fn into_lock_keys(self) -> BTreeSet<String> {
        self.lock_keys.into_inner()
    }

    /// Judges a run, and converts it into the form that the reporter needs.
    fn finish_run(&self, plan: Plan, rehearsed: Rehearsed) -> FinishedRun {
        self.lock_keys.borrow_mut().extend(rehearsed.locks.iter().cloned());

        let exit = self.describe_exit(&rehearsed);
        let replay = self.replay_command(&plan);
        let failures = failures(&rehearsed).into_iter().map(Failure::named).collect();
        let result = judge(&plan, &rehearsed, &exit, &replay);
        let description = Description::new(&plan, &rehearsed, &result, &exit);

        let output = if self.args.reports.quote_output { rehearsed.output.as_str() } else { "" };
        let caption = description.timeline_caption(&plan.scenario, output);
        let artefacts = Artefacts {
            folder: format!("rehearse-{}-{:#x}", plan.scenario, plan.seed),
            // `proven` normally says what a passing run has proved. Put the caption there even if
            // the run failed, because the timeline always shows `proven` as its headline.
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
            output: rehearsed.output,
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
        // Add `--outage` only if this plan has an outage. Otherwise `rehearse` would reject the
        // flag.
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

/// The prose that explains a run's result to the user, on the terminal and in the timeline.
struct Description {
    /// How the command ended, and what happened to its locks.
    story: String,
    /// Whether the run passed, and no lock had two holders. The terminal then omits the story.
    is_uneventful: bool,
    /// For a run that passed, what it does and does not prove.
    caveats: Option<String>,
    /// For a run that passed, the checks that the run could not make, such as "No second holder
    /// came".
    untested: Vec<Entry>,
}

impl Description {
    fn new(plan: &Plan, rehearsed: &Rehearsed, result: &CaseResult, exit: &str) -> Self {
        let story = describe_verdict(plan, rehearsed, result, exit);
        if *result != CaseResult::Valid {
            return Self { story, is_uneventful: false, caveats: None, untested: Vec::new() };
        }

        let passed = PassedRun {
            plan,
            had_two_holders: rehearsed.overlap.is_some(),
            blind_spot: rehearsed.blind_spot.as_deref(),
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

/// Returns the names of a run's failures, such as "command hangs".
fn failures(rehearsed: &Rehearsed) -> Vec<&'static str> {
    let mut failures = Vec::new();
    // Check the exit status only if the command has reached a node. A command that never did is
    // misconfigured, so its exit status says nothing about its locks.
    if rehearsed.has_used_nodes {
        match rehearsed.status {
            // The harness stopped the command at `--timeout`.
            None => failures.push(COMMAND_HANGS),
            Some(status) if !status.success() => failures.push(COMMAND_FAILS),
            Some(_) => {}
        }
    }

    // Count two holders as a failure only if the lock's code is to blame. Some faults cause two
    // holders with any lock.
    if rehearsed.is_lock_bug {
        failures.push(TWO_HOLDERS);
    }
    failures
}

/// Returns the verdict on a run. `exit` says how its command ended, and `replay` repeats it.
///
/// The first case that applies decides:
///
/// 1. Inconclusive if the command never used a node.
/// 2. Failed if the command failed or hung, or if a bug in its lock admitted two holders.
/// 3. Passed if the command took a lock, and the plan's fault (if any) affected one of its locks.
/// 4. Inconclusive otherwise.
fn judge(plan: &Plan, rehearsed: &Rehearsed, exit: &str, replay: &str) -> CaseResult {
    let unknown = |why| CaseResult::Unknown { why: format!("{exit}, but {why}") };
    if !rehearsed.has_used_nodes {
        return unknown("used no node. It has to take their URLs from REDLATCH_NODES");
    }

    if let Some(&failure) = failures(rehearsed).first() {
        let story = match &rehearsed.overlap {
            Some(two_holders) => format!("{exit}. {two_holders}"),
            None => exit.to_owned(),
        };
        return CaseResult::Violated {
            invariant: failure.to_owned(),
            story,
            replay: replay.to_owned(),
        };
    }

    match why_inconclusive(plan, rehearsed) {
        Some(why) => unknown(why),
        None => CaseResult::Valid,
    }
}

/// Returns why a run without failures proves nothing, or `None` if it has tested a lock.
fn why_inconclusive(plan: &Plan, rehearsed: &Rehearsed) -> Option<&'static str> {
    let took_no_lock = rehearsed.keys.is_empty();
    let hit_the_only_node = has_fault_fired(rehearsed) && plan.shape.nodes == 1;
    let fault_missed = !has_fault_fired(rehearsed) && !plan.faults.is_empty();
    // Without `--lock`, the harness has to guess which keys are locks. If the fault missed the
    // likeliest candidates, it may have hit only a key that is not a lock.
    let fault_hit_wrong_key = rehearsed.has_missed_likeliest_locks;

    if took_no_lock && hit_the_only_node {
        Some("took no lock. If the fault kept it from connecting, it has to try for longer")
    } else if took_no_lock {
        Some("took no lock. Name their keys with --lock")
    } else if fault_missed {
        Some(why_missed(plan))
    } else if fault_hit_wrong_key {
        Some("the key that the fault met may be no lock. Name your locks with --lock")
    } else {
        None
    }
}

/// Returns whether the fault took effect at least once. The fault is repeated in *rounds* for as
/// long as the command runs.
const fn has_fault_fired(rehearsed: &Rehearsed) -> bool {
    rehearsed.rounds > 0
}

/// Describes in a few sentences how the command ended, and what happened to its locks.
fn describe_verdict(plan: &Plan, rehearsed: &Rehearsed, result: &CaseResult, exit: &str) -> String {
    // Open with how the command ended. For an inconclusive run, use `why`: `judge` has already put
    // `exit` at its start.
    let opening = if let CaseResult::Unknown { why } = result { why.as_str() } else { exit };
    let mut sentences = vec![format!("{opening}.")];

    // State the length of the outage here only if the run did not pass. For a run that passed, the
    // caveats state it.
    if has_fault_fired(rehearsed) && *result != CaseResult::Valid {
        sentences.extend(rehearsal::outage(plan).map(describe_outage_length));
    }

    let first_affected_lock = rehearsed.first_hit.clone();
    sentences.extend(first_affected_lock);
    sentences.extend(rehearsed.overlap.clone());

    // If the command failed, warn that the harness may have missed a second holder, who could have
    // caused the failure. For a run that passed, the caveats contain this warning.
    let has_failed = Verdict::of(result) == Verdict::Violation;
    if has_failed
        && rehearsed.overlap.is_none()
        && destroys_locks(plan)
        && let Some(why) = &rehearsed.blind_spot
    {
        sentences.push(format!("{UNKNOWN_HOLDERS}. {why}"));
    }

    // Add a legend, because the timeline shows the keys only as r0, r1 and so on.
    for (index, key) in rehearsed.keys.iter().enumerate() {
        sentences.push(format!("r{index} is {key:?}."));
    }
    sentences.join(" ")
}

fn destroys_locks(plan: &Plan) -> bool {
    Scenario::named(&plan.scenario).is_some_and(|it| rehearsal::destroys_locks(it, plan))
}

/// Says what the command must do, so that the fault can affect one of its locks.
fn why_missed(plan: &Plan) -> &'static str {
    let has_clock_jump =
        plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Jump { .. }));
    if has_clock_jump {
        "the fault met none of its locks. It needs one that has a ttl, and is held for 50 ms"
    } else if plan.shape.nodes == 1 {
        "the fault met none of its locks. It has to hold one for 50 ms"
    } else {
        "the fault met none of its locks. It has to use all nodes, and hold a lock for 50 ms"
    }
}

/// The facts that decide how much a passed run proves.
///
/// The user's tests can pass without reaching their error handling. A fault that destroys a lock is
/// harmless unless a second worker takes that lock. An outage goes unnoticed if calls wait longer
/// than it lasts.
struct PassedRun<'a> {
    plan: &'a Plan,
    had_two_holders: bool,
    /// Why the harness may have missed a second holder.
    blind_spot: Option<&'a str>,
    /// For how long the command ran after the first fault had begun.
    time_since_fault: Duration,
}

impl PassedRun<'_> {
    /// Explains what the run does and does not prove. `None` if there is nothing to add.
    fn explanation(&self) -> Option<String> {
        let mut sentences = Vec::new();
        if self.had_two_holders {
            sentences.push(SECOND_HOLDER.to_owned());
        } else if destroys_locks(self.plan) {
            sentences.push(match self.blind_spot {
                Some(why) => format!(
                    "{UNKNOWN_HOLDERS}, so this run does not show that your data is protected. {why}"
                ),
                None => NO_SECOND_HOLDER.to_owned(),
            });
        }
        if let Some(length) = rehearsal::outage(self.plan) {
            sentences.push(explain_outage(length, self.time_since_fault));
        }

        if sentences.is_empty() { None } else { Some(sentences.join(" ")) }
    }

    /// Returns one entry for each thing that the run did not test, for the closing lines of the
    /// report.
    fn untested(&self) -> Vec<Entry> {
        let mut gaps = Vec::new();

        if destroys_locks(self.plan) && !self.had_two_holders {
            let is_known = self.blind_spot.is_none();
            gaps.push(if is_known { "No second holder came" } else { UNKNOWN_HOLDERS });
        }

        if let Some(length) = rehearsal::outage(self.plan) {
            if self.time_since_fault < length {
                gaps.push("The command ended during the outage");
            } else if length <= DEFAULT_WAIT {
                gaps.push("The outage ended before a default wait does");
            }
        }

        gaps.into_iter().map(|title| Entry::new(Severity::Untested, title)).collect()
    }
}

/// Explains what a run with an outage proves. The outage was to last for `length`, and the command
/// kept running for `elapsed` after it began.
///
/// The harness does not know how long the command's calls wait, or whether one has failed.
fn explain_outage(length: Duration, elapsed: Duration) -> String {
    let lasted = describe_outage_length(length);
    if elapsed < length {
        return format!(
            "{lasted} The command ended {:.1} s into it, so this run does not show that it \
             recovers. Let your tests check that all work was done.",
            elapsed.as_secs_f64()
        );
    }

    if length <= DEFAULT_WAIT {
        return format!(
            "{lasted} Calls that wait longer saw no error, and Redlatch waits {} s by default. \
             For those, this run has not tested your code for errors: use --outage {}s.",
            DEFAULT_WAIT.as_secs(),
            SMOKE_OUTAGE.as_secs()
        );
    }
    format!("{lasted} Calls that wait longer saw no error. If yours do, raise --outage.")
}

fn describe_outage_length(outage: Duration) -> String {
    format!("The outage lasted {:.1} s.", outage.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use crate::live::scenario::Scenario;
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn a_pass_says_how_long_its_outage_was_and_what_it_has_not_tested() {
        // The flags, the scenario, for how many seconds the command ran, and the text expected in
        // the verdict.
        for (flags, scenario, seconds, words) in [
            ("--smoke", "partition-majority", 20, Some("15.0 s. Calls that wait longer saw no")),
            ("--smoke --nodes=1 --ttl=9s", "partition-majority", 20, Some("lasted 15.0 s")),
            ("--smoke --outage=1m", "partition-majority", 20, Some("ended 20.0 s into it")),
            ("--smoke", "clock-jump", 20, Some("No second holder")),
            ("--smoke", "partition-minority", 20, Some("lasted 15.0 s")),
            ("--smoke --nodes=1", "partition-minority", 20, Some("lasted 15.0 s")),
            ("--smoke", "calm", 20, None),
            ("", "partition-majority", 20, Some("lasted 2.4 s")),
            ("", "partition-minority", 20, Some("has not tested")),
            ("", "even-split", 20, Some("has not tested")),
            ("--nodes=1", "node-down", 20, Some("has not tested")),
            ("--nodes=1", "node-read-only", 20, Some("has not tested")),
            ("--nodes=1 --outage=30s", "node-hung", 40, Some("lasted 30.0 s")),
            ("--nodes=3 --outage=30s", "node-hung", 40, None),
        ] {
            let line = format!("rehearse {flags} -- true");
            let Line { args } = Line::parse_from(line.split_whitespace());
            let plan =
                draw_plan(&args, Scenario::named(scenario).expect(scenario), 1).expect(scenario);

            let time_since_fault = Duration::from_secs(seconds);
            let passed = PassedRun {
                plan: &plan,
                had_two_holders: false,
                blind_spot: None,
                time_since_fault,
            };
            let caveats = passed.explanation();
            // `explanation` and `untested` must agree on whether the run left something untested.
            // If it did, the explanation says "does not show" or "has not tested", so look for the
            // word "not".
            let has_gaps = !passed.untested().is_empty();
            assert_eq!(
                has_gaps,
                caveats.as_ref().is_some_and(|text| text.contains(" not ")),
                "{flags}"
            );

            match words {
                Some(words) => {
                    assert!(caveats.expect(scenario).contains(words), "{scenario} {flags}")
                }
                None => assert_eq!(caveats, None, "{scenario} {flags}"),
            }
        }
    }
}
