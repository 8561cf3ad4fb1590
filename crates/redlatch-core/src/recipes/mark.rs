//! The last step of a job that runs once: its winner stores the mark "done" on a majority.
//!
//! The step is retried with exponential backoff, as a release is. The caller waits for the first
//! few rounds, because a short-lived process would otherwise exit before the mark is stored.
//!
//! The mark replaces the winner's token. But the winner of a race often has its token on only a
//! bare majority, and the mark must survive the failure of one of these nodes. So the driver also
//! *fills* the other nodes, if their key is free.

use core::time::Duration;

use crate::command::Op;
use crate::lease::{Token, Ttl};
use crate::quorum::{NodeId, NodeSet, Quorum};
use crate::settings::LATE_TIMER;
use crate::time::nanos;

/// While the caller waits for the mark, new rounds may begin for this long after the job has ended.
const MAX_AWAITED: Duration = Duration::from_secs(5);
/// Over HTTP, background rounds may begin for this long after the job has ended. The limit exists
/// because Cloudflare cancels the work of `waitUntil` after 30 s.
// A round after those 30 s would be cancelled. See `waitUntil` in
// <https://developers.cloudflare.com/workers/runtime-apis/context/>.
const MAX_OVER_HTTP: Duration = Duration::from_secs(25);
/// The backoff after the first round. It doubles with each round.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);

/// The message that follows the job's name if its mark is [unconfirmed](MarkEnd::Unconfirmed).
pub const NOT_MARKED: &str = "has run, but too few nodes have confirmed that it is done; other clients may take it for running, and run it again when its lock expires";

/// The progress of one mark.
#[derive(Clone, Copy, Debug)]
pub struct Marking {
    pub quorum: Quorum,
    /// How long the nodes remember the run, from the end of the job.
    pub keep: Duration,
    /// How long the lease was still valid when the job ended. After that time, the key may have
    /// expired, leaving no token for the mark to replace.
    pub validity: Duration,
    pub is_http: bool,
    pub rounds: u32,
    pub stored: NodeSet,
    /// The nodes that have neither the token nor its mark.
    pub rejected: NodeSet,
    pub filled: NodeSet,
    /// The nodes that may have the token only from a repair (R22). They count as nodes without the
    /// token, and their marks count as fills: only once [filling is allowed](Self::take_fills).
    pub on_probation: NodeSet,
    /// The timeout of the first round, if the driver may run in a Worker.
    pub first_timeout: Option<Duration>,
    /// How far a frozen clock has jumped in the first round.
    pub clock_jump: Duration,
}

/// One round of marking. The driver sleeps for `after`, and sends the mark to `nodes`. It then
/// waits until they have replied or timed out, or until [`Marking::end`] returns an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkRound {
    pub after: Duration,
    pub nodes: NodeSet,
    /// The ttl of the mark: `keep`, minus the time since the job ended. With the full `keep`, a
    /// late mark would last too long, and make the application skip the job's next scheduled run.
    pub ttl: Ttl,
    pub is_fill: bool,
}

impl MarkRound {
    /// Returns the round's command, for the winner with this `token`.
    #[must_use]
    pub const fn op(&self, token: Token) -> Op {
        Op::Mark { token, ttl: self.ttl, is_fill: self.is_fill }
    }
}

/// Why the driver stops sending the mark.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkEnd {
    /// A majority has the mark.
    Stored,
    /// The lock was lost before the job ended.
    Lost,
    /// Too few nodes have confirmed the mark. If the caller has been waiting, the driver reports
    /// this to the caller, and keeps retrying in the background.
    Unconfirmed,
}

impl Marking {
    #[must_use]
    pub const fn new(quorum: Quorum, keep: Duration, validity: Duration, is_http: bool) -> Self {
        Self {
            quorum,
            keep,
            validity,
            is_http,
            rounds: 0,
            stored: NodeSet::EMPTY,
            rejected: NodeSet::EMPTY,
            filled: NodeSet::EMPTY,
            on_probation: NodeSet::EMPTY,
            first_timeout: None,
            clock_jump: Duration::ZERO,
        }
    }

    /// Returns the next round, or the reason to stop. `elapsed` is the time since the job ended,
    /// and `is_awaited` says whether the caller is still waiting for the mark.
    pub fn next(&mut self, elapsed: Duration, is_awaited: bool) -> Result<MarkRound, MarkEnd> {
        if let Some(end) = self.end() {
            return Err(end);
        }

        // If a Worker's clock was frozen during the job, the first round times out immediately, and
        // the clock jumps. Start again, or marking would end before any node could reply.
        if self.rounds == 1
            && let Some(timeout) = self.first_timeout.take()
            && self.stored.union(self.rejected).is_empty()
            && elapsed > timeout.saturating_add(LATE_TIMER)
        {
            self.rounds = 0;
            self.validity = self.validity.saturating_sub(elapsed);
            self.clock_jump = elapsed;
        }
        let elapsed = elapsed.saturating_sub(self.clock_jump);

        let limit = match (is_awaited, self.is_http) {
            // Over a socket, `MAX_AWAITED` does not apply to the second round. With a long node
            // timeout, the first round can spend all of that time on a dead connection.
            (true, false) if self.rounds < 2 => u64::MAX,
            (true, _) => nanos(MAX_AWAITED),
            (false, true) => nanos(MAX_OVER_HTTP),
            (false, false) => u64::MAX,
        };
        // Stop after 7/8 of `validity` or `keep`, whichever is shorter, so that the last round
        // arrives before the key expires.
        let last = (nanos(self.validity).min(nanos(self.keep)) / 8 * 7).min(limit);

        let after = match (self.rounds, last.saturating_sub(nanos(elapsed))) {
            (0, _) => 0,
            (_, 0) => return Err(MarkEnd::Unconfirmed),
            (rounds, left) => left.min(nanos(FIRST_BACKOFF) << (rounds - 1).min(20)),
        };

        self.rounds += 1;
        Ok(MarkRound {
            after: Duration::from_nanos(after),
            nodes: self.quorum.nodes().minus(self.stored).minus(self.rejected),
            ttl: self.ttl(nanos(elapsed) + after),
            is_fill: false,
        })
    }

    /// Returns the nodes that the driver should fill now. No node is returned twice.
    ///
    /// The driver calls this after each reply, even a late one, and when a round is over.
    pub fn take_fills(&mut self, elapsed: Duration, is_round_over: bool) -> MarkRound {
        let mut nodes = NodeSet::EMPTY;
        if self.may_fill(is_round_over) {
            nodes = self.rejected.minus(self.filled);
            self.filled = self.filled.union(nodes);
            self.on_probation = NodeSet::EMPTY;
        }
        let ttl = self.ttl(nanos(elapsed.saturating_sub(self.clock_jump)));
        MarkRound { after: Duration::ZERO, nodes, ttl, is_fill: true }
    }

    /// Returns `true` if the driver may fill the nodes that have rejected the mark.
    ///
    /// Filling is allowed once a majority has stored the mark, or once a round is over in which a
    /// majority has replied without showing that the lock was lost. A fill does not check for the
    /// winner's token, so filling earlier could create a majority of marks for a job whose keys are
    /// gone. The second case is needed if one of the winner's nodes hangs: waiting for a majority
    /// of marks would then take too long.
    fn may_fill(&self, is_round_over: bool) -> bool {
        let has_majority = self.stored.union(self.rejected).len() >= self.quorum.majority();
        match self.end() {
            Some(end) => end == MarkEnd::Stored,
            None => is_round_over && has_majority,
        }
    }

    fn ttl(&self, elapsed_nanos: u64) -> Ttl {
        let millis = nanos(self.keep).saturating_sub(elapsed_nanos) / 1_000_000;
        Ttl::from_millis(millis.max(1)).unwrap_or(Ttl::LIMIT)
    }

    pub fn handle_answer(&mut self, node: NodeId, is_stored: bool) {
        if is_stored {
            self.stored.insert(node);
        } else {
            self.rejected.insert(node);
        }
    }

    /// Returns the outcome, if the replies so far decide it.
    #[must_use]
    pub fn end(&self) -> Option<MarkEnd> {
        let majority = self.quorum.majority();
        if self.stored.minus(self.on_probation).len() >= majority {
            return Some(MarkEnd::Stored);
        }

        // Report a loss only in the first round. In later rounds, the key may simply have expired
        // after the job ended.
        let failure = if self.rounds > 1 { MarkEnd::Unconfirmed } else { MarkEnd::Lost };
        let without_token = self.rejected.union(self.on_probation);
        (self.quorum.nodes().minus(without_token).len() < majority).then_some(failure)
    }
}
