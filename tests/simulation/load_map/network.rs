//! The links of the load map and their faults. A fault hits its nodes simultaneously.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use std::{fmt, mem};

use redlatch_core::wire::all_scripts;

use super::delays::Delays;

/// The error of a command whose connection is broken or refused.
pub(crate) const REFUSED: &str = "connection refused";

const FAST_BYTES_PER_SECOND: u32 = 1_000_000;
/// An acquire has more than 200 bytes, so 512 of them take longer than a node timeout.
const NARROW_BYTES_PER_SECOND: u32 = 200_000;
/// A stuttering link alternates between stalling and working for this long.
const STALL: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    pub(super) round_trip: Duration,
    pub(super) nodes: usize,
    /// The bandwidth to each node.
    pub(super) bytes_per_second: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Commands and replies arrive only after the fault.
    Hang,
    /// Connections break and are refused. The nodes keep their keys, and lose their scripts.
    Restart,
    /// As `Restart`, but `INFO` shows it, so that holders renew (R23).
    Reboot,
    /// Six short hangs.
    Stutter,
    /// Twenty short hangs, 0.2 to 0.6 s apart. On a distant link, half of all attempts time out.
    Stalls,
}

/// Computes when each command arrives. A link delivers its commands and replies in order.
pub(crate) struct Network {
    link: Link,
    fault: Option<(Fault, Duration)>,
    /// How many nodes the fault hits, from the first.
    struck: usize,
    delays: Delays,
    /// When the client's CPU has handled all commands so far.
    cpu_free_at: Duration,
    /// When each node's link has delivered all commands so far, and all replies to them.
    free_at: Vec<Duration>,
    replied_at: Vec<Duration>,
    /// When the latest reply arrives on each connection, by its node and its opening time.
    arrivals: BTreeMap<(usize, Option<Duration>), Duration>,
    /// The SHAs that each node has cached since its restart.
    scripts: Vec<BTreeSet<&'static [u8]>>,
    has_rebooted: Vec<bool>,
}

/// The timing and the result of one command.
pub(crate) struct Transit {
    pub(crate) runs_at: Duration,
    pub(crate) replies_at: Duration,
    /// Set if the node does not run the command: [`REFUSED`], or an error reply.
    pub(crate) error: Option<&'static str>,
    /// Set once after a [`Fault::Reboot`]: the node's new `run_id`, which applies to this command.
    pub(crate) run_id: Option<u64>,
}

impl Link {
    pub(super) fn all() -> Vec<Self> {
        let mut links = Vec::new();
        for round_trip in [1, 80, 300].map(Duration::from_millis) {
            for nodes in [1, 3] {
                for bytes_per_second in [FAST_BYTES_PER_SECOND, NARROW_BYTES_PER_SECOND] {
                    links.push(Self { round_trip, nodes, bytes_per_second });
                }
            }
        }
        links
    }

    pub(super) const fn is_fast(self) -> bool {
        self.bytes_per_second == FAST_BYTES_PER_SECOND
    }

    /// Returns an upper bound: even in a batch, an acquire and its release have more than 200
    /// bytes.
    pub(super) fn max_calls_per_second(self) -> f64 {
        f64::from(self.bytes_per_second) / 200.0
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = match self.bytes_per_second {
            FAST_BYTES_PER_SECOND => "fast".to_owned(),
            NARROW_BYTES_PER_SECOND => "narrow".to_owned(),
            other => format!("{}kB/s", other / 1_000),
        };
        write!(f, "{}ms {}-node {width}", self.round_trip.as_millis(), self.nodes)
    }
}

impl Fault {
    pub(super) const fn length(self) -> Duration {
        match self {
            Self::Hang | Self::Restart | Self::Reboot => Duration::from_secs(3),
            Self::Stutter => STALL.saturating_mul(11),
            Self::Stalls => Duration::from_secs(16),
        }
    }
}

impl Network {
    /// Creates a network. `fault` is the fault and its start time.
    pub(super) fn new(link: Link, fault: Option<(Fault, Duration)>) -> Self {
        Self {
            link,
            fault,
            struck: link.nodes,
            delays: Delays::default(),
            cpu_free_at: Duration::ZERO,
            free_at: vec![Duration::ZERO; link.nodes],
            replied_at: vec![Duration::ZERO; link.nodes],
            arrivals: BTreeMap::new(),
            scripts: vec![BTreeSet::new(); link.nodes],
            has_rebooted: vec![false; link.nodes],
        }
    }

    pub(super) fn with_delays(self, delays: Delays) -> Self {
        Self { delays, ..self }
    }

    pub(super) fn striking(self, struck: usize) -> Self {
        Self { struck, ..self }
    }

    /// Returns the stalls of the client's process, during which the world must fire no timer.
    pub(crate) fn client_stalls(&self, end: Duration) -> Vec<Range<Duration>> {
        self.delays.stalls_before(end + super::plan::WAIT)
    }

    pub(crate) const fn nodes(&self) -> usize {
        self.link.nodes
    }

    /// Sends a command on the connection that was opened at `opened_at`. With `None`, the transport
    /// reconnects automatically.
    pub(crate) fn send(
        &mut self,
        now: Duration,
        node: usize,
        opened_at: Option<Duration>,
        args: &[&[u8]],
    ) -> Transit {
        /// A batch has about this many arguments for each command.
        const ARGS: usize = 12;

        let cost = self.delays.cost * args.len().div_ceil(ARGS) as u32;
        let now = self.delays.after_stall(now.max(self.cpu_free_at)) + cost;
        self.cpu_free_at = now;

        let bytes_per_second = self.link.bytes_per_second;
        let round_trip = self.link.round_trip + self.delays.extra_trip(now, node);
        let begins_at = self.after_stall(node, self.free_at[node].max(now + round_trip / 2));
        let free_at = begins_at + Duration::from_secs(resp_len(args)) / bytes_per_second;
        // TCP's handshake takes a round trip, in which other connections can use the link.
        let connected_at = opened_at.map_or(Duration::ZERO, |at| at + round_trip * 3 / 2);
        let runs_at = free_at.max(self.after_stall(node, connected_at));

        let mut run_id = None;
        if let Some(down) = self.downtime(node)
            && runs_at >= down.start
        {
            if opened_at.unwrap_or(now) + round_trip / 2 < down.end {
                let latest = self.arrivals.get(&(node, opened_at)).copied().unwrap_or_default();
                let replies_at = (now + round_trip).max(down.start + round_trip / 2).max(latest);
                return Transit { runs_at: replies_at, replies_at, error: Some(REFUSED), run_id };
            }
            self.load_script(node, args);

            let is_reboot = matches!(self.fault, Some((Fault::Reboot, _)));
            if is_reboot && !mem::replace(&mut self.has_rebooted[node], true) {
                run_id = Some(1_000 + node as u64);
            }
        }

        self.free_at[node] = free_at;
        self.replied_at[node] = self.replied_at[node].max(free_at + round_trip / 2);
        let arrives_at =
            self.after_stall(node, self.replied_at[node].max(runs_at + round_trip / 2));
        let latest = self.arrivals.entry((node, opened_at)).or_default();
        *latest = arrives_at.max(*latest);
        let arrives_at = *latest;

        let error = self.lacks_script(runs_at, node, args).then_some("NOSCRIPT No matching script");
        Transit { runs_at, replies_at: self.delays.after_stall(arrives_at), error, run_id }
    }

    fn load_script(&mut self, node: usize, args: &[&[u8]]) {
        if let [b"EVAL", source, ..] = args {
            let script = all_scripts().find(|script| script.text.as_bytes() == *source);
            self.scripts[node].extend(script.map(|script| script.sha1.as_bytes()));
        }
    }

    fn lacks_script(&self, at: Duration, node: usize, args: &[&[u8]]) -> bool {
        let has_restarted = self.downtime(node).is_some_and(|down| at >= down.start);
        has_restarted && matches!(args, [b"EVALSHA", sha, ..] if !self.scripts[node].contains(sha))
    }

    fn downtime(&self, node: usize) -> Option<Range<Duration>> {
        let (fault, start) = self.fault_of(node)?;
        matches!(fault, Fault::Restart | Fault::Reboot).then(|| start..start + fault.length())
    }

    fn fault_of(&self, node: usize) -> Option<(Fault, Duration)> {
        self.fault.filter(|_| node < self.struck)
    }

    /// Returns `at`, or the end of the stall in which it lies.
    fn after_stall(&self, node: usize, at: Duration) -> Duration {
        let Some((fault, start)) = self.fault_of(node) else { return at };
        if !(start..start + fault.length()).contains(&at) {
            return at;
        }

        let phase = (at - start).div_duration_f64(STALL) as u32;
        match fault {
            Fault::Hang => start + fault.length(),
            Fault::Stutter if phase.is_multiple_of(2) => start + STALL * (phase + 1),
            Fault::Stalls => {
                let gaps = [200, 400, 600, 300, 500].map(Duration::from_millis).into_iter().cycle();
                let mut ends = gaps.scan(start, |end, gap| {
                    *end += gap + STALL;
                    Some(*end)
                });
                ends.find(|end| at < *end).filter(|end| at + STALL >= *end).unwrap_or(at)
            }
            Fault::Stutter | Fault::Restart | Fault::Reboot => at,
        }
    }
}

/// Returns the size of a command in RESP.
fn resp_len(args: &[&[u8]]) -> u64 {
    let header = |len: usize| u64::from(len.max(1).ilog10()) + 4;
    let bulk_strings = args.iter().map(|arg| header(arg.len()) + arg.len() as u64 + 2);
    header(args.len()) + bulk_strings.sum::<u64>()
}
