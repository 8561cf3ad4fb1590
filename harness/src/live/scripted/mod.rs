//! Scenarios with fixed steps, for faults around a lock that a plan cannot express.

mod mixed_answers;
mod orphans;

pub use mixed_answers::mixed_answers;
pub use orphans::orphans;

/// How many servers these scenarios start.
const NODES: usize = 3;
