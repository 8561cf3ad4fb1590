//! Finds keys that stay on a node for too long, and block a lock that no client holds.
//!
//! The harness polls the nodes during a run. Each `Kept` of the record is an interval in which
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
use crate::live::record::{Content, Kept};

/// How long a key may be seen beyond its ttl, to allow for clock error and the delay of the polls.
const EXPIRY_TOLERANCE: Duration = Duration::from_millis(150);

/// Adds the keys that should be gone to `findings`. Reports each problem once per client.
pub(super) fn judge(record: &ScaledRecord<'_>, findings: &mut Vec<Finding>) {
    let mut latest_by_key: HashMap<_, Kept> = HashMap::new();
    let mut reported = HashSet::new();

    // The pieces of each key come in order of time.
    for piece in &record.kept {
        let key = (piece.node, piece.resource);
        let mut joined = piece.clone();
        if let Some(previous) = latest_by_key.get(&key)
            && is_continuation(record, previous, piece)
        {
            joined.during.start = previous.during.start;
        }
        latest_by_key.insert(key, joined.clone());

        // Judge after each piece: a key can first miss its cleanup, and later its expiry too.
        let Some(finding) = judge_key(record, &joined) else { continue };
        let is_new = reported.insert((finding.problem, finding.client));
        if is_new {
            findings.push(finding);
        }
    }
}

/// Whether the key stayed the same in the gap between two of its pieces.
fn is_continuation(record: &ScaledRecord<'_>, previous: &Kept, next: &Kept) -> bool {
    previous.content == next.content && !reservation::may_be_renewed(record, previous, next)
}

/// Applies the rule for the kind of key that the node stored.
fn judge_key(record: &ScaledRecord<'_>, kept: &Kept) -> Option<Finding> {
    match kept.content {
        Content::Key { last, .. } => lock_key::judge(record, kept, last),
        Content::Reserved { client } => reservation::judge(record, kept, client),
        // No client is to blame: there is no key, the node does not vote, or another program set
        // the key.
        Content::Free | Content::Withheld | Content::Foreign => None,
    }
}
