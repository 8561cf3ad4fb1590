//! Sorts the test results of a lock library into failures, warnings and notes for a `live` run.
//!
//! Each result is that of a *rule*, one requirement of `docs/adapters.md`. A bug's `Harm` names the
//! invariant that it breaks, and the consequence for users of the lock.

use std::time::Duration;

use super::CheckError;
use super::rules::{Harm, Outcome, RENEWAL_RULE, RuleError, RuleResult, WAKE_RULE};
use crate::live::finding::{Blame, Cause, Finding, Found, Skipped};

/// The bugs that were found in a library, each with its description.
#[derive(Default)]
pub(in crate::live) struct Bugs {
    pub(in crate::live) found: Vec<Found>,
    pub(in crate::live) skipped: Vec<Skipped>,
}

impl Bugs {
    /// Adds a bug that the rule `name` has revealed. The verdict sets its time.
    pub(in crate::live) fn add(
        &mut self,
        name: &'static str,
        blame: Blame,
        (invariant, problem): Harm,
        story: String,
        is_lasting: bool,
    ) {
        let finding = Finding { invariant, problem, at: Duration::ZERO, client: None, story };
        self.found.push(Found {
            blame,
            is_lasting,
            ..Found::new(finding, Some(Cause::Rule(name)))
        });
    }

    pub(in crate::live) fn skip(&mut self, what: &str, why: &str) {
        self.skipped.push(Skipped::new(format!("{what} was skipped"), &format!("{why}.")));
    }

    /// Notes that renewal went untested. It is a whole feature, so the note names it as such.
    pub(in crate::live) fn skip_renewal(&mut self, why: &str) {
        self.skip("Renewal in the background", why);
    }

    /// Adds the result of a test to the list in which it belongs. `rule` is the rule's text.
    pub(super) fn record(
        &mut self,
        name: &'static str,
        rule: &str,
        result: RuleResult,
    ) -> Result<(), CheckError> {
        // A library breaks this rule only if its waiter ignores a free lock for several seconds.
        let is_lasting = name == WAKE_RULE && matches!(result, Ok(Outcome::LibraryBug(..)));

        match result {
            // No capability declares renewal, so an error looks the same as an unknown op.
            Err(RuleError::Skipped(why) | RuleError::Unsupported(why)) if name == RENEWAL_RULE => {
                self.skip_renewal(&why);
            }
            Ok(Outcome::Passed | Outcome::Note(_)) | Err(RuleError::Unsupported(_)) => {}
            Ok(Outcome::LibraryBug(harm, seen))
            | Err(RuleError::Broken { harm: Some(harm), seen, .. }) => {
                self.add(name, Blame::Violation, harm, describe_bug(name, rule, &seen), is_lasting);
            }
            Ok(Outcome::SuspectedBug(harm, seen)) => {
                self.add(name, Blame::Warning, harm, describe_bug(name, rule, &seen), is_lasting);
            }
            // A mistake of the adapter alone says nothing about the library.
            Err(RuleError::Skipped(why) | RuleError::Broken { harm: None, seen: why, .. }) => {
                self.skip(&format!("The rule `{name}`"), &why);
            }
            Err(RuleError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }
}

fn describe_bug(name: &str, rule: &str, seen: &str) -> String {
    let how_to_repeat = format!("`adapter check --rule {name}` tries the library again");
    format!("the rule is that {rule} ({how_to_repeat}). Seen: {seen}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_renewal_is_quoted_but_an_undeclared_capability_is_not() {
        let mut bugs = Bugs::default();
        for name in ["extend", RENEWAL_RULE] {
            let error = RuleError::Unsupported("a typo".to_owned());
            bugs.record(name, "", Err(error)).expect("it is not fatal");
        }
        assert_eq!(
            bugs.skipped,
            [Skipped::new("Renewal in the background was skipped", "a typo.")]
        );
    }
}
