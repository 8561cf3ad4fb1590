//! The deadlines that a restart sets for a postponed attempt, and for lost work (R23).

use super::responses::Response;
use super::{Session, Stage};
use crate::event::{Cause, Loss};
use crate::node_list::NodeList;
use crate::quorum::NodeSet;
use crate::restarts::grace_nanos;
use crate::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Deadlines {
    /// Until when the postponed attempt may be repeated. `None` unless an attempt is postponed.
    repeat_by: Option<Instant>,
    /// See [`Session::stop_by`].
    stop_by: Instant,
    /// The nodes whose keys keep no rival out: they have no veto, or have restarted.
    pub(super) powerless: NodeSet,
}

impl Deadlines {
    pub(super) const NONE: Self =
        Self { repeat_by: None, stop_by: Instant::MAX, powerless: NodeSet::EMPTY };
}

impl<E> Session<E> {
    /// Returns when the work of a lost lock must have ended, because a rival's grace ends then.
    ///
    /// It is `Instant::MAX` unless a restart has caused the loss, and also while a node is known to
    /// have the key, which keeps rivals out. Late replies and restarts change the result.
    #[doc(hidden)]
    #[must_use]
    pub fn stop_by(&self) -> Instant {
        let has_key = self.nodes().zip(self.responses()).any(|(node, response)| {
            matches!(response, Response::Accepted) && !self.after_restart.powerless.contains(node)
        });
        let keeps_rivals_out = has_key && self.lock.withholds_releases();
        if keeps_rivals_out { Instant::MAX } else { self.after_restart.stop_by }
    }

    pub(super) fn end_in_loss(&mut self, loss: Loss) {
        self.stage = Stage::Lost(loss);
        if self.lock.is_lost_by_restart() {
            // A rival's grace may have begun while the holder reconnected and renewed.
            self.after_restart.stop_by = self.now.plus_nanos(grace_nanos(self.config()) / 6 * 5);
        }
    }

    /// Tells the client's other calls of a postponement: see [`NodeList::postponement`].
    pub(super) fn note_postponement(&self, list: &mut NodeList) {
        if let Some(until) = self.lock.postponed_until() {
            list.restarts.note_postponed(self.now, until);
        }
    }

    /// Fails a postponed attempt that is repeated too late, before it has sent a command.
    pub(super) fn limit_postponement(&mut self) {
        if self.lock.postponed_until().is_some() {
            let latest = self.now.plus_nanos(self.config().max_postponement_nanos());
            self.after_restart.repeat_by.get_or_insert(latest);
        } else if self.after_restart.repeat_by.take().is_some_and(|by| self.now > by)
            && self.lock.attempt().is_some()
        {
            self.abort(self.now, Cause::DeadlineExceeded);
        }
    }
}
