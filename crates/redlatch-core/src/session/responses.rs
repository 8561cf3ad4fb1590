//! Records how each node responded, so that an error message can explain an event.

use core::time::Duration;

use crate::command::{CommandId, Kind, Question, Reply};
use crate::quorum::{MAX_NODES, NodeId, NodeSet};
use crate::time::Instant;

/// A node's response to the latest acquire, extension or release of a [`Session`](crate::Session).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Response<E = ()> {
    /// The node accepted the command. For a release, there may have been nothing to delete.
    Accepted,
    /// The node rejected the command, because its key has another token or is missing.
    Rejected {
        /// The key's remaining ttl, if the node reported it.
        remaining: Option<Duration>,
    },
    /// The node does not vote yet, because it may have lost its keys (R16).
    Quarantined {
        /// The time until the node votes again.
        remaining: Duration,
    },
    /// The node has lost the key of the held lock, and was sent a repair. Whatever it replies, it
    /// does not vote until a later renewal has succeeded (R22).
    OnProbation,
    /// The driver reported this error: the transport failed, or the node's reply was an error or
    /// was not understood.
    Failed(E),
    /// The node did not reply in time.
    #[doc(alias = "TimedOut")]
    Overdue,
    /// The node had not replied yet when the result was decided. This says nothing about its
    /// health.
    Pending,
}

impl<E> Response<E> {
    /// Converts the reply to this command into a response.
    #[must_use]
    pub const fn of(id: &CommandId, reply: &Reply) -> Self {
        match *reply {
            Reply::Accepted { .. } => Self::Accepted,
            Reply::Rejected { .. } if matches!(id.kind, Kind::Release) => Self::Accepted,
            Reply::Rejected { remaining, .. } => Self::Rejected { remaining },
            Reply::Quarantined { remaining } => Self::Quarantined { remaining },
            Reply::Unknown => Self::Overdue,
        }
    }

    const fn as_ref(&self) -> Response<&E> {
        match self {
            Self::Accepted => Response::Accepted,
            Self::Rejected { remaining } => Response::Rejected { remaining: *remaining },
            Self::Quarantined { remaining } => Response::Quarantined { remaining: *remaining },
            Self::OnProbation => Response::OnProbation,
            Self::Failed(error) => Response::Failed(error),
            Self::Overdue => Response::Overdue,
            Self::Pending => Response::Pending,
        }
    }
}

/// Each node's response to the latest `Question`, which is one attempt, extension or release. If a
/// node has not responded to it, its response to an earlier try of the same call is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Responses<E> {
    pub(crate) question: Option<Question>,
    /// The deadline for the replies to `question`.
    pub(crate) due: Instant,
    /// The question that `begin` will switch to, and its deadline. The switch waits until the event
    /// for the current question has been reported. A current and a next question can exist
    /// together, because one late timer can end an extension and begin the next.
    next: Option<(Question, Instant)>,
    by_node: [Response<E>; MAX_NODES],
    /// The nodes whose entry in `by_node` is a response to `question`, and not to an earlier try.
    current: NodeSet,
    /// The nodes that have responded to any try in the current observation period. The period
    /// begins with one try, and ends at that try's deadline, `replied_by`. A node that is not in
    /// this set by `replied_by` counts as hung. `due` alone cannot detect a hung node: each try may
    /// be replaced by the next before its deadline, so `due` may never be reached.
    replied: NodeSet,
    replied_by: Instant,
    /// The nodes that are busy with earlier commands, and so are not overdue after `due` (R9).
    pub(crate) awaited: NodeSet,
}

impl<E> Responses<E> {
    pub(crate) const NEW: Self = Self {
        question: None,
        due: Instant::ZERO,
        next: None,
        by_node: [const { Response::Pending }; MAX_NODES],
        current: NodeSet::EMPTY,
        replied: NodeSet::EMPTY,
        replied_by: Instant::ZERO,
        awaited: NodeSet::EMPTY,
    };

    /// For responses that are only [set](Self::set). A node without one is never overdue.
    #[cfg(feature = "alloc")]
    pub(crate) fn untimed() -> Self {
        Self { due: Instant::MAX, replied_by: Instant::MAX, ..Self::NEW }
    }

    /// Records the response to a command that the session has not sent.
    #[cfg(feature = "alloc")]
    pub(crate) fn set(&mut self, node: NodeId, response: Response<E>) {
        self.by_node[node.index()] = response;
        self.current.insert(node);
        self.replied.insert(node);
    }

    pub(crate) const fn expect(&mut self, question: Question, due: Instant) {
        self.next = Some((question, due));
    }

    /// Cancels the switch to the next question, which `expect` has prepared. Call this when the
    /// event for the current question is withheld, so that the recorded responses can still explain
    /// that event when it is reported.
    pub(crate) const fn keep_question(&mut self) {
        self.next = None;
    }

    /// Switches to the question from the latest `expect`.
    pub(crate) fn begin(&mut self, now: Instant) {
        let Some((question, due)) = self.next.take() else { return };

        if !self.is_about(&question) {
            *self = Self { replied_by: due, ..Self::NEW };
        } else if self.question != Some(question) {
            for node in NodeSet::first(MAX_NODES) {
                if self.is_hung(node, now) {
                    self.by_node[node.index()] = Response::Overdue;
                } else if matches!(self.by_node[node.index()], Response::Accepted) {
                    // Forget an earlier attempt's acceptance: it would not explain why this attempt
                    // fails.
                    self.by_node[node.index()] = Response::Pending;
                }
            }

            self.current = NodeSet::EMPTY;
            if now >= self.replied_by {
                self.replied = NodeSet::EMPTY;
                self.replied_by = due;
            }
        }

        self.question = Some(question);
        self.due = due;
    }

    /// Records a response. `is_cut_short` means that the acquire's wait ended before the command
    /// completed. If such a command fails, the node's earlier error is kept instead of the new one.
    pub(crate) fn note(&mut self, id: &CommandId, response: Response<E>, is_cut_short: bool) {
        let is_current = self.question == Some(id.question());
        let is_late = self.is_about(&id.question()) && !self.current.contains(id.node);
        let is_failure = matches!(response, Response::Failed(_));
        let entry = &mut self.by_node[id.node.index()];

        if is_current {
            self.current.insert(id.node);
        } else if !is_late {
            return;
        } else if matches!(response, Response::Accepted) {
            // A late acceptance does not count as a vote, but shows that the node is not hung.
            self.replied.insert(id.node);
            return;
        }

        self.replied.insert(id.node);
        let would_hide_failure = is_cut_short && is_failure && matches!(entry, Response::Failed(_));
        if !would_hide_failure {
            *entry = response;
        }
    }

    pub(crate) fn latest(&self, node: NodeId, now: Instant) -> Response<&E> {
        match (self.current.contains(node), self.is_late(node, now)) {
            (true, _) => self.by_node[node.index()].as_ref(),
            (false, true) => Response::Overdue,
            (false, false) => Response::Pending,
        }
    }

    /// Returns how many nodes have accepted or rejected the latest question.
    pub(crate) fn votes(&self) -> usize {
        let has_voted = |node: &NodeId| {
            matches!(self.by_node[node.index()], Response::Accepted | Response::Rejected { .. })
        };
        self.current.iter().filter(has_voted).count()
    }

    pub(crate) fn most_informative(&self, node: NodeId, now: Instant) -> Response<&E> {
        if self.is_hung(node, now) {
            Response::Overdue
        } else {
            self.by_node[node.index()].as_ref()
        }
    }

    /// Returns whether the node has voted for the lock in the latest attempt or extension, or
    /// `None` if that is still open.
    pub(crate) fn has_voted_for(&self, node: NodeId, now: Instant) -> Option<bool> {
        // An adopted lease has no votes before its first extension.
        self.question?;

        // Do not use `most_informative`. The slowest node's rejection of an earlier attempt would
        // count against the attempt that was granted.
        match self.latest(node, now) {
            // A late acceptance of an extension changes nothing. Otherwise a node that always
            // replies too late would stop and resume voting with each renewal.
            Response::Accepted if self.is_late(node, now) && self.is_about_extension() => None,
            Response::Accepted => Some(true),
            Response::Pending if !self.is_hung(node, now) => None,
            Response::Rejected { .. }
            | Response::Quarantined { .. }
            | Response::OnProbation
            | Response::Failed(_)
            | Response::Overdue
            | Response::Pending => Some(false),
        }
    }

    /// Returns `true` if the node has not responded for a node timeout. Returns `false` if an error
    /// is recorded for the node, because that error explains more than a timeout.
    fn is_hung(&self, node: NodeId, now: Instant) -> bool {
        let has_missed_all = now >= self.replied_by && !self.replied.contains(node);
        let has_missed_latest = now >= self.due && !self.current.contains(node);
        let is_unresponsive = (has_missed_all || has_missed_latest) && !self.awaited.contains(node);
        is_unresponsive && !matches!(self.by_node[node.index()], Response::Failed(_))
    }

    fn is_late(&self, node: NodeId, now: Instant) -> bool {
        now >= self.due && !self.awaited.contains(node)
    }

    fn is_about(&self, question: &Question) -> bool {
        self.question.is_some_and(|latest| latest.is_same_call(question))
    }

    fn is_about_extension(&self) -> bool {
        self.question.is_some_and(|latest| latest.kind == Kind::Extend)
    }
}
