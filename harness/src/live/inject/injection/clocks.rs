//! Makes clocks jump, or run too fast or too slow, so that keys expire early or late.
//!
//! A clock's *offset* is how far it is ahead of this machine's clock. Its *rate* is how much faster
//! it runs, in parts per million (ppm). Both can be negative.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::{Evidence, Injection};
use crate::live::node::{Ability, Node, NodeError};
use crate::plan::FaultKind;

const PTTL_OF_MISSING_KEY: i64 = -2;
const MILLION: i64 = 1_000_000;
const NORMAL_RATE_PPM: i32 = 0;
const PPM_PER_PERCENT: f64 = 1e4;

impl Injection<'_> {
    /// Lets the clocks drift for the fault's duration, and reports the offsets that they reached.
    pub(super) async fn change_clock_rates(&self, ppm: i32) -> Result<Evidence, NodeError> {
        let mut initial_offsets_ms = Vec::new();
        for &node in &self.nodes {
            let offset_ms = self.on_node(node, move |server| start_drift(server, ppm)).await?;
            initial_offsets_ms.push(offset_ms);
        }

        let began = Instant::now();
        self.sustain().await;

        let mut evidence = Evidence::new();
        for (&node, initial_ms) in self.nodes.iter().zip(initial_offsets_ms) {
            let offset_ms = self
                .on_node(node, move |server| stop_drift(server, initial_ms, began, ppm))
                .await?;
            evidence.push(format!("n{node}'s clock was {offset_ms:+} ms off"));
        }

        // A client's clock needs no change here, so only add the evidence. Each targeted client was
        // told at startup to let its clock drift. For a client that cannot do that, the harness
        // emulates the drift by scaling the validity that the client reports.
        if self.context.controls_clients() {
            let percent = f64::from(ppm) / PPM_PER_PERCENT;
            for client in &self.clients {
                evidence.push(format!("c{client}'s clock ran at {percent:+} %"));
            }
        }
        Ok(evidence)
    }

    /// Makes the nodes' clocks jump.
    ///
    /// Where possible, a clock is set ahead for the rest of the run. Where it is not, the jump is
    /// emulated by shifting the expiry of all keys on the node.
    ///
    /// The evidence names each node that had the first resource's lock key just before the jump,
    /// and says whether the jump was long enough to make that key expire.
    pub(super) async fn jump_clocks(&self, by_us: i64) -> Result<Evidence, NodeError> {
        let database = self.context.database;
        let by_ms = by_us / 1_000;

        let mut evidence = Evidence::new();
        let mut have_all_moved = !self.nodes.is_empty();
        for &node in &self.nodes {
            let key = self.context.first_key();
            // Move a real clock only forwards, and emulate a jump backwards. A fencing token may be
            // derived from a node's clock, so setting that clock back could yield a lower token,
            // for which the judge would blame the client.
            let may_move = by_ms > 0 && self.may_move_clock(node);
            let jump = self.on_node(node, move |server| {
                let left_ms: i64 = server.query_in(database, &["PTTL", &key])?;
                let has_moved = may_move && advance_clock(server, by_ms)?;
                if !has_moved {
                    server.jump(by_ms)?;
                }
                Ok((left_ms, has_moved))
            });

            let (left_ms, has_moved) = jump.await?;
            have_all_moved &= has_moved;
            if (0..=by_ms).contains(&left_ms) {
                evidence.push(format!("n{node} dropped a key"));
            } else if left_ms != PTTL_OF_MISSING_KEY {
                evidence.push(format!("n{node} had a key, which outlasted the jump"));
            }
        }

        self.has_moved_clocks.store(have_all_moved, Ordering::Relaxed);
        Ok(evidence)
    }

    /// Returns `true` if this jump may really set the clock of `node`, instead of being emulated.
    fn may_move_clock(&self, node: usize) -> bool {
        // Never move a clock in a rehearsal. A user's application keeps using its servers, and may
        // compare their time with its own.
        if !self.context.controls_clients() {
            return false;
        }

        // Move the clock only if this is the node's only clock fault, because two faults would
        // overwrite each other's setting. Only handwritten plans contain two such faults.
        let clock_faults = self.context.faults.iter().filter(|fault| {
            let sets_clock = matches!(fault.kind, FaultKind::Jump { .. } | FaultKind::Rate { .. });
            sets_clock && fault.target.is_node(node)
        });
        clock_faults.count() == 1 && self.context.nodes[node].can(Ability::ClockShift)
    }
}

/// Sets a node's clock ahead through libfaketime, and returns whether the node's `TIME` shows the
/// jump. It does not if the server is statically linked, because such a server ignores libfaketime.
fn advance_clock(server: &dyn Node, by_ms: i64) -> Result<bool, NodeError> {
    let offset_ms = measure_offset_ms(server)?;
    let before = server.clock()?;
    server.set_clock(offset_ms + by_ms, NORMAL_RATE_PPM)?;

    // Require only half of the jump to show in `TIME`. The new setting is based on `offset_ms`,
    // which can be too small by a round trip, so the clock may move by less than `by_ms`.
    Ok(server.clock()? >= before + Duration::from_millis(by_ms.unsigned_abs()) / 2)
}

/// Sets the rate of a node's clock, without changing its current offset. Returns that offset, which
/// earlier faults may have left.
fn start_drift(server: &dyn Node, ppm: i32) -> Result<i64, NodeError> {
    let offset_ms = measure_offset_ms(server)?;
    server.set_clock(offset_ms, ppm)?;
    Ok(offset_ms)
}

/// Restores the normal rate of a node's clock, and returns its measured offset.
fn stop_drift(
    server: &dyn Node,
    initial_offset_ms: i64,
    began: Instant,
    ppm: i32,
) -> Result<i64, NodeError> {
    // Measure the offset for the report, because only a measurement proves that the clock has
    // really drifted.
    let measured_offset_ms = measure_offset_ms(server)?;

    // Keep the offset that the drift has built up, so that the clock does not jump. Calculate it
    // from the rate, because `measured_offset_ms` can be too small by a round trip.
    let gained_ms = began.elapsed().as_millis() as i64 * i64::from(ppm) / MILLION;
    server.set_clock(initial_offset_ms + gained_ms, NORMAL_RATE_PPM)?;
    Ok(measured_offset_ms)
}

/// Returns how far the server's `TIME` is ahead of this machine's clock, in milliseconds.
fn measure_offset_ms(server: &dyn Node) -> Result<i64, NodeError> {
    let before = local_time_ms();
    let server_time = server.clock()?.as_millis() as i64;
    // Keep `after` at or above `before`, even if this machine's clock has just been set back.
    // `clamp` below panics if its bounds are in the wrong order.
    let after = local_time_ms().max(before);

    // The node read its clock at some time between `before` and `after`. So the offset is 0 if
    // `server_time` lies in that interval, and is the distance to the nearer end if it does not.
    Ok(server_time - server_time.clamp(before, after))
}

fn local_time_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
