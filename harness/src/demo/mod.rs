//! Redlatch's client on five in-memory nodes that fail, and a check that the lock never has two
//! holders.
//!
//! Clients compete for one lock for a few seconds, while one node after another fails. A recorder
//! checks each grant, and the demo ends by writing the run's timeline as a web page.

/// Like `println!`, but ignores a closed pipe.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        drop(writeln!(std::io::stdout(), $($words)*));
    }};
}

mod client;
mod recorder;

use std::fs;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::check::Invariant;
use crate::embedded::{Cluster, Node};
use crate::plan::{Direction, FaultKind, Keep, Target};
use crate::report::{Case, timeline_html};
use fastrand::Rng;
use redlatch::{Options, Redlatch};
use redlatch_core::Op;
use redlatch_node::internal::Command;
use redlatch_node::{Node as NodeData, Notify, Value, WallMillis};
use redlatch_simulator::internal::judge::Broken;
use tokio::time::sleep;

use recorder::Recorder;

const NODES: u8 = 5;
const CLIENTS: u8 = 4;
/// The resource that the clients lock.
const LOCK: &str = "nightly-report";
/// The ttl of the lock. It is short, so that many grants fit into a few seconds.
const TTL: Duration = Duration::from_millis(300);
const RUN_DURATION: Duration = Duration::from_secs(4);
/// The number of grants below which a run is inconclusive.
const MIN_GRANTS: usize = 10;
/// How long the fault of a node lasts.
const FAULT_MS: Range<u64> = 150..300;
/// The time between two faults. It is below the ttl, so the previous fault's node may still be
/// recovering.
const FAULT_GAP: Duration = TTL.checked_div(2).expect("not zero");
/// How long the final acquire waits. This leaves time for old keys to expire, and for restarted
/// nodes to vote again.
const RECOVERY_WAIT: Duration = TTL.saturating_mul(4);
/// The interval at which the keys on the nodes are recorded.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The upper bound for random seeds, which keeps them easy to type.
const RANDOM_SEEDS: u64 = 1_000_000;
/// The exit code if the demo could not run, or proved nothing.
const EXIT_UNKNOWN: u8 = 2;

const PAGE: &str = "target/redlatch-demo/timeline.html";
const HISTORY: &str = "target/redlatch-demo/history.jsonl";
const COMMAND: &str = "cargo run --profile quick -p redlatch-demo --";
const USAGE: &str = "\
Shows Redlatch at work: clients compete for a lock while nodes fail.

Usage: redlatch-demo [--broken] [SEED]

  --broken  Breaks the nodes: they give the lock to everyone, and the check has to notice
  SEED      A number that the faults are drawn from [default: another one each time]

Exit code: 0 if the lock never had two holders, 1 if it had, 2 if the demo could not run or proved nothing";

type Error = Box<dyn std::error::Error>;

struct Args {
    seed: u64,
    is_broken: bool,
}

/// Runs the demo with these command-line arguments, and prints what happens.
pub fn main(words: impl IntoIterator<Item = String>) -> ExitCode {
    let mut args = Args { seed: fastrand::u64(..RANDOM_SEEDS), is_broken: false };
    for word in words {
        match (word.as_str(), word.parse()) {
            ("--broken", _) => args.is_broken = true,
            // `--seed 7` means the same as `7`.
            ("--seed", _) => {}
            (_, Ok(seed)) => args.seed = seed,
            ("--help" | "-h", Err(_)) => {
                say!("{USAGE}");
                return ExitCode::SUCCESS;
            }
            (_, Err(_)) => {
                eprintln!("redlatch-demo: unknown argument {word:?}\n\n{USAGE}");
                return ExitCode::from(EXIT_UNKNOWN);
            }
        }
    }

    run(&args).unwrap_or_else(|error| {
        eprintln!("redlatch-demo: {error}");
        ExitCode::from(EXIT_UNKNOWN)
    })
}

/// Starts the nodes, runs the clients on them, and reports the result.
fn run(args: &Args) -> Result<ExitCode, Error> {
    say!(
        "{CLIENTS} clients compete for a lock on {NODES} in-memory nodes that fail. (seed {})\n",
        args.seed
    );

    let behaviour = if args.is_broken { give_to_everyone } else { NodeData::run };
    let cluster = Arc::new(Cluster::builder(NODES.into()).behaviour(behaviour).start()?);
    let recorder = Arc::new(Recorder::new(Arc::clone(&cluster)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run_workload(args.seed, &cluster, &recorder))?;

    let case = recorder.to_case(args);
    write_files(&case)?;
    let code = conclude(&case, &recorder);

    say!("\nSee what happened:   {PAGE}");
    if !args.is_broken {
        say!("See the check fail:  {COMMAND} --broken");
    }
    Ok(code)
}

fn write_files(case: &Case) -> Result<(), Error> {
    if let Some(folder) = std::path::Path::new(PAGE).parent() {
        fs::create_dir_all(folder)?;
    }

    fs::write(PAGE, timeline_html(case))
        .map_err(|error| format!("cannot write {PAGE}: {error}"))?;
    fs::write(HISTORY, case.history.to_json_lines())?;
    Ok(())
}

/// Prints the verdict, and returns its exit code.
fn conclude(case: &Case, recorder: &Recorder) -> ExitCode {
    if let Some(violation) = &case.violation {
        say!("\nVIOLATED  {violation}");
        return ExitCode::FAILURE;
    }
    // The recorder writes no summary for a run with fewer than `MIN_GRANTS` grants.
    let Some(summary) = &case.proven else {
        say!("\nToo little happened to prove anything. Is this machine busy?");
        return ExitCode::from(EXIT_UNKNOWN);
    };

    say!("\n{summary}");
    say!("{} late writes were rejected by their fencing tokens.", recorder.late_writes());
    ExitCode::SUCCESS
}

/// Lets clients compete while nodes fail, until the time is over or the lock has two holders.
async fn run_workload(
    seed: u64,
    cluster: &Arc<Cluster>,
    recorder: &Arc<Recorder>,
) -> Result<(), Error> {
    let clients = (0..CLIENTS).map(|_| build_client(cluster)).collect::<Result<Vec<_>, _>>()?;
    // Declare the nodes as new. An empty node otherwise looks as if it had lost its data, and the
    // restart guard would keep it from voting at first. The nodes store the declaration, so one
    // call serves all clients.
    clients[0].declare_fresh().await;

    let stop_at = Instant::now() + RUN_DURATION;
    let watcher = tokio::spawn(watch_nodes(Arc::clone(recorder)));
    let mut tasks = Vec::new();
    for (number, redlatch) in (0..CLIENTS).zip(&clients) {
        let rng = Rng::with_seed(seed.wrapping_add(number.into()));
        let compete = client::compete(number, redlatch.clone(), Arc::clone(recorder), rng, stop_at);
        tasks.push(tokio::spawn(compete));
    }

    fail_nodes(&mut Rng::with_seed(seed), cluster, recorder, stop_at).await?;
    for task in tasks {
        task.await?;
    }
    check_progress(&clients[0], recorder).await;

    watcher.abort();
    for client in clients {
        client.shutdown().await;
    }
    Ok(())
}

async fn watch_nodes(recorder: Arc<Recorder>) {
    loop {
        recorder.poll_nodes();
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that the lock is free, after all faults have ended and all clients have stopped.
async fn check_progress(redlatch: &Redlatch, recorder: &Recorder) {
    let was_violated = recorder.is_violated();
    let acquired = redlatch.acquire(LOCK, Options::new(TTL).wait(RECOVERY_WAIT)).await;

    if !was_violated && let Err(error) = acquired {
        let story = format!("the lock is free, but c0 cannot get it: {error}");
        recorder.record_violation(Broken { invariant: Invariant::Progress, story });
    }
}

fn build_client(cluster: &Cluster) -> Result<Redlatch, redlatch::Error> {
    let mut builder = Redlatch::builder().restart_guard(TTL).connect_timeout(TTL);
    for url in cluster.urls() {
        builder = builder.node(url);
    }
    builder.build()
}

/// Makes one node fail after another.
///
/// A node takes a while to recover: after a restart it does not vote until all locks that it may
/// have forgotten have expired, and after an outage it may still have the key of a released lock.
/// So at times two of five nodes are unavailable, which is the most that Redlatch tolerates.
async fn fail_nodes(
    rng: &mut Rng,
    cluster: &Cluster,
    recorder: &Recorder,
    stop_at: Instant,
) -> Result<(), Error> {
    let kinds = [
        FaultKind::Pause,
        FaultKind::Cut { direction: Direction::Both },
        FaultKind::Crash { keep: Keep::All },
        FaultKind::Crash { keep: Keep::Nothing },
    ];

    let mut index = 0;
    while Instant::now() < stop_at && !recorder.has_two_holders() {
        // Pick a random node other than the previous one.
        index = (index + rng.u8(1..NODES)) % NODES;
        let node = &cluster[usize::from(index)];
        let kind = kinds[rng.usize(..kinds.len())];

        let fault = recorder.begin_fault(Target::Node(index), kind);
        inject_fault(node, kind);
        sleep(Duration::from_millis(rng.u64(FAULT_MS))).await;

        heal_fault(node, kind)?;
        recorder.end_fault(fault);
        sleep(FAULT_GAP).await;
    }
    Ok(())
}

/// Begins a fault of one of the kinds that `fail_nodes` draws.
fn inject_fault(node: &Node, kind: FaultKind) {
    if matches!(kind, FaultKind::Pause) {
        node.hang();
    } else if matches!(kind, FaultKind::Cut { .. }) {
        node.deafen();
    } else if matches!(kind, FaultKind::Crash { .. }) {
        node.kill();
    }
}

fn heal_fault(node: &Node, kind: FaultKind) -> std::io::Result<()> {
    if let FaultKind::Crash { keep } = kind {
        return node.restart(keep);
    }

    node.resume();
    Ok(())
}

/// Emulates broken nodes, which forget the lock's holder and grant the lock to every client.
fn give_to_everyone(
    node: &mut NodeData,
    now: WallMillis,
    command: &Command<'_>,
    notify: Notify<'_>,
) -> Value {
    if let Command::Op { op: Op::Acquire { .. }, names, .. } = command {
        names.iter().for_each(|name| node.set_key(name, None));
    }
    node.run(now, command, notify)
}
