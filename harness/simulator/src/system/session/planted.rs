//! Plants bugs in a correct session, to test that the simulator finds them.
//!
//! A [`Session`] is the state machine of one acquire, from its first attempt until its last key is
//! released. It has no switches for bugs. So each step that a bug can change is a method of
//! `PlantedSession`, which does the correct thing unless that bug is planted.

use std::ops::{Deref, DerefMut};

use redlatch_core::wire::KeyState;
use redlatch_core::{
    Agreement, Cause, CommandId, Event, Instant, Loss, NodeId, NodeSet, Quorum, Reply, Response,
    Session, Tally,
};

use crate::history::Asked;

/// A session keeps the driver's error for each failed command. Simulated errors have no content.
const NO_DETAILS: () = ();

/// A bug in a driver, or in the sessions that it drives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SessionBug {
    /// No bug in this layer.
    #[default]
    None,
    /// A session is over as soon as its lock is idle.
    EndsWhenIdle,
    /// A node's acceptance in one round also counts in the next, until the node answers again.
    EarlierAnswers,
    /// An extension revives a lease after the application has seen its end.
    Revived,
    /// The most frequent answer says who holds a lock, with or without a majority.
    Plurality,
    /// An acquire is given up when one node denies access.
    OneDenial,
    /// An acquire goes on when most nodes deny access.
    NoDenial,
    /// Releases are repeated even beyond the budget of commands.
    CostlyReleases,
    /// A release is not repeated when a node answers it with an error.
    OneRelease,
}

impl SessionBug {
    /// Decides who holds a lock, from the key that each node has reported.
    pub(super) fn agreement(self, quorum: Quorum, answers: &[Option<KeyState>]) -> Agreement {
        if self != Self::Plurality {
            return Agreement::of(quorum, answers);
        }

        // Shrink the quorum until some answer wins, even without a majority.
        for nodes in (1..=answers.len()).rev() {
            let Ok(smaller_quorum) = Quorum::of(nodes) else { continue };
            let verdict = Agreement::of(smaller_quorum, answers);
            if verdict != Agreement::Undecided {
                return verdict;
            }
        }
        Agreement::Undecided
    }
}

/// A session that may have a bug. Calls that no bug changes reach the session through `Deref`.
#[derive(Debug)]
pub(super) struct PlantedSession {
    session: Session,
    bug: SessionBug,
    /// Whether the bug `OneDenial` has cancelled the acquire.
    is_given_up: bool,
}

impl PlantedSession {
    pub(super) const fn new(session: Session, bug: SessionBug) -> Self {
        Self { session, bug, is_given_up: false }
    }

    /// Handles a node's refusal of access, as after a wrong password.
    pub(super) fn handle_denial(&mut self, now: Instant, id: CommandId) {
        // With `NoDenial`, the session takes it for an ordinary error.
        let is_denied = self.bug != SessionBug::NoDenial;
        self.session.handle_failure(now, id, NO_DETAILS, is_denied);

        // A release before the grant cancels the acquire.
        if self.bug == SessionBug::OneDenial && self.session.lease().is_none() {
            self.is_given_up = self.session.release(now).is_ok();
        }
    }

    /// Handles any other failure of a command.
    pub(super) fn handle_error(&mut self, now: Instant, id: CommandId, command_kind: Asked) {
        if self.bug == SessionBug::OneRelease && command_kind == Asked::Release {
            // Hide the error, so that the session sees no reason to repeat the release.
            self.session.handle_reply(now, id, Reply::Accepted { fence: None });
            return;
        }

        let is_denied = false;
        self.session.handle_failure(now, id, NO_DETAILS, is_denied);
    }

    /// Ends the lease for good, because the application has seen it expire.
    pub(super) fn handle_end_of_lease(&mut self, now: Instant) {
        if self.bug == SessionBug::Revived {
            // The session only learns the time, so a lease that was just extended goes on.
            self.session.handle_timeout(now);
            return;
        }
        self.session.lose(now, Loss::Expired);
    }

    /// Returns the votes that explain a new event. Only `EarlierAnswers` uses `previous`.
    pub(super) fn votes_after(&self, previous: &Tally) -> Tally {
        if self.bug == SessionBug::EarlierAnswers {
            return count_votes(&self.session, previous.accepted);
        }
        count_votes(&self.session, NodeSet::EMPTY)
    }

    /// Returns `event` as the application gets it. Two bugs act when an acquire fails.
    pub(super) fn prepare_event(&mut self, mut event: Event) -> Event {
        if let Event::Failed { cause, .. } = &mut event {
            // `OneDenial` gives up by cancelling, so replace the cause `Cancelled`.
            if self.is_given_up {
                *cause = Cause::NoQuorum;
            }
            // Lift the budget of commands now, when only releases are left to send.
            if self.bug == SessionBug::CostlyReleases {
                self.session.set_max_commands(u32::MAX);
            }
        }
        event
    }

    /// Whether the driver can drop the session.
    pub(super) fn has_finished(&self) -> bool {
        let ends_early = self.bug == SessionBug::EndsWhenIdle && self.session.is_idle();
        self.session.is_over() || ends_early
    }
}

impl Deref for PlantedSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl DerefMut for PlantedSession {
    fn deref_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}

/// Counts the responses to a session's latest round. Nodes in `stale_acceptances` that have not
/// responded count as accepted.
fn count_votes(session: &Session, stale_acceptances: NodeSet) -> Tally {
    let all_nodes = (0..).map_while(NodeId::new);

    let mut votes = Tally::default();
    for (node, response) in all_nodes.zip(session.responses()) {
        match response {
            Response::Accepted => votes.accepted.insert(node),
            Response::Rejected { .. } => votes.rejected.insert(node),
            // In a tally, nodes that may not vote yet are a subset of the unknown ones.
            Response::Quarantined { .. } => {
                votes.unknown.insert(node);
                votes.quarantined.insert(node);
            }
            Response::Failed(()) | Response::Overdue => votes.unknown.insert(node),
            Response::Pending if stale_acceptances.contains(node) => votes.accepted.insert(node),
            Response::Pending => {}
        }
    }
    votes
}
