//! Chooses how the clients of a simulated run wait for a busy lock.
//!
//! A queued client either *listens* for a node's notification, or *polls* the nodes. A client that
//! does not listen may also have a *budget* of commands per acquire, as over HTTP. Plans have no
//! fields for these choices, so consecutive seeds take turns among a few `Variant`s.

use crate::dice::mix;
use crate::plan::{FaultKind, Plan};

/// The variants repeat after this many seeds.
const SEEDS_PER_CYCLE: u64 = 4;
/// In the last of every so many cycles, runs with pollers have no listener.
const CYCLES_PER_ALL_POLL: u64 = 8;
/// The maximum number of commands per acquire, for clients that have a budget.
const COMMAND_BUDGET: u32 = 40;
/// The largest skew or jump with which wall clocks still count as agreeing.
const MAX_CLOCK_ERROR_MS: u32 = 1_000;

/// What a run adds to the lock's default way of waiting.
#[derive(Clone, Copy)]
enum Variant {
    Nothing,
    Budget,
    Pollers,
    PollersAndBudget,
}

impl Variant {
    const fn of(plan: &Plan) -> Self {
        match plan.seed % SEEDS_PER_CYCLE {
            0 | 1 => Self::Nothing,
            2 if plan.shape.queues => Self::Pollers,
            3 if plan.shape.queues => Self::PollersAndBudget,
            // Without a queue, there is nothing to poll.
            _ => Self::Budget,
        }
    }
}

/// How a queued client learns that its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitMode {
    Listen,
    Poll,
}

/// How the clients of one run wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    /// In a run with pollers, one bit for each client: set if it polls, clear if it listens.
    poller_mask: Option<u64>,
    /// The budget of the clients that do not listen.
    pub(super) budget: Option<u32>,
}

impl Waiting {
    pub(super) fn new(plan: &Plan) -> Self {
        let budget = Some(COMMAND_BUDGET);
        match Variant::of(plan) {
            Variant::Nothing => Self { poller_mask: None, budget: None },
            Variant::Budget => Self { poller_mask: None, budget },
            Variant::Pollers => Self { poller_mask: draw_poller_mask(plan), budget: None },
            Variant::PollersAndBudget => Self { poller_mask: draw_poller_mask(plan), budget },
        }
    }

    /// Whether clients may poll. All of them then choose their own queue positions.
    pub(super) const fn has_pollers(&self) -> bool {
        self.poller_mask.is_some()
    }

    /// Returns the mode to set on the client's lock. Only runs with pollers set one.
    pub(super) fn mode_of(&self, client: usize) -> Option<WaitMode> {
        let polls = self.poller_mask? & (1 << client) != 0;
        Some(if polls { WaitMode::Poll } else { WaitMode::Listen })
    }

    /// Returns the client's budget. Listeners have no limit.
    pub(super) fn budget_of(&self, client: usize) -> Option<u32> {
        match self.mode_of(client) {
            Some(WaitMode::Listen) => None,
            Some(WaitMode::Poll) | None => self.budget,
        }
    }
}

/// Selects a random set of clients, and sometimes all of them.
fn draw_poller_mask(plan: &Plan) -> Option<u64> {
    // With wrong clocks, a poller could starve even if the lock is correct.
    if !clocks_agree(plan) {
        return None;
    }

    let cycle = plan.seed / SEEDS_PER_CYCLE;
    let all_poll = cycle % CYCLES_PER_ALL_POLL == CYCLES_PER_ALL_POLL - 1;
    Some(if all_poll { u64::MAX } else { mix(plan.seed) })
}

/// Whether wall clocks differ by seconds at most. If they differ by more, so do the positions that
/// clients choose, and a client whose position is always the latest starves on a busy lock.
pub(super) fn clocks_agree(plan: &Plan) -> bool {
    let max_jump_us = u64::from(MAX_CLOCK_ERROR_MS) * 1_000;
    let has_large_jump = plan.faults.iter().any(|fault| {
        matches!(fault.kind, FaultKind::Jump { by_us } if by_us.unsigned_abs() > max_jump_us)
    });
    plan.shape.clocks.wall_skew_ms <= MAX_CLOCK_ERROR_MS && !has_large_jump
}
