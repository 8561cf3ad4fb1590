//! Checks that a simulated client truthfully reports what the nodes replied (invariant I13).
//!
//! A client *explains* a failure by listing each node's vote, which must match the [`Tally`] that
//! its lock counted. It *inspects* a lock by reading the key on each node. Each node's reply is a
//! *sighting*, and the client must conclude what a majority of them shows.

use std::mem;

use redlatch_core::internal::Agreement;
use redlatch_core::{Cause, Event, NodeId, NodeSet, Tally, Token};

use crate::check::limits::ROUNDING_SLACK;
use crate::check::operation::Operation;
use crate::check::{Checker, ClientView, Invariant};
use crate::clock::TrueTime;
use crate::history::TokenName;
use crate::plan::MAX_NODES;

/// The key that an inspection saw on a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting {
    /// `None` if the node has no key.
    pub(crate) owner: Option<Token>,
    /// `None` if the node reports no expiry.
    pub(crate) remaining_ms: Option<u64>,
}

impl Sighting {
    fn lasts_at_least(&self, millis: u64) -> bool {
        self.remaining_ms.is_none_or(|remaining_ms| remaining_ms >= millis)
    }
}

impl Checker {
    /// Checks that the votes `reported` for `event` match the votes that the lock counted.
    ///
    /// Call this before `observe_event`. This check needs to know whether the client was already
    /// between attempts, and `observe_event` begins that pause when it sees `Event::Retrying`.
    pub(crate) fn check_explanation(
        &mut self,
        client: usize,
        now: TrueTime,
        client_time: u64,
        event: &Event,
        reported: &Tally,
    ) {
        let counted = match event {
            Event::Retrying { tally, .. }
            | Event::Failed { tally, .. }
            | Event::AtRisk { tally, .. } => tally,
            Event::Granted(_) | Event::Extended(_) | Event::Lost { .. } | Event::Released(_) => {
                return;
            }
        };

        let ignored = self.possibly_changed_votes(client, event, counted);
        if !votes_agree(reported, counted, ignored) {
            self.violate(Invariant::Api, now, Some(client), || {
                let reported = describe_votes(reported);
                let counted = describe_votes(counted);
                format!("c{client} explains a failure: {reported}; but what counted is: {counted}")
            });
        }

        if let Event::Failed { cause: Cause::NoQuorum, .. } = event {
            self.check_quorum(client, now, client_time, counted);
        }
        self.check_contention(client, now, client_time, event);
    }

    /// Returns the nodes whose vote may have changed since the lock counted `tally` for `event`.
    fn possibly_changed_votes(&self, client: usize, event: &Event, tally: &Tally) -> NodeSet {
        let view = &self.clients[client];

        // The input that caused the event may be a reply that arrived just after its deadline. The
        // lock then counts the replying node in `tally.unknown`, but the client still reports that
        // node's vote.
        let mut changed = view.answering_node.intersection(tally.unknown);

        // If the attempt sent a seal, include the nodes that accepted the acquire: they may have
        // rejected the seal since.
        let is_extension = matches!(event, Event::AtRisk { .. });
        if !is_extension && view.attempt.has_sealed {
            changed = changed.union(tally.accepted);
        }

        // R23: an attempt drops the acceptance of a node that has restarted, but the client still
        // reports that reply.
        if !is_extension {
            changed = changed.union(view.attempt.restarted.intersection(tally.unknown));
        }

        // A node that was sent a repair is on probation (R22). The lock leaves its vote out of the
        // tally, but the client still reports its reply.
        if is_extension {
            let is_on_probation =
                |node: &NodeId| view.attempt.promises.is_on_probation(node.index());
            changed = changed.union(tally.unknown.iter().filter(is_on_probation).collect());
        }

        // An acquire that ends between two attempts has the tally of the last attempt. Slow nodes
        // may have replied since.
        if view.backoff.is_pausing() {
            let decided = tally.accepted.union(tally.rejected);
            let undecided = NodeSet::first(MAX_NODES).minus(decided);
            changed = changed.union(undecided);
        }
        changed
    }

    /// Checks that an acquire fails with `NoQuorum` only if fewer than a majority of nodes could
    /// vote.
    fn check_quorum(&mut self, client: usize, now: TrueTime, client_time: u64, tally: &Tally) {
        let view = &self.clients[client];
        let unavailable = tally.unknown.union(view.session.denied);
        let voters = view.limits.nodes - unavailable.len();

        // R21: after an overtime, the keys of the client's own first attempt may have rejected it.
        let may_be_own_keys = view.outages.had_overtime && !tally.rejected.is_empty();
        // R23: the wait can end while a majority awaits a veto. The client then reports the
        // previous attempt's cause.
        let may_await_veto = view.outages.knows_of_restart && view.is_wait_over(client_time);
        if may_be_own_keys || may_await_veto {
            return;
        }

        // Skip attempts that sent a seal. The tally shows only the first round, and the seal can
        // miss its quorum even if the first round succeeded.
        if voters >= view.limits.majority && !view.attempt.has_sealed {
            self.violate(Invariant::Api, now, Some(client), || {
                format!("c{client} gives up for want of a quorum, but {voters} nodes can give one")
            });
        }
    }

    /// Checks that an attempt counts as contended only if a majority has accepted or rejected it.
    /// With fewer votes, the rejected key may be another client's attempt in the same outage.
    fn check_contention(&mut self, client: usize, now: TrueTime, client_time: u64, event: &Event) {
        let (Event::Retrying { cause, tally, .. } | Event::Failed { cause, tally }) = event else {
            return;
        };
        let view = &mut self.clients[client];
        let is_contended = matches!(cause, Cause::Contended { .. });
        let was_contended = mem::replace(&mut view.session.was_contended, is_contended);

        // If the wait ends during an attempt, the client may report the previous attempt's cause.
        let repeats_cause = was_contended && view.is_wait_over(client_time);

        let voters = tally.accepted.union(tally.rejected).len();
        if is_contended && voters < view.limits.majority && !repeats_cause {
            self.violate(Invariant::Api, now, Some(client), || {
                let votes = describe_votes(tally);
                format!("c{client} calls the lock busy, but no majority has voted: {votes}")
            });
        }
    }

    /// Checks the `verdict` of an inspection against the keys that a majority of nodes reported.
    pub(crate) fn check_inspection(
        &mut self,
        client: usize,
        now: TrueTime,
        verdict: Agreement,
        sightings: &[Option<Sighting>],
    ) {
        let majority = self.clients[client].limits.majority;
        if is_verdict_correct(verdict, sightings, majority) {
            return;
        }

        let conclusion = match verdict {
            Agreement::Free => "is free",
            Agreement::Held { .. } => "is held",
            Agreement::Undecided => "may be held or free",
        };
        self.violate(Invariant::Api, now, Some(client), || {
            let owners = describe_owners(sightings);
            format!("c{client} finds that the lock {conclusion}, but of its keys {owners}")
        });
    }
}

impl ClientView {
    const fn is_wait_over(&self, client_time: u64) -> bool {
        matches!(self.operation, Operation::Acquiring { began, .. }
            if client_time - began + ROUNDING_SLACK >= self.limits.max_wait)
    }
}

/// Returns `true` if `verdict` follows from `sightings`. An entry is `None` if its node did not
/// reply.
fn is_verdict_correct(verdict: Agreement, sightings: &[Option<Sighting>], majority: usize) -> bool {
    let answers = || sightings.iter().flatten();

    match verdict {
        // A majority has no key.
        Agreement::Free => answers().filter(|answer| answer.owner.is_none()).count() >= majority,

        // A majority has the same key as `node`, for at least the reported time.
        Agreement::Held { remaining, node } => {
            let Some(Sighting { owner: Some(owner), .. }) = sightings[node.index()] else {
                return false;
            };
            // A verdict without a time claims that the lock never expires.
            let reported_ms = remaining.map_or(u64::MAX, |left| left.as_millis() as u64);
            let same_owner = answers().filter(|answer| answer.owner == Some(owner));
            same_owner.filter(|answer| answer.lasts_at_least(reported_ms)).count() >= majority
        }

        // No majority agrees: neither on one owner, nor that there is no key.
        Agreement::Undecided => answers().all(|answer| {
            let same_owner = answers().filter(|other| other.owner == answer.owner);
            same_owner.count() < majority
        }),
    }
}

/// Returns `true` if the `reported` votes match the `counted` votes, except on the `ignored` nodes.
fn votes_agree(reported: &Tally, counted: &Tally, ignored: NodeSet) -> bool {
    let agree = |left: NodeSet, right: NodeSet| left.minus(ignored) == right.minus(ignored);
    // Allow `reported` to have fewer unknown nodes than `counted`. An attempt can end before a node
    // has timed out. The lock may then count that node as unknown, while the client still reports
    // it as pending.
    let wrongly_unknown = reported.unknown.minus(ignored).minus(counted.unknown);

    agree(reported.accepted, counted.accepted)
        && agree(reported.rejected, counted.rejected)
        && agree(reported.quarantined, counted.quarantined)
        && wrongly_unknown.is_empty()
}

/// Formats the key of each node that replied to an inspection.
fn describe_owners(sightings: &[Option<Sighting>]) -> String {
    let mut owners = Vec::new();
    for (node, sighting) in sightings.iter().enumerate() {
        let Some(sighting) = sighting else { continue };
        match sighting.owner {
            Some(owner) => owners.push(format!("n{node} had {}", TokenName::of(&owner))),
            None => owners.push(format!("n{node} had none")),
        }
    }
    owners.join(", ")
}

/// Formats the votes for a message.
fn describe_votes(tally: &Tally) -> String {
    let Tally { accepted, rejected, unknown, .. } = tally;
    let groups = [(accepted, "accepted"), (rejected, "rejected"), (unknown, "did not answer")];

    let mut votes = Vec::new();
    for (nodes, vote) in groups {
        for node in nodes.iter() {
            votes.push(format!("n{} {vote}", node.index()));
        }
    }
    votes.join(", ")
}
