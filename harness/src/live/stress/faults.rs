//! Injects random sets of faults until the stress test ends, with a calm period before each set.
//!
//! Locks must stay exclusive under all of them: the restart guard keeps nodes that lose data from
//! voting, and there are no clock faults.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{PROXY_SETS, TTL};
use crate::live::inject::{self, FaultContext};
use crate::live::network::Network;
use crate::live::node::Node;
use crate::live::plan::{Cue, Fault};
use crate::live::run::RunError;
use crate::plan::{Direction, FaultKind, Keep, Target};

/// The maximum number of concurrent faults.
const MAX_FAULTS: usize = 3;
/// The time between two sets of faults.
const CALM_MS: Range<u64> = 100..800;
/// The maximum delay from the start of a set of faults until each of its faults begins.
const MAX_DELAY_MS: u32 = 200;
const LENGTH_MS: Range<u32> = 100..1_800;
const SLOW_BY_US: Range<u32> = 5_000..200_000;
/// The share of fault sets during which the clients' process is also paused. The next constant is
/// the longest such pause, in ttls.
const PAUSE_PERCENT: u8 = 12;
const MAX_PAUSE_TTLS: f64 = 1.5;

/// The faults of a run, generated on demand.
pub(super) struct Faults<'a> {
    rng: Rng,
    nodes: &'a [Arc<dyn Node>],
    network: Arc<Network>,
    keys: &'a [String],
}

impl<'a> Faults<'a> {
    pub(super) fn new(
        seed: u64,
        nodes: &'a [Arc<dyn Node>],
        network: &Arc<Network>,
        keys: &'a [String],
    ) -> Self {
        Self { rng: Rng::with_seed(seed), nodes, network: Arc::clone(network), keys }
    }

    /// Injects faults until `end`, and returns how many of each kind there were. To pause the
    /// clients, it sends the duration to `pause_sender`.
    pub(super) async fn inject_until(
        mut self,
        end: Instant,
        pause_sender: mpsc::UnboundedSender<Duration>,
    ) -> Result<BTreeMap<&'static str, u64>, RunError> {
        let mut injected = BTreeMap::new();
        loop {
            let calm = Duration::from_millis(self.rng.u64(CALM_MS));
            sleep(calm.min(end.saturating_duration_since(Instant::now()))).await;
            let remaining = end.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                break;
            }

            let faults = self.draw_set(u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX));
            if self.rng.u8(..100) < PAUSE_PERCENT {
                *injected.entry("clients paused").or_default() += 1;
                // Sending cannot fail, because the receiver outlives this future.
                let _ = pause_sender.send(TTL.mul_f64(self.rng.f64() * MAX_PAUSE_TTLS));
            }

            self.inject_set(&faults).await?;
            for fault in &faults {
                *injected.entry(fault.kind.name()).or_default() += 1;
            }
        }
        Ok(injected)
    }

    /// Injects these faults together, and waits until all have ended.
    async fn inject_set(&self, faults: &[Fault]) -> Result<(), RunError> {
        // Pass `PROXY_SETS` as the number of clients, because the `Network` treats each set of
        // proxies as one client. The real clients are in another process, where these faults cannot
        // pause or kill them.
        let context = FaultContext::without_clients(
            faults.to_vec(),
            self.nodes,
            &self.network,
            self.keys,
            PROXY_SETS,
        );
        let records = inject::inject_all(&Arc::new(context)).await;

        for (fault, record) in faults.iter().zip(records) {
            if let Some(error) = record.error {
                return Err(RunError::Plan(format!("{fault}: {error}")));
            }
        }
        Ok(())
    }

    /// Draws a set of faults that start at about the same time, each on a different node.
    fn draw_set(&mut self, remaining_ms: u32) -> Vec<Fault> {
        let mut nodes: Vec<u8> = (0..self.nodes.len() as u8).collect();
        self.rng.shuffle(&mut nodes);
        nodes.truncate(self.rng.usize(1..=MAX_FAULTS));
        nodes.into_iter().map(|node| draw_fault(&mut self.rng, node, remaining_ms)).collect()
    }
}

/// Draws a fault for one node, or for one of its proxies.
fn draw_fault(rng: &mut Rng, node_index: u8, remaining_ms: u32) -> Fault {
    let proxy_set = rng.u8(..PROXY_SETS as u8);
    let link = Target::Link(proxy_set, node_index);
    let node = Target::Node(node_index);
    let directions = [Direction::Both, Direction::Requests, Direction::Replies];
    let direction = rng.choice(directions).unwrap_or(Direction::Both);
    let node_or_link = if rng.bool() { node } else { link };

    // The width of a range is the weight of its fault.
    let (target, kind) = match rng.u8(..15) {
        0 => (node, FaultKind::Crash { keep: Keep::All }),
        1 => (node, FaultKind::Crash { keep: Keep::Nothing }),
        2..=3 => (node, FaultKind::Pause),
        4 => (node, FaultKind::Flush),
        5..=6 => (node_or_link, FaultKind::Cut { direction }),
        7..=8 => (node_or_link, FaultKind::Slow { by_us: rng.u32(SLOW_BY_US) }),
        9 => (node_or_link, FaultKind::Refuse),
        10 => (link, FaultKind::HoldRequest { reset: true }),
        11 => (node_or_link, FaultKind::Duplicate { permille: 1_000 }),
        12 => (link, FaultKind::DropReply),
        13 => (link, FaultKind::ResetReply),
        _ => (node, FaultKind::ForgetScripts),
    };

    // Shorten the last faults, so that the run ends about on time.
    let at_ms = rng.u32(..MAX_DELAY_MS).min(remaining_ms);
    let max_length_ms = remaining_ms.max(LENGTH_MS.start);
    let for_ms = rng.u32(LENGTH_MS).min(max_length_ms);
    Fault { when: Cue::Start, at_ms, for_ms, target, kind }
}
