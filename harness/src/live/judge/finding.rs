//! A problem that the judge found, and its *headline*: a short title for reports.
//!
//! Each `Problem` has a general headline, such as "two holders" for `Violated`. The violated
//! invariant can select a more precise one, such as "fences out of order".

use std::time::Duration;

use super::{Problem, safety};
use crate::check::Invariant;

/// A problem that the judge found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The consequence for users of the lock.
    pub problem: Problem,
    /// When the problem occurred.
    pub at: Duration,
    /// The index of the client concerned. `None` if the finding is not about one client.
    pub client: Option<usize>,
    /// A description in one sentence.
    pub story: String,
}

impl Finding {
    /// Returns a short title, such as "two holders".
    #[must_use]
    #[cfg_attr(not(all_promised), doc(hidden))]
    pub const fn headline(&self) -> &'static str {
        let (headline, _) = headline_and_meaning(self.problem, self.invariant);
        headline
    }

    /// Whether judging this finding requires knowing who owns each key.
    ///
    /// That holds only for a late extension, which is correct if the client's own keys still
    /// existed. Other findings share its invariant, so only the description tells it apart.
    pub(in crate::live) fn needs_owner(&self) -> bool {
        self.story.ends_with(safety::LEASE_ENDED)
    }

    /// Returns each headline with its meaning, the gravest first.
    #[doc(hidden)]
    #[must_use]
    pub fn headlines() -> Vec<(&'static str, &'static str)> {
        use Invariant::{Api, FenceOrder, LeaseSound, Mutex, NoFalseLoss, Resource, Witness};

        let mut headlines = Vec::new();
        // One invariant for each headline that `Problem::Violated` can have.
        for invariant in [Mutex, Witness, FenceOrder, Resource, Api, LeaseSound, NoFalseLoss] {
            headlines.push(headline_and_meaning(Problem::Violated, invariant));
        }

        let crash = headline_and_meaning(Problem::Stuck, Invariant::Termination);
        headlines.push(crash);

        let other_problems = Problem::ALL.into_iter().filter(|other| *other != Problem::Violated);
        headlines.extend(other_problems.map(Problem::words));
        headlines
    }
}

/// Returns the title of a problem, and its explanation. `Problem::words` has the general pair,
/// which some invariants make more precise.
const fn headline_and_meaning(
    problem: Problem,
    invariant: Invariant,
) -> (&'static str, &'static str) {
    use Invariant::{
        Api, FenceOrder, FenceUnique, HoldOrder, LeaseSound, NoFalseLoss, Resource, Witness,
    };
    match (problem, invariant) {
        (Problem::Violated, Witness) => (
            "holder without a majority",
            "a client relied on a lock that too few nodes stored, so that another client could have acquired it",
        ),
        (Problem::Violated, FenceUnique | FenceOrder | HoldOrder) => (
            "fences out of order",
            "a fencing token was not higher than that of the previous holder",
        ),
        (Problem::Violated, Resource) => {
            ("update lost", "the resource accepted a late write, although it had a fencing token")
        }
        (Problem::Violated, NoFalseLoss) => {
            ("false loss report", "the client reported a loss while its lock was valid")
        }
        (Problem::Violated, Api) => (
            "expired lock granted or extended",
            "an acquire or an extension succeeded after the validity had ended",
        ),
        (Problem::Violated, LeaseSound) => (
            "unsafe command",
            "the client sent a command that would harm another holder if it arrived late",
        ),
        (Problem::Stuck, Invariant::Termination) => {
            ("crashes", "the process of a client ended, after it had been granted a lock")
        }
        (problem, _) => problem.words(),
    }
}
