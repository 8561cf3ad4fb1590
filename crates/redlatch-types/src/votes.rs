//! The replies of the nodes, which explain an error.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redlatch_core::internal::inspection::{Content, LATE_TEXT, is_late};
use redlatch_core::internal::recipes::once::Verdict;
use redlatch_core::internal::wire::{Diagnosis, is_denied};
use redlatch_core::{NodeSet, Response, Session};

use crate::human::Human;
use crate::redact::redact;

/// The reply of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Vote {
    /// The node accepted the command.
    Accepted,
    /// The node rejected the command, because its key has another token or does not exist.
    Rejected {
        /// The key's remaining ttl, if the node reports it.
        remaining: Option<Duration>,
    },
    /// The node does not vote yet, because it may have forgotten locks.
    Quarantined {
        /// The time until the node votes again.
        remaining: Duration,
    },
    /// The node has lost the key of a held lock, and the client is repairing it. Whatever the node
    /// replies, it does not vote until a later renewal has succeeded.
    OnProbation,
    /// The node could not be reached, or replied with an error. The string is the reason, without
    /// credentials or tokens.
    Failed(String),
    /// The node had not replied when the vote was decided.
    #[doc(alias = "NoReply")]
    NoAnswer,
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl Vote {
    /// The error text for a node that has timed out.
    pub const TIMED_OUT: &str = "no answer in time";

    /// Converts a node's response to its vote. The text of a failure is [redacted](redact).
    #[must_use]
    pub fn of<E: fmt::Display>(response: Response<E>) -> Self {
        match response {
            Response::Accepted => Self::Accepted,
            Response::Rejected { remaining } => Self::Rejected { remaining },
            Response::Quarantined { remaining } => Self::Quarantined { remaining },
            Response::OnProbation => Self::OnProbation,
            Response::Failed(error) => Self::Failed(redact(&error.to_string())),
            Response::Overdue | Response::Pending => Self::NoAnswer,
        }
    }

    /// Returns `true` if the text of a failure shows that the node was unreachable. Any other
    /// failure may be an error reply.
    #[must_use]
    pub fn is_unreachable(error: &str) -> bool {
        const SIGNS: [&str; 8] = [
            "no answer",
            "not connected within",
            "connection refused",
            "unreachable",
            "no route",
            "failed to lookup",
            "no such file",
            "timed out",
        ];

        let code = error.split(' ').next().unwrap_or_default();
        let has_code = code.bytes().all(|byte| byte.is_ascii_uppercase());
        !has_code && SIGNS.iter().any(|sign| error.to_lowercase().contains(sign))
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted => f.write_str("yes"),
            Self::Rejected { remaining: Some(remaining) } => {
                write!(f, "no, for {} more", Human(*remaining))
            }
            Self::Rejected { remaining: None } => f.write_str("no"),
            Self::Quarantined { remaining } => {
                write!(f, "quarantined, votes in {}", Human(*remaining))
            }
            Self::OnProbation => f.write_str("on probation, because it had lost the key"),
            Self::Failed(error) => f.write_str(error),
            Self::NoAnswer => f.write_str("no answer yet"),
        }
    }
}

/// The replies of all nodes, in the order in which the nodes were listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Votes {
    pub(crate) nodes: Vec<(Arc<str>, Vote)>,
    /// The index and the error text of each node that has timed out.
    overdue: Box<[(usize, Cow<'static, str>)]>,
    /// Whether the lock is a permit of a semaphore.
    pub(crate) are_on_permit: bool,
    /// Whether so many nodes deny access that the remaining nodes are not a majority.
    pub(crate) is_denied: bool,
    /// Whether the call has used up the requests that it may make in a Worker.
    pub(crate) has_spent_budget: bool,
    /// The key's content on the nodes that rejected the acquire; see [`Session::rejected_by`].
    pub(crate) content: Content,
    /// The restarted nodes, if they have made the acquire fail; see [`Session::veto`].
    restarted: NodeSet,
    /// The job's verdict, if the lock belongs to a job.
    pub(crate) verdict: Option<Verdict>,
}

impl Votes {
    /// Returns the name and the vote of each node.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Vote)> {
        self.nodes.iter().map(|(name, vote)| (&**name, vote))
    }

    /// Returns the names of the nodes whose restart has made the acquire fail, if there are any.
    #[doc(hidden)]
    #[must_use]
    pub fn restarted(&self) -> Option<String> {
        let names =
            self.restarted.iter().filter_map(|node| Some(&*self.nodes.get(node.index())?.0));
        Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    }

    /// Returns `true` if a node has rejected, and a majority has accepted or rejected.
    pub(crate) fn show_contention(&self) -> bool {
        let votes = || self.nodes.iter().map(|(_, vote)| vote);
        let accepted = votes().filter(|vote| **vote == Vote::Accepted).count();
        let rejected = votes().filter(|vote| matches!(vote, Vote::Rejected { .. })).count();
        rejected > 0 && 2 * (accepted + rejected) > self.nodes.len()
    }

    fn list(&self, is_listed: fn(&Vote) -> bool) -> String {
        let listed = self.texts().filter(|(_, vote, _)| is_listed(vote));
        let texts = listed.map(|(name, vote, error)| match error {
            Some(error) => format!("{name}: {error}"),
            None => format!("{name}: {vote}"),
        });
        texts.collect::<Vec<_>>().join("; ")
    }

    /// Returns advice for the nodes' errors, to be appended to a message:
    /// `; first tip; second tip`. Each tip appears once. The string is empty if there is no advice
    /// for any of the errors.
    pub(crate) fn advice(&self) -> String {
        let advice = self.failures().filter_map(|(_, error)| match error {
            Vote::TIMED_OUT => {
                Some("check that the nodes are up, and if they are far away, raise `node_timeout` (`--node-timeout`)")
            }
            _ => Diagnosis::advice_on(error.as_bytes()),
        });
        distinct(advice).flat_map(|advice| ["; ", advice]).collect()
    }

    /// Returns the name and the error of each node that has failed or is overdue.
    fn failures(&self) -> impl Iterator<Item = (&str, &str)> {
        self.texts().filter_map(|(name, _, error)| Some((name, error?.trim_end_matches('.'))))
    }

    /// Returns the name and the vote of each node, and its error if it has one.
    fn texts(&self) -> impl Iterator<Item = (&str, &Vote, Option<&str>)> {
        self.iter().enumerate().map(|(index, (name, vote))| {
            let error = if let Vote::Failed(error) = vote {
                Some(&**error)
            } else {
                self.overdue.iter().find(|(node, _)| *node == index).map(|(_, text)| &**text)
            };
            (name, vote, error)
        })
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl Votes {
    /// Builds the votes from each node's most informative response in `session`. `names` has the
    /// names of the nodes, in order.
    pub fn of<E: fmt::Display>(
        names: impl Iterator<Item = Arc<str>>,
        session: &Session<E>,
    ) -> Self {
        let nodes = names.zip(session.explanation().map(Vote::of)).collect();
        let overdue =
            session.explanation().enumerate().filter(|(_, it)| matches!(it, Response::Overdue));
        let overdue = overdue.map(|(index, _)| (index, Vote::TIMED_OUT.into())).collect();
        let is_denied = session.is_denied();
        let content = session.rejected_by();
        let restarted = session.veto().map_or(NodeSet::EMPTY, |veto| veto.restarted);
        Self { overdue, is_denied, content, restarted, ..Self::new(nodes) }
    }

    /// Adds the verdict of a job, which decides what its error is.
    #[must_use]
    pub fn with_verdict(self, verdict: Option<Verdict>) -> Self {
        Self { verdict, ..self }
    }

    /// Creates the votes of reads. A node has an error if its read has failed, and a majority that
    /// denies access makes the call's error a denial.
    pub fn of_reads(nodes: impl Iterator<Item = (Arc<str>, Option<String>)>) -> Self {
        let vote = |error: String| Vote::Failed(redact(&error));
        let nodes = nodes.map(|(name, error)| (name, error.map_or(Vote::Accepted, vote)));
        let votes = Self::new(nodes.collect());

        let denials = votes.failures().filter(|(_, error)| is_denied(error.as_bytes())).count();
        Self { is_denied: 2 * denials >= votes.nodes.len(), ..votes }
    }

    /// Creates votes from the name and the vote of each node.
    #[must_use]
    pub fn new(nodes: Vec<(Arc<str>, Vote)>) -> Self {
        Self {
            nodes,
            overdue: Box::default(),
            are_on_permit: false,
            is_denied: false,
            has_spent_budget: false,
            content: Content::Lock,
            restarted: NodeSet::EMPTY,
            verdict: None,
        }
    }

    /// If the node at `index` has timed out, appends `cause` to its error text.
    pub fn explain_timeout(&mut self, index: usize, cause: &str) {
        let error = self.texts().nth(index).and_then(|(_, _, error)| error);
        if error == Some(Vote::TIMED_OUT) {
            self.nodes[index].1 = Vote::Failed(format!("{}: {cause}", Vote::TIMED_OUT));
        }
    }

    /// Appends `awaited` to the error text of the overdue node at `index`. `awaited` describes what
    /// the client was waiting for instead of a reply, such as a handshake.
    pub fn explain_wait(&mut self, index: usize, awaited: &str) {
        if let Some((_, text)) = self.overdue.iter_mut().find(|(node, _)| *node == index) {
            *text = format!("{text}, {awaited}").into();
        }
    }

    /// Returns `true` if a node has failed for a reason other than being unreachable.
    #[must_use]
    pub fn has_answered_error(&self) -> bool {
        self.failures().any(|(_, error)| !Vote::is_unreachable(error))
    }

    /// Describes how many nodes have failed and why, with advice for known errors.
    #[must_use]
    pub fn summary(&self) -> String {
        let all = self.nodes.len();
        let needed = self.nodes.len() / 2 + 1;
        let failed = self.failures().count();
        let left = all - failed;
        let accepted = self.iter().filter(|(_, vote)| **vote == Vote::Accepted).count();
        if is_late(all, accepted, failed) {
            return format!("{LATE_TEXT}{}", self.reasons());
        }
        if left >= needed {
            return format!("too few nodes agreed in time{}{}", self.reasons(), self.advice());
        }

        // Say "at most" if a reply is still pending: an attempt can fail before all nodes have
        // replied, so more nodes may be down.
        let is_cut_short =
            self.texts().any(|(_, vote, text)| *vote == Vote::NoAnswer && text.is_none());
        let at_most = if is_cut_short { "at most" } else { "only" };
        let are = if left == 1 { "is" } else { "are" };
        let count = match (all, self.has_answered_error()) {
            (1, _) => String::new(),
            (_, true) => format!("{failed} of {all} nodes failed: "),
            (_, false) if left == 0 => format!("none of the {all} nodes is reachable: "),
            (_, false) => {
                format!("{at_most} {left} of {all} nodes {are} reachable ({needed} needed): ")
            }
        };

        let with_nodes = |error| {
            let names: Vec<_> = self.failures().filter(|it| it.1 == error).map(|it| it.0).collect();
            format!("{}: {error}", names.join(", "))
        };
        let errors: Vec<_> = distinct(self.failures().map(|it| it.1)).map(with_nodes).collect();
        format!("{count}{}{}", errors.join("; "), self.advice())
    }

    /// Lists the votes of the nodes that did not accept, in parentheses after a space. The string
    /// is empty if all nodes accepted.
    #[must_use]
    pub fn reasons(&self) -> String {
        let reasons = self.list(|vote| *vote != Vote::Accepted);
        if reasons.is_empty() { reasons } else { format!(" ({reasons})") }
    }
}

impl fmt::Display for Votes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.list(|_| true))
    }
}

fn distinct<'a>(texts: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    let mut seen = std::collections::BTreeSet::new();
    texts.filter(move |text| seen.insert(*text))
}
