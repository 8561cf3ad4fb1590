//! Turns a violation that the model checker has found into a counterexample for people: a *story*.
//!
//! The search yields only the fingerprints (hashes) of the states on the way. This module replays
//! the steps between them, and the `narrator` describes each as a sentence and as events for a
//! timeline.

mod narrator;

use std::fmt;

use redlatch_core::Token;

use self::narrator::Narrator;
use super::space::{Cache, Space, State, Step};
use crate::check::Invariant;
use crate::clock::TrueTime;
use crate::history::{History, Process, What};
use crate::system::{ModelClient, ModelNode};

/// The time between two steps in the history of a [`Story`].
#[cfg_attr(not(all_promised), doc(hidden))]
pub const STEP: TrueTime = 1_000_000;

/// The shortest way to break an invariant.
#[derive(Clone, Debug)]
pub struct Story {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The violation, in a sentence.
    pub end: String,
    /// The steps, one sentence each.
    pub steps: Vec<String>,
    /// The steps as events; step k is at k times [`STEP`].
    pub history: History,
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in (1..).zip(&self.steps) {
            writeln!(f, "{number:3}. {step}")?;
        }
        write!(f, "     {}: {}", self.invariant, self.end)
    }
}

/// A step that violates an invariant, with the fingerprints of the states before and after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ViolatingStep {
    pub(crate) invariant: Invariant,
    pub(crate) to: u64,
    pub(crate) from: u64,
}

/// A lease that a client was granted.
#[derive(Clone, Copy, Debug)]
struct Grant {
    client: u8,
    token: Token,
    /// The fencing token; 0 if the lease has none.
    fence: u64,
}

/// Builds the story that follows `path` and ends with `violating_step`. `path` has the fingerprints
/// of the states before that step, beginning with the initial state.
pub(crate) fn build<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    path: &[u64],
    violating_step: &ViolatingStep,
) -> Story {
    let invariant = violating_step.invariant;
    let mut state = space.initial();
    let mut cache = Cache::default();
    let mut narrator = Narrator::new(space);

    // The search keeps only fingerprints, so the steps between them have to be found again.
    for &to in path.iter().skip(1) {
        let found = find_step(space, &state, &mut cache, |next, violated| {
            violated.is_none() && space.fingerprint(next) == to
        });
        let Some((step, next)) = found else { break };
        narrator.describe_step(&state, &next, step);
        state = next;
    }

    // The path ends before the violation. Either the last step or its result breaks the invariant.
    let last = find_step(space, &state, &mut cache, |next, violated| {
        let violated = violated.or_else(|| space.check_state(next));
        violated == Some(invariant) && space.fingerprint(next) == violating_step.to
    });
    let mut granted = None;
    if let Some((step, next)) = last {
        narrator.describe_step(&state, &next, step);
        granted = granted_by(space, &state, step);
        state = next;
    }

    let Narrator { mut history, steps, .. } = narrator;
    history.note(steps.len() as u64 * STEP, Process::Harness, What::Violated { invariant });
    let end = describe_violation(space, &state, invariant, granted);
    Story { invariant, end, steps, history }
}

/// Returns the first step from `state` that satisfies `is_wanted`, and the next state. `is_wanted`
/// gets that state, and the invariant that the step itself violates, if any.
fn find_step<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    cache: &mut Cache,
    is_wanted: impl Fn(&State, Option<Invariant>) -> bool,
) -> Option<(Step, State)> {
    let mut found = None;
    space.successors(state, cache, |step, next, violated| {
        if found.is_none() && is_wanted(&next, violated) {
            found = Some((step, next));
        }
    });
    found
}

/// Returns the lease that `step` grants, if any.
fn granted_by<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    step: Step,
) -> Option<Grant> {
    let Step::Action { client, index } = step else { return None };
    let entry = space.client(state.clients[usize::from(client)]);
    let lease = space.actions(entry).get(usize::from(index))?.effects.granted?;
    let fence = lease.fence.map_or(0, |fence| fence.get());
    Some(Grant { client, token: lease.token, fence })
}

/// Describes the violation in a sentence. `granted` is the lease that the last step has granted.
fn describe_violation<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    violated: Invariant,
    granted: Option<Grant>,
) -> String {
    let holders = holders(space, state);
    let largest = state.largest_fence();

    match (violated, granted) {
        (Invariant::Witness, _) => {
            // The last step may have granted a lease that has already expired.
            let mut grants = holders.into_iter().chain(granted);
            let description = grants.find_map(|grant| describe_if_unbacked(space, state, grant));
            description.unwrap_or_else(|| violated.rule().to_owned())
        }
        (Invariant::Mutex, _) => {
            let names: Vec<_> =
                holders.iter().map(|Grant { client, .. }| format!("c{client}")).collect();
            format!("{} believe at once that they hold the lock", names.join(" and "))
        }
        (Invariant::FenceUnique, Some(Grant { client, fence, .. })) => {
            format!("c{client} is granted fence {fence}, which was granted before")
        }
        (Invariant::FenceOrder, Some(Grant { client, fence, .. })) => format!(
            "c{client} is granted fence {fence}, but fence {largest} was granted before it asked"
        ),
        (Invariant::HoldOrder, _) if holders.iter().all(|grant| grant.token.is_shared()) => {
            format!("a client reads with another fence than {largest}, which was granted")
        }
        (Invariant::HoldOrder, _) => {
            format!("a client holds the lock with a lower fence than {largest}, which was granted")
        }
        (Invariant::NoGhost, _) => {
            "nothing is under way, but a node still has a key that no client uses".to_owned()
        }
        (Invariant::Progress, _) => "a client is rejected, though it is the only one".to_owned(),
        (Invariant::Termination, _) => {
            "an operation is under way that no timer will ever end".to_owned()
        }
        _ => violated.rule().to_owned(),
    }
}

/// Returns the leases that clients believe they hold.
fn holders<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
) -> Vec<Grant> {
    let mut holders = Vec::new();
    for (client, &id) in (0..).zip(&state.clients[..space.bounds.clients]) {
        if let Some(belief) = space.client(id).belief {
            holders.push(Grant { client, token: belief.token, fence: belief.fence.into() });
        }
    }
    holders
}

/// Describes a lease that too few nodes *back*, by storing its token or by not voting at all.
/// Returns `None` if a majority backs it.
fn describe_if_unbacked<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    grant: Grant,
) -> Option<String> {
    let backers = space.count_backers(state, &grant.token);
    let majority = space.bounds.majority();
    if backers >= majority {
        return None;
    }

    let client = grant.client;
    let count = space.bounds.nodes;
    Some(format!(
        "c{client} believes that it holds the lock, but only {backers} of {count} nodes back it \
         ({majority} needed)"
    ))
}
