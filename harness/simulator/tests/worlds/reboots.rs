//! A renewed lock survives any number of single failures, if there is time between them (R22).
//!
//! Nodes reboot one at a time, and lose their data. The next reboot waits until the previous node's
//! quarantine is over and the lock has been renewed twice. A standby's attempt can occupy the empty
//! node's key for a round trip. If that makes the node reject a repair, the repair takes one more
//! renewal.

use std::time::Duration;

use redlatch_core::{
    Command, Config, Event, Hints, NodeList, Op, Proposal, Quorum, Renewal, Reply, Retry, Session,
    Token, Ttl,
};
use redlatch_node::internal::{Guard, is_reservation};

use crate::kernel::{Due, Input, Kernel, MS, Node, Output, no_reply};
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

/// A planted bug, to show that the test can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    DropsRepairs,
    /// A reader whose attempt has failed leaves the reservations of other readers in the key.
    KeepsReservations,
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
                let result = World::new(scenario, seed).run();
                postponed += result.unwrap_or_else(|it| panic!("{scenario:?}, seed {seed}: {it}"));
                assert!(World::new(canary, seed).run().is_err(), "{canary:?}, seed {seed}");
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
    assert!(seeds(SEEDS).into_iter().any(|seed| World::new(canary, seed).run().is_err()));
}

enum Own {
    Acquire,
    Reboot,
}

#[derive(Clone, Copy, Default)]
struct Server {
    data: Node<8>,
    guard: Guard,
    run_id: u64,
    down_until: u64,
}

struct World {
    scenario: Scenario,
    kernel: Kernel<Own>,
    servers: Vec<Server>,
    clients: Vec<(Session, NodeList)>,
    /// The nodes that have yet to reboot in this round. Each node reboots once per round.
    to_reboot: Vec<usize>,
    reboots: u64,
    next_reboot_at: u64,
    /// The number of repairs that were rejected because of a standby's attempt.
    postponed: u64,
}

impl World {
    fn new(scenario: Scenario, seed: u64) -> Self {
        let quorum = Quorum::of(scenario.nodes).expect("3 or 5 nodes");
        let config = Config::new(quorum, Ttl::from_millis(TTL_MS).expect("a ttl"))
            .expect("a long ttl")
            .with_retry(Retry::within(Duration::from_secs(3_600)))
            .with_renewal(Renewal::up_to(Duration::MAX));
        let addresses: Vec<_> = (0..scenario.nodes).map(|node| format!("node-{node}")).collect();
        let client = |number| {
            let is_reader = scenario.are_readers && number != HOLDER;
            let config = if is_reader { config.shared() } else { config };
            (Session::new(config), NodeList::new(quorum, addresses.iter().map(String::as_bytes)))
        };

        let mut server = Server { run_id: 1, ..Server::default() };
        server.guard.declare_fresh(server.run_id);

        let mut kernel = Kernel::new(seed);
        kernel.at(0, HOLDER, Own::Acquire);
        for standby in 1..=scenario.standbys {
            let at = kernel.dice.between(100 * MS, 1_000 * MS);
            kernel.at(at, standby, Own::Acquire);
        }
        kernel.at(TWO_RENEWALS, HOLDER, Own::Reboot);

        Self {
            scenario,
            kernel,
            servers: vec![server; scenario.nodes],
            clients: (0..=scenario.standbys).map(client).collect(),
            to_reboot: Vec::new(),
            reboots: 0,
            next_reboot_at: 0,
            postponed: 0,
        }
    }

    /// Returns how many repairs were rejected because of standbys, or fails if the holder loses the
    /// lock.
    fn run(mut self) -> Result<u64, String> {
        while let Some((number, due)) = self.kernel.advance() {
            match due {
                Due::Command(command) => self.execute(number, command),
                Due::Input(input) => {
                    let (session, list) = &mut self.clients[number];
                    input.apply(session, list, self.kernel.instant());
                }
                Due::Own(Own::Acquire) => self.acquire(number),
                Due::Own(Own::Reboot) if self.kernel.now() < self.next_reboot_at => {
                    self.kernel.at(self.next_reboot_at, number, Own::Reboot);
                }
                Due::Own(Own::Reboot) if self.reboots == REBOOTS => return Ok(self.postponed),
                Due::Own(Own::Reboot) => self.reboot(),
            }
            self.drain(number)?;
        }
        Err("no event is left".to_owned())
    }

    fn acquire(&mut self, number: usize) {
        let (session, list) = &mut self.clients[number];
        let mut nonce = [self.kernel.dice.next().to_be_bytes(), [number as u8; 8]].concat();
        list.mark(&mut nonce);
        let nonce = nonce.try_into().expect("16 bytes");

        let now = self.kernel.instant();
        let proposal = Proposal::from_unix_micros(self.kernel.wall() * 1_000).ok();
        session.acquire_on(now, list, nonce, proposal).expect("a new session is idle");
        if self.scenario.listens {
            session.handle_listening(now, Quorum::of(self.scenario.nodes).expect("nodes").nodes());
        }
    }

    fn drain(&mut self, number: usize) -> Result<(), String> {
        while let Some(output) = self.kernel.poll(number, &mut self.clients[number].0) {
            match output {
                Output::Command(command) => {
                    let delay = self.kernel.delay(ROUND_TRIP);
                    let connection = Some((number, command.id.node()));
                    self.kernel.send(connection, delay, number, Due::Command(command));
                }
                Output::Event(Event::Granted(_)) if number == HOLDER => {}
                Output::Event(
                    it @ (Event::Granted(_) | Event::Lost { .. } | Event::Failed { .. }),
                ) => {
                    return Err(format!(
                        "after {} reboots, c{number} reports {it:?}",
                        self.reboots
                    ));
                }
                Output::Event(_) => {}
            }
        }
        Ok(())
    }

    fn reboot(&mut self) {
        if self.to_reboot.is_empty() {
            self.to_reboot.extend(0..self.scenario.nodes);
        }
        let choice = self.kernel.dice.next() as usize % self.to_reboot.len();
        let server = &mut self.servers[self.to_reboot.swap_remove(choice)];

        let down_until = self.kernel.now() + self.kernel.dice.between(0, 2 * TTL_MS * MS);
        *server = Server { run_id: server.run_id + 1, down_until, ..Server::default() };
        self.reboots += 1;

        // Add one renewal interval: the quarantine begins only when the node gets its first acquire
        // or repair, which can take that long.
        let quarantine = if self.scenario.has_guard { TTL_MS * MS + TWO_RENEWALS / 2 } else { 0 };
        self.next_reboot_at = down_until + quarantine + TWO_RENEWALS;
        self.kernel.at(self.next_reboot_at, HOLDER, Own::Reboot);
    }

    fn execute(&mut self, number: usize, Command { id, op, .. }: Command) {
        let (now, wall, node) = (self.kernel.now(), self.kernel.wall(), id.node());
        let server = &mut self.servers[node.index()];
        let is_guarded = self.scenario.has_guard && op.takes_key();

        // A node removes the reservations only if one command both releases and joins the queue.
        if self.scenario.bug == Some(Bug::KeepsReservations)
            && let Op::Release { token, position: Some(_) } = op
        {
            self.kernel.execute(&mut server.data, wall, id, &Op::Release { token, position: None });
        }

        let (reply, notified) = if now < server.down_until
            || (matches!(op, Op::Repair { .. }) && self.scenario.bug == Some(Bug::DropsRepairs))
        {
            (no_reply(id), Vec::new())
        } else if is_guarded && let Err(reply) = server.guard.check(wall, server.run_id, TTL_MS) {
            (Due::Input(Input::Answer(id, reply, Hints::default())), Vec::new())
        } else {
            self.kernel.execute(&mut server.data, wall, id, &op)
        };

        // Postpone the next reboot if a standby's key has blocked a repair. Don't postpone it for a
        // reservation, which must not block a repair.
        let is_rejected = matches!(reply, Due::Input(Input::Answer(_, Reply::Rejected { .. }, _)));
        let is_taken = match server.data.cell.owner(wall) {
            Some(Token::READERS) => {
                server.data.readers.iter(wall).any(|it| !is_reservation(&it.token))
            }
            owner => owner.is_some_and(|owner| !is_reservation(&owner)),
        };
        if matches!(op, Op::Repair { .. }) && is_rejected && is_taken {
            self.next_reboot_at = self.next_reboot_at.max(now + TWO_RENEWALS);
            self.postponed += 1;
        }

        let notifications =
            notified.into_iter().map(|it| (it, Due::Input(Input::Notification(node))));
        for (receiver, message) in notifications.chain([(number, reply)]) {
            let delay = self.kernel.delay(ROUND_TRIP);
            self.kernel.send(Some((receiver, node)), delay, receiver, message);
        }
    }
}
