//! Random stories for a lock: any configuration, any inputs, in any order, at any time.

use core::fmt;
use core::num::NonZeroU32;
use core::time::Duration;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use redlatch_core::{
    Config, Drift, Fence, Instant, MAX_NODES, Op, Quorum, Renewal, Reply, Retry, Ttl,
};

pub(crate) const MILLI: u64 = 1_000_000;

/// A test case: a lock's configuration and its inputs.
#[derive(Clone)]
pub(crate) struct Story {
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
}

/// Prints one line per step, regardless of the formatter's flags.
impl fmt::Debug for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", format_args!("{:?}", self.setup))?;
        self.steps.iter().try_for_each(|step| write!(f, "\n    {}", format_args!("{step:?}")))
    }
}

/// The lock's configuration in plain numbers, so that the oracle need not query the state machine.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    pub(crate) ttl_ms: u64,
    pub(crate) drift_ppm: u64,
    pub(crate) min_validity: u64,
    pub(crate) node_timeout: u64,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) wait: Option<u64>,
    pub(crate) min_delay: u64,
    pub(crate) max_delay: u64,
    pub(crate) max_hold: Option<u64>,
    /// The reading of the clock when the story begins.
    pub(crate) origin: u64,
    /// If set, the story starts by adopting a lease that is valid for this long.
    pub(crate) adopted: Option<u64>,
    /// The lock's queue position, which is the time since which it has been waiting. `None` if it
    /// does not queue.
    pub(crate) position: Option<u64>,
}

/// The simplest setup.
impl Default for Setup {
    fn default() -> Self {
        Self {
            nodes: 1,
            ttl_ms: 1_000,
            drift_ppm: 10_000,
            min_validity: 0,
            node_timeout: 100 * MILLI,
            max_attempts: None,
            wait: None,
            min_delay: 0,
            max_delay: 0,
            max_hold: None,
            origin: 0,
            adopted: None,
            position: None,
        }
    }
}

impl Setup {
    pub(crate) fn majority(&self) -> usize {
        self.nodes / 2 + 1
    }

    /// Returns the ttl minus its drift margin of `⌈ttl · rate⌉ + 2 ms`.
    pub(crate) fn validity(&self) -> u64 {
        self.ttl_ms * MILLI - (self.ttl_ms * self.drift_ppm + 2 * MILLI)
    }

    /// Returns the longest time that one attempt may take.
    pub(crate) fn attempt(&self) -> u64 {
        self.node_timeout.min(self.validity() - self.min_validity)
    }

    /// Returns the configuration for this number of nodes.
    pub(crate) fn config_of(&self, nodes: usize) -> Result<Config, Box<dyn core::error::Error>> {
        let max_attempts = self.max_attempts.and_then(NonZeroU32::new);
        let retry = match (max_attempts, self.wait.map(Duration::from_nanos)) {
            (Some(max), Some(wait)) => Retry::within(wait).with_max_attempts(max),
            (Some(max), None) => Retry::attempts(max),
            (None, Some(wait)) => Retry::within(wait),
            (None, None) => Retry::never(),
        };
        let retry = retry.with_delays(
            Duration::from_nanos(self.min_delay),
            Duration::from_nanos(self.max_delay),
        );
        let drift = Drift::from_ppm(self.drift_ppm.try_into()?).ok_or("drift")?;
        let config = Config::new(Quorum::of(nodes)?, Ttl::from_millis(self.ttl_ms)?)?
            .with_drift(drift)?
            .with_min_validity(Duration::from_nanos(self.min_validity))?
            .with_node_timeout(Duration::from_nanos(self.node_timeout))?
            .with_retry(retry);
        Ok(match self.max_hold {
            Some(max_hold) => config.with_renewal(Renewal::up_to(Duration::from_nanos(max_hold))),
            None => config,
        })
    }
}

/// One input, its time, and how much output the driver drains after it.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) when: When,
    pub(crate) what: What,
    pub(crate) drain: Drain,
}

/// How much output the driver drains after an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drain {
    Everything,
    /// The driver polls only this many commands, and then sleeps.
    Commands(u8),
    /// The driver polls the commands for a majority of the nodes, which is just enough for a grant.
    Majority,
}

/// How the clock moves before an input. Ttls vary widely between stories, so a move can be relative
/// to the lock's validity or to one of its deadlines.
#[derive(Clone, Copy, Debug)]
pub(crate) enum When {
    Now,
    /// This many nanoseconds later.
    Later(u64),
    /// This many thousandths of the validity later.
    Share(u64),
    /// This many nanoseconds before (−) or after `poll_timeout`.
    Timeout(i8),
    /// This many nanoseconds before (−) or after `valid_until`.
    Expiry(i8),
    /// This many thousandths of the validity earlier: a clock that goes backwards (R17).
    Earlier(u64),
    /// This many ttls later.
    MuchLater(u64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum What {
    Acquire {
        /// The proposal, if a fence is wanted.
        proposal: Option<u64>,
    },
    Extend,
    Release,
    Timeout,
    /// The driver sets the lock's queue position. With `None`, the lock polls instead of queuing.
    QueuePosition {
        since: Option<u64>,
    },
    /// A notification from `node`. The index may be outside the lock's quorum, and the lock must
    /// then ignore the notification.
    Call {
        node: u8,
    },
    /// Notifications from all of these nodes.
    Notifications {
        nodes: u16,
    },
    /// The driver receives the notifications of these nodes from now on.
    Listening {
        nodes: u16,
    },
    /// A reply to one pending command, if there is one.
    Answer {
        which: u8,
        answer: Answer,
    },
    /// A reply to any command handed out so far, pending or not, however old.
    Repeat {
        which: u16,
        answer: Answer,
    },
    /// The same reply to every pending command to these nodes.
    Answers {
        nodes: u16,
        answer: Answer,
    },
    /// A reply from a node that the lock does not have, to a command with the lock's latest token.
    UnknownNode {
        which: u8,
        answer: Answer,
    },
}

/// A node's reply to a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer {
    Accepted(Number),
    Rejected(Option<u64>, Number),
    Unknown,
    Quarantined(u64),
}

/// The fence in a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Number {
    None,
    /// This much more than the fence in the command.
    Above(u64),
    /// An arbitrary fence.
    Any(u64),
}

impl Answer {
    /// Builds the reply to `op`.
    pub(crate) fn reply(self, op: &Op) -> Reply {
        match self {
            Self::Accepted(number) => Reply::Accepted { fence: number.fence(op) },
            Self::Rejected(remaining, number) => Reply::Rejected {
                remaining: remaining.map(Duration::from_nanos),
                fence: number.fence(op),
            },
            Self::Unknown => Reply::Unknown,
            Self::Quarantined(left) => Reply::Quarantined { remaining: Duration::from_nanos(left) },
        }
    }
}

impl Number {
    fn fence(self, op: &Op) -> Option<Fence> {
        match (self, op) {
            (Self::None, _) => None,
            (Self::Any(number), _) => Fence::new(number),
            (Self::Above(more), Op::Acquire { proposal: Some(proposal), .. }) => {
                Fence::new(proposal.fence().get() + more)
            }
            (Self::Above(more), Op::Seal { fence, .. }) => Fence::new(fence.get() + more),
            (Self::Above(_), _) => None,
        }
    }
}

/// Generates any story.
///
/// Some states take many specific steps in a row, and no single distribution of steps reaches them
/// all. So each story uses one of several distributions, and half of the stories begin with a
/// grant.
pub(crate) fn stories() -> impl Strategy<Value = Story> {
    let steps = prop_oneof![
        vec(steps(6, 1, answers()), 0..80),
        vec(steps(1, 1, answers()), 0..80),
        vec(steps(1, 1, friendly_answers()), 0..40),
    ];
    (setups(), openings(1), steps).prop_map(told)
}

/// Generates any story in which the driver polls all output after each input, as it should.
pub(crate) fn tidy_stories() -> impl Strategy<Value = Story> {
    let steps = prop_oneof![
        vec(steps(1, 0, answers()), 0..80),
        vec(steps(1, 0, friendly_answers()), 0..80),
    ];
    (setups(), openings(0), steps).prop_map(told)
}

fn told((setup, opening, steps): (Setup, Vec<Step>, Vec<Step>)) -> Story {
    Story { setup, steps: [opening, steps].concat() }
}

/// Generates the opening of a story: either no steps, or an acquire followed by an acceptance from
/// each node that it was sent to.
fn openings(untidy: u32) -> impl Strategy<Value = Vec<Step>> {
    let agreed =
        (drains(1, untidy), drains(1, untidy), proposals()).prop_map(|(one, two, proposal)| {
            let all = What::Answers { nodes: u16::MAX, answer: Answer::Accepted(Number::Above(0)) };
            let acquire = Step { when: When::Now, what: What::Acquire { proposal }, drain: one };
            vec![acquire, Step { when: When::Now, what: all, drain: two }]
        });
    prop_oneof![Just(Vec::new()), agreed]
}

pub(crate) fn setups() -> impl Strategy<Value = Setup> {
    let limits = (
        prop_oneof![4 => 1_usize..=5, 1 => 6..=MAX_NODES],
        prop_oneof![Just(5_u64), Just(100), Just(30_000), 5_u64..86_400_001],
        prop_oneof![3 => Just(10_000_u64), 1 => 0..=500_000_u64],
        prop_oneof![3 => Just(0_u64), 1 => 0..1_000_u64],
        prop_oneof![6 => 1..=1_000_u64, 1 => Just(u64::MAX)],
        prop_oneof![4 => Just(0_u64), 1 => 0..u64::MAX / 2],
    );
    let retry = (
        option::of(1_u32..5),
        option::of(0..5_000_u64),
        0..300_u64,
        0..500_u64,
        option::of(1..5_000_u64),
        option::weighted(0.1, 0..1_000_u64),
        option::of(any::<u64>()),
    );
    (limits, retry).prop_map(|(limits, retry)| {
        let (nodes, ttl_ms, drift_ppm, min_validity, node_timeout, origin) = limits;
        let (max_attempts, wait, min_delay, max_delay, max_hold, adopted, position) = retry;
        let mut setup = Setup {
            nodes,
            ttl_ms,
            drift_ppm,
            max_attempts,
            min_delay: min_delay * MILLI,
            max_delay: max_delay * MILLI,
            origin,
            position,
            ..Setup::default()
        };
        let thousandths = |of: u64, part: u64| (u128::from(of) * u128::from(part) / 1_000) as u64;
        let validity = setup.validity();
        setup.min_validity = thousandths(validity - 1, min_validity);
        let longest = setup.ttl_ms * MILLI * 2;
        setup.node_timeout = match node_timeout {
            u64::MAX => u64::MAX,
            part => thousandths(longest, part).max(1),
        };
        // Limit the wait to the duration of at most 20 attempts, so that stories stay short:
        // without `max_attempts`, the lock retries until the wait is over.
        setup.wait = wait.map(|part| thousandths(setup.attempt().saturating_mul(4), part));
        // Keep `max_hold` above the minimum validity, or the two settings would contradict each
        // other.
        setup.max_hold =
            max_hold.map(|part| thousandths(validity, part).max(setup.min_validity + 1));
        setup.adopted = adopted.map(|part| thousandths(validity, part));
        setup
    })
}

fn steps(
    tidy: u32,
    untidy: u32,
    answers: impl Strategy<Value = Answer> + Clone + 'static,
) -> impl Strategy<Value = Step> {
    let drain = drains(tidy, untidy);
    (whens(), whats(answers), drain).prop_map(|(when, what, drain)| Step { when, what, drain })
}

fn drains(tidy: u32, untidy: u32) -> impl Strategy<Value = Drain> {
    prop_oneof![
        tidy => Just(Drain::Everything).boxed(),
        untidy => Just(Drain::Commands(0)).boxed(),
        untidy => (1..9_u8).prop_map(Drain::Commands).boxed(),
        untidy => Just(Drain::Majority).boxed(),
    ]
}

fn whens() -> impl Strategy<Value = When> {
    prop_oneof![
        40 => Just(When::Now),
        5 => (0..3_u64).prop_map(When::Later),
        5 => (0..100_u64).prop_map(When::Share),
        10 => (-1..2_i8).prop_map(When::Timeout),
        2 => (-1..2_i8).prop_map(When::Expiry),
        1 => (0..2_000_u64).prop_map(When::Earlier),
        1 => (0..10_u64).prop_map(When::MuchLater),
    ]
}

fn whats(answers: impl Strategy<Value = Answer> + Clone + 'static) -> impl Strategy<Value = What> {
    prop_oneof![
        6 => Just(What::Timeout),
        6 => proposals().prop_map(|proposal| What::Acquire { proposal }),
        4 => Just(What::Extend),
        1 => Just(What::Release),
        1 => option::weighted(0.8, any::<u64>()).prop_map(|since| What::QueuePosition { since }),
        2 => (0..MAX_NODES as u8).prop_map(|node| What::Call { node }),
        2 => any::<u16>().prop_map(|nodes| What::Notifications { nodes }),
        1 => (any::<u16>(), any::<bool>()).prop_map(|(nodes, all)| What::Listening { nodes: if all { u16::MAX } else { nodes } }),
        10 => (any::<u8>(), answers.clone()).prop_map(|(which, answer)| What::Answer { which, answer }),
        4 => (any::<u16>(), answers.clone()).prop_map(|(which, answer)| What::Repeat { which, answer }),
        8 => (any::<u16>(), answers.clone()).prop_map(|(nodes, answer)| What::Answers { nodes, answer }),
        1 => (any::<u8>(), answers.clone())
            .prop_map(|(which, answer)| What::UnknownNode { which, answer }),
    ]
}

fn proposals() -> impl Strategy<Value = Option<u64>> {
    option::of(prop_oneof![1..4_u64, Just(1 << 52), Just(1_700_000_000_000_000)])
}

fn answers() -> impl Strategy<Value = Answer> + Clone {
    let number = || {
        prop_oneof![
            6 => Just(Number::Above(0)),
            3 => (0..4_u64).prop_map(Number::Above),
            1 => (1..4_u64).prop_map(Number::Any),
            1 => Just(Number::Any(Fence::MAX)),
            1 => Just(Number::None),
        ]
    };
    let left = || prop_oneof![0..10 * MILLI, 0..100_000 * MILLI, any::<u64>()];
    prop_oneof![
        8 => number().prop_map(Answer::Accepted),
        3 => (option::of(left()), number()).prop_map(|(left, number)| Answer::Rejected(left, number)),
        2 => Just(Answer::Unknown),
        1 => left().prop_map(Answer::Quarantined),
    ]
}

fn friendly_answers() -> impl Strategy<Value = Answer> + Clone {
    prop_oneof![
        6 => Just(Answer::Accepted(Number::Above(0))),
        1 => Just(Answer::Unknown),
    ]
}

impl When {
    /// Returns the reading of the clock that follows `last`.
    pub(crate) fn read(
        self,
        setup: &Setup,
        last: Instant,
        timeout: Option<Instant>,
        valid_until: Option<Instant>,
    ) -> Instant {
        let about = |at: Option<Instant>, by: i8| {
            let at = at.unwrap_or(last).as_nanos();
            Instant::from_nanos(at.saturating_add_signed(by.into()))
        };
        let share = |part: u64| setup.validity() / 1_000 * part;
        let (last_nanos, ttl) = (last.as_nanos(), setup.ttl_ms * MILLI);
        match self {
            Self::Now => last,
            Self::Later(nanos) => Instant::from_nanos(last_nanos.saturating_add(nanos)),
            Self::Share(part) => Instant::from_nanos(last_nanos.saturating_add(share(part))),
            Self::Timeout(by) => about(timeout, by),
            Self::Expiry(by) => about(valid_until, by),
            Self::Earlier(part) => Instant::from_nanos(last_nanos.saturating_sub(share(part))),
            Self::MuchLater(ttls) => Instant::from_nanos(last_nanos.saturating_add(ttls * ttl)),
        }
    }
}
