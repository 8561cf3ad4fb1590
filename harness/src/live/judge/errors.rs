//! The judge's rule for the errors of an *outage*, in which no client can reach a majority of
//! nodes.
//!
//! An application that reads "locked by another client" assumes that the work is being done
//! elsewhere. So during an outage, an error has to say that nodes are unavailable or timed out.

use std::time::Duration;

use super::{Finding, Problem, ScaledRecord, ms};
use crate::check::Invariant;
use crate::live::adapter::FailureKind;
use crate::live::record::End;

/// Checks that at least half of the errors name the outage. If not, reports the first unclear one.
pub(super) fn find_unclear_error(record: &ScaledRecord<'_>) -> Option<Finding> {
    let outage = record.outage.as_ref()?;
    let mut clear_count = 0;
    let mut unclear_errors = Vec::new();

    for acquire in record.acquires.iter().filter(|acquire| outage.contains(&acquire.asked)) {
        let End::Rejected { at, kind, text } = &acquire.end else { continue };
        match kind {
            FailureKind::Unavailable | FailureKind::Timeout => clear_count += 1,
            FailureKind::Contended | FailureKind::Lost | FailureKind::Other => {
                // After the outage, another client may really have the lock.
                if outage.contains(at) {
                    unclear_errors.push(unclear_error(acquire.client, *at, text));
                }
            }
        }
    }

    if unclear_errors.len() <= clear_count {
        return None;
    }
    unclear_errors.into_iter().next()
}

fn unclear_error(client: usize, at: Duration, message: &str) -> Finding {
    Finding {
        // No invariant covers this problem, so use the closest one.
        invariant: Invariant::Api,
        problem: Problem::ErrorUnclear,
        at,
        client: Some(client),
        story: format!(
            "no client could reach a majority of nodes, but the error of c{client} at {} was not \
             of the kind `unavailable` or `timeout`: {message}",
            ms(at)
        ),
    }
}
