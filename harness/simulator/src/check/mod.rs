//! The checker, which verifies the invariants during a simulated run.
//!
//! It observes what clients send and what their locks report, and may look at the nodes. It knows
//! nothing of how the lock works inside. Of `redlatch_core` it uses plain data (tokens, leases,
//! events), and its arithmetic is its own. Whether an [`Invariant`] is checked depends on what it
//! assumes and on what the plan breaks ([`Invariant::holds_under`]).
//!
//! The simulator calls the checker after each step, and the checker keeps the first violation. Each
//! submodule adds the methods for one group of invariants; `observe` has the main entry points.
//!
//! Times are in nanoseconds. `now` is true time, and `client_time` is the same moment on the
//! client's clock. A client's other times are on its clock too, unless their module says otherwise.
//!
//! A client *has to connect* (`must_connect`) if it opens connections, as the real Rust client
//! does. Its requests may wait for a connection, and the checker sees them only when they are sent.
//! Several rules are therefore more lenient for such a client.

mod attempt;
mod belief;
mod cleanup;
mod coverage;
mod deadline;
mod explanation;
mod fences;
mod limits;
pub(crate) mod observe;
mod operation;
mod outages;
mod promises;

use std::fmt;

use redlatch_core::{NodeSet, Token};

pub use crate::invariant::{Invariant, Invariants};
pub use coverage::{Coverage, Situation};

use crate::clock::TrueTime;
use crate::judge::{Broken, Fences, Grant};
use crate::plan::{Plan, ResourceMode};
use attempt::{Attempt, Backoff, SessionView};
pub(crate) use belief::first_time;
use cleanup::{Cleanup, LateAcceptances};
pub(crate) use explanation::Sighting;
pub(crate) use fences::Accessed;
use fences::{AcceptedFence, FenceGuarantee};
use limits::Limits;
pub(crate) use observe::{Answer, Handled, Nodes};
use operation::Operation;
use outages::Outages;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The time of the violation, in nanoseconds of true time.
    pub time: TrueTime,
    /// The client involved; `None` if the violation concerns no single client.
    pub client: Option<usize>,
    /// A description in one sentence.
    pub story: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.invariant, format_ms(self.time), self.story)
    }
}

/// A lease that a client believes it holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Belief {
    pub(crate) token: Token,
    fence: Option<u64>,
    /// The end of the lease, in nanoseconds on the client's clock.
    pub(crate) valid_until: u64,
    /// The end of the lease in true time, unless a fault changes the client's clock.
    pub(crate) ends: TrueTime,
}

/// The checker's view of a client.
#[derive(Debug, Default)]
struct ClientView {
    resource: usize,
    limits: Limits,
    operation: Operation,
    belief: Option<Belief>,
    /// The earlier grant whose fence the current acquire must exceed, if there is one.
    floor: Option<Grant>,
    /// The number of the latest acquire.
    latest_acquire: u32,
    /// The latest attempt.
    attempt: Attempt,
    backoff: Backoff,
    cleanup: Cleanup,
    late_acceptances: LateAcceptances,
    session: SessionView,
    outages: Outages,
    /// Whether the current input is a notification.
    is_handling_notification: bool,
    /// The node whose reply is the current input; empty for any other input.
    answering_node: NodeSet,
}

impl ClientView {
    /// Returns the lease of `resource` on which the client relies `now`.
    fn valid_belief(&self, resource: usize, now: TrueTime) -> Option<Belief> {
        self.belief.filter(|belief| self.resource == resource && now < belief.ends)
    }
}

/// Checks the invariants of one run, and records its coverage.
#[derive(Debug)]
pub(crate) struct Checker {
    checked: Invariants,
    /// The accesses on which resources check fences.
    resource_mode: ResourceMode,
    clients: Vec<ClientView>,
    /// The granted fences of each resource. The time of each grant is the value that
    /// `latest_node_clock_ms` had at that moment.
    fences: Vec<Fences>,
    /// For each resource, the largest fence that it has accepted from a writer.
    highest_accepted: Vec<Option<AcceptedFence>>,
    fence_guarantee: FenceGuarantee,
    /// For each resource, whether readers that overlap must have the same fence.
    expects_equal_reader_fences: Vec<bool>,
    /// The latest time that any node's clock has shown, in Unix milliseconds.
    latest_node_clock_ms: u64,
    coverage: Coverage,
    violation: Option<Violation>,
}

impl Checker {
    /// Creates a checker for those `invariants` whose assumptions hold under `plan`. `must_connect`
    /// says that clients open connections, so that an attempt may fail before it sends a request.
    pub(crate) fn new(plan: &Plan, invariants: Invariants, must_connect: bool) -> Self {
        let resources = usize::from(plan.shape.resources);
        let new_view = |client| ClientView {
            resource: client % resources,
            limits: Limits::of(&plan.shape.of_client(client), must_connect),
            ..ClientView::default()
        };

        // Readers learn their common fence from the nodes. They can agree only if they all use the
        // same nodes, and no node forgets its fence.
        let can_readers_agree = plan.has_one_node_list() && !plan.forgets_fences();

        Self {
            checked: invariants.under(plan),
            resource_mode: plan.shape.resource,
            clients: (0..plan.shape.clients.into()).map(new_view).collect(),
            fences: (0..resources).map(Fences::new).collect(),
            highest_accepted: vec![None; resources],
            fence_guarantee: FenceGuarantee::of(plan),
            expects_equal_reader_fences: vec![can_readers_agree; resources],
            latest_node_clock_ms: 0,
            coverage: Coverage::default(),
            violation: None,
        }
    }

    pub(crate) const fn coverage(&self) -> Coverage {
        self.coverage
    }

    /// Records that the run has reached `situation`.
    pub(crate) const fn cover(&mut self, situation: Situation) {
        self.coverage.insert(situation);
    }

    pub(crate) const fn is_violated(&self) -> bool {
        self.violation.is_some()
    }

    pub(crate) const fn take_violation(&mut self) -> Option<Violation> {
        self.violation.take()
    }

    pub(crate) fn resource_of(&self, client: usize) -> usize {
        self.clients[client].resource
    }

    pub(crate) fn belief(&self, client: usize) -> Option<&Belief> {
        self.clients[client].belief.as_ref()
    }

    /// Records the violations that a rule of `judge` has found.
    fn report(&mut self, time: TrueTime, client: usize, broken: impl IntoIterator<Item = Broken>) {
        for Broken { invariant, story } in broken {
            self.violate(invariant, time, Some(client), || story);
        }
    }

    /// Records a violation, unless the invariant is not checked, or there already is one.
    pub(crate) fn violate(
        &mut self,
        invariant: Invariant,
        time: TrueTime,
        client: Option<usize>,
        story: impl FnOnce() -> String,
    ) {
        if self.checked.contains(invariant) && self.violation.is_none() {
            self.violation = Some(Violation { invariant, time, client, story: story() });
        }
    }
}

/// Formats nanoseconds as milliseconds with three decimals.
fn format_ms(nanos: u64) -> String {
    let micros = nanos / 1_000;
    format!("{}.{:03} ms", micros / 1_000, micros % 1_000)
}
