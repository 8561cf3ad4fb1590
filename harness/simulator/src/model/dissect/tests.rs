//! Checks that different locks have different canonical forms, and that renaming nodes or clients,
//! or shifting time, leaves the form equivalent.
//!
//! Two *twins*, which differ only in these ways, get the same random inputs.

use std::collections::HashMap;
use std::hash::Hash;

use redlatch_core::{Command, Fence, Instant, Lock, NodeId, Proposal, Reply};

use super::{CLIENT_EPOCH, Dissector, TimeFrame};
use crate::dice::fate;
use crate::model::Bounds;
use crate::model::bounds::TICK_NANOS;
use crate::model::client::nonce;
use crate::model::node::LISTENER_POSITION;

const NODES: usize = 3;
const SEEDS: u64 = 500;
const STEPS: u64 = 60;
/// An arbitrary difference between the clocks of twins.
const CLOCK_SHIFT_NANOS: u64 = 77;

/// A lock whose nodes are rotated, whose client is renamed and whose clock is moved by `shift`.
struct Twin {
    shift: usize,
    now: u64,
    lock: Lock,
    /// The commands without a reply, for each node.
    pending: [Vec<Command>; NODES],
}

impl Twin {
    fn new(shift: usize) -> Self {
        let config = Bounds { tries: [3; 3], ..Bounds::exclusion(NODES, 1) }.config(0);
        let lock = Lock::new(config.expect("a model"));
        let now = CLIENT_EPOCH + CLOCK_SHIFT_NANOS * shift as u64;
        Self { shift, now, lock, pending: Default::default() }
    }

    /// Gives the lock the input that `random` selects.
    fn step(&mut self, random: u64) {
        let [action, node, fence, ..] = random.to_le_bytes();
        let node = (usize::from(node) + self.shift) % NODES;
        let fence = Fence::new(u64::from(fence % 3) + 1);
        let now = Instant::from_nanos(self.now);

        // Acceptances are the most frequent input, so that many attempts reach a majority.
        match action % 16 {
            0..=6 => self.reply(node, Reply::Accepted { fence }),
            7 | 8 => self.reply(node, Reply::Rejected { remaining: None, fence }),
            9 => self.reply(node, Reply::Unknown),
            10 | 11 => {
                self.lock.set_queue_position(Some(LISTENER_POSITION));
                _ = self.lock.acquire(
                    now,
                    nonce(self.shift as u8, 1),
                    Proposal::from_unix_micros(1).ok(),
                );
            }
            12 => _ = self.lock.extend(now),
            13 => _ = self.lock.release(now),
            14 => self.lock.handle_notification(now, NodeId::new(node).expect("a node")),
            _ => {
                self.now += TICK_NANOS;
                self.lock.handle_timeout(Instant::from_nanos(self.now));
            }
        }

        while let Some(command) = self.lock.poll_command() {
            self.pending[command.id.node().index()].push(command);
        }
        while self.lock.poll_event().is_some() {}
    }

    /// Answers the latest pending command to `node`, if there is one.
    fn reply(&mut self, node: usize, reply: Reply) {
        if let Some(command) = self.pending[node].pop() {
            self.lock.handle_reply(Instant::from_nanos(self.now), command.id, reply);
        }
    }

    /// Returns the scalars and the nodes' lists, with the rotation of the nodes undone.
    fn canonical_form(&self, extra: &impl Hash) -> (Vec<u64>, Vec<Vec<u64>>) {
        let frame = TimeFrame { epoch: CLIENT_EPOCH, now: self.now, max_age: u64::MAX };
        let mut form = Dissector::new(frame, [0; 3]);
        (self.lock, extra).hash(&mut form);
        for (fields, commands) in form.nodes.iter_mut().zip(&self.pending) {
            fields.extend(
                commands
                    .iter()
                    .flat_map(|command| Dissector::without_node_id(frame, [0; 3], command)),
            );
        }

        form.nodes[..NODES].rotate_left(self.shift);
        (form.scalars, form.nodes[..NODES].to_vec())
    }
}

/// Checks that twins have the same form, and that different locks never do. `field` maps the number
/// of a step to a value that is hashed as if it were another field of the lock.
fn check<T: Hash + Eq + Copy>(field: impl Fn(u64) -> T) -> Result<(), String> {
    let mut seen = HashMap::new();
    for seed in 0..SEEDS {
        let mut original = Twin::new(0);
        let mut shifted = Twin::new(1);

        for step in 0..STEPS {
            let random = fate(seed, 0, step);
            original.step(random);
            shifted.step(random);

            let form = original.canonical_form(&field(step));
            if form != shifted.canonical_form(&field(step)) {
                return Err(format!(
                    "not symmetric: seed {seed}, {:?}, {:?}",
                    original.lock, shifted.lock
                ));
            }

            let state = (original.lock, original.pending.clone(), field(step));
            // Locks at different times may rightly share a form, so the time is part of the key.
            let first_with_form = seen.entry((original.now, form)).or_insert_with(|| state.clone());
            if *first_with_form != state {
                return Err(format!("not told apart: seed {seed}, {:?}", original.lock));
            }
        }
    }
    Ok(())
}

#[test]
fn each_field_of_a_lock_is_taken_for_what_it_is() {
    assert_eq!(check(|_| ()), Ok(()));
}

#[test]
fn a_field_that_only_looks_like_nodes_or_an_instant_is_noticed() {
    // Any 16-bit number is taken for a set of nodes.
    assert!(check(|step| step as u16).is_err_and(|why| why.starts_with("not symmetric")));
    // Its high bits are lost, because a model has no nodes with these numbers.
    assert!(check(|step| (step as u16) << 8).is_err_and(|why| why.starts_with("not told apart")));

    // These are taken for a table of nodes, and for an instant.
    assert!(check(|step| [step % 2, 0, 0, 0].repeat(4).try_into().unwrap_or([0; 16])).is_err());
    assert!(check(|_| CLIENT_EPOCH).is_err());
}
