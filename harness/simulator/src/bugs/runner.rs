//! Searches for planted bugs, and reports how many were found.
//!
//! This tests the harness itself. Each bug names the invariant that must find it, and the [`Place`]
//! to search: the model checker or the simulator. A bug that is marked [`Seen::Once`] must also be
//! missed by all other invariants, which shows that its own invariant is needed.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use super::BUGS;
use super::registry::{Place, PlantedBug, Seen};
use crate::check::{Invariant, Invariants};
use crate::model::{Bounds, Budget, Story, explore};
use crate::plan::{Plan, Profile};
use crate::sim::{Campaign, Counterexample, Failure, check_only};
use crate::system::{ModelClient, ModelNode, Sessions, Shared, Shipped, System};

/// The value of `Campaign::jobs` that lets the campaign choose its number of threads.
const AUTOMATIC_JOBS: usize = 0;

/// The outcome of looking for a planted bug.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// An invariant did not hold.
    Found(Box<Finding>),
    /// No checked invariant was violated.
    Missed {
        /// The number of states or seeds that were tried.
        tries: u64,
    },
    /// The search was inconclusive.
    Unknown {
        /// The reason, such as an exhausted budget.
        why: String,
    },
}

/// How a planted bug was found.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The violated invariant.
    pub by: Invariant,
    /// The violation, in a sentence.
    pub sentence: String,
    /// The length of the counterexample, in steps of the model or events of the simulator.
    pub steps: usize,
    /// How many states or seeds it took to find.
    pub tries: u64,
    /// The duration of the search.
    pub elapsed: Duration,
    /// The counterexample.
    pub evidence: Evidence,
}

/// The counterexample that shows a bug.
#[derive(Clone, Debug)]
pub enum Evidence {
    /// The shortest sequence of model steps that leads to the violation.
    Story(Story),
    /// A shrunk plan of the simulator, and its history.
    Counterexample(Counterexample),
}

/// A planted bug, and the result of looking for it.
#[derive(Clone, Debug)]
pub struct Row {
    /// The bug.
    pub bug: &'static PlantedBug,
    /// The verdict of the invariant that should find it.
    pub verdict: Verdict,
    /// The verdict of all other invariants; `None` unless they are expected to miss the bug.
    pub others: Option<Verdict>,
}

/// Looks for the planted bug with this id; `None` if there is none.
#[must_use]
pub fn run_one(id: &str, budget: Budget) -> Option<Row> {
    let bug = BUGS.iter().find(|bug| bug.id == id)?;

    let verdict = search(bug, budget, Invariants::NONE.with(bug.found_by));
    let others = match bug.seen {
        Seen::Once => Some(search(bug, budget, Invariants::ALL.without(bug.found_by))),
        Seen::Often => None,
    };
    Some(Row { bug, verdict, others })
}

/// Looks for `bug` in the model checker or the simulator, with the `checked` invariants.
fn search(bug: &PlantedBug, budget: Budget, checked: Invariants) -> Verdict {
    match bug.place {
        Place::Model(make_bounds) => {
            // A model has its own list of invariants, from which only the bug's is ever left out.
            let mut bounds = make_bounds();
            if !checked.contains(bug.found_by) {
                bounds.invariants.retain(|invariant| *invariant != bug.found_by);
            }
            search_in_model(bug, &bounds, budget)
        }
        Place::Simulator(profile, seeds) => {
            let jobs = budget.threads.map_or(AUTOMATIC_JOBS, NonZeroUsize::get);
            let campaign = Campaign { checked, jobs, ..Campaign::new(profile, seeds) };
            search_in_simulator(bug, &campaign, profile)
        }
    }
}

fn search_in_model(bug: &PlantedBug, bounds: &Bounds, budget: Budget) -> Verdict {
    if let Some(shared_bug) = super::shared::find(bug.id) {
        let system = Shared { clients: Shipped, bug: Some(shared_bug) };
        return explore_model(&system, bounds, budget);
    }
    explore_model(&bug.system, bounds, budget)
}

fn search_in_simulator(bug: &PlantedBug, campaign: &Campaign, profile: Profile) -> Verdict {
    // Shared locks and sessions are systems of other types than `bug.system`.
    if let Some(shared_bug) = super::shared::find(bug.id) {
        let system = Shared { clients: Sessions::default(), bug: Some(shared_bug) };
        return simulate(&system, campaign, profile);
    }
    if let Some(session_bug) = super::session::find(bug.id) {
        return simulate(&Sessions { bug: session_bug }, campaign, profile);
    }
    simulate(&bug.system, campaign, profile)
}

fn explore_model(
    system: &impl System<Client: ModelClient, Node: ModelNode>,
    bounds: &Bounds,
    budget: Budget,
) -> Verdict {
    let outcome = match explore(system, bounds, &budget) {
        Ok(outcome) => outcome,
        Err(error) => return Verdict::Unknown { why: error.to_string() },
    };

    let tries = outcome.states as u64;
    let Some(story) = outcome.violation else {
        if outcome.complete {
            return Verdict::Missed { tries };
        }
        return Verdict::Unknown { why: format!("given up after {tries} states") };
    };

    Verdict::Found(Box::new(Finding {
        by: story.invariant,
        sentence: story.end.clone(),
        steps: story.steps.len(),
        tries,
        elapsed: outcome.elapsed,
        evidence: Evidence::Story(story),
    }))
}

fn simulate(system: &(impl System + Sync), campaign: &Campaign, profile: Profile) -> Verdict {
    let started = Instant::now();
    let report = campaign.run(system, |_| {});
    let Some((seed, _)) = report.failures.first() else {
        return Verdict::Missed { tries: report.runs };
    };

    // Run the seed again for its history.
    let checked = campaign.checked;
    let Err(Failure::Violated(found)) = check_only(&Plan::draw(*seed, profile), system, checked)
    else {
        let why = format!("seed {seed:#x} fails only sometimes: the simulator is broken");
        return Verdict::Unknown { why };
    };
    let elapsed = started.elapsed();

    let shrunk = found.shrunk(system, checked);
    debug_assert!(shrunk.plan.checked().is_ok(), "the shrunk plan is valid");
    debug_assert!(!shrunk.violation.story.is_empty() && !shrunk.history.events().is_empty());

    Verdict::Found(Box::new(Finding {
        by: shrunk.violation.invariant,
        sentence: shrunk.violation.story.clone(),
        steps: shrunk.history.events().len(),
        tries: seed + 1,
        elapsed,
        evidence: Evidence::Counterexample(shrunk),
    }))
}

impl Row {
    /// Whether the expected invariant found the bug and, for `Seen::Once`, all others missed it.
    #[must_use]
    pub fn is_as_expected(&self) -> bool {
        let found =
            matches!(&self.verdict, Verdict::Found(finding) if finding.by == self.bug.found_by);
        found && matches!(self.others, None | Some(Verdict::Missed { .. }))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlantedBug { id, description, found_by, place, .. } = self.bug;
        write!(f, "{id:5}{description:62}{:9}", place.tier())?;

        match &self.verdict {
            Verdict::Found(finding) => {
                let Finding { by, steps, tries, elapsed, .. } = &**finding;
                let seconds = elapsed.as_secs_f64();
                let by = by.to_string();
                write!(f, "{by:17}{steps:6} steps {tries:9} tried {seconds:7.2} s")?;
            }
            Verdict::Missed { tries } => write!(f, "MISSED by {found_by}, {tries} tried")?,
            Verdict::Unknown { why } => write!(f, "UNKNOWN: {why}")?,
        }

        match &self.others {
            Some(Verdict::Missed { .. }) if self.is_as_expected() => {
                f.write_str("  no other sees it there")
            }
            Some(Verdict::Missed { .. }) | None => Ok(()),
            Some(Verdict::Unknown { why }) => write!(f, "  others UNKNOWN: {why}"),
            Some(Verdict::Found(finding)) => write!(f, "  BUT {} SEES IT TOO", finding.by),
        }
    }
}

/// The results of searching for planted bugs.
#[derive(Clone, Debug)]
#[must_use]
pub struct Report {
    /// One row for each bug.
    pub rows: Vec<Row>,
}

impl Report {
    /// Returns the rows of bugs that were missed, or found by the wrong invariant.
    pub fn unexpected(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| !row.is_as_expected())
    }

    /// Counts the invariants that found a bug which all others missed.
    fn count_needed_invariants(&self) -> usize {
        let mut invariants = BTreeSet::new();
        for row in &self.rows {
            if row.others.is_some() && row.is_as_expected() {
                invariants.insert(row.bug.found_by);
            }
        }
        invariants.len()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = self.rows.len() - self.unexpected().count();
        write!(f, "{found} of {} found", self.rows.len())?;

        // This count is meaningful only if all bugs were run.
        if self.rows.len() == BUGS.len() {
            let needed = self.count_needed_invariants();
            let all = Invariant::ALL.len();
            write!(f, "; {needed} of {all} invariants find a bug that no other one finds")?;
        }
        Ok(())
    }
}
