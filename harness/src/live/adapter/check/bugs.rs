//! Sorts the test results of a lock library into failures, warnings and notes for a `live` run.
//!
//! Each result is that of a *rule*, one requirement of `docs/adapters.md`. A bug's `Harm` names the
//! invariant that it breaks, and the consequence for users of the lock.

use super::CheckError;
use super::rules::{Harm, Outcome, RENEWAL_RULE, RuleError, RuleResult, WAKE_RULE};

/// The bugs that were found in a library, each with its description.
#[derive(Default)]
pub(in crate::live) struct Bugs {
    /// The bugs that fail the client.
    pub(in crate::live) certain: Vec<(Harm, String)>,
    /// How many certain bugs have lasted for seconds. A short stall of the machine, which excuses
    /// other failures, cannot explain them.
    pub(in crate::live) lasting: usize,
    /// The findings that are only warnings, because a correct library can look the same.
    pub(in crate::live) doubtful: Vec<(Harm, String)>,
    /// A sentence about each rule that could not be tested.
    pub(in crate::live) skipped: Vec<String>,
}

impl Bugs {
    /// Notes that renewal went untested. It is a whole feature, so the note names it as such.
    pub(in crate::live) fn skip_renewal(&mut self, why: &str) {
        self.skipped.push(format!("Renewal in the background was skipped: {why}."));
    }

    /// Adds the result of a test to the list in which it belongs. `rule` is the rule's text.
    pub(super) fn record(
        &mut self,
        name: &str,
        rule: &str,
        result: RuleResult,
    ) -> Result<(), CheckError> {
        // A library breaks this rule only if its waiter ignores a free lock for several seconds.
        // The match below also adds that bug to `certain`.
        if name == WAKE_RULE && matches!(result, Ok(Outcome::LibraryBug(..))) {
            self.lasting += 1;
        }

        match result {
            // No capability declares renewal, so an error looks the same as an unknown op.
            Err(RuleError::Skipped(why) | RuleError::Unsupported(why)) if name == RENEWAL_RULE => {
                self.skip_renewal(&why);
            }
            Ok(Outcome::Passed | Outcome::Note(_)) | Err(RuleError::Unsupported(_)) => {}
            Ok(Outcome::LibraryBug(harm, seen))
            | Err(RuleError::Broken { harm: Some(harm), seen, .. }) => {
                self.certain.push((harm, describe_bug(name, rule, &seen)));
            }
            Ok(Outcome::SuspectedBug(harm, seen)) => {
                self.doubtful.push((harm, describe_bug(name, rule, &seen)));
            }
            // A mistake of the adapter alone says nothing about the library.
            Err(RuleError::Skipped(why) | RuleError::Broken { harm: None, seen: why, .. }) => {
                self.skipped.push(format!("The rule `{name}` was skipped: {why}."));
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
        assert_eq!(bugs.skipped, ["Renewal in the background was skipped: a typo."]);
    }
}
