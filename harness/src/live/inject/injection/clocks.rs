//! Makes clocks jump, or run too fast or too slow, so that keys expire early or late.
//!
//! A clock's *offset* is how far it is ahead of this machine's clock. Its *rate* is how much faster
//! it runs, in parts per million (ppm). Both can be negative.
//!
//! Each change of a node's clock is checked against its `TIME`. If they disagree, the fault fails,
//! so that the run is inconclusive.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{Evidence, Injection, injection_error};
use crate::live::node::{Ability, Node, NodeError};
use crate::plan::FaultKind;

const PTTL_OF_MISSING_KEY: i64 = -2;
const MILLION: i64 = 1_000_000;
const NORMAL_RATE_PPM: i32 = 0;
const PPM_PER_PERCENT: f64 = 1e4;
/// How far a reading may be from the expected offset. Both are rounded to whole milliseconds.
const ROUNDING_MS: i64 = 3;
/// How far a slow clock may step forward when it resumes its normal rate. With a lower limit, a
/// slow disk spoils runs. With a higher one, the step expires keys that a client still relies on.
const MAX_STEP_MS: i64 = 10;
/// How many times a clock is read to confirm a jump.
const MAX_READINGS: usize = 5;

impl Injection<'_> {
    /// Lets the clocks drift for the fault's duration, and reports the offsets that they reached.
    pub(super) async fn change_clock_rates(&self, ppm: i32) -> Result<Evidence, NodeError> {
        let mut drifts = Vec::new();
        for &node in &self.nodes {
            drifts.push(self.on_node(node, move |server| Drift::start(server, ppm)).await?);
        }

        self.sustain().await;

        // Stop all drifts before returning an error, because the servers may outlive this fault.
        let mut offsets_ms = Vec::new();
        for (&node, drift) in self.nodes.iter().zip(drifts) {
            offsets_ms.push(self.on_node(node, move |server| drift.stop(server)).await);
        }

        let mut evidence = Evidence::new();
        for (node, offset_ms) in self.nodes.iter().zip(offsets_ms) {
            let offset_ms = offset_ms?;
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
    let offset_ms = Reading::take(server)?.offset_ms();
    let target_ms = offset_ms + by_ms;
    server.set_clock(target_ms, NORMAL_RATE_PPM)?;

    // A slow reply can fit both offsets, so read again until only one fits.
    for _ in 0..MAX_READINGS {
        let reading = Reading::take(server)?;
        let has_moved = reading.allows(target_ms, target_ms);
        let has_stayed = reading.allows(offset_ms, offset_ms);
        if has_moved != has_stayed {
            return Ok(has_moved);
        }
    }
    // No reading can distinguish a jump that is as short as the rounding.
    if by_ms <= 2 * ROUNDING_MS + 1 {
        return Ok(true);
    }
    let why = format!("its `TIME` does not show whether its clock has jumped by {by_ms} ms");
    Err(injection_error(server.name(), &why))
}

/// A change of a node's rate. All times are by this machine's clock.
#[derive(Clone, Copy)]
struct Drift {
    ppm: i32,
    /// The offset that earlier faults have left.
    initial_offset_ms: i64,
    /// The drift began between these two times.
    earliest_start_ms: i64,
    latest_start_ms: i64,
}

impl Drift {
    /// Sets the rate of a node's clock, without changing its current offset.
    fn start(server: &dyn Node, ppm: i32) -> Result<Self, NodeError> {
        let initial_offset_ms = Reading::take(server)?.offset_ms();
        let earliest_start_ms = local_time_ms();
        server.set_clock(initial_offset_ms, ppm)?;
        Ok(Self { ppm, initial_offset_ms, earliest_start_ms, latest_start_ms: local_time_ms() })
    }

    /// Restores the normal rate, checks that the clock has drifted as planned, and returns its
    /// measured offset.
    fn stop(self, server: &dyn Node) -> Result<i64, NodeError> {
        let reading = Reading::take(server)?;

        // Keep the offset that the drift has built up, so that the clock does not jump. Calculate
        // it from the rate, because the reading can be off by a round trip.
        let stopped_ms = local_time_ms();
        let offset_ms = self.offset_after(stopped_ms - self.earliest_start_ms);
        server.set_clock(offset_ms, NORMAL_RATE_PPM)?;

        // The drift went on until the new setting took effect, which then undid that last part.
        let step_ms = offset_ms - self.offset_after(local_time_ms() - self.earliest_start_ms);
        if step_ms > MAX_STEP_MS {
            let why = format!("the machine was busy, so its clock may have jumped by {step_ms} ms");
            return Err(injection_error(server.name(), &why));
        }

        let measured_ms = reading.offset_ms();
        if !self.explains(reading) {
            let why = format!(
                "its clock was {measured_ms:+} ms off instead of {offset_ms:+} ms; a statically \
                 linked server ignores libfaketime"
            );
            return Err(injection_error(server.name(), &why));
        }
        Ok(measured_ms)
    }

    /// Returns `true` if a clock with this drift can have given `reading`.
    fn explains(self, reading: Reading) -> bool {
        let shortest = self.offset_after(reading.before_ms - self.latest_start_ms);
        let longest = self.offset_after(reading.after_ms - self.earliest_start_ms);
        reading.allows(shortest.min(longest), shortest.max(longest))
    }

    fn offset_after(self, elapsed_ms: i64) -> i64 {
        self.initial_offset_ms + elapsed_ms * i64::from(self.ppm) / MILLION
    }
}

/// A node's `TIME`, which it read between `before_ms` and `after_ms` by this machine's clock.
#[derive(Clone, Copy)]
struct Reading {
    before_ms: i64,
    shown_ms: i64,
    after_ms: i64,
}

impl Reading {
    fn take(server: &dyn Node) -> Result<Self, NodeError> {
        let before_ms = local_time_ms();
        let shown_ms = server.clock()?.as_millis() as i64;
        // Keep the times in order, even if this machine's clock has just been set back. `clamp`
        // panics otherwise.
        let after_ms = local_time_ms().max(before_ms);
        Ok(Self { before_ms, shown_ms, after_ms })
    }

    /// Returns the possible offset that is closest to 0.
    fn offset_ms(self) -> i64 {
        self.shown_ms - self.shown_ms.clamp(self.before_ms, self.after_ms)
    }

    /// Returns `true` if the offset may be between `min_ms` and `max_ms`.
    fn allows(self, min_ms: i64, max_ms: i64) -> bool {
        let possible = self.before_ms + min_ms - ROUNDING_MS..=self.after_ms + max_ms + ROUNDING_MS;
        possible.contains(&self.shown_ms)
    }
}

fn local_time_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::{Drift, Reading};

    #[test]
    fn a_drift_explains_only_a_clock_that_has_followed_it() {
        let half_speed =
            Drift { ppm: -500_000, initial_offset_ms: 0, earliest_start_ms: 0, latest_start_ms: 2 };
        for (what, shown_ms, after_ms, is_explained) in [
            ("as planned", 2_000, 4_001, true),
            ("as planned, with a slow reply", 2_400, 5_000, true),
            ("moved forward", 2_100, 4_001, false),
            ("moved back", 1_900, 4_001, false),
            ("at its normal rate", 4_000, 4_001, false),
        ] {
            let reading = Reading { before_ms: 4_000, shown_ms, after_ms };
            assert_eq!(half_speed.explains(reading), is_explained, "{what}");
        }
    }
}
