//! One call on the rig of `restarts`, and the transient failure that hits it. Times are in ns.

use std::time::Duration;

use redlatch_core::{Config, Event, Op, Retry, Ttl};

use crate::kernel::MS;
use crate::restarts::plan::{Bug, Link, NAME, Plan};
use crate::restarts::world::{Lock, Own, Session, World};

pub(crate) const OVERTIME: u64 = 1_000 * MS;
const TTL: Duration = Duration::from_secs(120);
const WORK: u64 = 10_000 * MS;
/// The number of the only client, and of its lock.
const CALL: usize = 0;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) nodes: usize,
    /// Whether the second node, if there is one, always refuses connections.
    pub(crate) is_one_down: bool,
    pub(crate) blip: Blip,
    pub(crate) moment: Moment,
    pub(crate) length: u64,
    /// Whether the nodes lose their keys just before the release.
    pub(crate) loses_keys: bool,
    /// Whether the application cancels an acquire that outlasts its node timeout.
    pub(crate) cancels: bool,
    pub(crate) node_timeout: u64,
    pub(crate) round_trip: u64,
    pub(crate) bug: Option<Bug>,
}

/// The effect of the transient failure on commands, on all nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Blip {
    None,
    /// Commands fail without having run, as with a closed port or `LOADING`.
    Refusal,
    /// The first command runs, but its connection breaks. Later commands are refused.
    Reset,
    /// Commands wait for a new connection.
    Handshake,
    /// The first command runs, and then the connection is dead. Later commands are lost, until a
    /// reminder (a retried release) waits for a new connection.
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Moment {
    Acquire,
    Release,
}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The event that ended the acquire or release that the blip hit. `waited` is how long that
    /// operation took.
    pub(crate) end: Option<Event>,
    pub(crate) waited: u64,
    pub(crate) is_lost: bool,
    /// For how long a majority of the nodes still had the key, counted from the start of the blip.
    pub(crate) blocked: u64,
    /// The number of acquires sent to the first node. `releases` counts its releases.
    pub(crate) attempts: u64,
    pub(crate) releases: u64,
    pub(crate) has_wrong_validity: bool,
}

impl Scenario {
    pub(crate) const fn is_cold(&self) -> bool {
        matches!(self.blip, Blip::Handshake | Blip::Dead)
    }

    /// Returns `true` if the blip ends with a new connection, and leaves three round trips before
    /// the extended deadline (`node_timeout + OVERTIME`): for the delayed acquire and two releases.
    pub(crate) const fn connects_in_time(&self) -> bool {
        self.is_cold() && self.length + 3 * self.round_trip < self.node_timeout + OVERTIME
    }

    pub(crate) const fn cancel_after(&self) -> u64 {
        self.node_timeout + 10 * MS
    }

    pub(crate) fn run(&self, seed: u64) -> Outcome {
        let blip_at = if self.moment == Moment::Acquire { 0 } else { WORK };
        let plan = Plan { bug: self.bug, ..Plan::with_links(seed, 1, self.links(blip_at)) };
        let world = &mut World::new(&plan);
        self.begin(world);

        let mut outcome = Outcome { blocked: u64::MAX, ..Outcome::default() };
        let cancels =
            self.moment == Moment::Acquire && self.cancels && !world.has(Bug::IgnoresCancel);
        world.kernel.at(blip_at + self.cancel_after(), CALL, Own::Wake);
        loop {
            let elapsed = world.kernel.now() - blip_at;
            outcome.observe(world, elapsed);
            if cancels && outcome.end.is_none() && elapsed >= self.cancel_after() {
                world.input(CALL, |session, _, now| _ = session.release(now));
                outcome.observe(world, elapsed);
            }
            if world.advance().is_none() {
                break;
            }
        }

        let lock = &world.locks[CALL];
        assert!(outcome.end.is_some() && lock.session.is_over(), "{seed}: it never ends");
        let to_first_node = lock.commands.iter().filter(|(_, it)| it.id.node().index() == 0);
        outcome.attempts = acquire_times(lock).count() as u64;
        outcome.releases = to_first_node.count() as u64 - outcome.attempts;
        outcome
    }

    fn links(&self, at: u64) -> Vec<Link> {
        let calm = Link { one_way: self.round_trip / 2, ..Link::default() };
        let (whole, after_first) = (at..at + self.length, at + 1..at + self.length);
        let link = match self.blip {
            Blip::None => calm.clone(),
            Blip::Refusal => Link { refusal: whole, ..calm.clone() },
            Blip::Reset => Link { resets_at: Some(at), refusal: after_first, ..calm.clone() },
            Blip::Handshake => Link { stall: whole, ..calm.clone() },
            Blip::Dead => Link { dies_at: Some(at), stall: after_first, ..calm.clone() },
        };

        let mut links = vec![link; self.nodes];
        if self.is_one_down && self.nodes > 1 {
            links[1] = Link { refusal: 0..u64::MAX, ..calm };
        }
        links
    }

    /// Starts the acquire or the release that the blip hits.
    fn begin(&self, world: &mut World<'_>) {
        let config = Config::new(world.quorum, Ttl::new(TTL).expect("a ttl")).expect("a config");
        let config = config.with_node_timeout(Duration::from_nanos(self.node_timeout));
        let session = Session::new(config.expect("a timeout").with_retry(Retry::never()));
        world.acquire(CALL, NAME, session, [7; 16], false);

        if self.moment == Moment::Release {
            world.run_until(WORK);
            world.locks[CALL].event = None;
            if self.loses_keys {
                world.servers.iter_mut().for_each(|server| server.data.flush());
            }
        }

        // Every connection is cold (has been idle), whether or not the failure affects it.
        let cold = world.quorum.nodes().iter().filter(|_| self.bug != Some(Bug::NeverCold));
        world.input(CALL, |session, _, now| {
            if self.moment == Moment::Release {
                session.release(now).expect("it is held");
            }
            cold.for_each(|node| session.note_cold(node, Duration::from_nanos(OVERTIME)));
        });
    }
}

impl Outcome {
    /// Records the state of `world`, which is `elapsed` after the start of the blip.
    fn observe(&mut self, world: &World<'_>, elapsed: u64) {
        let lock = &world.locks[CALL];
        if lock.granted.is_some_and(|token| !world.is_on_majority(NAME, token)) {
            self.blocked = self.blocked.min(elapsed);
        }
        if self.end.is_some() || matches!(lock.event, None | Some(Event::Retrying { .. })) {
            return;
        }

        self.end = lock.event;
        self.waited = elapsed;
        self.is_lost = lock.session.was_lost_before_release();
        if let (Some(Event::Granted(lease)), Some(sent_at)) = (self.end, acquire_times(lock).last())
        {
            let validity = Duration::from_nanos(lease.valid_until.as_nanos() - sent_at);
            self.has_wrong_validity = validity != lock.session.config().validity();
        }
    }
}

/// Returns when the lock has sent each of its acquires to the first node.
fn acquire_times(lock: &Lock) -> impl Iterator<Item = u64> {
    let acquires = lock.commands.iter().filter(|(_, it)| matches!(it.op, Op::Acquire { .. }));
    acquires.filter(|(_, it)| it.id.node().index() == 0).map(|(at, _)| *at)
}
