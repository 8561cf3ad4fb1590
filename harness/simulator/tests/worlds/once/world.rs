//! Replicas that run the shipped `Job`, and their nodes. A planted bug changes a job's input or
//! output.

use std::collections::BTreeSet;
use std::time::Duration;

use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::job::{Job, Query, QueryKind};
use redlatch_core::internal::recipes::once::{self, Terms, Verdict};
use redlatch_core::internal::settings::{ASK_TIMEOUT, MAX_REQUESTS};
use redlatch_core::wire::{Answer, Dialect, Form, Keys, Wire};
use redlatch_core::{
    Cause, Command, CommandId, Config, Event, Instant, NodeId, NodeList, Op, Quorum, Released,
    Renewal, Reply, Session, Token, Ttl,
};
use redlatch_node::{Key, Node, Value, no_listener};

use crate::kernel::{Due, EPOCH_MS, Kernel, MS, lend};

pub(crate) const KEEP: Duration = Duration::from_secs(3_600);
const NAME: &[u8] = b"job@1";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) nodes: usize,
    pub(crate) replicas: usize,
    /// The replicas begin within this time.
    pub(crate) spread_ms: u64,
    /// How long a replica waits for the winner. 0 stands for a call without a wait.
    pub(crate) wait_ms: u64,
    pub(crate) keep: Duration,
    /// The round-trip time. Each message takes half of it, ±30%.
    pub(crate) round_trip_ms: u64,
    pub(crate) recover_after: Option<Duration>,
    /// All replicas but the first begin this much later.
    pub(crate) late_ms: u64,
    /// The job takes this long, and up to 2 s more.
    pub(crate) work_ms: u64,
    pub(crate) max_hold: Duration,
    /// Whether a replica skips a running job only after a sign of life, as `once` does. Otherwise
    /// it behaves like `run_once`.
    pub(crate) needs_life: bool,
    pub(crate) fault: Option<Fault>,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// The first node refuses connections.
    Down,
    /// The first node does not reply.
    Hang,
    /// The first node is down, and the second node has a key left over from a failed run.
    Leftover,
    /// The first replica freezes permanently after it has sent its acquires.
    Frozen,
    /// The job fails the first time.
    JobFails,
    /// The first winner crashes as its job begins.
    Crash,
    /// The first winner crashes as its job ends, before it marks the job.
    CrashAtEnd,
    /// All nodes are down from 24 s to 28 s.
    OutageWhileWorking,
    /// All nodes go down for 4 s when the first claim is granted.
    OutageAtClaim,
    /// The nodes run the first extension of a claim, but then a 4 s outage loses all replies and
    /// the lock's further commands. When the replica inspects the nodes afterwards, it finds its
    /// own keys.
    LostExtension,
    /// All nodes are down for a second from the end of the job.
    OutageAtEnd,
    /// All nodes stall for the first 2 s.
    Stall,
    /// For the first 7 s, only the first replica can reach the nodes.
    CutOff,
    /// The replicas other than the first lose contact with all nodes after their first attempt.
    /// They regain it at 10 s.
    CutOffAfterAttempt,
    /// The last node has a loser's key as the job begins, and the first node hangs for 12 s from
    /// the end of the job.
    HangAtEnd,
    /// The keys on two nodes are deleted as the job ends.
    Revoked,
    /// The winner's "done" marks reach the nodes long after `keep` has passed.
    LateMarks,
    /// The nodes are full caches, and evict the mark just before each acquire.
    Eviction,
    /// A tenth of the messages is lost.
    Loss,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    /// A replica skips the job whenever its attempt is rejected.
    SkipsOnContention,
    /// An attempt takes the lock with its full ttl, instead of starting with a short claim.
    NoClaim,
    /// A replica trusts the first node that replies.
    OneNodeIsEvidence,
    /// The winner releases its lock when it is done.
    ForgetsRun,
    /// A replica repeats each read that does not end its call, without a pause.
    NeverPauses,
    /// The winner sends its mark only once.
    MarksOnce,
    /// A replica that cannot extend its claim fails (`FailsWithClaim`), or mistakes its own keys
    /// for another winner's keys (`TrustsOwnKeys`).
    FailsWithClaim,
    TrustsOwnKeys,
    /// A winner's keys expire exactly after `keep`. They should live longer than that, by the
    /// length of a claim. Otherwise they look like a claim in their last seconds, so other replicas
    /// wait for them to expire and run the job again.
    NoSurplus,
    /// The extension of a claim does not look for the copy of a mark.
    IgnoresCopy,
    /// A replica takes a winner's key for a sign of life.
    TrustsKey,
    /// A winner renews its lock only as other holders do.
    NoHeartbeats,
    /// In an outage, a call without a wait fails immediately (`NoPatience`), or only after 10 s
    /// (`LongPatience`).
    NoPatience,
    LongPatience,
    /// These three bugs send fills at the wrong time.
    ///
    /// A fill writes the "done" mark to a node that lacks the winner's key. `FillsAtOnce` fills at
    /// each rejection, `FillsInScript` as part of the mark's script, and `FillsAfterMajority` only
    /// after a majority has stored the mark.
    FillsAtOnce,
    FillsInScript,
    FillsAfterMajority,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum End {
    Ran,
    JobFailed,
    Done,
    Running,
    Error,
}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// How each replica has ended, unless it is frozen.
    pub(crate) ends: Vec<End>,
    /// The number of replicas that wrongly skipped the job.
    ///
    /// Skipping a job as running is wrong unless some replica had won the job and was still going
    /// to run it. Skipping a job as done is wrong unless some replica had finished the job.
    ///
    /// If a replica needs a sign of life, the winner must also have been alive during the call, and
    /// in the last 15 s of its wait.
    pub(crate) baseless_skips: usize,
    /// The longest call of a replica that has failed.
    pub(crate) slowest_error_ms: u64,
    /// How many replicas have reported an outage.
    pub(crate) outages: usize,
    pub(crate) max_requests: u64,
    /// How many nodes have the mark shortly before `keep` has passed, and shortly after.
    pub(crate) marks: [usize; 2],
    /// Whether the winner has reported that its "done" mark is unconfirmed.
    pub(crate) is_mark_unconfirmed: bool,
}

impl Scenario {
    pub(crate) fn run(self, seed: u64) -> Outcome {
        let mut world = World {
            scenario: self,
            quorum: Quorum::of(self.nodes).expect("1 to 16 nodes"),
            kernel: Kernel::new(seed),
            nodes: (1..=self.nodes as u64).map(Node::new).collect(),
            replicas: Vec::new(),
            queries: BTreeSet::new(),
            outcome: Outcome::default(),
            runs: 0,
            claimed_at: None,
            finished_at: None,
        };
        if self.fault == Some(Fault::Eviction) {
            world.nodes.iter_mut().for_each(Node::allow_eviction);
        }
        if self.fault == Some(Fault::Leftover) {
            let key = Key { token: Token::new([7; 16], 1), expires_at: EPOCH_MS + 3_000_000 };
            world.nodes[1].set_key(NAME, Some(key));
        }
        if self.fault == Some(Fault::HangAtEnd) {
            let key = Key { token: Token::new([7; 16], 1), expires_at: EPOCH_MS + 60 };
            world.nodes[self.nodes - 1].set_key(NAME, Some(key));
        }
        for replica in 0..self.replicas {
            let late = self.late_ms * MS + world.kernel.dice.between(0, self.spread_ms * MS);
            let began = if replica == 0 { 0 } else { late };
            let job = world.job(Instant::from_nanos(began));
            world.replicas.push(Replica::new(job, began));
            world.kernel.at(began, replica, Own::Begin);
        }

        while let Some((replica, due)) = world.kernel.advance() {
            match due {
                Due::Command(command) => world.run_command(replica, command),
                // Treat every input as a timer. This world has no notifications, and its replies
                // have no hints.
                Due::Input(_) => world.input(replica, Job::handle_timeout),
                Due::Own(event) => world.handle(replica, event),
            }
        }
        world.end()
    }
}

struct Replica {
    job: Job<()>,
    began: u64,
    requests: u64,
    has_failed_attempt: bool,
    is_working: bool,
    /// When the replica's claim was granted, and when the replica released it. The interval has no
    /// end if the replica never releases.
    won: Option<(u64, u64)>,
    /// When the last command of a crashed replica has arrived.
    died: u64,
    is_stopped: bool,
    /// How many nodes have confirmed the mark.
    marks: usize,
}

impl Replica {
    const fn new(job: Job<()>, began: u64) -> Self {
        Self {
            job,
            began,
            requests: 0,
            has_failed_attempt: false,
            is_working: false,
            won: None,
            died: u64::MAX,
            is_stopped: false,
            marks: 0,
        }
    }
}

/// One node's part of a query. The number is unique.
type Part = (u64, NodeId, QueryKind);

/// An event of this world. Its number identifies a replica.
enum Own {
    Begin,
    Reply(CommandId, Reply),
    Worked,
    /// A query reaches its node.
    Query(Part),
    /// A query has this reply, or has failed or timed out.
    Result(Part, Option<Value>),
}

struct World {
    scenario: Scenario,
    quorum: Quorum,
    kernel: Kernel<Own>,
    nodes: Vec<Node>,
    replicas: Vec<Replica>,
    /// The numbers of the queries that have no result yet.
    queries: BTreeSet<u64>,
    outcome: Outcome,
    runs: usize,
    /// When the first claim was granted.
    claimed_at: Option<u64>,
    finished_at: Option<u64>,
}

impl World {
    fn job(&self, began: Instant) -> Job<()> {
        let Scenario { keep, recover_after, max_hold, wait_ms, needs_life, bug, .. } =
            self.scenario;
        let ttl = once::lock_ttl(keep, recover_after, None).expect("legal times");
        let config = Config::new(self.quorum, Ttl::new(ttl).expect("a ttl")).expect("a long ttl");
        let wait = match bug {
            Some(Bug::NoPatience) => Some(0),
            Some(Bug::LongPatience) => Some(10_000),
            Some(_) | None => Some(wait_ms).filter(|wait| *wait > 0),
        };
        let wait = wait.map(Duration::from_millis);
        let needs_life = needs_life && bug != Some(Bug::TrustsKey);

        let mut job = Job::from(Session::new(config.with_renewal(Renewal::up_to(max_hold))));
        job.set_max_commands(MAX_REQUESTS);
        job.compete(began, Terms { keep, wait, needs_life, is_http: true, ..Terms::default() });
        job
    }

    fn handle(&mut self, replica: usize, event: Own) {
        match event {
            Own::Begin => {
                let nonce = u128::from(self.kernel.dice.next()).to_be_bytes();
                self.input(replica, |job, now| job.acquire(now, nonce, None).expect("it is idle"));
                self.replicas[replica].is_stopped = replica == 0 && self.has_fault(Fault::Frozen);
            }
            Own::Reply(id, reply) => self.input(replica, |it, now| it.handle_reply(now, id, reply)),
            Own::Worked if self.replicas[replica].is_working => self.finish(replica),
            Own::Query(part @ (_, node, kind)) => {
                let value = self.run_query(replica, node, kind);
                self.transmit(replica, node, Due::Own(Own::Result(part, value)));
            }
            Own::Result((number, node, kind), value) if self.queries.remove(&number) => {
                match kind {
                    QueryKind::Read(read) => self.take_sighting(replica, read, node, value),
                    QueryKind::Mark { op, .. } => self.take_mark(replica, node, op, value),
                }
            }
            Own::Worked | Own::Result(..) => {}
        }
    }

    fn end(mut self) -> Outcome {
        let kept_until =
            EPOCH_MS + (self.finished_at.unwrap_or(0) + nanos(self.scenario.keep)) / MS;
        self.outcome.marks = [kept_until - 100, kept_until + 100].map(|wall| {
            let keys = self.nodes.iter().filter_map(|node| node.key(wall, NAME));
            keys.filter(|key| key.token.is_done()).count()
        });
        self.outcome
    }

    // The loop of a driver.

    fn input(&mut self, replica: usize, input: impl FnOnce(&mut Job<()>, Instant)) {
        if self.replicas[replica].is_stopped {
            return;
        }

        input(&mut self.replicas[replica].job, self.kernel.instant());
        loop {
            let job = &mut self.replicas[replica].job;
            if let Some(command) = job.poll_command() {
                self.send_command(replica, command);
            } else if let Some(query) = job.poll_query() {
                self.send_query(replica, query);
            } else if let Some(event) = job.poll_event() {
                self.report(replica, event);
            } else {
                return self.kernel.set_timer(replica, job.poll_timeout());
            }
        }
    }

    fn send_command(&mut self, replica: usize, mut command: Command) {
        let (now, keep) = (self.kernel.now(), Ttl::new(self.scenario.keep).expect("a ttl"));
        let won = &mut self.replicas[replica].won;
        let is_of_claim = matches!(command.op, Op::Extend { .. }) && command.id.round() == 1;
        if is_of_claim && command.id.sent().as_nanos() == now {
            *won = Some((now, u64::MAX));
            self.claimed_at.get_or_insert(now);
        }

        match (&mut command.op, self.scenario.bug) {
            (Op::Acquire { ttl, .. }, Some(Bug::NoClaim)) => *ttl = keep,
            (Op::Extend { ttl, .. }, Some(Bug::NoSurplus)) => *ttl = keep.min(*ttl),
            (Op::Extend { ttl, .. }, Some(Bug::NoHeartbeats)) if command.id.round() > 1 => {
                *ttl = Ttl::from_millis(1).expect("a ttl");
            }
            _ => {}
        }
        self.count(replica);
        self.transmit(replica, command.id.node(), Due::Command(command));
    }

    fn send_query(&mut self, replica: usize, Query { nodes, timeout, kind }: Query) {
        let is_withheld =
            matches!(kind, QueryKind::Mark { op: Op::Mark { is_fill: true, .. }, .. })
                && self.has_bug(Bug::FillsAfterMajority)
                && self.replicas[replica].marks < self.quorum.majority();

        for node in nodes {
            let part = (self.kernel.dice.next(), node, kind);
            self.queries.insert(part.0);
            self.kernel.after(nanos(timeout), replica, Own::Result(part, None));
            self.count(replica);
            if !is_withheld {
                self.transmit(replica, node, Due::Own(Own::Query(part)));
            }
        }
    }

    fn take_sighting(&mut self, replica: usize, read: u32, node: NodeId, value: Option<Value>) {
        let mut seen = value.and_then(|value| lend(&value, Sighting::of));
        if let (Some(Sighting { token: Some(token), .. }), true) =
            (&mut seen, self.has_bug(Bug::TrustsOwnKeys))
        {
            *token = Token::new([7; 16], 1);
        }

        let is_credulous = self.has_bug(Bug::OneNodeIsEvidence) && seen.is_some();
        let (list, nodes) = (NodeList::unchecked(self.quorum), self.quorum.nodes());
        self.input(replica, |job, now| {
            for node in nodes.iter().filter(|it| *it == node || is_credulous) {
                job.handle_sighting(now, &list, (read, node), seen.ok_or(()));
            }
        });

        let Replica { job, requests, is_working, .. } = &self.replicas[replica];
        let goes_on = !job.is_quiet() && !is_working && *requests <= MAX_REQUESTS.into();
        if goes_on && self.has_bug(Bug::NeverPauses) {
            let (nodes, kind) = ([node].into_iter().collect(), QueryKind::Read(read));
            self.send_query(replica, Query { nodes, timeout: ASK_TIMEOUT, kind });
        }
    }

    fn take_mark(&mut self, replica: usize, node: NodeId, op: Op, value: Option<Value>) {
        let is_stored = value.map(|it| it == Value::ints([1]) || it == Value::Status("OK"));
        self.replicas[replica].marks += usize::from(is_stored == Some(true));
        if is_stored == Some(false) && self.has_bug(Bug::FillsAtOnce) {
            self.store_mark(replica, node, as_fill(op));
        }
        self.input(replica, |job, now| job.handle_mark(now, node, is_stored.ok_or(())));
    }

    fn report(&mut self, replica: usize, event: Event) {
        let Replica { job, won, has_failed_attempt, is_working, .. } = &mut self.replicas[replica];
        match event {
            Event::Granted(_) if self.runs == 0 && self.scenario.fault == Some(Fault::Crash) => {
                self.runs += 1;
                self.crash(replica);
            }
            Event::Granted(_) => {
                *is_working = true;
                let work = self.scenario.work_ms * MS + self.kernel.dice.between(0, 2_000 * MS);
                self.kernel.after(work, replica, Own::Worked);
            }
            Event::Retrying { cause, .. } => {
                *has_failed_attempt = true;
                let has_claimed = won.is_some();
                self.end_claim(replica);

                if matches!(cause, Cause::Contended { .. }) && self.has_bug(Bug::SkipsOnContention)
                {
                    self.skip(replica, End::Running);
                    self.replicas[replica].is_stopped = true;
                } else if has_claimed && self.has_bug(Bug::FailsWithClaim) {
                    self.replicas[replica].is_stopped = true;
                }
            }
            Event::Failed { cause, .. } => match job.verdict() {
                Some(Verdict::Done) => self.skip(replica, End::Done),
                Some(Verdict::Running) => self.skip(replica, End::Running),
                Some(Verdict::Blocked(_) | Verdict::Overloaded) | None => {
                    let call_ms = (self.kernel.now() - self.replicas[replica].began) / MS;
                    self.outcome.slowest_error_ms = self.outcome.slowest_error_ms.max(call_ms);
                    self.outcome.outages += usize::from(cause == Cause::NoQuorum);
                    self.end_claim(replica);
                    self.outcome.ends.push(End::Error);
                }
            },
            Event::Lost { .. } => self.end_with(replica, End::Error),
            Event::Released(released) => {
                let is_confirmed =
                    released == Released::Confirmed && !job.was_lost_before_release();
                self.outcome.is_mark_unconfirmed |= job.is_marking() && !is_confirmed;
            }
            Event::Extended(_) | Event::AtRisk { .. } => {}
        }
    }

    fn finish(&mut self, replica: usize) {
        self.runs += 1;
        if self.runs == 1 && self.has_fault(Fault::JobFails) {
            self.end_with(replica, End::JobFailed);
        } else if self.runs == 1 && self.has_fault(Fault::CrashAtEnd) {
            self.crash(replica);
        } else if self.has_bug(Bug::ForgetsRun) {
            self.end_with(replica, End::Ran);
        } else {
            self.finished_at = Some(self.kernel.now());
            if self.has_fault(Fault::Revoked) {
                self.nodes[..2].iter_mut().for_each(|node| node.set_key(NAME, None));
            }
            self.outcome.ends.push(End::Ran);

            self.replicas[replica].job.finish(self.scenario.keep, true);
            self.input(replica, |job, now| job.release(now).expect("it was not lost"));
            if self.has_bug(Bug::MarksOnce) {
                self.replicas[replica].job.stop_marking();
            }
        }
    }

    fn crash(&mut self, replica: usize) {
        self.replicas[replica].is_stopped = true;
        self.replicas[replica].died = self.kernel.now() + self.scenario.round_trip_ms * MS;
    }

    fn end_with(&mut self, replica: usize, end: End) {
        self.replicas[replica].is_working = false;
        self.end_claim(replica);
        self.outcome.ends.push(end);
        self.input(replica, |job, now| _ = job.release(now));
    }

    fn end_claim(&mut self, replica: usize) {
        if let Some((_, until)) = &mut self.replicas[replica].won {
            *until = (self.kernel.now() + self.scenario.round_trip_ms * MS).min(*until);
        }
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.scenario.bug == Some(bug)
    }

    fn has_fault(&self, fault: Fault) -> bool {
        self.scenario.fault == Some(fault)
    }

    /// Records a skip, and checks the invariant that every skip has a winner. The check reads only
    /// what the replicas did, not the nodes.
    fn skip(&mut self, replica: usize, end: End) {
        let began = self.replicas[replica].began;
        let Scenario { needs_life, wait_ms, .. } = self.scenario;
        let alive_at = if needs_life { began + wait_ms.saturating_sub(15_000) * MS } else { 0 };
        let has_won = |other: &Replica| {
            other.died >= alive_at && other.won.is_some_and(|(_, until)| until >= began)
        };
        let has_basis = if end == End::Done {
            self.finished_at.is_some()
        } else {
            self.replicas.iter().any(has_won)
        };
        self.outcome.baseless_skips += usize::from(!has_basis);
        self.outcome.ends.push(end);
    }

    // The network and the nodes.

    fn count(&mut self, replica: usize) {
        self.replicas[replica].requests += 1;
        self.outcome.max_requests = self.outcome.max_requests.max(self.replicas[replica].requests);
    }

    fn arrival(&mut self, sent: u64) -> u64 {
        let at = sent + self.kernel.delay(self.scenario.round_trip_ms * MS);
        if self.scenario.fault == Some(Fault::Stall) { at.max(2_000 * MS) } else { at }
    }

    fn transmit(&mut self, number: usize, node: NodeId, due: Due<Own>) {
        let is_lost = match self.scenario.fault {
            Some(Fault::Hang) => node.index() == 0,
            Some(Fault::HangAtEnd) => node.index() == 0 && self.has_just_ended(12_000),
            Some(Fault::LostExtension) if self.has_just_claimed() => match due {
                Due::Command(_) => self.claimed_at != Some(self.kernel.now()),
                Due::Own(_) | Due::Input(_) => matches!(due, Due::Own(Own::Reply(..))),
            },
            Some(Fault::Loss) => self.kernel.dice.chance(100),
            Some(_) | None => false,
        };
        if !is_lost {
            let is_mark = matches!(due, Due::Own(Own::Query((.., QueryKind::Mark { .. }))));
            let is_late = is_mark && self.scenario.fault == Some(Fault::LateMarks);
            let now = self.kernel.now();
            let at = self.arrival(now + if is_late { 2 * nanos(self.scenario.keep) } else { 0 });
            self.kernel.send(None, at - now, number, due);
        }
    }

    fn run_command(&mut self, replica: usize, Command { id, op, .. }: Command) {
        let evicts = self.has_fault(Fault::Eviction) && op.takes_key();
        let node = &mut self.nodes[id.node().index()];
        if evicts && node.key(self.kernel.wall(), NAME).is_some_and(|key| key.token.is_done()) {
            node.set_key(NAME, None);
        }

        let encoder = if self.has_bug(Bug::IgnoresCopy) { wire() } else { wire().for_command(&id) };
        let mut buffer = [0; 512];
        let args = encoder.encode(&op, Form::Sha1, &mut buffer).expect("a command");
        let value = self.execute(replica, id.node(), args.as_slice());
        let answer = value.map(|value| lend(&value, |value| wire().decode(&op, value)));
        let reply = if let Some(Answer::Reply(it)) = answer { it } else { Reply::Unknown };
        self.transmit(replica, id.node(), Due::Own(Own::Reply(id, reply)));
    }

    fn run_query(&mut self, replica: usize, node: NodeId, kind: QueryKind) -> Option<Value> {
        let QueryKind::Mark { op, .. } = kind else {
            let mut buffer = [0; 256];
            let args = wire().encode_look(false, &mut buffer).expect("a command");
            return self.execute(replica, node, args.as_slice());
        };

        if self.has_bug(Bug::FillsInScript) {
            self.store_mark(replica, node, as_fill(op));
        }
        self.store_mark(replica, node, op)
    }

    fn store_mark(&mut self, replica: usize, node: NodeId, op: Op) -> Option<Value> {
        let mut buffer = [0; 256];
        let args = wire().encode(&op, Form::Sha1, &mut buffer).expect("a mark");
        self.execute(replica, node, args.as_slice())
    }

    fn has_just_claimed(&self) -> bool {
        self.claimed_at.is_some_and(|at| self.kernel.now() < at + 4_000 * MS)
    }

    fn has_just_ended(&self, within_ms: u64) -> bool {
        self.finished_at.is_some_and(|at| self.kernel.now() < at + within_ms * MS)
    }

    fn execute(&mut self, replica: usize, node: NodeId, args: &[&[u8]]) -> Option<Value> {
        let is_down = matches!(self.scenario.fault, Some(Fault::Down | Fault::Leftover));
        let wall = self.kernel.wall();
        let is_out = match self.scenario.fault {
            Some(Fault::OutageAtClaim) => self.has_just_claimed(),
            Some(Fault::OutageAtEnd) => self.has_just_ended(1_000),
            Some(Fault::OutageWhileWorking) => (24_000..28_000).contains(&(self.kernel.now() / MS)),
            Some(Fault::CutOffAfterAttempt) => {
                let has_attempted = self.replicas[replica].has_failed_attempt;
                replica > 0 && has_attempted && self.kernel.now() < 10_000 * MS
            }
            Some(Fault::CutOff) => replica > 0 && self.kernel.now() < 7_000 * MS,
            Some(_) | None => false,
        };
        (!is_out && (node.index() > 0 || !is_down))
            .then(|| self.nodes[node.index()].execute(wall, args, &mut no_listener))
    }
}

fn as_fill(op: Op) -> Op {
    let Op::Mark { token, ttl, .. } = op else { panic!("{op:?} is no mark") };
    Op::Mark { token, ttl, is_fill: true }
}

fn wire() -> Wire<'static> {
    Wire::new(Keys::new(&[NAME]).expect("a name"), Dialect::SCRIPTS).expect("one key")
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}
