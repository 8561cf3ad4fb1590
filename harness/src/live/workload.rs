//! The workload of the clients: contend for a few resources, work under the lock, give it up.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::adapter::{Adapter, AdapterError, Answer, Grant, Handle};
use super::judge::LOSS_LATE;
use super::plan::{Cue, Fault, First, Plan};
use super::record::{Acquire, Demand, End, Extension, Hold, Recorder, client_of, nanos, small};
use crate::history::{Process, TokenName, What};
use crate::judge::{Access, Resource};
use crate::plan::FaultKind;

/// How much longer than it has to an operation may take before it is said to hang: clients retry,
/// and some bound that by a number of tries.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// How long the slow client waits for faults that are to meet it.
const MAX_CUE: Duration = Duration::from_secs(3);
/// How long a client that holds beyond its lease goes on.
const BEYOND: Duration = Duration::from_millis(60);
/// Of how many hundredths of its lease the slow client makes use.
const SLOW_PERCENT: u32 = 85;

/// How faults that have to meet a client at one point come to know of it.
#[derive(Debug)]
pub(super) struct Cues {
    /// The calm beginning is over.
    is_armed: AtomicBool,
    /// How many faults wait for client 0 to ask.
    asking_faults: usize,
    /// Whether some wait for it to be granted what it asked for.
    waits_for_grant: bool,
    /// How many other clients still use the first resource, or wait for it.
    others: watch::Sender<usize>,
    begun: watch::Sender<usize>,
    asking: watch::Sender<bool>,
    granted: watch::Sender<bool>,
    /// Client 0 has had its answer; others may take its resource again.
    is_over: AtomicBool,
    is_stopped: AtomicBool,
    /// How many clients have had a lock.
    warm: AtomicUsize,
}

impl Cues {
    pub(super) fn new(plan: &Plan) -> Self {
        let wait_for = |cue| plan.faults.iter().filter(move |fault| fault.when == cue).count();
        // A program that occupies the key waits for it too.
        let is_occupied = |fault: &Fault| fault.kind == FaultKind::OccupyKey;
        Self {
            asking_faults: wait_for(Cue::Asking),
            waits_for_grant: wait_for(Cue::Granted) > 0 || plan.faults.iter().any(is_occupied),
            is_armed: AtomicBool::new(false),
            asking: watch::Sender::new(false),
            granted: watch::Sender::new(false),
            is_over: AtomicBool::new(false),
            ..Self::given()
        }
    }

    /// All given: nobody waits for anything.
    pub(super) fn given() -> Self {
        Self {
            is_armed: AtomicBool::new(true),
            asking_faults: 0,
            waits_for_grant: false,
            others: watch::Sender::new(0),
            begun: watch::Sender::new(0),
            asking: watch::Sender::new(true),
            granted: watch::Sender::new(true),
            is_over: AtomicBool::new(true),
            is_stopped: AtomicBool::new(false),
            warm: AtomicUsize::new(0),
        }
    }

    pub(super) fn arm(&self) {
        self.is_armed.store(true, Ordering::Relaxed);
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn warm(&self) -> usize {
        self.warm.load(Ordering::Relaxed)
    }

    /// Waits until client 0 is about to ask; false if it never is.
    pub(super) async fn asked(&self) -> bool {
        let mut asking = self.asking.subscribe();
        timeout(MAX_CUE, asking.wait_for(|asking| *asking)).await.is_ok()
    }

    /// A fault that waited for that has begun.
    pub(super) fn begin(&self) {
        self.begun.send_modify(|begun| *begun += 1);
    }

    /// Waits until client 0 was granted what it asked for then; false if it never was.
    pub(super) async fn granted(&self) -> bool {
        let mut granted = self.granted.subscribe();
        timeout(MAX_CUE * 2, granted.wait_for(|granted| *granted)).await.is_ok()
    }

    /// Whether client 0 is to have the first resource for itself, to meet its faults there.
    fn is_reserved(&self) -> bool {
        self.is_armed.load(Ordering::Relaxed) && !self.is_over.load(Ordering::Relaxed)
    }

    /// Client 0 is about to ask: it lets the faults begin first that wait for that. Whether they
    /// meet it this time.
    async fn about_to_ask(&self) -> bool {
        if !self.is_reserved() {
            return false;
        }
        let mut others = self.others.subscribe();
        // A client that hangs shows that elsewhere.
        drop(timeout(MAX_CUE, others.wait_for(|others| *others == 0)).await);
        self.asking.send_replace(true);
        let mut begun = self.begun.subscribe();
        // A fault that does not come shows nothing, which its record tells.
        drop(timeout(MAX_CUE, begun.wait_for(|begun| *begun >= self.asking_faults)).await);
        true
    }

    /// Client 0 has had its answer.
    fn answered(&self, is_granted: bool) {
        if is_granted {
            self.granted.send_replace(true);
        } else if self.waits_for_grant {
            // It asks again.
            return;
        }
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// The effect of a fault on a client.
#[derive(Debug)]
pub(super) enum Order {
    /// Pauses it until it is resumed. The answer tells whether it held a lock.
    Pause(oneshot::Sender<bool>),
    /// Lets it go on.
    Resume(oneshot::Sender<()>),
    /// Kills it. The answer tells whether it held a lock.
    Kill(oneshot::Sender<bool>),
}

/// State that all clients of a run share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) plan: Arc<Plan>,
    pub(super) cues: Arc<Cues>,
    pub(super) recorder: Arc<Recorder>,
    /// The resources that the locks protect, with their names.
    pub(super) resources: Vec<(String, Mutex<Resource>)>,
}

/// A client at work.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) client: usize,
    adapter: Adapter,
    shared: Arc<Shared>,
    orders: mpsc::Receiver<Order>,
    can_extend: bool,
    rng: Rng,
    pub(super) acquires: Vec<Acquire>,
    pub(super) pauses: Vec<Range<Duration>>,
    is_killed: bool,
    /// Why it does not work any more: it hangs, or it died without being killed.
    pub(super) broken: Option<String>,
    is_warm: bool,
    /// The operations that failed: when, which, and why.
    errors: Vec<(Duration, &'static str, String)>,
}

/// The worker does not go on.
#[derive(Debug)]
struct Over;

impl Worker {
    pub(super) fn new(
        client: usize,
        adapter: Adapter,
        shared: Arc<Shared>,
        orders: mpsc::Receiver<Order>,
        can_extend: bool,
    ) -> Self {
        let seed = shared.plan.seed.wrapping_mul(31).wrapping_add(client as u64 + 1);
        Self {
            client,
            adapter,
            shared,
            orders,
            can_extend,
            rng: Rng::with_seed(seed),
            acquires: Vec::new(),
            pauses: Vec::new(),
            is_killed: false,
            broken: None,
            is_warm: false,
            errors: Vec::new(),
        }
    }

    /// Works until it is told to stop, or its process is gone.
    pub(super) async fn run(mut self) -> Self {
        while !self.shared.cues.is_stopped.load(Ordering::Relaxed) {
            if self.turn().await.is_err() {
                break;
            }
            let rest = self.draw(self.shared.plan.work.rest_ms);
            if self.rest(Instant::now() + rest, None).await.is_err() {
                break;
            }
        }
        // So that nothing waits for it in vain.
        if self.is_first() {
            self.shared.cues.is_over.store(true, Ordering::Relaxed);
        }
        // Drops waiting orders, too: no fault may wait for a client that has ended.
        self.orders = mpsc::channel(1).1;
        self
    }

    /// Whether it can still be asked for something.
    pub(super) const fn is_well(&self) -> bool {
        !self.is_killed && self.broken.is_none()
    }

    /// Tells of its latest operation that had failed by then.
    pub(super) fn last_error(&self, by: Duration) -> Option<String> {
        let (at, operation, text) = self.errors.iter().rfind(|(at, ..)| *at <= by)?;
        Some(format!("c{}'s {operation} failed at {} ms: \"{text}\"", self.client, at.as_millis()))
    }

    /// Quotes the last line of its standard error.
    pub(super) fn last_stderr(&self) -> Option<String> {
        let line: String = self.adapter.errors().trim().lines().last()?.chars().take(300).collect();
        Some(format!("c{}'s stderr ends with \"{line}\"", self.client))
    }

    /// Client 0, where it works differently.
    fn is_first(&self) -> bool {
        self.client == 0 && self.shared.plan.work.first != First::Alike
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(self.shared.plan.shape.ttl_ms.into())
    }

    /// Returns how long this time on the client's clock takes.
    fn true_time(&self, time: Duration) -> Duration {
        match self.shared.plan.client_rate(self.client) {
            0 => time,
            ppm => time.mul_f64(1e6 / (1e6 + f64::from(ppm.max(-900_000)))),
        }
    }

    fn draw(&mut self, (least, most): (u32, u32)) -> Duration {
        Duration::from_millis(self.rng.u32(least..=most.max(least)).into())
    }

    fn now(&self) -> Duration {
        self.shared.recorder.now()
    }

    fn since(&self, at: Instant) -> Duration {
        self.shared.recorder.since(at)
    }

    fn note(&self, at: Duration, what: What) {
        self.shared.recorder.note(at, client_of(self.client), what);
    }

    /// The token of the last acquire, as histories name it.
    fn token(&self) -> TokenName {
        let acquire = self.acquires.last().map_or(0, |last| last.number);
        TokenName { client: small(self.client), acquire, attempt: 1 }
    }

    async fn turn(&mut self) -> Result<(), Over> {
        let (cues, count) = (Arc::clone(&self.shared.cues), self.shared.resources.len());
        let is_reserved = cues.is_reserved() && self.shared.plan.work.first != First::Alike;
        let resource = match self.is_first() {
            true => 0,
            false if is_reserved => {
                1.min(count - 1) + self.rng.usize(..count.saturating_sub(1).max(1))
            }
            false => self.rng.usize(..count),
        };
        if self.is_first() || resource != 0 {
            return self.work_on(resource).await;
        }
        cues.others.send_modify(|others| *others += 1);
        let flow = self.work_on(resource).await;
        cues.others.send_modify(|others| *others -= 1);
        flow
    }

    /// Acquires the lock of a resource, works under it, and releases it.
    async fn work_on(&mut self, resource: usize) -> Result<(), Over> {
        let cues = Arc::clone(&self.shared.cues);
        let is_cued = self.is_first() && cues.about_to_ask().await;
        let wait = Duration::from_millis(self.shared.plan.shape.wait_ms.into());
        let granted = self.acquire(resource, wait).await;
        if is_cued {
            cues.answered(matches!(granted, Ok(Some(_))));
        }
        let Some((handle, mut hold)) = granted? else { return Ok(()) };
        if !self.is_warm {
            self.is_warm = true;
            cues.warm.fetch_add(1, Ordering::Relaxed);
        }
        let flow = self.hold(resource, &handle, &mut hold, is_cued).await;
        self.keep(hold);
        flow
    }

    /// Puts what became of the last lock into its acquire.
    fn keep(&mut self, hold: Hold) {
        if let Some(last) = self.acquires.last_mut() {
            last.end = End::Granted(hold);
        }
    }

    /// Asks for a lock once.
    async fn acquire(
        &mut self,
        resource: usize,
        wait: Duration,
    ) -> Result<Option<(Handle, Hold)>, Over> {
        let (ttl, asked) = (self.ttl(), self.now());
        let shared = Arc::clone(&self.shared);
        let name = &shared.resources[resource].0;
        let answer = self.adapter.acquire(name, ttl, wait, wait + ttl + PATIENCE).await;
        let client = self.client;
        let number = u32::try_from(self.acquires.len()).unwrap_or(u32::MAX).saturating_add(1);
        let asked = answer.as_ref().map_or(asked, |answer| self.since(answer.sent));
        self.note(asked, What::Acquire { resource: small(resource), acquire: number });
        let (end, came) = match answer {
            Ok(Answer { read, outcome: Ok(Grant { handle, valid, fence }), .. }) => {
                let at = self.since(read);
                let hold = Hold { at, until: at + self.true_time(valid), fence, ..Hold::default() };
                (End::Granted(hold.clone()), Ok(Some((handle, hold))))
            }
            Ok(Answer { read, outcome: Err(failure), .. }) => {
                let (at, kind, text) = (self.since(read), failure.kind, failure.text);
                self.note(at, What::Failed);
                self.errors.push((at, "acquire", text.clone()));
                (End::Rejected { at, kind, text }, Ok(None))
            }
            Err(error) => {
                let at = self.now();
                let is_hung = matches!(error, AdapterError::Hung { .. });
                let end = if is_hung { End::Hung(at) } else { End::Killed(at) };
                (end, Err(self.gone(&error)))
            }
        };
        self.acquires.push(Acquire { client, number, resource, asked, end });
        if let Ok(Some((_, hold))) = &came {
            let (token, fence) = (self.token(), hold.fence.unwrap_or(0));
            self.note(hold.at, What::Granted { token, fence, until: nanos(hold.until) });
        }
        came
    }

    /// Its process is of no more use.
    fn gone(&mut self, error: &AdapterError) -> Over {
        self.broken = Some(error.to_string());
        self.adapter.kill();
        Over
    }

    /// Works under the lock.
    async fn hold(
        &mut self,
        resource: usize,
        handle: &Handle,
        hold: &mut Hold,
        is_cued: bool,
    ) -> Result<(), Over> {
        let read = self.read(resource, hold.fence);
        let work = self.shared.plan.work;
        // Some libraries compute a validity of years.
        let valid = (hold.until - hold.at).min(self.ttl() * 2);
        let short = self.draw(work.hold_ms);
        let extends = self.rng.u16(..1_000) < work.extend_permille && self.can_extend;
        let lapses = self.rng.u16(..1_000) < work.lapse_permille;
        let is_careless = self.is_first() && work.first == First::Careless && is_cued;
        let length = match (self.is_first(), work.first) {
            // In the calm it works as the others do.
            (true, First::Slow) if is_cued => valid * SLOW_PERCENT / 100,
            _ if is_careless || lapses => valid + LOSS_LATE + BEYOND,
            _ => short,
        };
        let begin = self.shared.recorder.instant(hold.at);
        let is_extended = extends && !lapses || is_careless && self.can_extend;
        let mut extend_at = is_extended.then(|| begin + length.min(valid) / 2);
        let mut was_paused = false;
        loop {
            let end = begin + length;
            let until = extend_at.map_or(end, |at| at.min(end));
            match self.rest(until, Some((handle, &mut *hold))).await? {
                Rested::Through => {}
                Rested::Paused => {
                    was_paused = true;
                    break;
                }
                Rested::Lost => break,
            }
            if extend_at.take().is_none() {
                break;
            }
            self.extend(handle, hold).await?;
        }
        // A careful program looks at its lease before it writes; one that was paused in between
        // does not know that it was.
        if let Some(read) = read
            && (was_paused || hold.lost.is_none() && self.now() < hold.max_until())
        {
            self.write(resource, hold.fence, read);
        }
        self.release(handle, hold).await
    }

    /// Reads the resource; nothing if that rejects the fence.
    fn read(&self, resource: usize, fence: Option<u64>) -> Option<u64> {
        let cell = &self.shared.resources[resource].1;
        let read = cell.lock().unwrap_or_else(PoisonError::into_inner).read(fence);
        let (client, accepted) = (small(self.client), read.is_some());
        let (fence, value) = (fence.unwrap_or(0), read.unwrap_or(0));
        let process = Process::Resource(small(resource));
        let what = What::Read { client, fence, accepted, value };
        self.shared.recorder.note(self.now(), process, what);
        read
    }

    /// Writes over what was read.
    fn write(&self, resource: usize, fence: Option<u64>, read: u64) {
        let cell = &self.shared.resources[resource].1;
        let mut cell = cell.lock().unwrap_or_else(PoisonError::into_inner);
        let access = cell.write(fence, read);
        let what = What::Written {
            client: small(self.client),
            fence: fence.unwrap_or(0),
            accepted: access != Access::Rejected,
            value: cell.value(),
            lost_update: access == Access::LostUpdate,
        };
        self.shared.recorder.note(self.now(), Process::Resource(small(resource)), what);
    }

    async fn extend(&mut self, handle: &Handle, hold: &mut Hold) -> Result<(), Over> {
        let ttl = self.ttl();
        let answer = self.adapter.extend(handle, ttl, ttl + PATIENCE).await;
        self.note_losses(handle, hold);
        let Answer { sent, read, outcome } =
            answer.map_err(|error| self.failed(&error, "extension", hold))?;
        let (asked, at) = (self.since(sent), self.since(read));
        self.errors.extend(outcome.as_ref().err().map(|it| (at, "extension", it.text.clone())));
        let until = outcome.ok().map(|valid| at + self.true_time(valid));
        hold.extensions.push(Extension { asked, at, until, knew: None });
        self.note(asked, What::Extend);
        self.note(
            at,
            match until {
                Some(until) => What::Extended { token: self.token(), until: nanos(until) },
                None => What::AtRisk,
            },
        );
        Ok(())
    }

    async fn release(&mut self, handle: &Handle, hold: &mut Hold) -> Result<(), Over> {
        let given_up = self.now();
        hold.given_up = Some(given_up);
        self.note(given_up, What::Release);
        let answer = self.adapter.release(handle, self.ttl() + PATIENCE).await;
        self.note_losses(handle, hold);
        let Answer { read, outcome, .. } =
            answer.map_err(|error| self.failed(&error, "release", hold))?;
        let (at, confirmed) = (self.since(read), outcome.is_ok());
        hold.released = Some((at, confirmed));
        self.errors.extend(outcome.err().map(|failure| (at, "release", failure.text)));
        self.note(at, What::Released { confirmed });
        Ok(())
    }

    fn failed(&mut self, error: &AdapterError, what: &'static str, hold: &mut Hold) -> Over {
        if matches!(error, AdapterError::Hung { .. }) {
            hold.hung = Some((what, self.now()));
        }
        self.gone(error)
    }

    fn note_losses(&mut self, handle: &Handle, hold: &mut Hold) {
        for loss in self.adapter.losses() {
            if loss.handle == *handle && hold.lost.is_none() {
                self.note_loss(loss.read, hold);
            }
        }
    }

    fn note_loss(&self, read: Instant, hold: &mut Hold) {
        let at = self.since(read);
        hold.lost = Some(at);
        self.note(at, What::Lost { token: self.token() });
    }

    /// Waits, with or without a lock, and does what faults want of it meanwhile.
    async fn rest(
        &mut self,
        until: Instant,
        mut lock: Option<(&Handle, &mut Hold)>,
    ) -> Result<Rested, Over> {
        loop {
            tokio::select! {
                biased;
                order = self.orders.recv() => match order {
                    Some(Order::Pause(done)) => {
                        self.stand_still(done, lock.is_some()).await?;
                        if lock.is_some() {
                            return Ok(Rested::Paused);
                        }
                    }
                    Some(Order::Kill(done)) => return Err(self.die(done, lock.is_some())),
                    Some(Order::Resume(done)) => drop(done.send(())),
                    None => return Err(Over),
                },
                lost = self.adapter.lost(), if lock.is_some() => match (lost, &mut lock) {
                    (Some(loss), Some((handle, hold))) if loss.handle == **handle => {
                        self.note_loss(loss.read, hold);
                        return Ok(Rested::Lost);
                    }
                    (Some(_), _) => {}
                    // It has closed its stdout; the next operation tells why.
                    (None, _) => {
                        sleep_until(until.into()).await;
                        return Ok(Rested::Through);
                    }
                },
                () = sleep_until(until.into()) => return Ok(Rested::Through),
            }
        }
    }

    /// The process is stopped, and so are the tasks that use it.
    async fn stand_still(&mut self, done: oneshot::Sender<bool>, holds: bool) -> Result<(), Over> {
        let begin = self.now();
        let paused = self.adapter.pause();
        let _ = done.send(holds && paused.is_ok());
        loop {
            match self.orders.recv().await {
                Some(Order::Resume(done)) => {
                    // If it has died meanwhile, the next operation tells why.
                    let _ = self.adapter.resume();
                    self.pauses.push(begin..self.now());
                    let _ = done.send(());
                    return Ok(());
                }
                Some(Order::Kill(done)) => return Err(self.die(done, holds)),
                Some(Order::Pause(done)) => drop(done.send(holds)),
                None => return Err(Over),
            }
        }
    }

    fn die(&mut self, done: oneshot::Sender<bool>, holds: bool) -> Over {
        // It relies on nothing from when its end is certain.
        self.is_killed = true;
        self.note(self.now(), What::Crashed);
        self.adapter.kill();
        let _ = done.send(holds);
        Over
    }

    /// Asks for a lock that is free until it has it, or until `due`.
    pub(super) async fn demand(&mut self, resource: usize, due: Duration) -> Demand {
        let (client, asked) = (self.client, self.now());
        let mut demand =
            Demand { client, resource, asked, due, granted: None, last: String::new() };
        while self.is_well() && self.now() < due {
            let left = due.saturating_sub(self.now());
            match self.acquire(resource, left.min(self.ttl())).await {
                Ok(Some((handle, mut hold))) => {
                    demand.granted = Some(hold.at);
                    drop(self.release(&handle, &mut hold).await);
                    self.keep(hold);
                    break;
                }
                Ok(None) => {
                    if let Some(End::Rejected { text, .. }) = self.acquires.last().map(|it| &it.end)
                    {
                        demand.last.clone_from(text);
                    }
                    sleep(Duration::from_millis(10)).await;
                }
                Err(Over) => demand.last = self.broken.clone().unwrap_or_default(),
            }
        }
        demand
    }
}

/// How a rest ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rested {
    Through,
    Paused,
    Lost,
}
