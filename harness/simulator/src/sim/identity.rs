//! Gives each simulated message its own random bits, which decide its delay and its loss.
//!
//! The bits are a hash of the seed and the message's *identity*, such as "the first release that
//! client 1 sends to node 2 in its third acquire". Unlike a running number, this does not depend on
//! other clients, so the message keeps its delay when the shrinker simplifies a failing plan.

use crate::dice::RandomBits;
use crate::history::{Asked, TokenName};
use crate::sim::world::topic;

// The positions of the fields in `Identity::stream`. The client is in the lowest byte.
const NODE_SHIFT: u32 = 8;
const KIND_SHIFT: u32 = 16;
const COPY_SHIFT: u32 = 24;
const TRIP_SHIFT: u32 = 28;
const ORDINAL_SHIFT: u32 = 32;

/// The direction of a message. The numbers are part of the input to its random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trip {
    ToNode = 0,
    ToClient = 1,
}

/// A message's identity, packed into the two words that are hashed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    /// A series of similar messages on one link.
    stream: u64,
    /// The message within that series.
    index: u64,
}

impl Identity {
    /// Identifies a request. `ordinal` counts this acquire's earlier requests of the same kind to
    /// the same node.
    pub(super) fn of_request(
        client: usize,
        node: usize,
        kind: Asked,
        ordinal: u16,
        token: TokenName,
    ) -> Self {
        let link = client as u64 | (node as u64) << NODE_SHIFT;
        Self {
            stream: link | (kind as u64) << KIND_SHIFT | u64::from(ordinal) << ORDINAL_SHIFT,
            index: u64::from(token.acquire) << u32::BITS | u64::from(token.attempt),
        }
    }

    /// Identifies a node's `ordinal`th notification to a client. The topic, a tag in the highest
    /// byte, keeps its bits independent of those of requests.
    pub(super) fn of_notification(client: usize, node: usize, ordinal: u32) -> Self {
        let link = client as u64 | (node as u64) << NODE_SHIFT;
        Self { stream: topic::NOTIFICATION | link, index: ordinal.into() }
    }

    /// Returns the random bits for what happens to a request at its node.
    pub(super) const fn execution_bits(self, seed: u64) -> RandomBits {
        RandomBits::new(seed, topic::SCRIPT | self.stream, self.index)
    }

    /// Returns the random bits for one trip. `copy` is 0 for the original, and 1 for a duplicate.
    pub(super) fn trip_bits(self, seed: u64, copy: u8, trip: Trip) -> RandomBits {
        let stream = self.stream | u64::from(copy) << COPY_SHIFT | (trip as u64) << TRIP_SHIFT;
        RandomBits::new(seed, stream, self.index)
    }
}
