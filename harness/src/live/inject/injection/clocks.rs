//! The fault that makes wall clocks run too fast or too slow, so that keys expire early or late.
//!
//! A clock's *offset* is how far it is ahead of this machine's clock. Its *rate* is how much faster
//! it runs, in parts per million (ppm). Both can be negative.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use super::{Evidence, Injection};
use crate::live::node::{Node, NodeError};

const MILLION: i64 = 1_000_000;
const PPM_PER_PERCENT: f64 = 1e4;

impl Injection<'_> {
    /// Lets the clocks drift for the fault's duration, and reports the offsets that they reached.
    pub(super) async fn change_clock_rates(&self, ppm: i32) -> Result<Evidence, NodeError> {
        let mut initial_offsets_ms = Vec::new();
        for &node in &self.nodes {
            initial_offsets_ms.push(self.on_node(node, move |node| start_drift(node, ppm)).await?);
        }

        let began = Instant::now();
        self.sustain().await;

        let mut evidence = Evidence::new();
        for (&node, initial_ms) in self.nodes.iter().zip(initial_offsets_ms) {
            let offset_ms =
                self.on_node(node, move |node| stop_drift(node, initial_ms, began, ppm)).await?;
            evidence.push(format!("n{node}'s clock was {offset_ms:+} ms off"));
        }

        // A client's clock has run at this rate since the harness started its process.
        if self.context.controls_clients() {
            let percent = f64::from(ppm) / PPM_PER_PERCENT;
            for client in &self.clients {
                evidence.push(format!("c{client}'s clock ran at {percent:+} %"));
            }
        }
        Ok(evidence)
    }
}

/// Sets the rate of a node's clock. Keeps and returns the offset that earlier faults have left.
fn start_drift(node: &dyn Node, ppm: i32) -> Result<i64, NodeError> {
    let offset_ms = measure_offset_ms(node)?;
    node.set_clock(offset_ms, ppm)?;
    Ok(offset_ms)
}

/// Restores the normal rate of a node's clock, and returns its measured offset.
fn stop_drift(
    node: &dyn Node,
    initial_offset_ms: i64,
    began: Instant,
    ppm: i32,
) -> Result<i64, NodeError> {
    let offset_ms = measure_offset_ms(node)?;

    // Keep the offset: correcting the clock would make it jump.
    let gained_ms = began.elapsed().as_millis() as i64 * i64::from(ppm) / MILLION;
    node.set_clock(initial_offset_ms + gained_ms, 0)?;
    Ok(offset_ms)
}

fn measure_offset_ms(node: &dyn Node) -> Result<i64, NodeError> {
    let before = local_time_ms();
    let node_time = node.clock()?.as_millis() as i64;
    let after = local_time_ms().max(before);

    // The node read its clock at some time between `before` and `after`, so only the distance from
    // that interval is certain to be an offset.
    Ok(node_time - node_time.clamp(before, after))
}

fn local_time_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
