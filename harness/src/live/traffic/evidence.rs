//! Confirms from the log of Redis commands that a fault of a `live` run has had an effect.
//!
//! A paused node or a cut link tests nothing if no client used it at the time.

use std::ops::Range;
use std::time::Duration;

use super::Traffic;
use crate::live::count;
use crate::live::plan::{Cue, Fault};
use crate::live::proxy::LoggedCommand;
use crate::live::record::FaultRecord;
use crate::plan::{FaultKind, Target};

impl Traffic<'_> {
    /// Describes the effect of a pause, a cut or a delay of nodes or links, such as how many
    /// commands it hit. Returns `None` if it hit none, and for any other fault.
    pub(in crate::live) fn evidence(&self, fault: &Fault, record: &FaultRecord) -> Option<String> {
        let during: Range<Duration> = record.began?..record.ended?;
        // Skip faults of a client, whose effect is recorded when they are injected.
        if matches!(fault.target, Target::Client(_)) {
            return None;
        }

        // Only pauses, cuts and delays need evidence from the log. Other faults record their own
        // when they are injected.
        let delays_commands =
            matches!(fault.kind, FaultKind::Pause | FaultKind::Cut { .. } | FaultKind::Slow { .. });
        if !delays_commands {
            return None;
        }

        // This fault began only after client 0 had got a lock, so it has hit a holder.
        if fault.when == Cue::Granted {
            return Some("c0 held a lock".to_owned());
        }

        let is_affected = |logged: &&LoggedCommand| {
            fault.target.is_link(logged.client, logged.node) && during.contains(&logged.seen)
        };
        let affected = self.log.iter().filter(is_affected).count();
        if affected == 0 {
            return None;
        }
        Some(format!("it struck {}", count(affected, "command")))
    }
}
