//! The last step of a job that runs once: its winner stores the mark "done" on a majority.
//!
//! The step is repeated at growing intervals, as a release is. The caller waits for the first few
//! rounds, because a short process would otherwise end without the mark.

use core::time::Duration;

use crate::quorum::{NodeId, NodeSet, Quorum};
use crate::time::nanos;

/// How long new rounds may begin while the caller waits.
const MAX_AWAITED: Duration = Duration::from_secs(5);
/// How long new rounds may begin over HTTP. Cloudflare ends the work of `waitUntil` after 30 s.
const MAX_OVER_HTTP: Duration = Duration::from_secs(25);
/// The pause after the first round. Each later one is twice as long.
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// Follows the name of a job whose mark is [unconfirmed](MarkEnd::Unconfirmed).
pub const NOT_MARKED: &str = "has run, but too few nodes have confirmed that it is done; other clients may take it for running, and run it again when its lock expires";

/// The progress of one mark.
#[derive(Clone, Copy, Debug)]
pub struct Marking {
    pub quorum: Quorum,
    /// How long the nodes remember the run, from the end of the job.
    pub keep: Duration,
    /// The validity left when the job ended. After that time, there may be no token to replace.
    pub validity: Duration,
    pub is_http: bool,
    pub rounds: u32,
    pub stored: NodeSet,
    /// The nodes that have neither the token nor its mark.
    pub rejected: NodeSet,
}

/// After a pause, the driver sends the mark to these nodes, and waits until they have had their
/// time or [`Marking::handle_answer`] needs no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkRound {
    pub after: Duration,
    pub nodes: NodeSet,
    /// The ttl of the mark. A late one is shorter, or it would skip the next scheduled run.
    pub ttl_ms: u64,
}

/// The reason why no round follows.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkEnd {
    /// A majority has the mark.
    Stored,
    /// The lock was lost before the job ended.
    Lost,
    /// Too few nodes have confirmed the mark. A driver whose caller has waited reports that, and
    /// goes on in the background.
    Unconfirmed,
}

impl Marking {
    #[must_use]
    pub const fn new(quorum: Quorum, keep: Duration, validity: Duration, is_http: bool) -> Self {
        let none = NodeSet::EMPTY;
        Self { quorum, keep, validity, is_http, rounds: 0, stored: none, rejected: none }
    }

    /// Decides the next round, when this time has `elapsed` since the end of the job.
    pub fn next(&mut self, elapsed: Duration, is_awaited: bool) -> Result<MarkRound, MarkEnd> {
        self.end().map_or(Ok(()), Err)?;
        let patience = match (is_awaited, self.is_http) {
            (true, _) => nanos(MAX_AWAITED),
            (false, true) => nanos(MAX_OVER_HTTP),
            (false, false) => u64::MAX,
        };
        // The last round needs time to arrive.
        let last = (nanos(self.validity).min(nanos(self.keep)) / 8 * 7).min(patience);
        let after = match (self.rounds, last.saturating_sub(nanos(elapsed))) {
            (0, _) => 0,
            (_, 0) => return Err(MarkEnd::Unconfirmed),
            (rounds, left) => left.min(nanos(FIRST_PAUSE) << (rounds - 1).min(20)),
        };
        self.rounds += 1;
        Ok(MarkRound {
            after: Duration::from_nanos(after),
            nodes: self.quorum.nodes().minus(self.stored).minus(self.rejected),
            ttl_ms: (nanos(self.keep).saturating_sub(nanos(elapsed) + after) / 1_000_000).max(1),
        })
    }

    /// Takes a node's answer. Returns `true` if the answers of the others are not needed.
    pub fn handle_answer(&mut self, node: NodeId, is_stored: bool) -> bool {
        if is_stored { &mut self.stored } else { &mut self.rejected }.insert(node);
        self.end().is_some()
    }

    /// Returns the outcome, if the answers so far decide it.
    #[must_use]
    pub fn end(&self) -> Option<MarkEnd> {
        let majority = self.quorum.majority();
        if self.stored.len() >= majority {
            return Some(MarkEnd::Stored);
        }
        // A key that a later round misses may have gone after the end of the job.
        let failure = if self.rounds > 1 { MarkEnd::Unconfirmed } else { MarkEnd::Lost };
        (self.quorum.nodes().minus(self.rejected).len() < majority).then_some(failure)
    }
}
