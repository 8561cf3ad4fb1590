//! In-memory Redis nodes, and a runtime whose clock advances when all tasks are idle.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::{Future, pending};
use std::mem;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use redlatch_core::Token;
use redlatch_node::{Value as Reply, no_listener};
use redlatch_wasm::{Builder, Node, NodeError, Redlatch, Runtime, Task, Value};

#[path = "../../../../tests/simulation/seed.rs"]
#[expect(dead_code, reason = "this world takes only one seed")]
pub(crate) mod seed;

/// The wall clock begins in 2027.
const START: Duration = Duration::from_secs(1_800_000_000);

/// The task id of the future that was passed to `run`.
const MAIN: u64 = 0;

/// A fault of a simulated node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Silent,
    Down,
    Denied,
    /// Commands that are sent now take this much longer to arrive.
    Slow(Duration),
    /// The nodes with this fault share one bottleneck, which handles one command per interval of
    /// this length.
    Congested(Duration),
}

#[derive(Clone, Default)]
pub(crate) struct World {
    now: Rc<Cell<Duration>>,
    /// The time that a simulated computation has taken. The clock does not show it until the next
    /// event.
    lag: Rc<Cell<Duration>>,
    timers: Rc<RefCell<BTreeMap<(Duration, u64), Waker>>>,
    tasks: Rc<RefCell<BTreeMap<u64, Task>>>,
    spawned: Rc<Cell<u64>>,
    woken: Arc<Mutex<BTreeSet<u64>>>,
    nodes: Rc<[RefCell<redlatch_node::Node>]>,
    faults: Rc<[Cell<Fault>]>,
    texts: Rc<RefCell<HashMap<Vec<u8>, Vec<u8>>>>,
    count: Rc<Cell<u64>>,
    congested_until: Rc<Cell<Duration>>,
    pub(crate) requests: Rc<Cell<usize>>,
    /// Set before a client is built, if commands that are sent together share a request.
    pub(crate) has_pipelines: Rc<Cell<bool>>,
    /// The node and the time of each such request.
    pub(crate) pipelines: Rc<RefCell<BTreeSet<(usize, Duration)>>>,
    /// When a node got a semaphore's number of permits.
    pub(crate) comparisons: Rc<RefCell<Vec<Duration>>>,
}

impl World {
    pub(crate) fn of(count: usize) -> Self {
        let nodes = (1..=count as u64).map(redlatch_node::Node::new).map(RefCell::new).collect();
        Self { nodes, faults: vec![Cell::new(Fault::None); count].into(), ..Self::default() }
    }

    pub(crate) fn builder(&self) -> Builder {
        self.builder_of(false)
    }

    pub(crate) fn http_builder(&self) -> Builder {
        self.builder_of(true)
    }

    fn builder_of(&self, is_http: bool) -> Builder {
        let builder = Redlatch::builder().runtime(self.clone());
        let node = |index| Memory { world: self.clone(), index, is_http };
        (0..self.nodes.len()).map(node).fold(builder, Builder::node)
    }

    pub(crate) fn client(&self) -> Redlatch {
        self.builder().build().expect("a client")
    }

    pub(crate) fn http_client(&self) -> Redlatch {
        self.http_builder().build().expect("a client")
    }

    pub(crate) fn fault(&self, node: usize, fault: Fault) {
        self.faults[node].set(fault);
    }

    /// Pauses the congested nodes for this time.
    pub(crate) fn pause(&self, time: Duration) {
        self.congested_until.update(|until| until.max(self.now()) + time);
    }

    pub(crate) fn now(&self) -> Duration {
        self.now.get()
    }

    pub(crate) fn timers(&self) -> usize {
        self.timers.borrow().len()
    }

    /// Lets time pass while the clock stands still, as a Worker's clock does during a computation.
    pub(crate) fn compute(&self, time: Duration) {
        self.lag.set(time);
    }

    pub(crate) fn flush(&self) {
        self.nodes.iter().for_each(|node| node.borrow_mut().flush());
    }

    pub(crate) fn flush_node(&self, node: usize) {
        self.nodes[node].borrow_mut().flush();
    }

    /// Returns the token in this key on each node that has one.
    pub(crate) fn tokens(&self, name: &str) -> Vec<Token> {
        let now = self.wall().as_millis() as u64;
        self.nodes
            .iter()
            .filter_map(|it| Some(it.borrow().key(now, name.as_bytes())?.token))
            .collect()
    }

    /// Cancels all background tasks, as the end of a request does.
    pub(crate) fn end_request(&self) {
        drop(self.tasks.take());
    }

    /// Runs `future` to completion.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            if let Some(output) = self.settle(Some(future.as_mut())) {
                return output;
            }
            assert!(self.fire_before(Duration::MAX), "nothing is going to happen");
        }
    }

    /// Advances time, and runs the background tasks meanwhile.
    pub(crate) fn pass(&self, time: Duration) {
        let end = self.now() + time;
        loop {
            self.settle::<()>(None);
            if !self.fire_before(end) {
                break;
            }
        }
        self.now.set(end);
    }

    /// Polls all tasks until each waits for a timer.
    fn settle<T>(&self, mut main: Option<Pin<&mut dyn Future<Output = T>>>) -> Option<T> {
        self.waker(MAIN).wake();
        loop {
            let woken = mem::take(&mut *self.woken.lock().expect("no panic"));
            if woken.is_empty() {
                return None;
            }

            for number in woken {
                let waker = self.waker(number);
                let context = &mut Context::from_waker(&waker);
                let task = self.tasks.borrow_mut().remove(&number);
                if let Some(mut task) = task {
                    if task.as_mut().poll(context).is_pending() {
                        self.tasks.borrow_mut().insert(number, task);
                    }
                } else if number == MAIN
                    && let Some(main) = &mut main
                    && let Poll::Ready(output) = main.as_mut().poll(context)
                {
                    // Wake all tasks before returning, so that the wake-ups left in `woken` are not
                    // lost.
                    self.tasks.borrow().keys().for_each(|number| self.waker(*number).wake());
                    return Some(output);
                }
            }
        }
    }

    fn waker(&self, number: u64) -> Waker {
        Arc::new(TaskWaker { number, woken: self.woken.clone() }).into()
    }

    /// Moves the clock to the next timer, unless it is later than `end`.
    fn fire_before(&self, end: Duration) -> bool {
        let mut timers = self.timers.borrow_mut();
        let Some(next) = timers.first_entry().filter(|next| next.key().0 <= end) else {
            return false;
        };
        self.now.set(next.key().0.max(self.now() + self.lag.take()));
        next.remove().wake();
        true
    }

    /// Restarts a node with its data.
    pub(crate) fn restart_at(&self, time: Duration, index: usize, run_id: u64) {
        let now = (START + time).as_millis() as u64;
        self.nodes[index].borrow_mut().restart_at(now, run_id, Duration::ZERO);
    }

    pub(crate) fn execute_at(&self, time: Duration, index: usize, args: &[&[u8]]) -> Reply {
        let now = (START + time).as_millis() as u64;
        let mut node = self.nodes[index].borrow_mut();
        match *args {
            // Commands outside the lock protocol: client names and numbers of permits.
            [b"SET", key, text, b"EX", _] => {
                self.texts.borrow_mut().insert(key.to_vec(), text.to_vec());
                Reply::Status("OK")
            }
            [b"SET", _, _, b"EX", _, b"GET"] => {
                self.comparisons.borrow_mut().push(time);
                Reply::Nil
            }
            [b"GET", key] => {
                self.texts.borrow().get(key).map_or(Reply::Nil, |text| Reply::Bytes(text.clone()))
            }
            _ => node.execute(now, args, &mut no_listener),
        }
    }

    fn number(&self) -> u64 {
        self.count.set(self.count.get() + 1);
        self.count.get()
    }
}

struct TaskWaker {
    number: u64,
    woken: Arc<Mutex<BTreeSet<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().expect("no panic").insert(self.number);
    }
}

/// Removes its timer when it is dropped.
struct Sleep {
    world: World,
    key: (Duration, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.world.now() >= self.key.0 {
            return Poll::Ready(());
        }
        self.world.timers.borrow_mut().insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.world.timers.borrow_mut().remove(&self.key);
    }
}

impl Runtime for World {
    fn wall(&self) -> Duration {
        START + self.now()
    }

    fn steady(&self) -> Duration {
        self.now()
    }

    fn sleep(&self, duration: Duration) -> Task {
        Box::pin(Sleep { world: self.clone(), key: (self.now() + duration, self.number()) })
    }

    fn spawn(&self, task: Task) {
        self.spawned.update(|count| count + 1);
        self.tasks.borrow_mut().insert(self.spawned.get(), task);
        self.waker(self.spawned.get()).wake();
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        // Set bit 62, so that the token never begins with eight zeros. A node that rejects an
        // acquire reports the first eight hex digits of the holder's token, and eight zeros would
        // read as 0, which means that the key's value is not a token.
        bytes[..8].copy_from_slice(&((seed::first_seed() + self.number()) | 1 << 62).to_be_bytes());
        let end = bytes.len() - 8;
        bytes[end..].copy_from_slice(&(seed::first_seed() + self.number()).to_be_bytes());
        Ok(())
    }
}

/// An in-memory node with a one-way latency of 5 ms.
struct Memory {
    world: World,
    index: usize,
    is_http: bool,
}

const LATENCY: Duration = Duration::from_millis(5);

impl Node for Memory {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let (world, index) = (self.world.clone(), self.index);
        async move {
            world.requests.set(world.requests.get() + 1);
            world.pipelines.borrow_mut().insert((index, world.now()));
            let delay = if let Fault::Slow(it) = world.faults[index].get() { it } else { LATENCY };
            world.sleep(world.lag.get() + delay).await;
            match world.faults[index].get() {
                Fault::None | Fault::Slow(_) => {}
                Fault::Congested(time) => {
                    let until = world.congested_until.get().max(world.now()) + time;
                    world.congested_until.set(until);
                    world.sleep(until - world.now()).await;
                }
                Fault::Silent => pending().await,
                Fault::Down => return Err(NodeError::new("connection refused")),
                Fault::Denied => return Err(NodeError::new("NOPERM this user may not lock")),
            }
            let args: Vec<&[u8]> = command.iter().map(|arg| &**arg).collect();
            let reply = world.execute_at(world.now(), index, &args);
            world.sleep(LATENCY).await;
            value(reply)
        }
    }

    fn is_http(&self) -> bool {
        self.is_http
    }

    fn shares_requests(&self) -> bool {
        self.world.has_pipelines.get()
    }
}

pub(crate) fn value(reply: Reply) -> Result<Value, NodeError> {
    Ok(match reply {
        Reply::Nil => Value::Nil,
        Reply::Int(int) => Value::Int(int),
        Reply::Status(text) => Value::Text(text.into()),
        Reply::Bytes(text) => Value::Text(text),
        Reply::Array(items) => {
            Value::Array(items.into_iter().map(value).collect::<Result<_, _>>()?)
        }
        Reply::Error(text) => return Err(NodeError::new(text)),
    })
}
