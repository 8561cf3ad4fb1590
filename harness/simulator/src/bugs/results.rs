//! The results of searching for planted bugs, and the table in which the CLI prints them.
//!
//! Each bug names the invariant that must find it. Some bugs must also be missed by all other
//! invariants, which shows that the named invariant is needed. A [`Row`] has the [`Verdict`] of
//! each search.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::{BUGS, Entry};
use crate::check::Invariant;
use crate::model::Story;
use crate::sim::Counterexample;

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
    pub bug: &'static Entry,
    /// The result of the search in which the expected invariant must find the bug.
    pub verdict: Verdict,
    /// The result of a second search, with all other invariants; `None` unless they are expected to
    /// miss the bug.
    pub others: Option<Verdict>,
}

impl Row {
    /// Returns `true` if the expected invariant found the bug and, if required, all others missed
    /// it.
    #[must_use]
    pub fn is_as_expected(&self) -> bool {
        let found =
            matches!(&self.verdict, Verdict::Found(finding) if finding.by == self.bug.found_by);
        found && matches!(self.others, None | Some(Verdict::Missed { .. }))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entry { id, description, found_by, place, .. } = self.bug;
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
    /// Returns the rows of bugs that were missed, found by a wrong invariant, or whose search was
    /// inconclusive.
    pub fn unexpected(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| !row.is_as_expected())
    }

    /// Counts the invariants that were the only one to find some bug.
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
