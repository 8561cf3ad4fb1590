//! The applications: locks, jobs, permits and revocations, each with its shipped recipe.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::load::Link;
use redlatch_core::internal::recipes::job::Job;
use redlatch_core::internal::recipes::once::{Terms, Verdict};
use redlatch_core::internal::recipes::revoke::{RevocationEnd, Survey};
use redlatch_core::internal::recipes::{Failure, semaphore};
use redlatch_core::{
    Cause, Config, Event, Instant, Lease, Loss, NodeId, NodeSet, Op, Renewal, Retry, Session,
    Token, Ttl,
};
use redlatch_node::Value;
use redlatch_node::internal::is_reservation;
use redlatch_simulator::internal::Dice;

use super::plan::{Bug, Call, Kind, NAME, Plan, SECOND};
use super::world::{Lock, Own, World, encode, is_accepted, look};
use crate::kernel::{MS, lend};

const KEEP: Duration = Duration::from_hours(1);
const PERMITS: [&str; 2] = ["permit:1", "permit:2"];

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) call: Call,
    pub(super) end: End,
    pub(super) ended_at: u64,
    pub(super) tenure: Option<Tenure>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum End {
    Finished,
    Lost,
    Failed(Cause),
    Vetoed,
    /// A recipe has failed, or a revocation has found no lock.
    GaveUp,
    SkippedAsRunning,
    SkippedAsDone,
    /// `is_back` means that a revoked token was on a majority five seconds later.
    Revoked {
        at: u64,
        is_back: bool,
    },
}

/// The time for which a call has relied on a lock.
#[derive(Debug)]
pub(super) struct Tenure {
    pub(super) name: String,
    pub(super) fence: u64,
    /// From the grant to the release or the loss.
    pub(super) lease: Range<u64>,
    pub(super) stopped_at: u64,
    /// Until when the nodes had promised to keep the keys.
    pub(super) promised_until: u64,
    /// Whether a rejected lock has deleted a key that it still had, while its work was stopping.
    pub(super) has_released_early: bool,
    pub(super) is_warned: bool,
    /// When the last successful extension was sent.
    pub(super) extended_from: u64,
}

/// Runs all calls of `plan`, and returns their outcomes in the same order.
pub(super) fn run(plan: &Plan) -> Vec<Outcome> {
    run_calls(&RefCell::new(World::new(plan)), Caller::run)
}

/// Runs `application` for each call of the world's plan, and returns the results in that order.
pub(crate) fn run_calls<'a, 'p, F: Future>(
    world: &'a RefCell<World<'p>>,
    application: impl Fn(Caller<'a, 'p>) -> F,
) -> Vec<F::Output> {
    let plan = world.borrow().plan;
    let mut tasks: Vec<_> = plan.clients.iter().map(|_| Vec::new()).collect();
    for (index, &call) in plan.calls.iter().enumerate() {
        let dice = Dice::new(plan.seed.wrapping_mul(100) + index as u64);
        let task = application(Caller { world, call, index, dice, tenure: None });
        tasks[call.client].push((index, Box::pin(task)));
        world.borrow_mut().kernel.at(call.at, call.client, Own::Wake);
    }

    let (context, mut results) = (&mut Context::from_waker(Waker::noop()), BTreeMap::new());
    while results.len() < plan.calls.len() {
        let client = world.borrow_mut().advance().expect("no call hangs");
        let now = world.borrow().kernel.now();
        tasks[client].retain_mut(|(index, task)| {
            if plan.calls[*index].at <= now
                && let Poll::Ready(result) = task.as_mut().poll(context)
            {
                results.insert(*index, result);
                return false;
            }
            true
        });
    }
    results.into_values().collect()
}

pub(crate) struct Caller<'a, 'p> {
    pub(crate) world: &'a RefCell<World<'p>>,
    pub(crate) call: Call,
    index: usize,
    dice: Dice,
    tenure: Option<Tenure>,
}

impl Caller<'_, '_> {
    async fn run(mut self) -> Outcome {
        let end = match self.call.kind {
            Kind::Write => self.lock(NAME, self.config()).await,
            Kind::Read => self.lock(NAME, self.config().shared()).await,
            Kind::Alone => self.lock(&self.index.to_string(), self.config()).await,
            Kind::Job => self.job().await,
            Kind::Permit => self.permit().await,
            Kind::Revoke | Kind::RevokeNow => self.revoke().await,
        };
        Outcome { call: self.call, end, ended_at: self.now(), tenure: self.tenure }
    }

    async fn lock(&mut self, name: &str, config: Config) -> End {
        match self.acquire(name, config.with_retry(self.call.retry)).await {
            Ok(lock) => self.work_and_release(lock).await,
            Err(end) => end,
        }
    }

    async fn permit(&mut self) -> End {
        let quorum = self.world.borrow().quorum;
        let (wait, seed) = (self.call.retry.wait(), self.dice.next() as u32);
        let mut search = semaphore::Search::new(quorum, Link::Requests, PERMITS.len(), wait, seed);
        loop {
            match search.next(Duration::from_nanos(self.now() - self.call.at)) {
                semaphore::Step::Try(permit) => {
                    match self.acquire(PERMITS[permit - 1], self.config()).await {
                        Ok(lock) => return self.work_and_release(lock).await,
                        Err(end) => search.handle_failure(failure(end), quorum.nodes()),
                    }
                }
                semaphore::Step::Read { after, nodes } => {
                    self.sleep(after).await;
                    let read = ["MGET"].into_iter().chain(PERMITS).map(Vec::from).collect();
                    for (node, value) in self.query(nodes, read).await {
                        let Some(Value::Array(keys)) = value else { continue };
                        let text = |key| if let Value::Bytes(it) = key { it } else { Vec::new() };
                        search.handle_keys(node, &Vec::from_iter(keys.into_iter().map(text)));
                    }
                }
                semaphore::Step::Fail => return End::GaveUp,
            }
        }
    }

    async fn job(&mut self) -> End {
        let wait = Some(self.call.retry.wait()).filter(|wait| !wait.is_zero());
        let mut job = Job::from(Session::new(self.config()));
        job.compete(self.instant(), Terms { keep: KEEP, wait, ..Terms::default() });
        let lock = match self.start(NAME, job).await {
            Ok(lock) => lock,
            Err(end @ (End::SkippedAsDone | End::SkippedAsRunning)) => return end,
            Err(_) => return End::GaveUp,
        };

        let end = self.work(lock).await;
        if end == End::Finished {
            self.world.borrow_mut().locks[lock].session.finish(KEEP, false);
        }
        self.release(lock);
        self.until(|world| world.locks[lock].session.is_quiet().then_some(end)).await
    }

    async fn revoke(&mut self) -> End {
        let (quorum, token) = (self.world.borrow().quorum, Token::revoking(self.nonce()));
        let survey = Survey { token, is_foreign: false, reads: self.look(quorum.nodes()).await };
        let mut revocation = survey.begin(quorum).expect("only locks");
        let end = loop {
            let pass = match revocation.next_pass() {
                Ok(pass) => pass,
                Err(end) => break end,
            };
            for (node, is_replaced) in self.run_op(pass.nodes, survey.op(pass)).await {
                revocation.handle_reply(node, is_replaced);
            }
        };
        if end != RevocationEnd::Revoked {
            return End::GaveUp;
        }

        let at = self.now();
        if self.call.kind == Kind::RevokeNow {
            self.run_op(quorum.nodes(), Op::Release { token, position: None }).await;
        }
        self.sleep(Duration::from_secs(5)).await;

        let tokens = survey.reads.iter().filter_map(|(_, key)| key.as_ref()?.token);
        let mut writers = tokens.filter(|token| *token != Token::READERS && !is_reservation(token));
        End::Revoked { at, is_back: writers.any(|it| self.world.borrow().is_on_majority(NAME, it)) }
    }

    // What all recipes share.

    async fn acquire(&mut self, name: &str, config: Config) -> Result<usize, End> {
        self.start(name, Session::new(config).into()).await
    }

    async fn start(&mut self, name: &str, job: Job<&'static str>) -> Result<usize, End> {
        let (client, nonce, plan) = (self.call.client, self.nonce(), self.world.borrow().plan);
        let lock = self.world.borrow_mut().acquire(client, name, job, nonce, true);

        if plan.bug == Some(Bug::FailsInGrace) {
            self.sleep(Duration::from_millis(100)).await;
            let is_postponed = |it: &Lock| it.session.is_waiting() && it.event.is_none();
            if is_postponed(&self.world.borrow().locks[lock]) {
                self.release(lock);
                return Err(End::Failed(Cause::NoQuorum));
            }
        }

        self.until(|world| match world.locks[lock].event? {
            Event::Failed { .. } if let Some(verdict) = world.locks[lock].session.verdict() => {
                Some(Err(match verdict {
                    Verdict::Done => End::SkippedAsDone,
                    Verdict::Running => End::SkippedAsRunning,
                    Verdict::Blocked(_) | Verdict::Overloaded => End::GaveUp,
                }))
            }
            Event::Failed { .. } if world.locks[lock].session.veto().is_some() => {
                Some(Err(End::Vetoed))
            }
            Event::Failed { cause, .. } => Some(Err(End::Failed(cause))),
            Event::Retrying { .. } => None,
            Event::Granted(_) | Event::Extended(_) | Event::AtRisk { .. } => Some(Ok(lock)),
            Event::Lost { .. } | Event::Released(_) => Some(Err(End::Lost)),
        })
        .await
    }

    async fn work_and_release(&mut self, lock: usize) -> End {
        let end = self.work(lock).await;
        self.release(lock);
        end
    }

    /// Works until the call is done or has stopped after a loss, and records the tenure.
    async fn work(&mut self, lock: usize) -> End {
        let lease = |world: &World<'_>| world.locks[lock].session.lease();
        let granted_at = self.now();
        let Lease { token, fence, .. } = lease(&self.world.borrow()).expect("it is held");
        let is_warned = self.world.borrow().locks[lock].is_warned;

        let is_lost = self.within(self.call.work, |world| lease(world).is_none()).await;
        let lease = granted_at..self.now();
        let name = self.world.borrow().locks[lock].name.clone();
        let mut has_released_early = false;
        if is_lost {
            let is_rejected =
                self.world.borrow().locks[lock].session.loss() == Some(Loss::Rejected);
            if self.world.borrow().plan.bug == Some(Bug::ReleasesEarly) {
                self.release(lock);
            }

            let is_released = |world: &World<'_>| world.locks[lock].released_at.is_some();
            if self.within(self.call.stop, is_released).await
                && self.now() < lease.end + self.call.stop
            {
                has_released_early =
                    is_rejected && self.world.borrow().has_promised_key(lock, token);
            }
            self.sleep(Duration::from_nanos(lease.end + self.call.stop - self.now())).await;
        }

        let Lock { extended_from, promised_until, .. } = self.world.borrow().locks[lock];
        let (fence, stopped_at) = (fence.expect("a fence").get(), self.now());
        if is_lost && !token.is_shared() && self.world.borrow().plan.bug == Some(Bug::RewritesKey) {
            let (nodes, ttl) = (self.config().quorum().nodes(), self.config().ttl());
            self.query(nodes, encode(&name, &Op::Repair { token, ttl })).await;
        }
        self.tenure = Some(Tenure {
            name,
            fence,
            lease,
            stopped_at,
            promised_until,
            has_released_early,
            is_warned,
            extended_from,
        });
        if is_lost { End::Lost } else { End::Finished }
    }

    pub(crate) fn release(&self, lock: usize) {
        self.world.borrow_mut().input(lock, |session, _, now| _ = session.release(now));
    }

    async fn look(&self, nodes: NodeSet) -> Vec<(NodeId, Option<Sighting>)> {
        let read = |value: Option<Value>| lend(&value?, Sighting::of);
        let replies = self.query(nodes, look(NAME)).await;
        replies.into_iter().map(|(node, value)| (node, read(value))).collect()
    }

    /// Returns whether each node has accepted `op`, or `None` for a node that has failed.
    async fn run_op(&self, nodes: NodeSet, op: Op) -> Vec<(NodeId, Option<bool>)> {
        let replies = self.query(nodes, encode(NAME, &op)).await;
        replies.into_iter().map(|(node, value)| (node, value.as_ref().map(is_accepted))).collect()
    }

    /// Sends a command to `nodes`, and waits up to a second for their replies.
    pub(crate) async fn query(
        &self,
        nodes: NodeSet,
        args: Vec<Vec<u8>>,
    ) -> Vec<(NodeId, Option<Value>)> {
        let send = |node: NodeId| {
            (node, self.world.borrow_mut().query(self.call.client, node.index(), args.clone()))
        };
        let queries: Vec<_> = nodes.iter().map(send).collect();
        self.within(SECOND, |world| queries.iter().all(|it| world.queries[it.1].is_some())).await;

        let reply = |query: usize| self.world.borrow_mut().queries[query].take().flatten();
        queries.iter().map(|(node, query)| (*node, reply(*query))).collect()
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.within(duration.as_nanos() as u64, |_| false).await;
    }

    /// Waits for a condition, and returns `false` if it has not come true in time.
    async fn within(&self, nanos: u64, condition: impl Fn(&World<'_>) -> bool) -> bool {
        let deadline = self.now() + nanos;
        self.world.borrow_mut().kernel.at(deadline, self.call.client, Own::Wake);
        self.until(|world| {
            let is_true = condition(world);
            (is_true || world.kernel.now() >= deadline).then_some(is_true)
        })
        .await
    }

    pub(crate) async fn until<T>(&self, result: impl Fn(&World<'_>) -> Option<T>) -> T {
        poll_fn(|_| result(&self.world.borrow()).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Returns the call's configuration, for one attempt.
    fn config(&self) -> Config {
        let World { quorum, plan, .. } = *self.world.borrow();
        let config = Config::new(quorum, Ttl::from_millis(self.call.ttl / MS).expect("a ttl"));
        let timeout = Duration::from_nanos(plan.node_timeout.min(self.call.ttl * 2 / 5));
        let config = config.and_then(|it| it.with_node_timeout(timeout)).expect("legal times");

        let config = config.with_retry(Retry::never()).running_work();
        if self.call.renews { config.with_renewal(Renewal::up_to(Duration::MAX)) } else { config }
    }

    fn nonce(&mut self) -> [u8; 16] {
        [(); 16].map(|()| self.dice.next() as u8)
    }

    pub(crate) fn now(&self) -> u64 {
        self.world.borrow().kernel.now()
    }

    fn instant(&self) -> Instant {
        Instant::from_nanos(self.now())
    }
}

const fn failure(end: End) -> Failure {
    let is_contended = matches!(end, End::Vetoed | End::Failed(Cause::Contended { .. }));
    if is_contended { Failure::Contended } else { Failure::Outage }
}
