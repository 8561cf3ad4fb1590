//! A renewed lock survives any number of single failures, if there is time between them (R22).
//!
//! Nodes reboot one at a time, and lose their data. The next reboot waits until the previous node's
//! quarantine is over and the lock has been renewed twice. A standby's attempt can occupy the empty
//! node's key for a round trip. If that makes the node reject a repair, the repair takes one more
//! renewal.

use std::time::Duration;

use redlatch_core::wire::Dialect;
use redlatch_core::{Config, Event, Op, Renewal, Reply, Retry, Ttl};
use redlatch_node::Node;

use crate::kernel::MS;
use crate::restarts::plan::{Bug, Crash, Link, NAME, Plan};
use crate::restarts::world::{Executed, Session, World};
use crate::seed::seeds;

const SEEDS: u64 = 10;
const REBOOTS: u64 = 20;
const TTL_MS: u64 = 3_000;
const ROUND_TRIP: u64 = 2 * MS;
/// The time for two renewals. A lock is renewed after a third of its validity, and the extra round
/// trips leave time for the replies.
const TWO_RENEWALS: u64 = 2 * TTL_MS * MS / 3 + 3 * ROUND_TRIP;
/// The number of the holder's session. All other sessions are standbys, which wait for the lock.
const HOLDER: usize = 0;

#[derive(Clone, Copy, Debug)]
struct Scenario {
    nodes: usize,
    has_guard: bool,
    standbys: usize,
    /// Whether the standbys get notifications. Otherwise they poll.
    listens: bool,
    are_readers: bool,
    bug: Option<Bug>,
}

#[test]
fn a_renewed_lock_survives_reboots_of_one_node_at_a_time() {
    for (nodes, has_guard) in [(3, false), (3, true), (5, false), (5, true)] {
        let writers = [(0, false), (2, true), (4, true), (2, false)].map(|it| (it, false));
        let readers = [(4, true), (4, false)].map(|it| (it, true));
        for ((standbys, listens), are_readers) in writers.into_iter().chain(readers) {
            let scenario = Scenario { nodes, has_guard, standbys, listens, are_readers, bug: None };
            let canary = Scenario { bug: Some(Bug::DropsRepairs), ..scenario };

            let mut postponed = 0;
            for seed in seeds(SEEDS) {
                let result = scenario.run(seed);
                postponed += result.unwrap_or_else(|it| panic!("{scenario:?}, seed {seed}: {it}"));
                assert!(canary.run(seed).is_err(), "{canary:?}, seed {seed}");
            }

            println!("{scenario:?}: standbys rejected {postponed} repairs");
            assert!(postponed <= SEEDS * REBOOTS / 4, "{scenario:?}: {postponed}");
        }
    }
}

#[test]
fn reservations_that_waiting_readers_leave_behind_keep_a_repair_out() {
    let bug = Some(Bug::KeepsReservations);
    let canary =
        Scenario { nodes: 3, has_guard: false, standbys: 4, listens: true, are_readers: true, bug };
    assert!(seeds(SEEDS).into_iter().any(|seed| canary.run(seed).is_err()));
}

impl Scenario {
    /// Returns how many repairs were rejected because of standbys, or fails if the holder loses the
    /// lock.
    fn run(self, seed: u64) -> Result<u64, String> {
        let ttl = Ttl::from_millis(TTL_MS).expect("a ttl");
        let plan = self.plan(seed, ttl);
        let world = &mut World::new(&plan);
        self.start_clients(world, ttl);
        world.run_until(TWO_RENEWALS);

        // Each node reboots once per round.
        let (mut to_reboot, mut postponed) = (Vec::new(), 0);
        for reboot in 1..=REBOOTS {
            if to_reboot.is_empty() {
                to_reboot.extend(0..self.nodes);
            }
            let choice = world.kernel.dice.next() as usize % to_reboot.len();
            postponed += self.reboot(world, to_reboot.swap_remove(choice));

            for (number, lock) in world.locks.iter().enumerate() {
                let has_ended =
                    matches!(lock.event, Some(Event::Lost { .. } | Event::Failed { .. }));
                if has_ended || lock.granted.is_some() != (number == HOLDER) {
                    return Err(format!(
                        "after {reboot} reboots, c{number} reports {:?}",
                        lock.event
                    ));
                }
            }
        }
        Ok(postponed)
    }

    fn plan(self, seed: u64, ttl: Ttl) -> Plan {
        let links = vec![Link { one_way: ROUND_TRIP / 2, ..Link::default() }; self.nodes];
        let mut plan = Plan::with_links(seed, 1 + self.standbys, links);
        plan.clients.iter_mut().for_each(|client| client.listens = self.listens);

        let restart_guard = self.has_guard.then_some(ttl);
        let dialect = Dialect::Scripts { restart_guard, fence_retention: Dialect::FENCE_RETENTION };
        Plan { dialect, bug: self.bug, ..plan }
    }

    fn start_clients(self, world: &mut World<'_>, ttl: Ttl) {
        let config = Config::new(world.quorum, ttl)
            .expect("a long ttl")
            .with_retry(Retry::within(Duration::from_secs(3_600)))
            .with_renewal(Renewal::up_to(Duration::MAX));
        let mut times = vec![0];
        times.extend((0..self.standbys).map(|_| world.kernel.dice.between(100 * MS, 1_000 * MS)));
        times.sort_unstable();

        for (client, at) in times.into_iter().enumerate() {
            world.run_until(at);
            let is_reader = self.are_readers && client != HOLDER;
            let session = Session::new(if is_reader { config.shared() } else { config });
            let nonce = [(); 16].map(|()| world.kernel.dice.next() as u8);
            world.acquire(client, NAME, session, nonce, true);
        }
    }

    /// Reboots `node`, and waits until the next reboot is due. Returns how many repairs standbys
    /// have blocked meanwhile.
    fn reboot(self, world: &mut World<'_>, node: usize) -> u64 {
        let at = world.kernel.now();
        let back_at = at + world.kernel.dice.between(0, 2 * TTL_MS * MS);
        world.executed.clear();
        world.crash(node);
        world.run_until(back_at);
        world.start(Crash { node, at, back_at, loading: 0, saved_at: None }, Node::new(1));

        // Add one renewal interval: the quarantine begins only when the node gets its first acquire
        // or repair, which can take that long.
        let quarantine = if self.has_guard { TTL_MS * MS + TWO_RENEWALS / 2 } else { 0 };
        let mut next_at = back_at + quarantine + TWO_RENEWALS;
        loop {
            world.run_until(next_at);
            let blocked = blocked_repairs(&world.executed);
            match blocked.last() {
                Some(at) if at + TWO_RENEWALS > next_at => next_at = at + TWO_RENEWALS,
                Some(_) | None => return blocked.len() as u64,
            }
        }
    }
}

/// Returns when a node has rejected a repair while it had the key of a standby's attempt. A
/// reservation is no such key, because it must not block a repair.
fn blocked_repairs(executed: &[Executed]) -> Vec<u64> {
    let (mut keys, mut blocked) = (Vec::new(), Vec::new());
    for &Executed { at, node, op, reply, .. } in executed {
        match (op, reply) {
            (Op::Acquire { token, .. }, Reply::Accepted { .. }) => keys.push((node, token)),
            (Op::Release { token, .. }, _) => keys.retain(|key| *key != (node, token)),
            (Op::Repair { .. }, Reply::Rejected { .. }) if keys.iter().any(|it| it.0 == node) => {
                blocked.push(at);
            }
            _ => {}
        }
    }
    blocked
}
