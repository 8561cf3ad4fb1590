//! Measures how a client recovers from a pause of its server, while calls keep arriving.
//!
//! The load is open-loop, because a fixed number of workers slows down with its server, and so
//! never builds a backlog. Each client has its default settings here, because the point is to
//! measure its retries.

use std::thread;
use std::time::{Duration, Instant};

use redlatch::Redlatch;
use redlatch_harness::live::node::{Backend, Processes};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::arena::query;
use crate::delay::NarrowLink;
use crate::report::table::Table;
use crate::run::{Launcher, Running};
use crate::subject::TTL;

pub(crate) const SUBJECTS: [&str; 4] = ["ours-fenced", "rslock", "npm", "node-redlock"];

/// Calls arrive for this long before the hang, and after it.
const CALM: Duration = Duration::from_secs(2);
const HANG: Duration = Duration::from_secs(3);
const PAUSE_AFTER: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(800);
const NARROW_BYTES_PER_SECOND: u32 = 2_000_000;
/// A call that takes longer has waited in a backlog.
const SLOW_SECONDS: f64 = 0.5;
/// The time allowed for background releases, before the keys are counted.
const SETTLE: Duration = Duration::from_secs(1);

/// The calls of a subject's process, each for a different lock.
#[derive(Serialize, Deserialize)]
pub(crate) struct Arrivals {
    subject: String,
    node: String,
    calls: u32,
    /// The time between two calls, in seconds.
    gap: f64,
}

/// The result of one call. Times are in seconds since the first call.
#[derive(Serialize, Deserialize)]
struct Call {
    began: f64,
    ended: f64,
    is_granted: bool,
}

#[derive(Clone, Copy)]
enum Fault {
    Hang { calls_per_second: u32 },
    PauseInBurst { calls: u32 },
}

/// Measures each subject in both faults, and returns a table.
pub(crate) fn report(subjects: &[String], rate: u32, burst: u32) -> Result<String, String> {
    let mut table = Table::new(&["client", "fault", "failed", "caught up after", "locks left"]);
    let faults = [
        ("hang", Fault::Hang { calls_per_second: rate }),
        ("burst", Fault::PauseInBurst { calls: burst }),
    ];

    for subject in subjects {
        for (name, fault) in faults {
            let [failed, caught_up, left] = measure(subject, fault)?;
            table.push(vec![subject.clone(), name.to_owned(), failed, caught_up, left]);
        }
    }
    Ok(table.to_string())
}

/// Returns the cells of one row.
fn measure(subject: &str, fault: Fault) -> Result<[String; 3], String> {
    let nodes = Processes::new().without_clocks().start(1).map_err(|error| error.to_string())?;
    let node = nodes.first().ok_or("no server has started")?;
    let link = NarrowLink::start(node.addr(), NARROW_BYTES_PER_SECOND);
    let link = link.map_err(|error| error.to_string())?;

    let (url, calls, gap) = match fault {
        Fault::Hang { calls_per_second: rate } => {
            let seconds = (CALM + HANG + CALM).as_secs() as u32;
            (node.url(), seconds * rate, 1.0 / f64::from(rate))
        }
        Fault::PauseInBurst { calls } => (format!("redis://{}", link.address), calls, 0.0),
    };
    let arrivals = Arrivals { subject: subject.to_owned(), node: url, calls, gap };
    let process = Running::start(&Launcher::of_recovery(subject)?, &arrivals)?;
    let _ready: String = process.read(Duration::ZERO)?;

    let began = Instant::now();
    match fault {
        Fault::Hang { .. } => {
            thread::sleep(CALM);
            node.pause().map_err(|error| error.to_string())?;
            thread::sleep(HANG);
            node.resume().map_err(|error| error.to_string())?;
        }
        Fault::PauseInBurst { .. } => {
            thread::sleep(PAUSE_AFTER);
            link.pause(PAUSE);
        }
    }
    let back_at = began.elapsed().as_secs_f64();

    let calls: Vec<Call> = process.read(Duration::ZERO)?;
    thread::sleep(SETTLE);
    let left: Vec<String> = query(node, &["KEYS", "bench:*"])?;

    let failed = calls.iter().filter(|call| !call.is_granted).count();
    let hit =
        calls.iter().filter(|call| !call.is_granted || call.ended - call.began > SLOW_SECONDS);
    let caught_up = hit.map(|call| call.ended - back_at).fold(0.0, f64::max);
    Ok([
        format!("{failed} of {}", calls.len()),
        format!("{caught_up:.1} s"),
        left.len().to_string(),
    ])
}

/// Runs the process of a subject in Rust. `programs/recovery.cjs` is its counterpart.
pub(crate) async fn run_subject(arrivals: &Arrivals) -> Result<(), String> {
    if arrivals.subject == "rslock" {
        let manager = rslock::LockManager::new(vec![arrivals.node.clone()]);
        let lock = |name: String| {
            let manager = manager.clone();
            async move {
                let Ok(lock) = manager.lock(&*name, TTL).await else { return false };
                lock.release().await;
                true
            }
        };
        return make_calls(arrivals, lock).await;
    }

    let redlatch = Redlatch::new([&arrivals.node]).map_err(|error| error.to_string())?;
    let lock = |name: String| {
        let redlatch = redlatch.clone();
        async move { redlatch.using(name, TTL, async |_| ()).await.is_ok() }
    };
    make_calls(arrivals, lock).await
}

async fn make_calls<F>(arrivals: &Arrivals, lock: impl Fn(String) -> F) -> Result<(), String>
where
    F: Future<Output = bool> + Send + 'static,
{
    lock("bench:first".to_owned()).await;
    println!("\"ready\"");

    let start = Instant::now();
    let mut calls = JoinSet::new();
    for number in 0..arrivals.calls {
        let began = f64::from(number) * arrivals.gap;
        let due = start + Duration::from_secs_f64(began);
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }

        let call = lock(format!("bench:{number}"));
        calls.spawn(async move {
            let is_granted = call.await;
            Call { began, ended: start.elapsed().as_secs_f64(), is_granted }
        });
    }

    let calls =
        serde_json::to_string(&calls.join_all().await).map_err(|error| error.to_string())?;
    println!("{calls}");
    // The client may still release locks, until the benchmark ends this process.
    drop(tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await);
    Ok(())
}
