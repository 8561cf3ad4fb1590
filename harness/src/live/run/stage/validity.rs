//! Chooses the locks with which a scenario tests the validity that a client reports.
//!
//! Slow links and drifting clocks can make keys expire earlier than a client expects. That shows
//! only in a *long hold*: a lock that is granted under those faults, and held until it expires.
//!
//! For example, with a ttl of 500 ms, links are slowed by 40 ms from 0 to 900 ms. Grants count from
//! 105 ms (80 ms for a round trip, and 25 ms to inject the faults) until 900 ms.

use std::ops::Range;
use std::time::Duration;

use super::{Stage, millis};
use crate::live::plan::{Fault, Plan};
use crate::live::scenario::Focus;
use crate::plan::FaultKind;

impl Stage<'_> {
    /// Returns the time in which each grant begins a long hold, if the scenario tests validity.
    pub(super) fn long_hold_window(&self, faults_began: Duration) -> Option<Range<Duration>> {
        if self.scenario.focus != Focus::Validity {
            return None;
        }

        let offsets = grants_under_faults(&self.plan);
        Some(faults_began + offsets.start..faults_began + offsets.end)
    }
}

/// Returns when a lock has to be granted so that all faults affect its validity. The times count
/// from the start of the fault phase.
fn grants_under_faults(plan: &Plan) -> Range<Duration> {
    // It takes a moment to change the clocks of all nodes.
    let injection_time = plan.ttl() / 20;
    let all_in_effect = plan.faults.iter().map(affects_grants_from).max().unwrap_or_default();
    let start = all_in_effect + injection_time;

    let delays = plan.faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Slow { .. }));
    let first_delay_end = delays.map(|fault| millis(fault.at_ms) + millis(fault.for_ms)).min();
    match first_delay_end {
        // A link has to be slow only until the grant.
        Some(end) => start..end,
        // A clock has to drift during the hold as well, so take only the early grants.
        None => start..start + plan.ttl(),
    }
}

/// Returns the time from which `fault` has affected each lock that is granted.
fn affects_grants_from(fault: &Fault) -> Duration {
    let start = millis(fault.at_ms);
    let FaultKind::Slow { by_us } = fault.kind else { return start };

    // An attempt that began just before a link became slow is granted up to a round trip later.
    let round_trip = 2 * Duration::from_micros(by_us.into());
    start + round_trip
}
