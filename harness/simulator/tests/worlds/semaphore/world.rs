//! Calls that search for permits with `find_permit`, as real drivers do, on the rig of `restarts`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use redlatch_core::internal::load;
use redlatch_core::internal::recipes::semaphore::Search;
use redlatch_core::{Event, NodeId, NodeSet, Token};
use redlatch_node::{Key, Value};
use redlatch_simulator::internal::Dice;
use redlatch_types::internal::find_permit;
use redlatch_types::{Error, Options, Votes};

use crate::kernel::{EPOCH_MS, MS};
use crate::restarts::calls::{Caller, run_calls};
use crate::restarts::plan::{self, Bug, Link, Plan};
use crate::restarts::world::{Session, World};

pub(crate) const WAIT: u64 = 10_000 * MS;
pub(crate) const OUTAGE_AT: u64 = 3_000 * MS;
const NODES: usize = 3;
/// A time after the end of any run.
const NEVER: u64 = 1_000_000_000 * MS;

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
}

impl Scenario {
    /// Returns the calls, and how many permits are still taken after the last call.
    pub(crate) fn run(self, seed: u64) -> (Vec<Call>, usize) {
        let plan = self.plan(seed);
        let world = &RefCell::new(World::new(&plan));
        let permits: Vec<_> = (1..=self.permits).map(|it| format!("permit:{it}")).collect();
        if self.fault == Some(Fault::FullAfterOutage) {
            let key = Key { token: Token::new([0xff; 16], 1), expires_at: EPOCH_MS + 3_600_000 };
            for server in &mut world.borrow_mut().servers {
                permits.iter().for_each(|it| server.data.set_key(it.as_bytes(), Some(key)));
            }
        }

        let semaphore = &Semaphore { scenario: self, permits, waits: RefCell::default() };
        let mut calls = run_calls(world, |caller| Seeker { semaphore, caller }.run_or_die());

        let world = &mut *world.borrow_mut();
        world.run_until(world.kernel.now() + 5_000 * MS);
        for (call, driver) in calls.iter_mut().zip(&world.drivers) {
            // A real call also spends one request per node on checking that clients agree on the
            // number of permits.
            call.requests = driver.requests + NODES as u64;
        }
        (calls, semaphore.permits.iter().filter(|it| !is_free(world, it)).count())
    }

    /// Draws the calls, each of which has its own client.
    fn plan(self, seed: u64) -> Plan {
        let links = (0..NODES).map(|node| self.link(node)).collect();
        let mut plan = Plan::with_links(seed, 200 + 4 * self.permits, links);

        let job = if self.permits > 8 { 2_000 * MS } else { 500 * MS };
        let mean = if self.fault == Some(Fault::LongJobs) { job * 157 / 100 } else { job };
        // Compute the mean time between two calls. Add one and a half round trips to the job's
        // duration, because a permit stays taken for that long between two jobs.
        let gap = (mean + self.round_trip_ms * MS * 3 / 2) * 100 / self.load_percent;

        let (mut at, mut dice) = (0, Dice::new(!seed));
        for (index, client) in plan.clients.iter_mut().enumerate() {
            (client.is_http, client.listens) = (self.is_http, !self.is_http);
            let chance = dice.between(1, 1 << 20) as f64 / f64::from(1 << 20);
            at += (-chance.ln() * gap as f64) as u64 / self.permits as u64;

            let is_long = self.fault == Some(Fault::LongJobs) && dice.chance(30);
            let work = if is_long { 20 * job } else { dice.between(job * 8 / 10, job * 12 / 10) };
            plan.calls.push(plan::Call { client: index, at, work, ..plan::Call::WRITE });
        }
        Plan { bug: self.bug, ..plan }
    }

    fn link(self, node: usize) -> Link {
        let calm = Link { one_way: (self.round_trip_ms * MS).max(MS / 4) / 2, ..Link::default() };
        match (self.fault, node) {
            (Some(Fault::Hang), 0) => Link { stall: 0..NEVER, ..calm },
            (Some(Fault::Outage { hangs: true }), 0) => Link { stall: OUTAGE_AT..NEVER, ..calm },
            (Some(Fault::Outage { .. }), 0 | 1) => Link { refusal: OUTAGE_AT..NEVER, ..calm },
            (Some(Fault::FullAfterOutage), _) => Link { refusal: 0..OUTAGE_AT, ..calm },
            _ => calm,
        }
    }
}

/// The state that the calls of a run share.
struct Semaphore {
    scenario: Scenario,
    permits: Vec<String>,
    /// The locks that wait in a queue, and since when, until their calls drop them or succeed.
    waits: RefCell<BTreeMap<usize, u64>>,
}

/// A running call.
struct Seeker<'a, 'p> {
    semaphore: &'a Semaphore,
    caller: Caller<'a, 'p>,
}

impl<'p> Seeker<'_, 'p> {
    async fn run_or_die(self) -> Call {
        let (mut run, mut death) = (pin!(self.run()), pin!(self.die()));
        poll_fn(|context| match run.as_mut().poll(context) {
            Poll::Ready(call) => Poll::Ready(call),
            Poll::Pending => death.as_mut().poll(context),
        })
        .await
    }

    /// Ends only if the call crashes, which it does only without a key or a command in flight.
    /// Otherwise its key would stay until it expires, as with any lock.
    async fn die(&self) -> Call {
        let plan::Call { client, at: began, .. } = self.caller.call;
        if self.semaphore.scenario.fault == Some(Fault::Deaths) && client % 10 == 0 {
            self.caller.sleep(Duration::from_millis(400)).await;
            let world = self.caller.world.borrow();
            if world.locks.iter().filter(|it| it.client == client).all(|it| it.session.is_quiet()) {
                return Call { began, ..Call::default() };
            }
        }
        pending().await
    }

    async fn run(&self) -> Call {
        let Scenario { permits, is_http, .. } = self.semaphore.scenario;
        let (Caller { world, .. }, began) = (&self.caller, self.caller.call.at);
        let only_polls = is_http || self.has(Bug::NeverQueues);
        let link = if only_polls { load::Link::Requests } else { load::Link::Sockets };
        let wait = Duration::from_nanos(if self.has(Bug::ShortWait) { WAIT / 2 } else { WAIT });
        let seed = world.borrow_mut().kernel.dice.next() as u32;
        let search = Search::new(world.borrow().quorum, link, permits, wait, seed);

        let options = Options::new(Duration::from_secs(3_600));
        let elapsed = || Duration::from_nanos(self.caller.now() - began);
        let acquire = |permit, options, max| self.acquire(permit, options, max);
        let read = |node, after, _| self.read(node, after);
        let found = find_permit(search, &options, elapsed, acquire, read).await;

        let (now, call) = (self.caller.now(), Call { began, ..Call::default() });
        let (guard, max_requests) = match found {
            Ok(found) => found,
            Err(error) => {
                let failed = Some((now, self.longest_free_time()));
                return Call { failed, is_contended: error.is_contended(), ..call };
            }
        };
        world.borrow_mut().locks[guard.lock].session.set_max_commands(max_requests);
        self.semaphore.waits.borrow_mut().remove(&guard.lock);
        let has_jumped_its_queue = self.has_earlier_waiter(guard.lock);

        self.caller.sleep(Duration::from_nanos(self.caller.call.work)).await;
        self.caller.release(guard.lock);
        Call { granted: Some(now), released: self.caller.now(), has_jumped_its_queue, ..call }
    }

    async fn acquire(
        &self,
        permit: usize,
        options: Options,
        max: u32,
    ) -> Result<Guard<'_, 'p>, Error> {
        let lock = self.start_acquire(&self.semaphore.permits[permit - 1], options, max);
        let guard = Guard { seeker: self, lock };
        let is_result = |event: &Event| matches!(event, Event::Granted(_) | Event::Failed { .. });
        let result = self.caller.until(|world| world.locks[lock].event.filter(is_result)).await;
        let Event::Failed { cause, .. } = result else { return Ok(guard) };

        let nodes = ["a", "b", "c"].map(Into::into).into_iter();
        let votes = Votes::of(nodes, &self.caller.world.borrow().locks[lock].session);
        Err(Error::of(cause, "permit".into(), votes))
    }

    fn start_acquire(&self, name: &str, options: Options, max_requests: u32) -> usize {
        let (is_http, client) = (self.semaphore.scenario.is_http, self.caller.call.client);
        let (can_wait, waited) = (options.can_wait(), options.waited());
        let world = &mut *self.caller.world.borrow_mut();

        let timeout = Duration::from_millis(if is_http { 1_500 } else { 500 });
        let config = options.after(waited).node_timeout(timeout).config(world.quorum);
        let mut session = Session::new(config.expect("legal options"));
        if is_http && !self.has(Bug::NoBudget) {
            session.set_max_commands(max_requests);
        }

        let nonce = [(); 16].map(|()| world.kernel.dice.next() as u8);
        let (lock, now) = (world.acquire(client, name, session, nonce, false), world.kernel.now());
        let session = &mut world.locks[lock].session;
        session.set_waited(if self.has(Bug::ForgetsArrival) { Duration::ZERO } else { waited });
        if !is_http {
            // A client on sockets remembers which nodes are unresponsive.
            let links = &world.plan.clients[client].links;
            let hangs = |node: &NodeId| links[node.index()].stall.contains(&now);
            session.set_silent(world.quorum.nodes().iter().filter(hangs).collect());
        }

        if can_wait {
            self.semaphore.waits.borrow_mut().insert(lock, now);
        }
        lock
    }

    async fn read(&self, node: NodeId, after: Duration) -> Option<Vec<Vec<u8>>> {
        self.caller.sleep(after).await;
        let last = NodeId::new(NODES - 1).filter(|_| self.has(Bug::OneReplyIsEnough));
        let nodes = NodeSet::from_iter([last.unwrap_or(node)]);
        let names = self.semaphore.permits.iter().map(String::as_str);
        let read = ["MGET"].into_iter().chain(names).map(Vec::from).collect();

        let (_, value) = self.caller.query(nodes, read).await.pop()?;
        let Value::Array(keys) = value? else { return None };
        let free = if self.has(Bug::NeverFree) { vec![1] } else { Vec::new() };
        let text = |key| if let Value::Bytes(it) = key { it } else { free.clone() };
        Some(keys.into_iter().map(text).collect())
    }

    fn has_earlier_waiter(&self, winner: usize) -> bool {
        // Allow a margin in each comparison below: joining a queue, leaving it and taking a permit
        // each need a few round trips.
        let margin = (10 + 4 * self.semaphore.scenario.round_trip_ms) * MS;
        let (now, world) = (self.caller.now(), self.caller.world.borrow());

        self.semaphore.waits.borrow().iter().any(|(&other, since)| {
            let began = world.plan.calls[world.locks[other].client].at;
            let is_same_queue = world.locks[other].name == world.locks[winner].name;
            let has_joined = since + margin < now;
            let has_time = now + margin < began + WAIT;
            let is_earlier = began + margin < self.caller.call.at;
            is_same_queue && has_joined && has_time && is_earlier
        })
    }

    /// Returns the longest time for which no command has seen a key of a permit that is free now.
    fn longest_free_time(&self) -> u64 {
        let world = &*self.caller.world.borrow();
        let free_time = |name: &String| {
            let mut uses = world.executed.iter().filter(|it| it.saw_key);
            let last_use = uses.rfind(|it| world.locks[it.lock].name == *name);
            world.kernel.now() - last_use.map_or(0, |it| it.at)
        };
        let free = self.semaphore.permits.iter().filter(|it| is_free(world, it));
        free.map(free_time).max().unwrap_or(0)
    }

    fn has(&self, bug: Bug) -> bool {
        self.semaphore.scenario.bug == Some(bug)
    }
}

/// An acquire of one permit. Dropping it cancels the acquire, or releases the permit.
struct Guard<'a, 'p> {
    seeker: &'a Seeker<'a, 'p>,
    lock: usize,
}

impl Drop for Guard<'_, '_> {
    fn drop(&mut self) {
        self.seeker.semaphore.waits.borrow_mut().remove(&self.lock);
        if !self.seeker.has(Bug::KeepsSecond) {
            self.seeker.caller.release(self.lock);
        }
    }
}

fn is_free(world: &World<'_>, permit: &str) -> bool {
    !(0..NODES).any(|node| world.has_key(node, permit))
}
