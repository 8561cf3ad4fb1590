//! The result of a run, and its verdict. `Subject` and the commands `live`, `scorecard` and `soak`
//! only format that verdict.

use std::time::Duration;

use crate::check::{Invariant, Violation};
use crate::history::{Event, History};
use crate::live::adapter::Hello;
use crate::live::finding::{Blame, Finding, Group, Skipped, group_by_kind};
use crate::live::judge::Counts;
use crate::live::plan::Plan;
use crate::live::quotes;
use crate::live::record::nanos;
use crate::live::scale::Scale;
use crate::report::{Case, Occurrences, Shape};

/// The result of running a plan.
#[derive(Debug)]
pub struct Run {
    /// The plan as it was given. The run may have multiplied its times.
    pub plan: Plan,
    pub(crate) scale: Scale,
    pub(crate) hello: Hello,
    /// How many grants, extensions, losses and writes the run had.
    pub counts: Counts,
    /// How many clock jumps really moved a server's `TIME`, instead of only shifting the ttls of
    /// its keys.
    pub real_jumps: usize,
    /// All findings, including those for which the client is not to blame.
    pub findings: Vec<Finding>,
    /// How long the run took.
    pub elapsed: Duration,
    /// The longest stall. Zero if there was none, or if a client crashed, which no stall can
    /// explain.
    pub stall: Duration,
    pub(in crate::live) doubt: Option<Doubt>,
    /// Whether the run happened to have too few extensions to judge them. That alone does not make
    /// the run inconclusive.
    pub(in crate::live) lacks_extensions: bool,
    pub(in crate::live) skipped: Vec<Skipped>,
    pub(super) shape: Shape,
    pub(super) events: Vec<Event>,
}

#[derive(Debug)]
pub(crate) enum Verdict<'a> {
    Passed,
    /// The run has only warnings.
    Warned,
    /// The clients could not be tested with faked wall clocks. Unlike `Unknown`, this does not fail
    /// the command.
    Untested(Skipped),
    /// The run is inconclusive, for this reason.
    Unknown(&'a str),
    /// The run has failed, with this finding and perhaps more. A failure counts even if the run has
    /// tested little else.
    Failed(&'a Finding),
}

/// Whether warnings fail a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rigor {
    /// Only violations of the guarantees that the client declares fail a run.
    Declared,
    Strict,
}

/// Why a run is inconclusive.
#[derive(Debug)]
pub(in crate::live) struct Doubt {
    pub(in crate::live) kind: DoubtKind,
    why: String,
}

/// The kind of reason why a run is inconclusive, which decides whether the run is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::live) enum DoubtKind {
    /// A stall may have hidden a finding, or caused a false one.
    TooBusy,
    FaultMissed,
    /// The fault waited for a grant that never came.
    NoLock,
    /// Repeating the run cannot help. For example, the fault needs the lock's key, but the harness
    /// never sees that key on a node.
    Permanent,
    Other,
}

impl Doubt {
    pub(super) fn new(kind: DoubtKind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }

    pub(super) fn other(why: impl Into<String>) -> Self {
        Self::new(DoubtKind::Other, why)
    }

    pub(in crate::live) fn too_busy_to(what: &str) -> Self {
        Self::new(DoubtKind::TooBusy, format!("the machine was too busy to {what}"))
    }

    pub(in crate::live) fn why(&self) -> &str {
        &self.why
    }
}

impl Run {
    /// Creates the result of a run that the client `name` could not even begin.
    pub(in crate::live) fn impossible(name: &str, plan: &Plan, scale: Scale, why: &str) -> Self {
        Self {
            plan: plan.clone(),
            scale,
            hello: Hello::new(name, &[]),
            counts: Counts::default(),
            real_jumps: 0,
            findings: Vec::new(),
            elapsed: Duration::ZERO,
            stall: Duration::ZERO,
            doubt: Some(Doubt::new(DoubtKind::Permanent, why)),
            lacks_extensions: false,
            skipped: Vec::new(),
            shape: Shape::default(),
            events: Vec::new(),
        }
    }

    pub(crate) fn verdict(&self, rigor: Rigor) -> Verdict<'_> {
        if let Some(failure) = self.failures(rigor).first() {
            Verdict::Failed(failure)
        } else if let Some(why) = self.unknown() {
            Verdict::Unknown(why)
        } else if self.warnings().next().is_some() {
            Verdict::Warned
        } else if let Some(Doubt { why, .. }) = &self.doubt {
            Verdict::Untested(Skipped::new("Wrong wall clocks of clients were not tested", why))
        } else {
            Verdict::Passed
        }
    }

    /// Returns the findings that fail the run. Of several findings with the same `Problem`, only
    /// the first is included.
    pub(crate) fn failures(&self, rigor: Rigor) -> Vec<&Finding> {
        let warnings = self.warnings().filter(|_| rigor == Rigor::Strict);

        let mut failures: Vec<&Finding> = Vec::new();
        for found in self.violations().chain(warnings) {
            if failures.iter().all(|earlier| earlier.problem != found.problem) {
                failures.push(found);
            }
        }
        failures
    }

    /// Returns the findings that the client claims to prevent.
    pub fn violations(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|found| found.blame == Blame::Violation)
    }

    /// Returns the findings that the client does not claim to prevent, or that a correct client
    /// could cause too.
    pub fn warnings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|found| found.blame == Blame::Warning)
    }

    /// Returns why the run tested too little, even if it has also failed. Returns `None` for a run
    /// with faked wall clocks: libfaketime may have broken the client, so such a run counts as
    /// untested rather than unknown.
    #[must_use]
    pub fn unknown(&self) -> Option<&str> {
        if self.plan.has_skew() { None } else { self.doubt.as_ref().map(Doubt::why) }
    }

    /// Returns why the run is inconclusive. Returns `None` if it is conclusive, or if it has a
    /// violation, which fails it anyway.
    pub(in crate::live) fn open_doubt(&self) -> Option<&Doubt> {
        if self.violations().next().is_some() { None } else { self.doubt.as_ref() }
    }

    /// Returns the checks that the run could not make.
    pub(crate) fn skipped(&self) -> Vec<Skipped> {
        if let Verdict::Untested(whole_run) = self.verdict(Rigor::Declared) {
            return vec![whole_run];
        }
        self.skipped.clone()
    }

    /// Builds the report of all violations and warnings. `replay` is the command that repeats it.
    ///
    /// The report does not quote the client's errors or its stderr, which may contain secrets.
    #[must_use]
    pub fn case(&self, replay: String) -> Case {
        let mut case = self.case_with_quotes(replay);
        quotes::remove_from_case(&mut case);
        case
    }

    pub(crate) fn case_with_quotes(&self, replay: String) -> Case {
        let main = main_finding(self.violations()).or_else(|| main_finding(self.warnings()));
        let mut groups = group_by_kind(self.violations());
        groups.extend(group_by_kind(self.warnings()));

        // End the timeline one ttl after the last finding. Later events do not help to explain it.
        let last = self.violations().chain(self.warnings()).map(|found| found.at).max();
        let timeline_end = last.map(|at| at + self.scale.plan(&self.plan).ttl());

        let mut remarks = Vec::new();
        if let Verdict::Unknown(why) = self.verdict(Rigor::Strict) {
            remarks.push(format!("Unknown: {}.", why.replace('\n', " ")));
        }
        remarks.extend(self.skipped().iter().map(Skipped::to_string));

        Case {
            tier: "live".to_owned(),
            title: format!("{}: {}", self.plan.scenario, self.hello.name),
            seed: Some(self.plan.seed),
            elapsed: self.elapsed,
            shape: self.shape.clone(),
            plan: Some(self.plan.to_json_pretty()),
            history: history(self.events.clone(), timeline_end),
            violation: main.map(to_violation),
            problems: groups.into_iter().map(to_occurrences).collect(),
            proven: (!remarks.is_empty()).then(|| remarks.join("\n")),
            replay,
            ..Case::default()
        }
    }
}

/// Selects the finding that the timeline opens with. If a lost key has led to two holders, both are
/// findings. Prefers the finding of two holders, because its timeline is easier to read.
fn main_finding<'a>(findings: impl Iterator<Item = &'a Finding>) -> Option<&'a Finding> {
    findings.min_by_key(|found| found.invariant != Invariant::Mutex)
}

fn to_violation(found: &Finding) -> Violation {
    Violation {
        invariant: found.invariant,
        time: nanos(found.at),
        client: found.client,
        story: found.story(),
    }
}

fn to_occurrences(Group { example, repeats }: Group<'_>) -> Occurrences {
    Occurrences {
        name: example.problem.headline(),
        is_warning: example.blame == Blame::Warning,
        example: to_violation(example),
        repeats: repeats.into_iter().map(nanos).collect(),
    }
}

/// Sorts `events` into a history, and leaves out those after `until`.
pub(in crate::live) fn history(mut events: Vec<Event>, until: Option<Duration>) -> History {
    let until = until.map_or(u64::MAX, nanos);
    events.sort_by_key(|event| event.time);

    let mut history = History::recording();
    for event in events.iter().take_while(|event| event.time <= until) {
        history.note(event.time, event.process, event.what);
    }
    history
}
