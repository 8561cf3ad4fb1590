//! Records the history of the demo, and checks it as it grows.
//!
//! Clients report each step to the `Recorder`, which also polls the keys on the nodes, and passes
//! grants, reads and writes to a judge. At the end, the record becomes a `Case`.
//!
//! One call of `acquire` makes attempts until a majority of the nodes accepts one. A token consists
//! of the call's nonce and the number of the attempt. The history shows it as a
//! `TokenName`: `c1.3/2` is client 1, third call, second attempt.
//!
//! Times of type `u64` are nanoseconds since the run began.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::check::{Invariant, Violation};
use crate::embedded::{Cluster, Snapshot};
use crate::history::{History, Process, TokenName, What};
use crate::plan::{FaultKind, Target};
use crate::report::{Case, Fault, Shape};
use redlatch::LeaseView;
use redlatch_core::Token;
use redlatch_simulator::internal::judge::{
    Access, Broken as BrokenInvariant, Lock as Judge, Resource, Tolerance,
};

use super::{Args, CLIENTS, COMMAND, LOCK, MIN_GRANTS, NODES, TTL};

const NANOS_PER_MILLI: u64 = 1_000_000;
/// The index of the demo's only resource.
const RESOURCE: u8 = 0;
/// The placeholder in the history for a lease without a fence.
const NO_FENCE: u64 = 0;
/// The placeholder in the history for the value of a rejected read.
const NO_VALUE: u64 = 0;
/// The attempt number to assume for a grant whose token is unknown. Tokens are read from the nodes,
/// and the key may already be gone from all of them.
const FIRST_ATTEMPT: u32 = 1;
/// An estimate of how long a restarted node is quarantined, and so cannot vote. The real end is
/// recorded when the quarantine is over.
const ESTIMATED_QUARANTINE_NANOS: u64 = 2 * TTL.as_nanos() as u64;

type Nonce = [u8; 16];

/// One call of `acquire`.
#[derive(Clone, Copy)]
pub(crate) struct AcquireCall {
    pub(crate) client: u8,
    /// Counts the calls of this client, from 1.
    pub(crate) number: u32,
}

impl AcquireCall {
    fn token_name(self, attempt: u32) -> TokenName {
        TokenName { client: self.client, acquire: self.number, attempt }
    }
}

/// Everything that is known about a run.
pub(crate) struct Recorder {
    cluster: Arc<Cluster>,
    started: Instant,
    state: Mutex<State>,
}

struct State {
    events: Vec<Event>,
    /// Changes of the lock's key. They are converted to events only at the end of the run, because
    /// the owner of a token is unknown until its acquire is granted.
    key_changes: Vec<KeyChange>,
    /// The calls that got the lock, by nonce. `history` uses this map to find out which client set
    /// a key.
    granted_calls: HashMap<Nonce, AcquireCall>,
    last_observations: [Observation; NODES as usize],
    judge: Judge,
    /// The protected resource.
    resource: Resource,
    /// All faults so far. A fault's number is its index.
    faults: Vec<(Target, FaultKind)>,
    grants: usize,
    late_writes: usize,
    violation: Option<Violation>,
}

#[derive(Clone)]
struct Event {
    time: u64,
    process: Process,
    what: What,
}

/// A change of the lock's key on a node.
struct KeyChange {
    time: u64,
    node: u8,
    /// The new value, or `None` if the key is gone.
    token: Option<Token>,
    expires_at: u64,
}

/// The lock's key on a node, and whether the node may vote.
#[derive(Clone, Copy, Default)]
struct Observation {
    token: Option<Token>,
    ttl_nanos: u64,
    /// Whether the node may not vote, because it has just restarted and may have lost keys.
    is_quarantined: bool,
}

impl Recorder {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        let state = State {
            events: Vec::new(),
            key_changes: Vec::new(),
            granted_calls: HashMap::new(),
            last_observations: Default::default(),
            judge: Judge::new(RESOURCE.into(), Tolerance::default()),
            resource: Resource::default(),
            faults: Vec::new(),
            grants: 0,
            late_writes: 0,
            violation: None,
        };
        Self { cluster, started: Instant::now(), state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    fn record(&self, state: &mut State, process: Process, what: What) {
        state.events.push(Event { time: self.now(), process, what });
    }

    pub(crate) fn is_violated(&self) -> bool {
        self.state().violation.is_some()
    }

    pub(crate) fn has_two_holders(&self) -> bool {
        self.state().violation.as_ref().is_some_and(is_two_holders)
    }

    /// Records a violation that is not due to a particular client.
    pub(crate) fn record_violation(&self, broken: BrokenInvariant) {
        let client = None;
        self.keep_violation(&mut self.state(), client, [broken]);
    }

    /// Stores the one violation that the demo reports. The first violation is kept, except that
    /// "two holders" replaces any other kind.
    ///
    /// The exception exists because the demo is meant to show two holders, but with `--broken`, the
    /// first violation is often a fence that is out of order.
    fn keep_violation(
        &self,
        state: &mut State,
        client: Option<u8>,
        broken: impl IntoIterator<Item = BrokenInvariant>,
    ) {
        let time = self.now();
        let client = client.map(Into::into);

        for BrokenInvariant { invariant, story } in broken {
            let violation = Violation { invariant, time, client, story };
            let is_preferred = match &state.violation {
                None => true,
                Some(earlier) => is_two_holders(&violation) && !is_two_holders(earlier),
            };
            if is_preferred {
                state.violation = Some(violation);
            }
        }
    }

    /// Records and prints the beginning of a fault. Returns its number.
    pub(crate) fn begin_fault(&self, target: Target, kind: FaultKind) -> u16 {
        let mut state = self.state();
        let number = state.faults.len() as u16;
        say!("{:6.2} s  {target}: {kind}", self.started.elapsed().as_secs_f64());
        state.faults.push((target, kind));

        self.record(&mut state, Process::Harness, What::FaultBegan { fault: number });
        if let (Target::Node(node), FaultKind::Crash { .. }) = (target, kind) {
            self.record(&mut state, Process::Node(node), What::Crashed);
        }
        number
    }

    /// Records the end of the fault with this number. A crash ends with a restart.
    pub(crate) fn end_fault(&self, fault: u16) {
        let mut state = self.state();
        if let (Target::Node(node), FaultKind::Crash { .. }) = state.faults[usize::from(fault)] {
            self.record(&mut state, Process::Node(node), What::Restarted);
        }
        self.record(&mut state, Process::Harness, What::FaultEnded { fault });
    }

    /// Records that a client is about to request the lock.
    pub(crate) fn record_acquire(&self, call: AcquireCall) {
        let mut state = self.state();
        // `ask` only tells the judge about the request. The client itself sends the request to the
        // nodes.
        state.judge.ask(self.started.elapsed(), call.client.into());

        let what = What::Acquire { resource: RESOURCE, acquire: call.number };
        self.record(&mut state, Process::Client(call.client), what);
    }

    /// Records that a client did not get the lock.
    pub(crate) fn record_rejection(&self, client: u8) {
        let mut state = self.state();
        state.judge.reject(client.into());
        self.record(&mut state, Process::Client(client), What::Failed);
    }

    /// Records and checks a grant. Returns the name of its token in the history.
    pub(crate) fn record_grant(&self, call: AcquireCall, lease: &LeaseView) -> TokenName {
        // Read the token from the nodes, because a `LeaseView` does not reveal it. A majority of
        // the nodes has just stored it.
        let stored_token = self.most_common_token();

        let mut state = self.state();
        state.grants += 1;
        let token_name = match stored_token {
            Some(token) => {
                state.granted_calls.insert(token.nonce(), call);
                call.token_name(token.attempt())
            }
            None => call.token_name(FIRST_ATTEMPT),
        };

        let until = self.now() + lease.remaining().as_nanos() as u64;
        let fence = lease.fence().unwrap_or(NO_FENCE);
        let what = What::Granted { token: token_name, fence, until };
        self.record(&mut state, Process::Client(call.client), what);

        self.judge_grant(&mut state, call.client, lease);
        token_name
    }

    /// Checks that no other client holds the lock, and that the fence has grown.
    fn judge_grant(&self, state: &mut State, client: u8, lease: &LeaseView) {
        let now = self.started.elapsed();
        // The judge calls `remaining` later, to learn whether the client still holds the lock. The
        // judge passes its current time, but the closure ignores it, because the lease has its own
        // clock.
        let kept_lease = lease.clone();
        let remaining = Box::new(move |_judge_time| kept_lease.remaining());

        let broken = state.judge.grant(now, client.into(), lease.fence(), remaining);
        self.keep_violation(state, Some(client), broken);
    }

    /// Returns the token that most nodes store, or `None` if no node has the lock's key.
    fn most_common_token(&self) -> Option<Token> {
        let tokens: Vec<Token> = self.cluster.iter().filter_map(|node| node.owner(LOCK)).collect();
        let occurrences = |token: &Token| tokens.iter().filter(|other| *other == token).count();
        tokens.iter().copied().max_by_key(occurrences)
    }

    /// Records that a client is about to release the lock, or has lost it.
    pub(crate) fn record_end_of_hold(&self, client: u8, how: What) {
        let mut state = self.state();
        state.judge.give_up(client.into());
        self.record(&mut state, Process::Client(client), how);
    }

    /// Reads the protected resource. Returns `None` if it rejects the client's fence.
    pub(crate) fn read(&self, client: u8, lease: &LeaseView) -> Option<u64> {
        let mut state = self.state();
        let read = state.resource.read(lease.fence());

        let accepted = read.is_some();
        let value = read.unwrap_or(NO_VALUE);
        let what = What::Read { client, fence: lease.fence().unwrap_or(NO_FENCE), accepted, value };
        self.record(&mut state, Process::Resource(RESOURCE), what);

        let access = if accepted { Access::Accepted } else { Access::Rejected };
        self.judge_access(&mut state, client, lease, access);
        read
    }

    /// Writes `value_read` plus one to the protected resource. This is a lost update if the
    /// resource has changed since that read, and still accepts the write.
    pub(crate) fn write(&self, client: u8, lease: &LeaseView, value_read: u64) {
        let mut state = self.state();
        let access = state.resource.write(lease.fence(), value_read);

        let accepted = access != Access::Rejected;
        let lost_update = access == Access::LostUpdate;
        let fence = lease.fence().unwrap_or(NO_FENCE);
        let value = state.resource.value();
        let what = What::Written { client, fence, accepted, value, lost_update };
        self.record(&mut state, Process::Resource(RESOURCE), what);

        if !accepted {
            state.late_writes += 1;
        }
        self.judge_access(&mut state, client, lease, access);
    }

    /// Checks that the resource has neither rejected the current holder nor lost an update.
    fn judge_access(&self, state: &mut State, client: u8, lease: &LeaseView, access: Access) {
        let now = self.started.elapsed();
        let broken = state.judge.judge_access(now, client.into(), lease.fence(), access);
        self.keep_violation(state, Some(client), broken);
    }

    /// Records which keys and quarantines have changed since the last call.
    pub(crate) fn poll_nodes(&self) {
        let mut state = self.state();
        let observations: Vec<_> = self.cluster.look(|nodes| nodes.iter().map(observe).collect());
        let now = self.now();

        for (node, observation) in (0..).zip(observations) {
            let Observation { token, ttl_nanos, is_quarantined } = observation;
            let before = state.last_observations[usize::from(node)];

            if token != before.token {
                state.key_changes.push(KeyChange {
                    time: now,
                    node,
                    token,
                    expires_at: now + ttl_nanos,
                });
            }
            if is_quarantined != before.is_quarantined {
                // When a quarantine ends, record it again with `until` set to now. The history has
                // no separate event for the end of a quarantine.
                let until = if is_quarantined { now + ESTIMATED_QUARANTINE_NANOS } else { now };
                self.record(&mut state, Process::Node(node), What::Quarantined { until });
            }
            state.last_observations[usize::from(node)] = observation;
        }
    }

    /// Returns how many writes came after the lock was lost, and were rejected.
    pub(crate) fn late_writes(&self) -> usize {
        self.state().late_writes
    }

    /// Builds the report on the run.
    pub(crate) fn to_case(&self, args: &Args) -> Case {
        let state = self.state();
        let faults = state.faults.iter();
        let faults = faults.map(|(target, kind)| Fault::new(*target, *kind, CLIENTS, NODES));

        let flag = if args.is_broken { " --broken" } else { "" };
        let behaviour = if args.is_broken { " that give it to everyone" } else { "" };
        let is_proven = state.violation.is_none() && state.grants >= MIN_GRANTS;
        let proven = format!(
            "Never two holders: {} locks granted while nodes and clients failed {} times",
            state.grants,
            state.faults.len()
        );

        Case {
            tier: "demo".to_owned(),
            title: format!("{CLIENTS} clients compete for a lock on {NODES} nodes{behaviour}"),
            replay: format!("{COMMAND}{flag} {}", args.seed),
            shape: Shape {
                nodes: NODES.into(),
                clients: CLIENTS.into(),
                resources: 1,
                majority: usize::from(NODES / 2 + 1),
                // The demo's clients enable the restart guard, which causes the quarantines.
                guarded: true,
                faults: faults.collect(),
            },
            history: state.history(),
            proven: is_proven.then_some(proven),
            violation: state.violation.clone(),
            ..Case::default()
        }
    }
}

impl State {
    /// Merges the events and the changes of keys, in the order of time.
    fn history(&self) -> History {
        let mut events = self.events.clone();
        for &KeyChange { time, node, token, expires_at } in &self.key_changes {
            let owner = token.and_then(|token| self.name_of(&token));
            let what = What::Key { resource: RESOURCE, owner, until: expires_at };
            events.push(Event { time, process: Process::Node(node), what });
        }
        events.sort_by_key(|event| event.time);

        let mut history = History::recording();
        for Event { time, process, what } in events {
            history.note(time, process, what);
        }
        history
    }

    /// Returns a token's name in the history, or `None` if its call was never granted.
    fn name_of(&self, token: &Token) -> Option<TokenName> {
        let call = self.granted_calls.get(&token.nonce())?;
        Some(call.token_name(token.attempt()))
    }
}

fn observe(node: &Snapshot<'_>) -> Observation {
    let key = node.data.key(node.now, LOCK.as_bytes());
    let ttl_millis = key.map_or(0, |key| key.expires_at.saturating_sub(node.now));

    Observation {
        token: key.map(|key| key.token),
        ttl_nanos: ttl_millis * NANOS_PER_MILLI,
        is_quarantined: node.data.is_quarantined(node.now),
    }
}

fn is_two_holders(violation: &Violation) -> bool {
    violation.invariant == Invariant::Mutex
}
