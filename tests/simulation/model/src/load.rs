//! The load map and its oracle, for `../load.test.js`. Times are in ms.

#[path = "../../load_map/delays.rs"]
mod delays;
#[path = "../../load_map/late_jobs.rs"]
mod late_jobs;
#[path = "../../load_map/map.rs"]
mod map;
#[path = "../../load_map/network.rs"]
mod network;
#[path = "../../load_map/oracle.rs"]
mod oracle;
#[path = "../../load_map/plan.rs"]
mod plan;

use std::cell::RefCell;
use std::time::Duration;

use self::map::Map;
use self::network::{Network, Transit};
use self::oracle::Oracle;
use self::plan::{Call, Outcome, Plan, Suite};
use crate::{BUFFER, output};

thread_local! {
    static SUITE: RefCell<Option<Box<dyn Suite>>> = RefCell::default();
    /// The state of the running plan.
    static NETWORK: RefCell<Option<Network>> = RefCell::default();
    static OUTCOMES: RefCell<Vec<Outcome>> = RefCell::default();
}

/// Selects the cells that the buffer names.
#[unsafe(no_mangle)]
extern "C" fn start_map(seed: f64) {
    SUITE.set(Some(Box::new(Map::new(seed as u64, &String::from_utf8_lossy(&BUFFER.take())))));
}

/// Selects the situations that the buffer names.
#[unsafe(no_mangle)]
extern "C" fn start_oracle(seed: f64) {
    SUITE.set(Some(Box::new(Oracle::new(seed as u64, &String::from_utf8_lossy(&BUFFER.take())))));
}

/// Outputs the next plan, or `null`.
#[unsafe(no_mangle)]
extern "C" fn next_plan() -> usize {
    let Some(plan) = SUITE.with_borrow(|suite| suite.as_ref()?.plan()) else {
        return output("null".into());
    };
    let node_timeout = plan.node_timeout().map_or("null".into(), |it| millis(it).to_string());
    let Plan { network, calls, wait, deadline, end, is_reference } = plan;

    let nodes = network.nodes();
    let stalls = network.client_stalls(end).into_iter().map(|it| [it.start, it.end].map(millis));
    let stalls: Vec<_> = stalls.collect();
    NETWORK.set(Some(network));
    OUTCOMES.set(vec![Outcome::default(); calls.len()]);

    let calls = calls.into_iter().map(|Call { at, caller, name, is_shared }| {
        let [at, ttl, wait] = [at, caller.ttl(), caller.wait(wait, deadline)].map(millis);
        let (stays, is_job) = (caller.stays(), caller.is_job());
        format!(r#"[{at},"{caller:?}",{stays},{is_job},{name},{is_shared},{ttl},{wait}]"#)
    });
    let calls = calls.collect::<Vec<_>>().join(",");
    let [deadline, end] = [deadline, end].map(millis);
    output(format!(
        r#"{{"nodes":{nodes},"calls":[{calls}],"deadline":{deadline},"end":{end},
            "stalls":{stalls:?},"isReference":{is_reference},"nodeTimeout":{node_timeout}}}"#
    ))
}

/// Sends the command in the buffer, whose arguments are separated by zero bytes. Outputs its
/// `Transit`.
#[unsafe(no_mangle)]
extern "C" fn transmit(node: usize, now: f64) -> usize {
    let command = BUFFER.take();
    let args: Vec<_> = command.split(|byte| *byte == 0).collect();
    let send = |network: &mut Network| network.send(duration(now), node, None, &args);
    let transit = NETWORK.with_borrow_mut(|network| network.as_mut().map(send));
    let Some(Transit { runs_at, replies_at, error, run_id }) = transit else { return 0 };

    let [runs_at, replies_at] = [runs_at, replies_at].map(millis);
    let error = error.unwrap_or_default();
    let run_id = run_id.unwrap_or(0);
    output(format!(
        r#"{{"runsAt":{runs_at},"repliesAt":{replies_at},"error":"{error}","runId":{run_id}}}"#
    ))
}

#[unsafe(no_mangle)]
extern "C" fn note_outcome(call: usize, decided_at: f64, is_ok: bool) {
    let outcome = Outcome { decided_at: duration(decided_at), is_ok };
    OUTCOMES.with_borrow_mut(|outcomes| outcomes[call] = outcome);
}

/// Outputs the verdict on the running plan.
#[unsafe(no_mangle)]
extern "C" fn judge_plan() -> usize {
    let verdict = SUITE.with_borrow_mut(|suite| Some(suite.as_mut()?.judge(&OUTCOMES.take())));
    output(format!("{:?}", verdict.unwrap_or_default()))
}

#[unsafe(no_mangle)]
extern "C" fn failures() -> usize {
    output(format!("{:?}", SUITE.take().map(|suite| suite.failures()).unwrap_or_default()))
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}

fn duration(millis: f64) -> Duration {
    Duration::from_secs_f64(millis / 1_000.0)
}
