//! R9: one lock of a client whose other commands keep its connections busy.

use std::collections::VecDeque;
use std::time::Duration;

use redlatch_core::{
    Cause, Command, Config, Event, Instant, NodeId, NodeList, NodeSet, Op, Proposal, Quorum,
    Released, Renewal, Reply, Retry, ServerStart, Session, Token, Ttl,
};
use redlatch_simulator::internal::Dice;

use crate::kernel::{Due, EPOCH_MS, Input, Kernel, MS, Node};
use crate::seed::seeds;

const RUNS: u64 = 200;
/// The default for the ttls of these tests.
const TIMEOUT: u64 = 500 * MS;
const SECOND: u64 = 1_000 * MS;

#[test]
fn a_slow_server_fails_no_acquire_seal_extension_or_release() {
    check(Bug::IgnoresProgress, |dice, bug| {
        let links = [(); 3].map(|()| Link::busy(dice.between(1_800 * MS, 2_100 * MS)));
        let mut world = World::new(&links[..[1, 3][dice.next() as usize % 2]], 60_000, bug);
        world.fences_differ = true;
        world.acquire(Retry::never());
        world.run_for(60 * SECOND);
        world.release();

        let is_fine = |(_, event): &(u64, Event)| {
            matches!(
                event,
                Event::Granted(_) | Event::Extended(_) | Event::Released(Released::Confirmed)
            )
        };
        world.events.len() >= 4 && world.events.iter().all(is_fine) && world.repetitions == 0
    });
}

#[test]
fn progress_prolongs_an_attempt_to_a_third_of_its_validity_and_to_five_seconds() {
    for (ttl_ms, limit) in [(2_000, 1_978 * MS / 3), (9_000, 8_908 * MS / 3), (600_000, 5 * SECOND)]
    {
        for (lag, is_granted) in [(limit - MS, true), (limit + MS, false)] {
            let mut world = World::new(&[Link::busy(lag)], ttl_ms, None);
            world.acquire(Retry::never());
            world.run_for(6 * SECOND);

            let (at, event) = world.events[0];
            assert_eq!((at, matches!(event, Event::Granted(_))), (lag.min(limit), is_granted));
        }
    }
}

#[test]
fn progress_prolongs_no_deadline_of_the_caller() {
    let mut world = World::new(&[Link::busy(3 * SECOND)], 60_000, None);
    world.acquire(Retry::within(Duration::from_secs(1)).ending_in_time());
    world.run_for(6 * SECOND);
    assert!(matches!(
        world.events[..],
        [(SECOND, Event::Failed { cause: Cause::DeadlineExceeded, .. })]
    ));
}

#[test]
fn a_server_that_hangs_times_out_one_node_timeout_after_its_last_reply() {
    for seed in seeds(RUNS) {
        let hangs_at = Dice::new(seed).between(0, 3 * SECOND) / Link::GAP * Link::GAP;
        let mut world = World::new(&[Link { hangs_at, ..Link::busy(4 * SECOND) }], 60_000, None);
        world.acquire(Retry::never());
        world.run_for(6 * SECOND);
        assert_eq!(world.failure(), Some((hangs_at + TIMEOUT, Cause::NoQuorum)), "seed {seed}");
    }
}

#[test]
fn a_slow_minority_holds_up_a_split_vote_for_one_node_timeout() {
    for seed in seeds(RUNS) {
        let lag = Dice::new(seed).between(MS, SECOND);
        let links = [Link::busy(lag), Link::busy(lag), Link::busy(lag + 3 * SECOND)];
        let mut world = World::new(&links, 60_000, None);
        world.lock_elsewhere(1);
        world.acquire(Retry::never().with_free_attempts(0));
        world.run_for(6 * SECOND);

        let Some((at, Cause::Contended { .. })) = world.failure() else { panic!("seed {seed}") };
        assert!(at <= lag + TIMEOUT, "seed {seed}: {at}");
    }
}

#[test]
fn a_busy_node_keeps_its_veto() {
    check(Bug::CountsBusyAsSilent, |dice, bug| {
        let lag = dice.between(SECOND, 3 * SECOND);
        let last = lag + dice.between(MS, TIMEOUT - MS);
        let mut world = World::new(&[lag, lag, last].map(Link::busy), 60_000, bug);
        world.lock_elsewhere(2);
        world.restart(0);
        world.acquire(Retry::never().with_free_attempts(0));
        world.run_for(6 * SECOND);
        matches!(world.failure(), Some((_, Cause::Contended { .. })))
            && world.session.veto().is_some()
    });
}

#[test]
fn a_lost_command_is_repeated() {
    check(Bug::TrustsLaterReplies, |dice, bug| {
        let link = Link {
            loses: Some(1 + dice.next() as usize % 3),
            ..Link::busy(dice.between(MS, SECOND))
        };
        let mut world = World::new(&[link], 30_000, bug);
        world.acquire(Retry::never());
        world.run_for(120 * SECOND);
        world.session.lease().is_some()
    });
}

#[test]
fn a_hung_node_gets_few_commands_however_long_it_hangs() {
    check(Bug::IgnoresProgress, |dice, bug| {
        let hung = Link { hangs_at: dice.between(0, 20 * SECOND), ..Link::busy(MS) };
        let mut world = World::new(&[Link::busy(MS), Link::busy(MS), hung], 10_000, bug);
        if dice.next().is_multiple_of(2) {
            world.lock_elsewhere(0);
            world.lock_elsewhere(1);
        }
        world.acquire(
            Retry::within(Duration::from_secs(100))
                .with_delays(Duration::from_millis(600), Duration::from_secs(1)),
        );
        world.run_for(200 * SECOND);
        world.release();

        // At most the end of one attempt, and the acquire, extension and release of the next.
        world.links[2].in_flight.len() <= 4 && world.repetitions == 0
    });
}

#[test]
fn a_slow_minority_gets_the_latest_extension_after_its_reply() {
    let mut world = World::new(&[MS, MS, 400 * MS].map(Link::busy), 10_000, None);
    world.acquire(Retry::never());
    world.run_for(SECOND);
    for ttl_ms in [20_000, 30_000, 40_000] {
        let ttl = Ttl::from_millis(ttl_ms).expect("a ttl");
        world.input(|session, now| session.extend_for(now, ttl).expect("it is held"));
        world.run_for(10 * MS);
    }
    world.run_for(SECOND);

    let ttls = world.links[2]
        .sent
        .iter()
        .filter_map(|op| if let Op::Extend { ttl, .. } = op { Some(ttl.millis()) } else { None });
    assert_eq!(Vec::from_iter(ttls), [20_000, 40_000]);
}

#[test]
fn a_stalled_process_reads_before_it_judges() {
    for (hangs_at, is_granted) in [(u64::MAX, true), (0, false)] {
        let mut world = World::new(&[Link { hangs_at, ..Link::idle(MS) }], 60_000, None);
        world.stalls_until = 2 * SECOND;
        world.acquire(Retry::never());
        world.run_for(6 * SECOND);

        let (at, event) = world.events[0];
        assert_eq!(matches!(event, Event::Granted(_)), is_granted);
        assert!(at <= world.stalls_until + TIMEOUT, "{at}");
    }
}

#[test]
fn an_outage_fails_as_no_quorum_whenever_the_wait_ends() {
    for seed in seeds(RUNS) {
        let wait = Duration::from_nanos(Dice::new(seed).between(MS, 5 * SECOND));
        let mut world = World::new(&[Link { hangs_at: 0, ..Link::busy(MS) }], 60_000, None);
        world.acquire(Retry::within(wait));
        world.run_for(6 * SECOND);
        assert!(matches!(world.failure(), Some((_, Cause::NoQuorum))), "seed {seed}");
    }
}

/// Checks that `holds` is true for all seeds, and for some not if the driver has `bug`.
fn check(bug: Bug, holds: impl Fn(&mut Dice, Option<Bug>) -> bool) {
    for seed in seeds(RUNS) {
        assert!(holds(&mut Dice::new(seed), None), "seed {seed}");
    }
    assert!(
        seeds(RUNS).any(|seed| !holds(&mut Dice::new(seed), Some(bug))),
        "{bug:?} does no harm"
    );
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    IgnoresProgress,
    /// Reports a node as unresponsive as soon as a command is older than the node timeout.
    CountsBusyAsSilent,
    /// Takes the replies to later commands for progress.
    TrustsLaterReplies,
}

/// A connection that replies in order.
#[derive(Clone)]
struct Link {
    /// How long each command of the lock waits for its reply.
    lag: u64,
    /// Whether the client's other commands get a reply every [`Self::GAP`].
    is_busy: bool,
    hangs_at: u64,
    /// The transport loses the lock's command with this number.
    loses: Option<usize>,
    sent: Vec<Op>,
    /// The commands, with the times at which their replies are due.
    in_flight: VecDeque<(Command, u64)>,
    replied_at: u64,
}

impl Link {
    const GAP: u64 = 20 * MS;

    fn busy(lag: u64) -> Self {
        Self { is_busy: true, ..Self::idle(lag) }
    }

    fn idle(lag: u64) -> Self {
        let (sent, in_flight) = Default::default();
        Self {
            lag,
            is_busy: false,
            hangs_at: u64::MAX,
            loses: None,
            sent,
            in_flight,
            replied_at: 0,
        }
    }

    fn replied_at(&self, now: u64, bug: Option<Bug>) -> Option<Instant> {
        let (_, due) = self.in_flight.back()?;
        let of_others =
            if self.is_busy { now.min(self.hangs_at) / Self::GAP * Self::GAP } else { 0 };
        let is_overtaken = of_others > *due && bug != Some(Bug::TrustsLaterReplies);
        (!is_overtaken).then(|| Instant::from_nanos(self.replied_at.max(of_others)))
    }
}

enum Own {
    Reply(Command),
    /// The end of [`World::run_for`].
    Pause,
}

struct World {
    kernel: Kernel<Own>,
    session: Session,
    list: NodeList,
    links: Vec<Link>,
    nodes: Vec<Node>,
    bug: Option<Bug>,
    /// Whether the nodes' clocks are so far apart that a grant needs seals.
    fences_differ: bool,
    /// The process stands still until then. Afterwards its timer fires before it reads.
    stalls_until: u64,
    events: Vec<(u64, Event)>,
    /// How many commands were sent while the same one was in flight.
    repetitions: usize,
}

impl World {
    fn new(links: &[Link], ttl_ms: u64, bug: Option<Bug>) -> Self {
        let quorum = Quorum::of(links.len()).expect("a quorum");
        let config = Config::new(quorum, Ttl::from_millis(ttl_ms).expect("a ttl")).expect("legal");
        Self {
            kernel: Kernel::new(0),
            session: Session::new(config.with_renewal(Renewal::up_to(Duration::MAX))),
            list: NodeList::unchecked(quorum),
            links: links.to_vec(),
            nodes: vec![Node::default(); links.len()],
            bug,
            fences_differ: false,
            stalls_until: 0,
            events: Vec::new(),
            repetitions: 0,
        }
    }

    /// Gives a node the key of another client.
    fn lock_elsewhere(&mut self, node: usize) {
        let ttl = Ttl::from_millis(3_600_000).expect("a ttl");
        let op = Op::Acquire { token: Token::new([9; 16], 1), ttl, proposal: None };
        let Node { cell, readers } = &mut self.nodes[node];
        readers.apply(cell, EPOCH_MS, &op, &mut redlatch_node::no_listener);
    }

    /// Shows the client a node that is in doubt, and whose grace is over (R23).
    fn restart(&mut self, node: usize) {
        let server = b"redis_mode:standalone\r\nrun_id:1111111111111111111111111111111111111111\r\nuptime_in_seconds:20\r\n";
        let start = ServerStart::of(server, b"aof_enabled:0\r\nrdb_last_load_keys_loaded:1\r\n");
        self.list.note_server(
            Instant::ZERO,
            NodeId::new(node).expect("a node"),
            start.expect("INFO"),
        );
    }

    fn acquire(&mut self, retry: Retry) {
        self.session = Session::new(self.session.config().with_retry(retry));
        let (list, proposal) = (self.list, Proposal::from_unix_micros(EPOCH_MS * 1_000).ok());
        self.input(|session, now| session.acquire_on(now, &list, [7; 16], proposal).expect("idle"));
    }

    fn release(&mut self) {
        self.input(|session, now| _ = session.release(now));
        self.run_for(60 * SECOND);
    }

    fn failure(&self) -> Option<(u64, Cause)> {
        let &(at, Event::Failed { cause, .. }) = self.events.last()? else { return None };
        Some((at, cause))
    }

    fn run_for(&mut self, time: u64) {
        self.kernel.after(time, 0, Own::Pause);
        while let Some((_, due)) = self.kernel.advance() {
            match due {
                Due::Own(Own::Pause) => return,
                Due::Own(Own::Reply(command)) => self.reply(command),
                Due::Input(_) | Due::Command(_) => self.input(Session::handle_timeout),
            }
        }
    }

    fn reply(&mut self, Command { id, op, .. }: Command) {
        let index = id.node().index();
        let skew = if self.fences_differ { 60_000 * index as u64 } else { 0 };
        let wall = self.kernel.wall() + skew;
        let (Due::Input(Input::Answer(id, reply, hints)), _) =
            self.kernel.execute(&mut self.nodes[index], wall, id, &op)
        else {
            unreachable!("a node replies")
        };

        self.links[index].replied_at = self.kernel.now();
        self.note_progress();
        self.links[index].in_flight.retain(|(command, _)| command.id != id);
        self.session.handle_answer(self.kernel.instant(), &mut self.list, id, reply, hints);
        self.drain(matches!(reply, Reply::Accepted { .. }));
    }

    fn input(&mut self, input: impl FnOnce(&mut Session, Instant)) {
        self.note_progress();
        input(&mut self.session, self.kernel.instant());
        self.drain(false);
    }

    fn note_progress(&mut self) {
        let (now, bug) = (self.kernel.now(), self.bug);
        if bug != Some(Bug::IgnoresProgress) {
            let replied_at = |node: NodeId| self.links[node.index()].replied_at(now, bug);
            self.session.note_progress(self.kernel.instant(), replied_at);
        }

        let is_silent = |node: &NodeId| {
            let oldest = self.links[node.index()].in_flight.front();
            let is_late = oldest.is_some_and(|(command, _)| now >= command.deadline.as_nanos());
            let is_busy = self.session.responsive_until(*node).is_some();
            is_late && (!is_busy || bug == Some(Bug::CountsBusyAsSilent))
        };
        let silent: NodeSet =
            self.session.config().quorum().nodes().iter().filter(is_silent).collect();
        self.session.set_silent(silent);
    }

    fn drain(&mut self, is_after_acceptance: bool) {
        let now = self.kernel.now();
        while let Some(command) = self.session.poll_command() {
            let link = &mut self.links[command.id.node().index()];
            let mut due = now + link.lag;
            match link.in_flight.iter().find(|(it, _)| it.op == command.op) {
                // R6: the drivers let the release for a late acceptance share the first one's
                // reply.
                Some((_, first))
                    if is_after_acceptance && matches!(command.op, Op::Release { .. }) =>
                {
                    due = *first
                }
                Some(_) => self.repetitions += 1,
                None => {}
            }

            if due < link.hangs_at && link.loses != Some(link.sent.len()) {
                self.kernel.at(due.max(self.stalls_until + 1), 0, Own::Reply(command));
            }
            link.sent.push(command.op);
            link.in_flight.push_back((command, due));
        }

        while let Some(event) = self.session.poll_event() {
            self.events.push((now, event));
        }
        let stalls_until = Instant::from_nanos(self.stalls_until);
        self.kernel.set_timer(0, self.session.poll_timeout().map(|at| at.max(stalls_until)));
    }
}
