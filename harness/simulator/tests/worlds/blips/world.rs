//! A driver that can recognize a transient failure, and nodes that suffer one. Times are in ns.

use std::time::Duration;

use redlatch_core::{
    Command, CommandId, Config, Event, Execution, NodeList, Op, Quorum, Reply, Retry, Session, Ttl,
};

use crate::kernel::{Due, Input, Kernel, MS, Node, Output};

pub(crate) const OVERTIME: u64 = 1_000 * MS;
const TTL: Duration = Duration::from_secs(120);
const WORK: u64 = 10_000 * MS;
/// The number by which the kernel identifies this world's only session.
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
    /// The first command runs, and then the connection is dead. Later commands are lost, except for
    /// reminders (retried releases), which wait for a new connection.
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Moment {
    Acquire,
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    NeverUnavailable,
    NeverCold,
    /// The driver reports that every failed command may have run (`AlwaysRan`), or that no failed
    /// command has run (`NeverRan`).
    AlwaysRan,
    NeverRan,
    /// When a new connection is ready, the driver wrongly treats that as the reply to a release.
    AssumesReleases,
    IgnoresCancel,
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
        let quorum = Quorum::of(self.nodes).expect("1 to 5 nodes");
        let config = Config::new(quorum, Ttl::new(TTL).expect("a ttl")).expect("a config");
        let config = config.with_node_timeout(Duration::from_nanos(self.node_timeout));
        let mut world = World {
            scenario: *self,
            kernel: Kernel::new(seed),
            nodes: vec![Node::default(); self.nodes],
            list: NodeList::unchecked(quorum),
            session: Session::new(config.expect("a timeout").with_retry(Retry::never())),
            blip_at: if self.moment == Moment::Acquire { 0 } else { WORK },
            acquired_at: 0,
            outcome: Outcome::default(),
        };

        world.kernel.at(0, CALL, Own::Acquire);
        while let Some((_, due)) = world.kernel.advance() {
            world.handle(due);
            world.drain();
        }
        assert!(world.outcome.end.is_some() && world.session.is_over(), "{seed}: it never ends");
        world.outcome
    }
}

enum Own {
    Acquire,
    Cancel,
    Release,
    Failure { id: CommandId, may_have_run: bool },
}

struct World {
    scenario: Scenario,
    kernel: Kernel<Own>,
    nodes: Vec<Node>,
    list: NodeList,
    session: Session,
    blip_at: u64,
    /// When the session emitted its latest acquire.
    acquired_at: u64,
    outcome: Outcome,
}

impl World {
    fn handle(&mut self, due: Due<Own>) {
        let now = self.kernel.instant();
        match due {
            Due::Command(command) => {
                let answer = self.execute(&command);
                self.transmit(command.id, 0, answer);
            }
            Due::Input(input) => input.apply(&mut self.session, &mut self.list, now),
            Due::Own(Own::Acquire) => self.acquire(),
            Due::Own(Own::Release) => self.release(),
            Due::Own(Own::Cancel) if self.outcome.end.is_some() => {}
            Due::Own(Own::Cancel) => _ = self.session.release(now),
            Due::Own(Own::Failure { id, .. }) if self.has(Bug::NeverUnavailable) => {
                self.session.handle_failure(now, id, (), false);
            }
            Due::Own(Own::Failure { id, may_have_run }) => {
                let ran = self.has(Bug::AlwaysRan) || (may_have_run && !self.has(Bug::NeverRan));
                let execution = if ran { Execution::MayHaveRun } else { Execution::NotRun };
                self.session.handle_absence(now, id, (), execution);
            }
        }
    }

    fn acquire(&mut self) {
        self.session.acquire(self.kernel.instant(), [7; 16], None).expect("it is idle");
        self.note_cold();

        if self.scenario.moment == Moment::Release {
            self.kernel.at(WORK, CALL, Own::Release);
        } else if self.scenario.cancels && !self.has(Bug::IgnoresCancel) {
            self.kernel.at(self.scenario.cancel_after(), CALL, Own::Cancel);
        }
    }

    fn release(&mut self) {
        if self.scenario.loses_keys {
            self.nodes.fill(Node::default());
        } else {
            self.outcome.blocked = u64::MAX;
        }
        self.session.release(self.kernel.instant()).expect("it is held");
        self.note_cold();
    }

    /// Tells the session that every connection is cold (has been idle), whether or not the failure
    /// affects that connection.
    fn note_cold(&mut self) {
        if self.has(Bug::NeverCold) {
            return;
        }
        for node in self.session.config().quorum().nodes() {
            self.session.note_cold(node, Duration::from_nanos(OVERTIME));
        }
    }

    fn drain(&mut self) {
        while let Some(output) = self.kernel.poll(CALL, &mut self.session) {
            match output {
                Output::Command(command) => {
                    self.count(&command);
                    self.send(command);
                }
                Output::Event(event) => self.report(event),
            }
        }
    }

    fn report(&mut self, event: Event) {
        let Some(waited) = self.kernel.now().checked_sub(self.blip_at) else { return };
        if self.outcome.end.is_some() || matches!(event, Event::Retrying { .. }) {
            return;
        }

        self.outcome.end = Some(event);
        self.outcome.waited = waited;
        self.outcome.is_lost = self.session.was_lost_before_release();
        if let Event::Granted(lease) = event {
            let validity = Duration::from_nanos(lease.valid_until.as_nanos() - self.acquired_at);
            self.outcome.has_wrong_validity = validity != self.session.config().validity();
        }
    }

    fn count(&mut self, Command { id, op, .. }: &Command) {
        if id.node().index() > 0 {
            return;
        }
        if let Op::Acquire { .. } = op {
            self.outcome.attempts += 1;
            self.acquired_at = self.kernel.now();
        } else {
            self.outcome.releases += 1;
        }
    }

    fn send(&mut self, command: Command) {
        let id = command.id;
        if self.scenario.is_one_down && id.node().index() == 1 {
            return self.fail(id, false);
        }

        let now = self.kernel.now();
        let left = (self.blip_at + self.scenario.length).saturating_sub(now);
        if now < self.blip_at || left == 0 {
            return self.transmit(id, 0, Due::Command(command));
        }

        let is_first = now == self.blip_at;
        match self.scenario.blip {
            Blip::None => self.transmit(id, 0, Due::Command(command)),
            Blip::Reset if is_first => {
                self.execute(&command);
                self.fail(id, true);
            }
            Blip::Refusal | Blip::Reset => self.fail(id, false),
            Blip::Dead if is_first => _ = self.execute(&command),
            Blip::Dead if self.session.reminder(id).is_none() => {}
            Blip::Dead if self.has(Bug::AssumesReleases) => {
                let answer = Input::Answer(id, Reply::Accepted { fence: None }, Default::default());
                self.transmit(id, left, Due::Input(answer));
            }
            Blip::Handshake | Blip::Dead => self.transmit(id, left, Due::Command(command)),
        }
    }

    fn transmit(&mut self, id: CommandId, after: u64, message: Due<Own>) {
        let delay = after + self.kernel.delay(self.scenario.round_trip);
        self.kernel.send(Some((CALL, id.node())), delay, CALL, message);
    }

    fn fail(&mut self, id: CommandId, may_have_run: bool) {
        self.transmit(id, 0, Due::Own(Own::Failure { id, may_have_run }));
    }

    /// Runs a command on its node, and returns the reply.
    fn execute(&mut self, Command { id, op, .. }: &Command) -> Due<Own> {
        let wall = self.kernel.wall();
        let (answer, _) = self.kernel.execute(&mut self.nodes[id.node().index()], wall, *id, op);

        let keys = self.nodes.iter().filter(|node| node.cell.owner(wall).is_some()).count();
        if 2 * keys < self.nodes.len() {
            let elapsed = self.kernel.now().saturating_sub(self.blip_at);
            self.outcome.blocked = self.outcome.blocked.min(elapsed);
        }
        answer
    }

    fn has(&self, bug: Bug) -> bool {
        self.scenario.bug == Some(bug)
    }
}
