//! Repeats a run on real servers that has proved nothing.
//!
//! On a busy machine, a fault can miss its client, and a stall can hide a planted bug. A test that
//! depends on such timing gets its run from here, and has no loop of its own.

/// The maximum number of runs for one result.
const MAX_RUNS: u64 = 8;

/// Calls `run` with 1, 2, 3 and so on, and returns its first result that `is_conclusive`. If there
/// is none, returns the last result, so that the caller's assertion can show it.
///
/// A result that accuses a correct client has to count as conclusive, or a repeat would hide it.
pub(crate) fn first_conclusive<T>(
    mut run: impl FnMut(u64) -> T,
    is_conclusive: impl Fn(&T) -> bool,
) -> T {
    let earlier = (1..MAX_RUNS).map(&mut run).find(is_conclusive);
    earlier.unwrap_or_else(|| run(MAX_RUNS))
}
