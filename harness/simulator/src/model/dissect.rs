//! Converts the state of a lock or a node to a canonical form, through its `Hash`. The model
//! checker compares these forms, so that it explores only one of several equivalent states.
//!
//! Two states are equivalent if they differ only in the origin of time, the names of clients, or
//! the order of nodes. The fields of a lock are private, but its `Hash` visits them all in order.
//! So the [`Dissector`] is a `Hasher` that recognizes fields by their shape. It records one list of
//! numbers for each node, and one list of *scalars* for everything else:
//!
//! - A number in the range of the clock is an instant. It is recorded relative to now.
//! - A `u16` is a set of nodes. Each node's list gets that node's bit.
//! - An array of 16 bytes is a nonce. It is recorded with its client renamed.
//! - An array of 16 wider numbers is a *table* of nodes. Each node's list gets that node's entry.
//!
//! A method on the core's `Lock` could not replace this module. A `ModelClient` may wrap the lock
//! and add fields, and `Hash` is the only way in which it has to expose them. The tests of this
//! module fail if the dissector misreads a field.

use std::hash::{Hash, Hasher};

use super::bounds::{MAX_CLIENTS, MAX_NODES};

/// The number of entries in a table of nodes: 16, the core's limit. The model's own `MAX_NODES` is
/// lower.
const TABLE_LEN: usize = redlatch_core::MAX_NODES;
/// The length of a nonce, which begins with its client's number. A nonce has as many entries as a
/// table, so only the size of the entries distinguishes the two.
const NONCE_BYTES: usize = TABLE_LEN;
const WORD_BYTES: usize = size_of::<u64>();
/// The initial reading of a client's clock. It is so large that instants can be recognized by their
/// size: the only other number that gets this large is `u64::MAX`.
pub(crate) const CLIENT_EPOCH: u64 = 1 << 60;
/// The initial reading of a node's wall clock. Any number of this size is an instant, because
/// fences stay small in a model.
pub(crate) const NODE_EPOCH: u64 = 1 << 44;

/// The parameters for recognizing instants and making them relative to now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeFrame {
    /// The start of the clock. Numbers below half of it are not instants.
    pub(crate) epoch: u64,
    pub(crate) now: u64,
    /// The maximum age. `relative` treats all older instants as having this age.
    pub(crate) max_age: u64,
}

impl TimeFrame {
    /// Makes `number` relative to now if it is an instant. `u64::MAX` means "never", and is left
    /// unchanged.
    fn relative(&self, number: u64) -> u64 {
        let is_instant = number >= self.epoch / 2 && number != u64::MAX;
        if !is_instant {
            return number;
        }

        // Map `now` to `epoch` rather than to 0, so that a relative instant cannot be confused with
        // a small number, such as a counter. `now + 3` becomes `epoch + 3`, and `now - 3` becomes
        // `epoch - 3`.
        if number >= self.now {
            self.epoch + (number - self.now)
        } else {
            let age = self.now - number;
            self.epoch - age.min(self.max_age)
        }
    }
}

/// The meaning of the next write, given the previous writes.
///
/// `Hash` writes the length of an array, and then its entries. Plain integers are written in a
/// single call, and other entries one by one.
#[derive(Clone, Copy, Debug)]
enum Expected {
    AnyField,
    /// The previous write was the array length 16, so a table or a nonce follows.
    TableOrNonce,
    /// A table is arriving one entry at a time, and the entry for `node` is next.
    TableEntry {
        node: usize,
    },
}

/// A hasher that records the fields of a value in canonical form.
#[derive(Clone, Debug)]
pub(crate) struct Dissector {
    frame: TimeFrame,
    /// Renumbers the clients: a nonce whose first byte is the client number `c` is recorded with
    /// `client_names[c]` in that byte.
    client_names: [u8; MAX_CLIENTS],
    /// Whether to skip single bytes, which are node ids.
    skips_node_ids: bool,
    expected: Expected,
    pub(crate) scalars: Vec<u64>,
    pub(crate) nodes: [Vec<u64>; MAX_NODES],
}

impl Dissector {
    pub(crate) fn new(frame: TimeFrame, client_names: [u8; MAX_CLIENTS]) -> Self {
        Self {
            frame,
            client_names,
            skips_node_ids: false,
            expected: Expected::AnyField,
            scalars: Vec::with_capacity(64),
            nodes: Default::default(),
        }
    }

    /// Returns the scalars of `value`, such as a message, without the id of its node. `value` must
    /// have no sets or tables of nodes, and no single byte other than that id.
    pub(crate) fn without_node_id(
        frame: TimeFrame,
        client_names: [u8; MAX_CLIENTS],
        value: &impl Hash,
    ) -> Vec<u64> {
        let mut dissector = Self::new(frame, client_names);
        dissector.skips_node_ids = true;
        value.hash(&mut dissector);
        dissector.scalars
    }

    /// Records a table that arrives in one piece.
    fn push_table(&mut self, bytes: &[u8]) {
        let entries = bytes.chunks_exact(bytes.len() / TABLE_LEN);
        for (list, entry) in self.nodes.iter_mut().zip(entries) {
            list.push(self.frame.relative(little_endian(entry)));
        }
    }

    /// Records one entry of a table, and expects the next node's entry.
    fn push_table_entry(&mut self, node: usize, entry: u64) {
        // Entries beyond the model's `MAX_NODES` are empty, and are skipped.
        if let Some(list) = self.nodes.get_mut(node) {
            list.push(entry);
        }

        let is_last = node == TABLE_LEN - 1;
        self.expected =
            if is_last { Expected::AnyField } else { Expected::TableEntry { node: node + 1 } };
    }

    /// Records a nonce, with its client's number replaced according to `client_names`.
    fn push_nonce(&mut self, bytes: &[u8]) {
        let mut nonce = [0; NONCE_BYTES];
        nonce.copy_from_slice(bytes);

        // The nonce of a client outside the model stays as it is.
        if let Some(name) = self.client_names.get(usize::from(nonce[0])) {
            nonce[0] = *name;
        }
        self.scalars.extend(nonce.chunks(WORD_BYTES).map(little_endian));
    }

    fn push_scalar(&mut self, word: u64) {
        // Stop expecting table entries. If a table holds anything but `u64`s, the rest of it is
        // recorded as scalars.
        self.expected = Expected::AnyField;
        self.scalars.push(word);
    }
}

impl Hasher for Dissector {
    fn finish(&self) -> u64 {
        digest(&self.scalars)
    }

    /// Records an array of integers, which `Hash` writes in one piece after its length.
    fn write(&mut self, bytes: &[u8]) {
        match self.expected {
            Expected::TableOrNonce if bytes.len() == NONCE_BYTES => self.push_nonce(bytes),
            Expected::TableOrNonce if bytes.len().is_multiple_of(TABLE_LEN) => {
                self.push_table(bytes)
            }
            Expected::AnyField | Expected::TableOrNonce | Expected::TableEntry { .. } => {
                for word in bytes.chunks(WORD_BYTES) {
                    self.scalars.push(self.frame.relative(little_endian(word)));
                }
            }
        }
        self.expected = Expected::AnyField;
    }

    fn write_u8(&mut self, number: u8) {
        if !self.skips_node_ids {
            self.push_scalar(number.into());
        }
    }

    /// Records a set of nodes.
    fn write_u16(&mut self, set: u16) {
        self.expected = Expected::AnyField;
        for (node, list) in self.nodes.iter_mut().enumerate() {
            list.push((set >> node & 1).into());
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.push_scalar(number.into());
    }

    /// Records a scalar, or the next entry if a table is being written.
    fn write_u64(&mut self, number: u64) {
        let number = self.frame.relative(number);
        match self.expected {
            Expected::AnyField => self.push_scalar(number),
            Expected::TableOrNonce => self.push_table_entry(0, number),
            Expected::TableEntry { node } => self.push_table_entry(node, number),
        }
    }

    /// Records the variant of an enum.
    fn write_isize(&mut self, discriminant: isize) {
        self.push_scalar(discriminant as u64);
    }

    /// Records the length of an array, which may announce a table or a nonce.
    fn write_usize(&mut self, len: usize) {
        self.expected = if len == TABLE_LEN { Expected::TableOrNonce } else { Expected::AnyField };
        self.scalars.push(len as u64);
    }
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Hashes `words` to 64 bits.
pub(crate) fn digest(words: &[u64]) -> u64 {
    words.iter().fold(words.len() as u64, |hash, word| mix(hash, *word))
}

/// Mixes `word` into `hash`: the finaliser of SplitMix64, which is a bijection of either argument.
pub(crate) const fn mix(hash: u64, word: u64) -> u64 {
    let mut z = hash.rotate_left(23).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ word;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Checks that different locks have different canonical forms, and that renaming nodes or clients,
/// or shifting time, leaves the form equivalent.
///
/// Two *twins*, which differ only in these ways, get the same random inputs.
#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::hash::Hash;

    use redlatch_core::internal::Lock;
    use redlatch_core::{Command, Fence, Instant, NodeId, Proposal, Reply};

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

    /// A lock whose nodes are rotated by `shift`. Its client's number and its clock's offset also
    /// depend on `shift`.
    struct Twin {
        shift: usize,
        now: u64,
        lock: Lock,
        /// The commands in flight, for each node.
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

        /// Replies to the latest pending command to `node`, if there is one.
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

    /// Checks that twins have the same form, and that different locks never do. `field` maps the
    /// number of a step to a value that is hashed as if it were another field of the lock.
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
                // Include the time in the key: locks at different times may legitimately share a
                // form.
                let first_with_form =
                    seen.entry((original.now, form)).or_insert_with(|| state.clone());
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
        // The high bits of such a number are lost, because a model has no nodes with those indices.
        assert!(
            check(|step| (step as u16) << 8).is_err_and(|why| why.starts_with("not told apart"))
        );

        // An array of 16 numbers is taken for a table of nodes, and a huge number for an instant.
        assert!(check(|step| [step % 2, 0, 0, 0].repeat(4).try_into().unwrap_or([0; 16])).is_err());
        assert!(check(|_| CLIENT_EPOCH).is_err());
    }
}
