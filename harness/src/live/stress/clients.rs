//! The clients: all in one process, so that what is left of them can be seen, and judged as they
//! go.
//!
//! The process that starts this one says on its standard input what to do, a line for each step,
//! and reads JSON lines from its standard output.

use std::io::{self, BufRead, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use redlatch::{Error, Guard, Options, Redlatch};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::judge::Judge;
use super::{Counts, Finding, StressBug, heap, witness};

/// How long anything may take beyond a ttl, with two hundred clients on a machine that
/// does other things as well, and that stood still for some seconds.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long a node may take to answer.
const NODE_TIMEOUT: Duration = Duration::from_millis(300);
/// The interval between progress reports.
const TELL_EVERY: Duration = Duration::from_millis(200);
/// How long a task that has nothing more to do may take to end.
const MAX_ENDED: Duration = Duration::from_secs(5);
/// The size of the state of a lock.
const STATE_BYTES: usize = 512;

/// The first message to the process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Init {
    /// For each way, the URL of each node.
    pub(super) ways: Vec<Vec<String>>,
    /// The URL that leads straight to each node.
    pub(super) nodes: Vec<String>,
    pub(super) clients: u16,
    pub(super) resources: Vec<String>,
    pub(super) ttl_ms: u64,
    pub(super) seed: u64,
    pub(super) plant: Option<StressBug>,
}

/// Its final report.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) counts: Counts,
    /// The first findings, and how many there are in all.
    pub(super) findings: Vec<Finding>,
    pub(super) found: u64,
    /// Tasks of the process itself that have not ended.
    pub(super) tasks: usize,
}

/// A line of its output.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Line {
    Ready,
    Counts(Counts),
    Report(Report),
}

/// The steps after the first line.
pub(super) const GO: &str = "go";
pub(super) const STOP: &str = "stop";

/// Does what its standard input says, until that ends.
///
/// # Errors
/// If stdout is closed, or the input is invalid.
pub fn run() -> io::Result<()> {
    let mut first = String::new();
    io::stdin().lock().read_line(&mut first)?;
    let init: Init = serde_json::from_str(&first)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(play(init))
}

fn tell(line: &Line) -> io::Result<()> {
    let mut out = io::stdout().lock();
    serde_json::to_writer(&mut out, line)?;
    out.write_all(b"\n")?;
    out.flush()
}

/// A thread reads: the standard input of a process cannot be waited for by a runtime without one.
fn steps() -> mpsc::UnboundedReceiver<String> {
    let (step, steps) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if step.send(line).is_err() {
                break;
            }
        }
    });
    steps
}

async fn play(init: Init) -> io::Result<()> {
    let mut steps = steps();
    tell(&Line::Ready)?;
    let gone = || io::Error::other("stdin was closed");
    if steps.recv().await.ok_or_else(gone)? != GO {
        return Err(io::Error::other("unknown step"));
    }
    let shared = Arc::new(Shared::new(init));
    let (stop, is_stopped) = watch::channel(false);
    let mut workers = JoinSet::new();
    for client in 0..usize::from(shared.init.clients) {
        workers.spawn(Worker::new(client, &shared, &is_stopped).run());
    }
    let watched = Arc::clone(&shared);
    let witness = tokio::spawn(async move {
        let Shared { init, judge, .. } = &*watched;
        witness::watch(judge, &init.nodes, &init.resources, || watched.counts().looks += 1).await;
    });
    loop {
        tokio::select! {
            step = steps.recv() => match step.ok_or_else(gone)?.as_str() {
                STOP => break,
                _ => return Err(io::Error::other("unknown step")),
            },
            () = sleep(TELL_EVERY) => tell(&Line::Counts(shared.snapshot()))?,
        }
    }
    stop.send_replace(true);
    while let Some(worker) = workers.join_next().await {
        if let Err(error) = worker {
            shared.judge.found("panic", error.to_string());
        }
    }
    witness.abort();
    drop(witness.await);
    shared.demand().await;
    if shared.is_planted(StressBug::Key) {
        shared.leave_a_key().await;
    }
    let (findings, found) = shared.judge.findings();
    let tasks = tasks_left().await;
    tell(&Line::Report(Report { counts: shared.snapshot(), findings, found, tasks }))?;
    // The caller looks at what is left, and then closes this.
    while steps.recv().await.is_some() {}
    Ok(())
}

/// How many tasks there are beside this one, when those of connections that were dropped have had
/// the time to end.
async fn tasks_left() -> usize {
    let metrics = tokio::runtime::Handle::current().metrics();
    let due = Instant::now() + MAX_ENDED;
    while metrics.num_alive_tasks() > 0 && Instant::now() < due {
        sleep(Duration::from_millis(5)).await;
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

    fn snapshot(&self) -> Counts {
        Counts { heap: heap::in_use(), ..*self.counts() }
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(self.init.ttl_ms)
    }

    fn is_planted(&self, plant: StressBug) -> bool {
        self.init.plant == Some(plant)
    }

    /// A client by one of the ways.
    fn connect(&self, client: usize) -> Option<Redlatch> {
        let urls = &self.init.ways[client % self.init.ways.len()];
        let builder = urls.iter().fold(Redlatch::builder(), |builder, url| builder.node(url));
        let builder = match self.is_planted(StressBug::Exclusion) && client.is_multiple_of(2) {
            true => builder.key_prefix("apart:"),
            false => builder,
        };
        match builder.restart_guard(self.ttl()).build() {
            Ok(redlatch) => Some(redlatch),
            Err(error) => {
                self.judge.found("client", format!("c{client} cannot be created: {error}"));
                None
            }
        }
    }

    async fn leave_a_key(&self) {
        let (Some(url), Some(name)) = (self.init.nodes.first(), self.init.resources.first()) else {
            return;
        };
        let Ok(client) = redis::Client::open(url.as_str()) else { return };
        if let Ok(mut connection) = client.get_multiplexed_async_connection().await {
            let set = redis::cmd("SET").arg(name).arg("for ever").to_owned();
            drop(set.exec_async(&mut connection).await);
        }
    }

    /// All is well again and nobody works: each lock can be had.
    async fn demand(&self) {
        let Some(redlatch) = self.connect(1) else { return };
        for (place, resource) in self.init.resources.iter().enumerate() {
            let options = Options::new(self.ttl()).wait(self.ttl() * 3);
            match timeout(PATIENCE, redlatch.acquire(resource, options)).await {
                Ok(Ok(guard)) => drop(guard.release().await),
                Ok(Err(error)) => {
                    self.judge.found("progress", format!("r{place} cannot be acquired: {error}"));
                }
                Err(_) => self.judge.found("termination", format!("acquiring r{place} hangs")),
            }
        }
        redlatch.shutdown().await;
    }
}

/// One client at work.
struct Worker {
    client: usize,
    shared: Arc<Shared>,
    is_stopped: watch::Receiver<bool>,
    rng: Rng,
}

impl Worker {
    fn new(client: usize, shared: &Arc<Shared>, is_stopped: &watch::Receiver<bool>) -> Self {
        let rng = Rng::with_seed(shared.init.seed.wrapping_mul(31).wrapping_add(client as u64));
        Self { client, shared: Arc::clone(shared), is_stopped: is_stopped.clone(), rng }
    }

    async fn run(mut self) {
        if self.shared.is_planted(StressBug::Task) {
            tokio::spawn(std::future::pending::<()>());
        }
        let Some(mut redlatch) = self.shared.connect(self.client) else { return };
        if self.shared.is_planted(StressBug::Client) && self.client == 0 {
            std::mem::forget(redlatch.clone());
        }
        // Not all at once.
        let mut rest = Duration::from_millis(self.rng.u64(..3_000));
        loop {
            if timeout(rest, self.is_stopped.wait_for(|stopped| *stopped)).await.is_ok() {
                break;
            }
            self.turn(&redlatch).await;
            if self.rng.u16(..1_000) < 4 {
                self.shared.counts().replaced += 1;
                // Its guards are gone; whatever it still has to clean up it does without its owner.
                if self.rng.bool() {
                    redlatch.shutdown().await;
                }
                let Some(another) = self.shared.connect(self.client) else { return };
                redlatch = another;
            }
            rest = Duration::from_millis(self.rng.u64(100..900));
        }
        redlatch.shutdown().await;
    }

    /// Asks for one lock, works under it, and gives it up, in one of many ways.
    async fn turn(&mut self, redlatch: &Redlatch) {
        let shared = Arc::clone(&self.shared);
        let place = self.rng.usize(..shared.init.resources.len());
        let resource = &*shared.init.resources[place];
        let wait = Duration::from_millis(self.rng.u64(..1_500));
        let mut options = Options::new(shared.ttl()).node_timeout(NODE_TIMEOUT).wait(wait);
        let is_renewed = self.rng.u8(..100) < 5;
        if is_renewed {
            options = options.renew_up_to(shared.ttl() * 3);
        }
        shared.counts().acquires += 1;
        if shared.is_planted(StressBug::Memory) {
            std::mem::forget(std::hint::black_box(vec![1_u8; STATE_BYTES]));
        }
        shared.judge.ask(place, self.client);
        let asking = redlatch.acquire(resource, options.clone());
        let granted = if self.rng.u8(..100) < 5 {
            // The caller goes away.
            let granted = timeout(Duration::from_millis(self.rng.u64(..30)), asking).await.ok();
            shared.counts().dropped += u64::from(granted.is_none());
            granted
        } else {
            self.in_time("acquire", place, asking).await
        };
        let Some(granted) = granted else { return shared.judge.reject(place, self.client) };
        let guard = match granted {
            Ok(guard) => guard,
            Err(error) => {
                shared.judge.reject(place, self.client);
                match matches!(error, Error::Contended { .. }) {
                    true => shared.counts().contended += 1,
                    false => shared.counts().unavailable += 1,
                }
                return;
            }
        };
        shared.counts().grants += 1;
        let fence = guard.fence();
        shared.judge.grant(place, self.client, &guard);
        let read = shared.judge.read(place, self.client, fence);
        let held = self.hold(redlatch, guard, place, &options, is_renewed).await;
        if let (Some(read), true) = (read, held.writes) {
            match shared.judge.write(place, self.client, fence, read) {
                true => shared.counts().writes += 1,
                false => shared.counts().rejected_writes += 1,
            }
        }
        shared.judge.give_up(place, self.client);
        // The others are dropped, and released in the background.
        if let Some(guard) = held.guard.filter(|_| self.rng.u8(..100) >= 10) {
            self.in_time("release", place, guard.release()).await;
        }
    }

    /// Holds the lock for a while, or until it is lost.
    async fn hold(
        &mut self,
        redlatch: &Redlatch,
        guard: Guard,
        place: usize,
        options: &Options,
        is_renewed: bool,
    ) -> Held {
        let shared = Arc::clone(&self.shared);
        let ttl = shared.ttl();
        let short = Duration::from_millis(self.rng.u64(2..60));
        match self.rng.u8(..100) {
            _ if is_renewed => {
                let lost = timeout(ttl + short, guard.lost()).await;
                self.still_held(guard, lost.is_ok()).await
            }
            // It works for longer than its lease.
            ..=2 => match self.in_time("wait for the loss", place, guard.lost()).await {
                Some(_) => self.still_held(guard, true).await,
                None => Held { guard: None, writes: false },
            },
            3..=17 => {
                let lost = timeout(short, guard.lost()).await;
                if let Some(Ok(())) = self.in_time("extension", place, guard.extend()).await {
                    shared.counts().extensions += 1;
                }
                self.still_held(guard, lost.is_ok()).await
            }
            18..=19 => {
                // While it is on its way nobody relies on it.
                shared.judge.give_up(place, self.client);
                let Ok(parts) = guard.into_parts() else {
                    return Held { guard: None, writes: false };
                };
                let Ok(guard) = redlatch.adopt(&parts, options) else {
                    return Held { guard: None, writes: false };
                };
                shared.counts().handovers += 1;
                Held { writes: guard.is_valid(), guard: Some(guard) }
            }
            _ => {
                let lost = timeout(short, guard.lost()).await;
                self.still_held(guard, lost.is_ok()).await
            }
        }
    }

    /// After some work. Some write without a look at the lease, which is what fences are for.
    async fn still_held(&mut self, guard: Guard, is_lost: bool) -> Held {
        if is_lost {
            self.shared.counts().losses += 1;
            if guard.is_valid() {
                let story =
                    format!("c{} was notified of a loss, but its lock is still valid", self.client);
                self.shared.judge.found("api", story);
            }
            // Somebody else has time to come first.
            sleep(Duration::from_millis(self.rng.u64(..40))).await;
            return Held { guard: Some(guard), writes: true };
        }
        Held { writes: guard.is_valid(), guard: Some(guard) }
    }

    /// Waits for an operation, and reports it if it hangs.
    async fn in_time<T>(
        &self,
        name: &str,
        place: usize,
        operation: impl IntoFuture<Output = T>,
    ) -> Option<T> {
        let result = timeout(self.shared.ttl() + PATIENCE, operation).await.ok();
        if result.is_none() {
            let story = format!("c{}'s {name} of r{place} hangs", self.client);
            self.shared.judge.found("termination", story);
        }
        result
    }
}

/// The result of a hold.
struct Held {
    guard: Option<Guard>,
    /// Whether it writes what it has worked for.
    writes: bool,
}
