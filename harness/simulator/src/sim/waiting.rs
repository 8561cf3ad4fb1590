//! Chooses how the clients of a simulated run wait for a busy lock.
//!
//! A queued client either *listens* for a node's notification, or *polls* the nodes. A client that
//! does not listen may also have a *budget* of commands per acquire, as over HTTP. Plans have no
//! fields for these choices, so consecutive seeds go through a table of variants.

use crate::dice::mix;
use crate::plan::{FaultKind, Plan};

const VARIANT_COUNT: usize = 4;
const VARIANTS_WITH_QUEUES: [Variant; VARIANT_COUNT] = [
    Variant { has_pollers: false, has_budget: false },
    Variant { has_pollers: false, has_budget: false },
    Variant { has_pollers: true, has_budget: false },
    Variant { has_pollers: true, has_budget: true },
];
const VARIANTS_WITHOUT_QUEUES: [Variant; VARIANT_COUNT] = [
    Variant { has_pollers: false, has_budget: false },
    Variant { has_pollers: false, has_budget: false },
    Variant { has_pollers: false, has_budget: true },
    Variant { has_pollers: false, has_budget: true },
];
/// One in this many runs with pollers has no listener.
const ALL_POLL_ONE_IN: u64 = 8;
/// The maximum number of commands per acquire, for clients that have a budget.
const COMMAND_BUDGET: u32 = 40;
/// The largest skew or jump with which wall clocks still count as agreeing.
const MAX_CLOCK_ERROR_MS: u32 = 1_000;

#[derive(Clone, Copy)]
struct Variant {
    has_pollers: bool,
    has_budget: bool,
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
    /// One bit for each client that polls; `None` if this run leaves clients at their default.
    poller_mask: Option<u64>,
    /// The budget of the clients that do not listen.
    pub(super) budget: Option<u32>,
}

impl Waiting {
    pub(super) fn new(plan: &Plan) -> Self {
        let variants =
            if plan.shape.queues { VARIANTS_WITH_QUEUES } else { VARIANTS_WITHOUT_QUEUES };
        let variant = variants[plan.seed as usize % VARIANT_COUNT];

        // With wrong clocks, a poller could starve even if the lock is correct.
        let has_pollers = variant.has_pollers && clocks_agree(plan);
        Self {
            poller_mask: if has_pollers { Some(draw_poller_mask(plan.seed)) } else { None },
            budget: if variant.has_budget { Some(COMMAND_BUDGET) } else { None },
        }
    }

    /// Whether clients may poll. All of them then choose their own queue positions.
    pub(super) const fn has_pollers(&self) -> bool {
        self.poller_mask.is_some()
    }

    /// Returns how the client waits; `None` if this run leaves clients at their default.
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
const fn draw_poller_mask(seed: u64) -> u64 {
    // The remainder of this division has selected the variant.
    let rest_of_seed = seed / VARIANT_COUNT as u64;
    // The 1 selects the last run of each group, instead of the first.
    let all_poll = (rest_of_seed + 1).is_multiple_of(ALL_POLL_ONE_IN);
    if all_poll { u64::MAX } else { mix(seed) }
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
