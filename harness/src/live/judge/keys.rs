//! Finds keys that stay on a node for too long, and block a lock that no client holds.
//!
//! The harness polls the nodes during a run. Each `KeyState` of the record is an interval in which
//! one key on one node certainly had the same content. Any command for the key interrupts that
//! certainty, even a rival's acquire that changes nothing. So this module first joins the pieces:
//!
//! ```text
//! recorded   [token A] [token A] [token A] [free] [token B]
//! joined     [token A                    ] [free] [token B]
//! ```
//!
//! The rules for a holder's key are in `lock_key`. Those for a key that keeps a released lock for
//! the next waiter are in `reservation`.

mod completion;
mod lock_key;
mod reservation;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::{Finding, ScaledRecord};
use crate::live::record::{Content, Kept as KeyState};

/// How long a key may be seen beyond its ttl, to allow for clock error and the delay of the polls.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(150);

/// Adds the keys that should be gone to `findings`. Reports each problem once per client.
pub(super) fn judge(record: &ScaledRecord<'_>, findings: &mut Vec<Finding>) {
    let mut joined_states = HashMap::new();
    let mut reported = HashSet::new();

    // The pieces of each key come in order of time. `joined_states` has its latest joined state.
    for piece in &record.kept {
        let key = (piece.node, piece.resource);
        let joined = joined_states.entry(key).or_insert_with(|| piece.clone());
        if is_continuation(record, joined, piece) {
            joined.during.end = piece.during.end;
        } else {
            joined.clone_from(piece);
        }

        // Judge after each piece: a key can first miss its cleanup, and later its expiry too.
        let Some(finding) = judge_state(record, joined) else { continue };
        let is_new = reported.insert((finding.problem, finding.client));
        if is_new {
            findings.push(finding);
        }
    }
}

/// Whether the key stayed the same in the gap between two of its states.
fn is_continuation(record: &ScaledRecord<'_>, previous: &KeyState, next: &KeyState) -> bool {
    previous.content == next.content && !reservation::may_be_renewed(record, previous, next)
}

/// Applies the rule for the kind of key that the node stored.
fn judge_state(record: &ScaledRecord<'_>, state: &KeyState) -> Option<Finding> {
    match state.content {
        Content::Key { last: last_command_at, .. } => {
            lock_key::judge(record, state, last_command_at)
        }
        Content::Reserved { client } => reservation::judge(record, state, client),
        // No client is to blame: there is no key, the node does not vote, or another program set
        // the key.
        Content::Free | Content::Withheld | Content::Foreign => None,
    }
}
