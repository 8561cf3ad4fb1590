//! Calls that search for permits with `find_permit`, as the real drivers do, and their nodes.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redlatch_core::internal::load::Link;
use redlatch_core::internal::recipes::semaphore::Search;
use redlatch_core::{
    Command, Event, Hints, Instant, NodeId, NodeList, Op, Quorum, Reply, Session, Token, Ttl,
};
use redlatch_types::internal::find_permit;
use redlatch_types::{Error, Options, Votes};

use crate::kernel::{Due, Input, Kernel, MS, Node, Output};

pub(crate) const WAIT: u64 = 10_000 * MS;
pub(crate) const OUTAGE_AT: u64 = 3_000 * MS;
const NODES: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) permits: usize,
    /// The offered load, as a percentage of what the permits can serve.
    pub(crate) load_percent: u64,
    pub(crate) is_http: bool,
    pub(crate) round_trip_ms: u64,
    pub(crate) fault: Option<Fault>,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// Three jobs of 100 take twenty times as long.
    LongJobs,
    /// The first node never replies.
    Hang,
    /// Every tenth call crashes after 400 ms, if it is between two attempts at that time.
    Deaths,
    /// From [`OUTAGE_AT`] on, the second node refuses connections. So does the first, or it hangs.
    Outage { hangs: bool },
    /// All nodes refuse connections until [`OUTAGE_AT`], and other clients hold all permits.
    FullAfterOutage,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    /// Nodes forget the key before each command.
    AlwaysFree,
    /// The search gets half of the wait.
    ShortWait,
    /// Reads show all permits as taken.
    NeverFree,
    /// A call keeps waiting for other permits after its first grant.
    KeepsSecond,
    /// Calls on sockets only poll, as calls over HTTP do.
    NeverQueues,
    /// A call forgets how long it has waited, so it goes to the back whenever it switches to
    /// another permit's queue.
    ForgetsArrival,
    /// Attempts ignore their limit on requests.
    NoBudget,
    /// The last node replies to the reads of all nodes, so one reply counts as a majority.
    OneReplyIsEnough,
}

/// One call. Times are in ns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Call {
    pub(crate) began: u64,
    pub(crate) granted: Option<u64>,
    pub(crate) released: u64,
    /// When the call failed, and how long a permit had been free at that time.
    pub(crate) failed: Option<(u64, u64)>,
    /// Whether the call's error said that all permits were taken.
    pub(crate) is_contended: bool,
    pub(crate) requests: u64,
    /// Whether the call got a permit although a call that began clearly earlier was in that
    /// permit's queue.
    pub(crate) has_jumped_its_queue: bool,
    is_dead: bool,
}

impl Call {
    const fn is_over(&self) -> bool {
        self.is_dead || self.released > 0 || self.failed.is_some()
    }
}

impl Scenario {
    /// Returns the calls, and how many permits are still taken after the last call.
    pub(crate) fn run(self, seed: u64) -> (Vec<Call>, usize) {
        let world = &RefCell::new(World {
            scenario: self,
            quorum: Quorum::of(NODES).expect("three nodes"),
            kernel: Kernel::new(seed),
            nodes: (0..self.permits).map(|_| Default::default()).collect(),
            used_at: vec![0; self.permits],
            calls: vec![Call::default(); 200 + 4 * self.permits],
            locks: Vec::new(),
        });
        if self.fault == Some(Fault::FullAfterOutage) {
            world.borrow_mut().take_all_permits();
        }
        let job = if self.permits > 8 { 2_000 * MS } else { 500 * MS };
        let mean = if self.fault == Some(Fault::LongJobs) { job * 157 / 100 } else { job };
        // Compute the mean time between two calls. Add one and a half round trips to the job's
        // duration, because a permit stays taken for that long between two jobs.
        let gap = (mean + self.round_trip_ms * MS * 3 / 2) * 100 / self.load_percent;
        let (mut at, mut tasks) = (0, Vec::<Option<Pin<Box<dyn Future<Output = ()>>>>>::new());
        for call in 0..world.borrow().calls.len() {
            tasks.push(Some(Box::pin(Caller { world, call }.run(job))));
        }
        for call in 0..tasks.len() {
            let kernel = &mut world.borrow_mut().kernel;
            let chance = kernel.dice.between(1, 1 << 20) as f64 / f64::from(1 << 20);
            at += (-chance.ln() * gap as f64) as u64 / self.permits as u64;
            kernel.at(at, call, Own::Wake);
            if self.fault == Some(Fault::Deaths) && call % 10 == 0 {
                kernel.at(at + 400 * MS, call, Own::Death);
            }
        }
        let mut end = u64::MAX;
        while let Some(call) = { world.borrow_mut().advance(end) } {
            let context = &mut Context::from_waker(Waker::noop());
            let has_ended =
                tasks[call].take_if(|it| it.as_mut().poll(context).is_ready()).is_some();
            if has_ended && world.borrow().calls.iter().all(Call::is_over) {
                end = world.borrow().kernel.wall() + 5_000;
            }
        }
        let World { calls, nodes, .. } = &*world.borrow();
        assert!(calls.iter().all(Call::is_over), "a call hangs");
        let is_taken = |node: &Node| node.cell.owner(end).is_some();
        (calls.clone(), nodes.iter().filter(|it| it.iter().any(is_taken)).count())
    }
}

#[derive(Clone, Copy)]
struct Caller<'a> {
    world: &'a RefCell<World>,
    call: usize,
}

impl<'a> Caller<'a> {
    async fn run(self, job: u64) {
        let (search, work) = {
            let World { scenario, quorum, kernel, calls, .. } = &mut *self.world.borrow_mut();
            // Start the count at one request per node. A real call spends those requests on
            // checking that clients agree on the number of permits.
            (calls[self.call].began, calls[self.call].requests) = (kernel.now(), NODES as u64);
            let dice = &mut kernel.dice;
            let only_polls = scenario.is_http || scenario.bug == Some(Bug::NeverQueues);
            let link = if only_polls { Link::Requests } else { Link::Sockets };
            let wait = if scenario.bug == Some(Bug::ShortWait) { WAIT / 2 } else { WAIT };
            let (wait, seed) = (Duration::from_nanos(wait), dice.next() as u32);
            let is_long = scenario.fault == Some(Fault::LongJobs) && dice.chance(30);
            let work = if is_long { 20 * job } else { dice.between(job * 8 / 10, job * 12 / 10) };
            (Search::new(*quorum, link, scenario.permits, wait, seed), work)
        };
        let options = Options::new(Duration::from_secs(3_600));
        let acquire = |permit, options, max| self.acquire(permit, options, max);
        let read = |node, after, _| self.read(node, after);
        let found = find_permit(search, &options, || self.elapsed(), acquire, read);
        let (guard, max_requests) = match found.await {
            Ok(found) => found,
            Err(error) => return self.world.borrow_mut().give_up(self.call, &error),
        };
        self.world.borrow_mut().keep(guard.lock, max_requests);
        self.sleep(work).await;
        let World { calls, kernel, .. } = &mut *self.world.borrow_mut();
        calls[self.call].released = kernel.now();
    }

    async fn sleep(self, nanos: u64) {
        let now = || self.world.borrow().kernel.now();
        let at = now() + nanos;
        self.world.borrow_mut().kernel.at(at, self.call, Own::Wake);
        poll_fn(|_| if now() < at { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    fn elapsed(self) -> Duration {
        let world = self.world.borrow();
        Duration::from_nanos(world.kernel.now() - world.calls[self.call].began)
    }

    async fn acquire(self, permit: usize, options: Options, max: u32) -> Result<Guard<'a>, Error> {
        let lock = self.world.borrow_mut().acquire(self.call, permit - 1, options, max);
        let guard = Guard { world: self.world, lock };
        let result = || self.world.borrow_mut().locks[lock].result.take();
        poll_fn(|_| result().map_or(Poll::Pending, Poll::Ready)).await.map(|()| guard)
    }

    async fn read(self, node: NodeId, after: Duration) -> Option<Vec<Vec<u8>>> {
        self.sleep(after.as_nanos() as u64).await;
        self.world.borrow_mut().calls[self.call].requests += 1;
        let reads_last = self.world.borrow().scenario.bug == Some(Bug::OneReplyIsEnough);
        let node = NodeId::new(NODES - 1).filter(|_| reads_last).unwrap_or(node);
        if self.world.borrow().is_down(node) {
            return None;
        }
        if self.world.borrow().hangs(node) {
            self.sleep(1_000 * MS).await;
            return None;
        }
        let delay = self.world.borrow_mut().delay();
        self.sleep(delay).await;
        let values = self.world.borrow().read(node);
        self.sleep(delay).await;
        Some(values)
    }
}

struct Guard<'a> {
    world: &'a RefCell<World>,
    lock: usize,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let world = &mut *self.world.borrow_mut();
        world.locks[self.lock].waits_since = None;
        let is_second = world.calls[world.locks[self.lock].call].released == 0;
        if !(is_second && world.scenario.bug == Some(Bug::KeepsSecond)) {
            world.input(self.lock, |session, now| _ = session.release(now));
        }
    }
}

/// One acquire of a call.
struct Lock {
    call: usize,
    permit: usize,
    /// When the acquire began to wait; `None` once its call has dropped it.
    waits_since: Option<u64>,
    session: Session<&'static str>,
    result: Option<Result<(), Error>>,
}

/// An event of this world. Its number identifies a call.
enum Own {
    Wake,
    Death,
}

struct World {
    scenario: Scenario,
    quorum: Quorum,
    kernel: Kernel<Own>,
    /// The nodes' data, indexed by permit and then by node. `used_at` has, for each permit, the
    /// last time at which a command saw a key.
    nodes: Vec<[Node; NODES]>,
    used_at: Vec<u64>,
    calls: Vec<Call>,
    locks: Vec<Lock>,
}

impl World {
    /// Handles events until one belongs to a call that has not crashed (`Fault::Deaths`), and
    /// returns that call so that its future can be polled.
    ///
    /// Returns `None` once the wall clock reaches `end`, or no events are left.
    fn advance(&mut self, end: u64) -> Option<usize> {
        loop {
            let (number, due) = self.kernel.advance().filter(|_| self.kernel.wall() < end)?;
            let call = if let Due::Own(_) = due { number } else { self.locks[number].call };
            let list = &mut NodeList::unchecked(self.quorum);
            match due {
                Due::Command(command) => self.run_command(number, command),
                Due::Input(it) => self.input(number, |session, now| it.apply(session, list, now)),
                // Crash the call only if it has no key and no command in flight. Otherwise its key
                // would stay until it expires, as with any lock.
                Due::Own(Own::Death) => {
                    let mut locks = self.locks.iter().filter(|it| it.call == call);
                    self.calls[call].is_dead = self.calls[call].granted.is_none()
                        && locks.all(|it| it.session.is_quiet() && it.session.lease().is_none());
                }
                Due::Own(Own::Wake) => {}
            }
            if !self.calls[call].is_dead {
                return Some(call);
            }
        }
    }

    fn take_all_permits(&mut self) {
        let ttl = Ttl::from_millis(3_600_000).expect("an hour");
        let op = Op::Acquire { token: Token::new([0xff; 16], 1), ttl, proposal: None };
        for Node { cell, readers } in self.nodes.iter_mut().flatten() {
            readers.apply(cell, self.kernel.wall(), &op, &mut |_| unreachable!("nobody waits"));
        }
    }

    fn acquire(&mut self, call: usize, permit: usize, options: Options, max: u32) -> usize {
        let (Scenario { is_http, bug, .. }, waited) = (self.scenario, options.waited());
        let waits_since = options.can_wait().then_some(self.kernel.now());
        let timeout = Duration::from_millis(if is_http { 1_500 } else { 500 });
        let config = options.after(waited).node_timeout(timeout).config(self.quorum);
        let mut session = Session::new(config.expect("legal options"));
        if is_http && bug != Some(Bug::NoBudget) {
            session.set_max_commands(max);
        }
        let (lock, quorum) = (self.locks.len(), self.quorum);
        self.locks.push(Lock { call, permit, waits_since, session, result: None });
        // Collect the nodes that hang, to pass them to the session. This models a client on
        // sockets, which remembers which nodes are unresponsive.
        let silent = quorum.nodes().iter().filter(|node| self.hangs(*node)).collect();
        // Use a random nonce, because a lock derives its retry delays from its nonce.
        let nonce = (u128::from(self.kernel.dice.next()) << 64 | lock as u128).to_be_bytes();
        let waited = if bug == Some(Bug::ForgetsArrival) { Duration::ZERO } else { waited };
        self.input(lock, |session, now| {
            session.acquire_on(now, &NodeList::unchecked(quorum), nonce, None).expect("it is idle");
            session.set_waited(waited);
            if !is_http {
                session.handle_listening(now, quorum.nodes());
                session.set_silent(silent);
            }
        });
        lock
    }

    fn keep(&mut self, lock: usize, max_requests: u32) {
        self.locks[lock].session.set_max_commands(max_requests);
        let call = self.locks[lock].call;
        self.calls[call].granted = Some(self.kernel.now());
        self.calls[call].has_jumped_its_queue = self.has_earlier_waiter(&self.locks[lock]);
    }

    fn has_earlier_waiter(&self, winner: &Lock) -> bool {
        // Allow a margin in each comparison below: joining a queue, leaving it and taking a permit
        // each need a few round trips.
        let margin = (10 + 4 * self.scenario.round_trip_ms) * MS;
        let now = self.kernel.now();

        self.locks.iter().filter(|it| it.permit == winner.permit).any(|other| {
            let call = &self.calls[other.call];
            let has_joined = other.waits_since.is_some_and(|since| since + margin < now);
            let is_waiting = call.granted.is_none() && !call.is_dead;
            let has_time = now + margin < call.began + WAIT;
            let is_earlier = call.began + margin < self.calls[winner.call].began;
            has_joined && is_waiting && has_time && is_earlier
        })
    }

    fn give_up(&mut self, call: usize, error: &Error) {
        let (now, wall) = (self.kernel.now(), self.kernel.wall());
        let is_free =
            |it: &usize| self.nodes[*it].iter().all(|node| node.cell.owner(wall).is_none());
        let free_for = (0..self.nodes.len()).filter(is_free).map(|it| now - self.used_at[it]).max();
        self.calls[call].failed = Some((now, free_for.unwrap_or(0)));
        self.calls[call].is_contended = error.is_contended();
    }

    fn input(&mut self, lock: usize, input: impl FnOnce(&mut Session<&'static str>, Instant)) {
        let call = self.locks[lock].call;
        if self.calls[call].is_dead {
            return;
        }
        input(&mut self.locks[lock].session, self.kernel.instant());
        while let Some(output) = self.kernel.poll(lock, &mut self.locks[lock].session) {
            let Lock { session, result, .. } = &mut self.locks[lock];
            match output {
                Output::Command(command) => {
                    self.calls[call].requests += 1;
                    self.send(lock, command.id.node(), Due::Command(command));
                }
                Output::Event(Event::Granted(_)) => *result = Some(Ok(())),
                Output::Event(Event::Failed { cause, .. }) => {
                    let votes = Votes::of(["a", "b", "c"].map(Into::into).into_iter(), session);
                    *result = Some(Err(Error::of(cause, "permit".into(), votes)));
                }
                Output::Event(_) => {}
            }
        }
    }

    fn send(&mut self, lock: usize, node: NodeId, due: Due<Own>) {
        let delay = self.delay();
        let connection = (!self.scenario.is_http).then_some((self.locks[lock].call, node));
        match due {
            Due::Command(Command { id, .. }) if self.is_down(node) => {
                let refusal = Input::Answer(id, Reply::Unknown, Hints::default());
                self.kernel.send(None, 0, lock, Due::Input(refusal));
            }
            _ if self.hangs(node) => {}
            Due::Command(_) | Due::Input(_) | Due::Own(_) => {
                self.kernel.send(connection, delay, lock, due)
            }
        }
    }

    fn run_command(&mut self, lock: usize, Command { id, op, .. }: Command) {
        let (wall, node, permit) = (self.kernel.wall(), id.node(), self.locks[lock].permit);
        let state = &mut self.nodes[permit][node.index()];
        if self.scenario.bug == Some(Bug::AlwaysFree) {
            state.cell.key = None;
        }
        let had_key = state.cell.owner(wall).is_some();
        let (answer, notified) = self.kernel.execute(state, wall, id, &op);
        if had_key || state.cell.owner(wall).is_some() {
            self.used_at[permit] = self.kernel.now();
        }
        for waiter in notified {
            self.send(waiter, node, Due::Input(Input::Notification(node)));
        }
        self.send(lock, node, answer);
    }

    fn read(&self, node: NodeId) -> Vec<Vec<u8>> {
        let free = if self.scenario.bug == Some(Bug::NeverFree) { vec![1] } else { Vec::new() };
        let owners = self.nodes.iter().map(|it| it[node.index()].cell.owner(self.kernel.wall()));
        owners.map(|owner| owner.map_or(free.clone(), |it| it.to_hex().into())).collect()
    }

    fn hangs(&self, node: NodeId) -> bool {
        let has_begun = self.kernel.now() >= OUTAGE_AT;
        match self.scenario.fault {
            Some(Fault::Hang) => node.index() == 0,
            Some(Fault::Outage { hangs }) => has_begun && hangs && node.index() == 0,
            Some(Fault::LongJobs | Fault::Deaths | Fault::FullAfterOutage) | None => false,
        }
    }

    fn is_down(&self, node: NodeId) -> bool {
        let has_begun = self.kernel.now() >= OUTAGE_AT;
        match self.scenario.fault {
            Some(Fault::Outage { .. }) => has_begun && node.index() < 2 && !self.hangs(node),
            Some(Fault::FullAfterOutage) => !has_begun,
            Some(Fault::LongJobs | Fault::Hang | Fault::Deaths) | None => false,
        }
    }

    fn delay(&mut self) -> u64 {
        self.kernel.delay((self.scenario.round_trip_ms * MS).max(MS / 4))
    }
}
