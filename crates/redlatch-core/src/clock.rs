//! A client's estimate of the nodes' wall clocks.

use crate::lease::sort;
use crate::quorum::{MAX_NODES, NodeId, NodeSet, Quorum};

/// Corrects a client's wall clock for its skew against the nodes, which report their time in some
/// replies ([`node_time`](crate::wire::decode::node_time)).
///
/// Skew matters because fences and queue positions are wall clock times:
///
/// - A node replaces a proposed fence that is not near its own time. The nodes then report
///   different fences, and making them agree costs a second round trip.
/// - A waiter whose clock is wrong gets more or fewer turns than other waiters.
///
/// A driver keeps one `NodeClock` for all its locks, and passes corrected times to
/// [`Proposal`](crate::Proposal), and to a [`QueuePosition`](crate::QueuePosition) if it sets one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NodeClock {
    quorum: Quorum,
    /// The offset of each node's clock from the client's, in microseconds; 0 until the node reports
    /// its time.
    ahead: [i64; MAX_NODES],
    observed: NodeSet,
}

impl NodeClock {
    /// Creates a clock that shows the client's own time until the nodes report their time.
    #[must_use]
    pub const fn new(quorum: Quorum) -> Self {
        Self { quorum, ahead: [0; MAX_NODES], observed: NodeSet::EMPTY }
    }

    /// Records that `node` showed `node_millis` when the client's wall clock showed `unix_micros`.
    /// Ideally, pass the midpoint between sending the command and receiving the reply.
    pub fn observe(&mut self, node: NodeId, unix_micros: u64, node_millis: u64) {
        // Add 500 µs, which the node loses on average by rounding down to milliseconds.
        let node_micros = node_millis.saturating_mul(1_000).saturating_add(500);
        if let Some(ahead) = self.ahead.get_mut(node.index()) {
            *ahead = node_micros.wrapping_sub(unix_micros).cast_signed();
            self.observed.insert(node);
        }
    }

    /// Records that `node` showed `node_millis` at some time between `sent` and `received`, in µs.
    ///
    /// The reply gives a lower and an upper bound on the node's clock offset, and the estimate is
    /// clamped to these bounds. Replacing the estimate with each reply would be worse: a slow reply
    /// would shift it by half its delay, and could put a new waiter ahead of earlier waiters.
    pub(crate) fn narrow(&mut self, node: NodeId, sent: u64, received: u64, node_millis: u64) {
        let Some(ahead) = self.ahead.get_mut(node.index()).filter(|_| self.observed.contains(node))
        else {
            return self.observe(node, sent + received.saturating_sub(sent) / 2, node_millis);
        };
        let node_micros = node_millis.saturating_mul(1_000);
        let least = node_micros.wrapping_sub(received).cast_signed();
        let most = node_micros.wrapping_add(999).wrapping_sub(sent).cast_signed();
        *ahead = (*ahead).max(least).min(most);
    }

    /// Returns the median node's time when the client's clock shows `unix_micros`. With three or
    /// more nodes, one node with a wrong clock does not matter.
    #[must_use]
    pub fn correct(&self, unix_micros: u64) -> u64 {
        self.median(unix_micros, Some(unix_micros))
    }

    /// Converts `micros` to each node's wall clock, and returns the median. `micros` must come from
    /// the same client clock as the times that were passed to `observe` or `narrow`.
    ///
    /// A node that has not reported its time counts as showing `unknown`, or is left out if
    /// `unknown` is `None`.
    pub(crate) fn median(&self, micros: u64, unknown: Option<u64>) -> u64 {
        let (mut times, mut len) = ([0; MAX_NODES], 0);
        for node in self.quorum.nodes() {
            let reported = micros.saturating_add_signed(self.ahead[node.index()]);
            if let Some(time) = self.observed.contains(node).then_some(reported).or(unknown) {
                times[len] = time;
                len += 1;
            }
        }
        sort(&mut times[..len]);
        times[len / 2]
    }
}
