//! The command budget of one lock.

use crate::command::{CommandId, Kind};
use crate::event::Cause;
use crate::lease::Token;
use crate::quorum::NodeSet;

/// How many commands a lock has sent (`used`), and may send (`max`). A `max` of `u32::MAX` means
/// that there is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) max: u32,
    pub(crate) used: u32,
    /// Whether commands are free for now: they are not added to `used`, and peeks are unlimited.
    pub(crate) is_waived: bool,
    /// How many of the `used` commands repeat a release, because the node accepted the attempt only
    /// after its first release was sent (R6).
    pub(crate) late: u32,
    /// The latest token for which a release was sent; `None` before the first release. `sent_to`
    /// has the nodes that were sent a release since they last accepted this token. Another release
    /// to them would be a duplicate.
    released: Option<Token>,
    sent_to: NodeSet,
}

impl Budget {
    pub(crate) const UNLIMITED: Self = Self {
        max: u32::MAX,
        used: 0,
        is_waived: false,
        late: 0,
        released: None,
        sent_to: NodeSet::EMPTY,
    };

    #[cfg(feature = "alloc")]
    pub(crate) const fn of(max: u32) -> Self {
        Self { max, ..Self::UNLIMITED }
    }

    /// Returns `true` if the command is to be sent, and charges it to the budget. Returns `false`
    /// only for a duplicate release, during an acquire or once the budget is used up.
    pub(crate) fn allows(&mut self, id: &CommandId, is_acquiring: bool) -> bool {
        if self.max == u32::MAX || matches!(id.kind, Kind::Extend | Kind::Repair) {
            return true;
        }

        if id.kind == Kind::Release {
            // Reset `sent_to` only for a newer attempt's token. A release of an older token starts
            // no new round: it goes to a single node, which has accepted that token late.
            if self.released.is_none_or(|released| released.attempt() < id.token.attempt()) {
                self.released = Some(id.token);
                self.sent_to = NodeSet::EMPTY;
            }

            let skips_duplicates = is_acquiring || self.is_used_up();
            if self.sent_to.contains(id.node) && skips_duplicates {
                return false;
            }
            self.sent_to.insert(id.node);
        }

        self.used = self.used.saturating_add((!self.is_waived).into());
        true
    }

    /// Records that a node has accepted a command. Unless that was a release, the node may have set
    /// the key after its release ran, so its next release is no duplicate (R6).
    pub(crate) fn accepted(&mut self, id: &CommandId) {
        if id.kind != Kind::Release && self.sent_to.contains(id.node) {
            self.sent_to.remove(id.node);
            let is_charged = self.released == Some(id.token) && !self.is_waived;
            self.late = self.late.saturating_add(is_charged.into());
        }
    }

    /// Allows one more release to each node. Call this when the next release has different
    /// arguments, and so is no duplicate.
    pub(crate) const fn forget_releases(&mut self) {
        self.sent_to = NodeSet::EMPTY;
    }

    /// Returns how many commands remain after setting aside one attempt, which takes up to three
    /// for each node: an acquire, a seal and a release. Returns `None` if there is no limit.
    pub(crate) fn spare(&self, nodes: usize) -> Option<u32> {
        if self.max == u32::MAX {
            return None;
        }
        Some(self.max.saturating_sub(self.used).saturating_sub(3 * nodes as u32))
    }

    pub(crate) const fn is_used_up(&self) -> bool {
        self.used >= self.max
    }

    /// Returns `true` if the budget covers an acquire, a seal and a release on each node.
    /// `cause` is why the previous attempt failed.
    pub(crate) const fn has_room_for_attempt(&self, nodes: usize, cause: Cause) -> bool {
        // In an outage, refused connections fail each attempt before the surviving nodes accept it.
        // Each of those late acceptances costs an extra release (R6). Do not count these releases,
        // or the budget would run out of attempts before the wait ends.
        let exempt = if matches!(cause, Cause::NoQuorum) { self.late } else { 0 };
        self.used.saturating_sub(exempt).saturating_add(3 * nodes as u32) <= self.max
    }
}
