//! Planted bugs with which the real Rust client matches answers to the wrong commands.
//!
//! The client has no switches for bugs, so the simulated servers mix up the answers instead.

use redlatch_core::Op;
use redlatch_node::Value;

use super::Bug;

#[derive(Default)]
pub(super) struct AnswerBugs {
    /// Whether each acquire gets the answer to the one before it.
    swaps_acquires: bool,
    latest_acquire_answer: Option<Vec<u8>>,
    /// Whether each command of a batch gets the answer to the one before it.
    pub(super) shifts_batches: bool,
}

impl AnswerBugs {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        Self { swaps_acquires: bug == Some(Bug::SwappedAnswers), ..Self::default() }
    }

    /// Returns what the client gets instead of the `answer` to `op`.
    pub(super) fn distort_answer(&mut self, op: &Op, answer: Vec<u8>) -> Vec<u8> {
        if self.swaps_acquires && matches!(op, Op::Acquire { .. }) {
            let previous = self.latest_acquire_answer.replace(answer.clone());
            return previous.unwrap_or(answer);
        }
        answer
    }

    pub(super) fn distort_batch(&self, answers: &mut [Value]) {
        if self.shifts_batches {
            answers.rotate_right(1);
        }
    }
}
