//! A job that is queued behind a burst must not begin once the nodes may have forgotten its run.
//! Another replica may have run it in the meantime. The oracle's sample begins with this plan.

use std::iter;
use std::time::Duration;

use super::network::{Link, Network};
use super::plan::{Caller, Names, Outcome, Plan};

const AT: Duration = Duration::from_secs(3);

pub(super) fn plan() -> Plan {
    let link = Link { round_trip: Duration::from_millis(2), nodes: 1, bytes_per_second: 20_000 };
    let calls = iter::repeat_n(Caller::Patient, 500).chain([Caller::BriefJob; 5]);
    Plan::new(Network::new(link, None), calls.map(|it| (AT, it)), Names::Distinct, 10 * AT)
}

pub(super) fn judge(outcomes: &[Outcome]) -> Result<(), String> {
    let forgotten_at = AT + Caller::BriefJob.ttl();
    let late = |caller| {
        let calls = plan().calls.into_iter().zip(outcomes).filter(|(it, _)| it.caller == caller);
        calls.filter(|(_, it)| it.is_ok && it.decided_at >= forgotten_at).count()
    };

    match (late(Caller::Patient), late(Caller::BriefJob)) {
        (0, _) => Err("late jobs: the burst is too short to test anything".to_owned()),
        (_, 0) => Ok(()),
        (_, jobs) => Err(format!("late jobs: {jobs} have begun after their `keep`")),
    }
}
