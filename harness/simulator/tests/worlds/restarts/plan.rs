//! Draws the clients, calls and faults of a run. All times are in ns.

use std::ops::Range;
use std::time::Duration;

use redlatch_core::Retry;
use redlatch_core::wire::Dialect;
use redlatch_simulator::internal::Dice;

use crate::kernel::MS;

pub(crate) const SECOND: u64 = 1_000 * MS;
/// Work that stops within this time after its loss has ended before the grace has.
pub(crate) const PROMPT_STOP: u64 = 5 * SECOND;
/// The lock that the calls compete for.
pub(crate) const NAME: &str = "report";
const FIRST_CALL_AT: u64 = 100 * MS;
const CLIENTS: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) node_timeout: u64,
    pub(crate) dialect: Dialect,
    /// Whether each delay varies by 30 %. Without that, runs with and without the rule differ only
    /// by what the rule does.
    pub(crate) has_jitter: bool,
    /// Until then, the last nodes have another key, so a holder gets only a bare majority.
    pub(crate) leftover_until: u64,
    pub(crate) clients: Vec<Client>,
    pub(crate) crashes: Vec<Crash>,
    pub(crate) calls: Vec<Call>,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// Without the rule, a client ignores `INFO`.
    pub(crate) has_rule: bool,
    pub(crate) listens: bool,
    /// Over HTTP, messages overtake each other, and no failure counts as transient.
    pub(crate) is_http: bool,
    /// How much later than it should a holder reconnects. With `None`, only a command makes it.
    pub(crate) reconnects_after: Option<u64>,
    pub(crate) links: Vec<Link>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    pub(crate) one_way: u64,
    /// The messages of this period arrive at its end.
    pub(crate) stall: Range<u64>,
    /// The commands of this period fail without having run.
    pub(crate) refusal: Range<u64>,
    /// The commands of this instant run, but their connection breaks before the reply.
    pub(crate) resets_at: Option<u64>,
    /// The commands of this instant run, and then their connection loses all messages.
    pub(crate) dies_at: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Crash {
    pub(crate) node: usize,
    pub(crate) at: u64,
    pub(crate) back_at: u64,
    pub(crate) loading: u64,
    /// When the node saves the snapshot that it will load. With `None`, it restarts empty.
    pub(crate) saved_at: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) client: usize,
    pub(crate) at: u64,
    pub(crate) kind: Kind,
    pub(crate) ttl: u64,
    pub(crate) retry: Retry,
    pub(crate) renews: bool,
    pub(crate) work: u64,
    /// How long the work goes on after its lock is lost.
    pub(crate) stop: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Write,
    Read,
    Job,
    Permit,
    Revoke,
    RevokeNow,
    /// Takes a lock that no other call wants.
    Alone,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    /// The driver hides rejections from an attempt.
    NoVeto,
    /// The driver presents a restarted server as one that loaded a snapshot some seconds ago.
    NoGrace,
    /// The driver reports a restart only to locks that are held.
    KeepsVote,
    /// The driver reports a restart only to locks that are not held.
    NoEarlyRenewal,
    /// A holder that has lost its lock releases it before its work has stopped.
    ReleasesEarly,
    /// A holder that has lost its lock writes its key again, to keep other clients out.
    RewritesKey,
    /// A node's clock is a minute behind after a restart.
    ClockResets,
    /// The driver ends a call whose attempt is postponed.
    FailsInGrace,

    // In `blips`.
    /// The driver reports no failure as transient.
    NeverUnavailable,
    NeverCold,
    /// The driver reports that every failed command may have run.
    AlwaysRan,
    /// The driver reports that no failed command has run.
    NeverRan,
    /// When a new connection is ready, the driver wrongly treats that as the reply to a release.
    AssumesReleases,
    IgnoresCancel,

    // In `reboots`.
    DropsRepairs,
    /// A reader whose attempt has failed leaves the reservations of other readers in the key.
    KeepsReservations,

    // In `semaphore`.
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

impl Plan {
    pub(crate) fn draw(seed: u64) -> Self {
        let dice = &mut Dice::new(seed);
        let nodes = dice.pick(&[1, 1, 2, 3, 3, 3, 5]);
        let mut plan = Self::calm(seed, nodes);
        plan.node_timeout = dice.pick(&[500 * MS, 2 * SECOND]);
        plan.leftover_until = dice.pick(&[0, SECOND, SECOND]);

        for client in &mut plan.clients {
            (client.has_rule, client.listens) = (dice.chance(900), dice.chance(500));
            let late = up_to(dice, &[5, 20]);
            client.reconnects_after = dice.pick(&[Some(0), Some(0), Some(0), Some(late), None]);
            let has_stalls = dice.chance(300);
            for link in &mut client.links {
                link.one_way = dice.between(MS / 10, 20 * MS);
                if has_stalls && dice.chance(400) {
                    let from = dice.between(0, 4 * SECOND);
                    link.stall = from..from + up_to(dice, &[2, 100]);
                }
            }
        }

        plan.draw_crashes(dice);
        plan.draw_calls(dice);
        if nodes == 3 && dice.chance(200) {
            plan.stage_slow_attempt(dice);
        }
        plan
    }

    /// Creates a plan without calls or faults.
    pub(crate) fn calm(seed: u64, nodes: usize) -> Self {
        let links = vec![Link { one_way: MS, ..Link::default() }; nodes];
        let client = Client {
            has_rule: true,
            listens: false,
            is_http: false,
            reconnects_after: Some(0),
            links,
        };
        Self {
            seed,
            nodes,
            node_timeout: 500 * MS,
            dialect: Dialect::SCRIPTS,
            has_jitter: false,
            leftover_until: 0,
            clients: vec![client; CLIENTS],
            crashes: Vec::new(),
            calls: Vec::new(),
            bug: None,
        }
    }

    /// Creates a plan without calls, whose `clients` have these links, with jitter, and no rule.
    pub(crate) fn with_links(seed: u64, clients: usize, links: Vec<Link>) -> Self {
        let calm = Self::calm(seed, links.len());
        let client = Client { has_rule: false, links, ..calm.clients[0] };
        Self { has_jitter: true, clients: vec![client; clients], ..calm }
    }

    pub(crate) fn without_rule(mut self) -> Self {
        self.clients.iter_mut().for_each(|client| client.has_rule = false);
        self
    }

    /// Returns `true` if a snapshot or a late command may bring back what clients have deleted.
    pub(crate) fn excuses_harm(&self) -> bool {
        let rolls_back = self.crashes.iter().any(|it| it.saved_at.is_some_and(|at| at < it.at));
        let mut links = self.clients.iter().flat_map(|client| &client.links);
        rolls_back || links.any(|link| !link.stall.is_empty())
    }

    pub(crate) fn loses_data(&self) -> bool {
        self.crashes.iter().any(|crash| crash.saved_at != Some(crash.at))
    }

    /// Draws one crash, a crash of all nodes together, or several crashes in a row.
    fn draw_crashes(&mut self, dice: &mut Dice) {
        let (count, is_together) =
            dice.pick(&[(1, false), (1, false), (self.nodes, true), (self.nodes + 1, false)]);
        let first_node = dice.between(0, self.nodes as u64 - 1) as usize;
        let snapshots = dice.pick(&[0, 0, 500, 1_000]);
        let max_age = dice.pick(&[0, 3 * SECOND, 3 * SECOND]);

        let mut at = dice.between(SECOND, 5 * SECOND);
        for index in 0..count {
            let has_snapshot = dice.chance(snapshots);
            let saved_at = has_snapshot.then(|| at.saturating_sub(dice.between(0, max_age)));
            let loading = if has_snapshot { dice.pick(&[0, 150 * MS, 3 * SECOND]) } else { 0 };
            let back_at = at + dice.between(MS, 2 * SECOND);

            let node = (first_node + index) % self.nodes;
            self.crashes.push(Crash { node, at, back_at, loading, saved_at });
            if !is_together {
                at = back_at + dice.between(MS, 3 * SECOND);
            }
        }
    }

    fn draw_calls(&mut self, dice: &mut Dice) {
        use Kind::{Alone, Job, Permit, Read, Revoke, RevokeNow, Write};
        let kinds = dice.pick(&[&[Write][..], &[Write, Read], &[Job], &[Permit]]);
        let Crash { back_at, loading, .. } = self.crashes[0];

        // The first call holds the lock across the crash, unless its work is brief.
        let work = dice.pick(&[SECOND, 6 * SECOND, 12 * SECOND, 70 * SECOND]);
        self.calls.push(Call { at: FIRST_CALL_AT, client: 0, work, ..Call::draw(dice, kinds) });

        for _ in 0..6 {
            let after = dice.pick(&[0, 0, back_at, back_at + loading, back_at + 55 * SECOND]);
            let at = after + up_to(dice, &[1, 8, 15]);
            self.calls.push(Call { at, ..Call::draw(dice, kinds) });
        }
        for _ in 0..2 {
            let at = back_at - SECOND + up_to(dice, &[2, 5]);
            self.calls.push(Call { at, ..Call::draw(dice, &[Alone]) });
        }
        if kinds[0] == Write && dice.chance(400) {
            let at = back_at - SECOND + up_to(dice, &[2, 5]);
            self.calls.push(Call { at, ..Call::draw(dice, &[Revoke, RevokeNow]) });
        }
    }

    /// Restarts a node during the first call's attempt, which chance alone rarely does. The second
    /// node replies late, the third is down, and the next client does not hear the second.
    fn stage_slow_attempt(&mut self, dice: &mut Dice) {
        let crash = |node, at, back_at| Crash { node, at, back_at, loading: 0, saved_at: None };
        self.crashes = vec![
            crash(0, 200 * MS, dice.between(201 * MS, SECOND)),
            crash(2, 50 * MS, dice.between(SECOND, 3 * SECOND)),
        ];
        self.node_timeout = 10 * SECOND;
        self.calls[0].ttl = 30 * SECOND;
        self.clients[0].links[1].stall = FIRST_CALL_AT + 1..dice.between(SECOND, 10 * SECOND);
        self.clients[1].links[1].stall = 0..100 * SECOND;

        // Let that client see both servers before they restart.
        self.calls.push(Call { client: 1, at: 0, ..Call::draw(dice, &[Kind::Alone]) });
    }
}

impl Link {
    pub(crate) fn stalls_in(&self, period: &Range<u64>) -> bool {
        self.stall.start <= period.end && period.start < self.stall.end
    }
}

impl Call {
    /// A renewed lock whose work stops immediately when it is lost.
    pub(crate) const WRITE: Self = Self {
        client: 0,
        at: 0,
        kind: Kind::Write,
        ttl: 30 * SECOND,
        retry: Retry::within(Duration::from_secs(20)),
        renews: true,
        work: 20 * SECOND,
        stop: 0,
    };

    /// Returns `true` if the call has a deadline that not even the grace may overrun.
    pub(crate) fn has_deadline(&self) -> bool {
        self.retry == self.retry.ending_in_time()
    }

    fn draw(dice: &mut Dice, kinds: &[Kind]) -> Self {
        let (brief, patient) = (Duration::from_millis(700), Duration::from_secs(8));
        let brief = Retry::within(brief);
        let kind = dice.pick(kinds);
        let any_stop = up_to(dice, &[1, 10, 60]);
        Self {
            client: dice.between(1, CLIENTS as u64 - 1) as usize,
            at: 0,
            kind,
            ttl: dice.pick(&[5, 10, 30, 90]) * SECOND,
            retry: dice.pick(&[
                Retry::never(),
                brief,
                brief.ending_in_time(),
                Retry::within(patient),
                Retry::within(patient),
            ]),
            renews: dice.chance(600) || kind == Kind::Job,
            work: up_to(dice, &[1, 4]),
            stop: dice.pick(&[0, PROMPT_STOP, any_stop]),
        }
    }
}

/// Returns a time up to one of these limits, which are in seconds.
fn up_to(dice: &mut Dice, limits: &[u64]) -> u64 {
    let limit = dice.pick(limits);
    dice.between(MS, limit * SECOND)
}
