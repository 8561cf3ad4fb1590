//! Lets the expensive cases of a table take turns in the gate.

use crate::seed::is_in_sample;

/// Returns one of these cases, or all of them without sampling.
pub(crate) fn sample<T, const COUNT: usize>(cases: [T; COUNT]) -> impl Iterator<Item = T> {
    (0..).zip(cases).filter_map(|(index, case)| is_in_sample(index, COUNT).then_some(case))
}
