//! Runs all clients in one child process, where leaks can be measured and locks checked
//! immediately.
//!
//! This is the child's side of the stress test. The parent injects the faults, and controls the
//! child through standard input, as `protocol` describes.

mod worker;

use std::io::{self, BufRead, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redlatch::{Options, Redlatch};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::worker::Worker;
use super::judge::{Findings, Judge};
use super::protocol::{GO, Init, Line, Report, STOP};
use super::{Counts, StressBug, heap, witness};

/// How long an operation may take, beyond the ttl, before it is reported as hung.
///
/// This allows for 200 clients on a busy machine, and for pauses of several seconds.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between progress reports.
const REPORT_EVERY: Duration = Duration::from_millis(200);
/// How long tasks may take to end after shutdown before they count as leaked.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval for polling the number of live tasks.
const COUNT_TASKS_EVERY: Duration = Duration::from_millis(5);

/// How long `check_locks_are_free` waits for a lock, in ttls. It needs several, because old keys
/// have to expire, and a node that has just lost its data does not vote for one ttl.
const FINAL_WAIT_TTLS: u32 = 3;
/// The client number that `check_locks_are_free` uses. It is odd, because `StressBug::Exclusion`
/// gives even clients a different key prefix, and the check needs the real keys.
const FINAL_CLIENT: usize = 1;

/// Runs the clients as instructed on standard input, until it is closed.
///
/// # Errors
/// If stdout is closed, or the input is invalid.
pub(crate) fn run() -> io::Result<()> {
    let mut init_line = String::new();
    io::stdin().lock().read_line(&mut init_line)?;
    let init: Init = serde_json::from_str(&init_line)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run_clients(init))
}

/// Sends a message to the parent, as a line of JSON.
fn send(line: &Line) -> io::Result<()> {
    let mut out = io::stdout().lock();
    serde_json::to_writer(&mut out, line)?;
    out.write_all(b"\n")?;
    out.flush()
}

/// Returns the lines of stdin. A thread reads them, because a runtime cannot wait for stdin.
fn spawn_stdin_reader() -> mpsc::UnboundedReceiver<String> {
    let (sender, instructions) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    instructions
}

/// Waits for `GO`, runs the workers until `STOP`, makes the final checks, and sends the report.
async fn run_clients(init: Init) -> io::Result<()> {
    let mut instructions = spawn_stdin_reader();
    send(&Line::Ready)?;
    expect_instruction(instructions.recv().await, GO)?;

    let shared = Arc::new(Shared::new(init));
    work_until_stopped(&shared, &mut instructions).await?;

    shared.check_locks_are_free().await;
    if shared.is_planted(StressBug::Key) {
        shared.plant_leaked_key().await;
    }

    let Findings { kept: findings, total: found } = shared.judge.findings();
    let tasks = count_leaked_tasks().await;
    send(&Line::Report(Report { counts: shared.snapshot(), findings, found, tasks }))?;

    // Stay alive while the parent checks for leaks. It closes stdin when it is done.
    while instructions.recv().await.is_some() {}
    Ok(())
}

/// Runs the workers and reports their progress. On `STOP`, waits until they have ended.
async fn work_until_stopped(
    shared: &Arc<Shared>,
    instructions: &mut mpsc::UnboundedReceiver<String>,
) -> io::Result<()> {
    let (stop, is_stopped) = watch::channel(false);
    let mut workers = JoinSet::new();
    for client in 0..usize::from(shared.init.clients) {
        workers.spawn(Worker::new(client, shared, &is_stopped).run());
    }

    let node_watcher = tokio::spawn(watch_nodes(Arc::clone(shared)));

    loop {
        tokio::select! {
            instruction = instructions.recv() => break expect_instruction(instruction, STOP)?,
            () = sleep(REPORT_EVERY) => send(&Line::Counts(shared.snapshot()))?,
        }
    }

    stop.send_replace(true);
    while let Some(joined) = workers.join_next().await {
        if let Err(error) = joined {
            shared.judge.add_finding("panic", error.to_string());
        }
    }
    // Abort the watcher and wait until it is gone, so that the leak checks find neither its task
    // nor its connections.
    node_watcher.abort();
    drop(node_watcher.await);
    Ok(())
}

/// Keeps checking that the nodes store the locks that clients hold, and counts these checks.
async fn watch_nodes(shared: Arc<Shared>) {
    let Init { nodes, resources, .. } = &shared.init;
    let count_check = || shared.counts().looks += 1;
    witness::watch(&shared.judge, nodes, resources, count_check).await;
}

/// Fails unless the parent has sent `expected`. `None` means that it has closed stdin.
fn expect_instruction(instruction: Option<String>, expected: &str) -> io::Result<()> {
    match instruction {
        Some(instruction) if instruction == expected => Ok(()),
        Some(_) => Err(io::Error::other("unknown step")),
        None => Err(io::Error::other("stdin was closed")),
    }
}

/// Returns the number of leaked tasks, after giving tasks up to `TASK_EXIT_TIMEOUT` to end.
async fn count_leaked_tasks() -> usize {
    let metrics = tokio::runtime::Handle::current().metrics();
    let deadline = Instant::now() + TASK_EXIT_TIMEOUT;
    while metrics.num_alive_tasks() > 0 && Instant::now() < deadline {
        sleep(COUNT_TASKS_EVERY).await;
    }
    metrics.num_alive_tasks()
}

/// State that all workers share.
struct Shared {
    init: Init,
    judge: Judge,
    counts: Mutex<Counts>,
}

impl Shared {
    fn new(init: Init) -> Self {
        Self { judge: Judge::new(init.resources.len()), init, counts: Mutex::default() }
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy of the counters, with the current size of the heap.
    fn snapshot(&self) -> Counts {
        Counts { heap: heap::in_use(), ..*self.counts() }
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(self.init.ttl_ms)
    }

    /// Returns `true` if this run has the deliberate bug `plant`, to show that the test detects it.
    fn is_planted(&self, plant: StressBug) -> bool {
        self.init.plant == Some(plant)
    }

    /// Creates a client. Its number selects the proxies through which it reaches the nodes.
    ///
    /// On failure, records a finding and returns `None`.
    fn connect(&self, client: usize) -> Option<Redlatch> {
        let urls = &self.init.proxy_sets[client % self.init.proxy_sets.len()];
        let mut builder = urls.iter().fold(Redlatch::builder(), |builder, url| builder.node(url));
        if self.is_planted(StressBug::Exclusion) && client.is_multiple_of(2) {
            // Give the even clients different keys, so that they can hold a lock at the same time
            // as an odd client.
            builder = builder.key_prefix("apart:");
        }

        // Enable the restart guard, because some faults erase a node's data. The guard keeps such a
        // node from voting until the locks that it has lost have expired.
        match builder.restart_guard(self.ttl()).build() {
            Ok(redlatch) => Some(redlatch),
            Err(error) => {
                self.judge.add_finding("client", format!("c{client} cannot be created: {error}"));
                None
            }
        }
    }

    /// Plants `StressBug::Key`: sets a lock key that never expires.
    async fn plant_leaked_key(&self) {
        let Some(url) = self.init.nodes.first() else { return };
        // A lock's key is the name of its resource.
        let Some(key) = self.init.resources.first() else { return };

        let Ok(client) = redis::Client::open(url.as_str()) else { return };
        if let Ok(mut connection) = client.get_multiplexed_async_connection().await {
            let set = redis::cmd("SET").arg(key).arg("for ever").to_owned();
            drop(set.exec_async(&mut connection).await);
        }
    }

    /// Checks that each lock can be acquired, after all faults and workers have ended.
    async fn check_locks_are_free(&self) {
        let Some(redlatch) = self.connect(FINAL_CLIENT) else { return };
        for (index, resource) in self.init.resources.iter().enumerate() {
            let options = Options::new(self.ttl()).wait(self.ttl() * FINAL_WAIT_TTLS);
            match timeout(HANG_TIMEOUT, redlatch.acquire(resource, options)).await {
                Ok(Ok(guard)) => drop(guard.release().await),
                Ok(Err(error)) => {
                    let message = format!("r{index} cannot be acquired: {error}");
                    self.judge.add_finding("progress", message);
                }
                Err(_) => {
                    self.judge.add_finding("termination", format!("acquiring r{index} hangs"));
                }
            }
        }
        redlatch.shutdown().await;
    }
}
