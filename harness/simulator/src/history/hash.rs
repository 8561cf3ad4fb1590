//! The hash of a history, the list of a run's events. Equal hashes show that a replay is exact.
//!
//! Each event is encoded in two 64-bit words, which are mixed into the hash so far. The encoding is
//! never decoded, and only has to tell events apart. Unlike a derived `Hash`, it is the same on all
//! machines and in all releases, so none of the numbers here may change.

use super::{Process, TokenName, What};
use crate::clock::TrueTime;

// A process is one byte: its kind in the two highest bits, and its number below them.
const NODE: u64 = 64;
const RESOURCE: u64 = 128;
const HARNESS: u64 = 255;

/// Large odd numbers, which spread the bits of a word.
const MULTIPLIERS: [u64; 3] = [0x9E37_79B9_7F4A_7C15, 0xD6E8_FEB8_6659_FD93, 0xBF58_476D_1CE4_E5B9];

/// Returns `hash` after one more event.
#[inline(always)]
pub(super) const fn add_event(hash: u64, time: TrueTime, process: Process, what: &What) -> u64 {
    let process_byte = match process {
        Process::Client(client) => client as u64,
        Process::Node(node) => NODE | node as u64,
        Process::Resource(resource) => RESOURCE | resource as u64,
        Process::Harness => HARNESS,
    };
    let Encoded { header, payload } = encode(what);

    // Multiplying spreads bits only upwards, so the rotations bring high bits back down. The
    // process goes into the payload's top byte.
    let mixed_header = (hash ^ header).wrapping_mul(MULTIPLIERS[0]).rotate_left(29);
    let mixed_payload = (payload ^ (process_byte << 56)).wrapping_mul(MULTIPLIERS[1]);
    (mixed_header ^ mixed_payload ^ time).wrapping_mul(MULTIPLIERS[2]).rotate_left(31)
}

/// Encodes an event. Fields may overlap or lose high bits, which only weakens the hash a little.
///
/// Callers know the variant, so inlining reduces this match to one arm.
#[inline(always)]
const fn encode(what: &What) -> Encoded {
    match *what {
        // Operations on a lock.
        What::Acquire { resource, acquire } => {
            tag(1).payload(pack(resource as u64, acquire as u64))
        }
        What::Granted { token, fence, until } => tag(2).token(token).payload(fence ^ (until << 1)),
        What::Retrying => tag(3),
        What::Failed => tag(4),
        What::Extend => tag(5),
        What::Extended { token, until } => tag(6).token(token).payload(until),
        What::AtRisk => tag(7),
        What::Lost { token } => tag(8).token(token),
        What::Release => tag(9),
        What::Released { confirmed } => tag(10).payload(confirmed as u64),

        // Messages.
        What::Sent { message, node, asked, token, copy } => {
            let details = u32::from_be_bytes([0, node, asked as u8, copy]);
            tag(11).token(token).payload(pack(message as u64, details as u64))
        }
        What::Executed { message, asked, answered, fence } => tag(12)
            .at_bit(8, asked as u64)
            .at_bit(16, answered as u64)
            .at_bit(32, message as u64)
            .payload(fence),
        What::Answer { message, answered } => {
            tag(13).payload(pack(message as u64, answered as u64))
        }
        What::Dropped { message, answer } => tag(14).payload(pack(message as u64, answer as u64)),

        // A node's data. A key's `until` is left out, because only a recording history computes it.
        What::Key { resource, owner: Some(owner), .. } => {
            tag(15).token(owner).payload(resource as u64)
        }
        What::Key { resource, owner: None, .. } => tag(16).payload(resource as u64),
        What::Fence { resource, fence } => tag(17).at_bit(8, resource as u64).payload(fence),
        What::Quarantined { until } => tag(18).payload(until),

        // Faults.
        What::Crashed => tag(19),
        What::Restarted => tag(20),
        What::FaultBegan { fault } => tag(21).payload(fault as u64),
        What::FaultEnded { fault } => tag(22).payload(fault as u64),
        What::Clock { ahead, ppm } => {
            tag(23).at_bit(32, ppm.cast_unsigned() as u64).payload(ahead.cast_unsigned())
        }

        // The resource.
        What::Read { client, fence, accepted, value } => tag(24)
            .at_bit(8, client as u64)
            .at_bit(16, accepted as u64)
            .at_bit(32, value)
            .payload(fence),
        What::Written { client, fence, accepted, value, lost_update } => tag(25)
            .at_bit(8, client as u64)
            .at_bit(16, accepted as u64)
            .at_bit(17, lost_update as u64)
            .at_bit(32, value)
            .payload(fence),

        // Everything else. A new event takes the next free tag.
        What::Healed => tag(26),
        What::Demand { step } => tag(27).payload(step as u64),
        What::Violated { invariant } => tag(28).payload(invariant as u64),
        What::Calls { token } => tag(29).token(token),
        What::Notified { node, token } => tag(30).token(token).payload(node as u64),
        What::Hung => tag(31),
        What::Reader => tag(32),
    }
}

/// An event as two words.
struct Encoded {
    /// The tag of the event's variant in the lowest byte, and small fields above it.
    header: u64,
    /// The remaining fields.
    payload: u64,
}

/// Begins the encoding of the variant with this tag.
#[inline(always)]
const fn tag(tag: u8) -> Encoded {
    Encoded { header: tag as u64, payload: 0 }
}

impl Encoded {
    /// Puts `value` into the header, from `bit` upwards.
    #[inline(always)]
    const fn at_bit(self, bit: u32, value: u64) -> Self {
        Self { header: self.header | (value << bit), ..self }
    }

    /// Fills the rest of the header with a token.
    #[inline(always)]
    const fn token(self, token: TokenName) -> Self {
        self.at_bit(8, token.client as u64)
            .at_bit(16, token.acquire as u64)
            .at_bit(40, token.attempt as u64)
    }

    #[inline(always)]
    const fn payload(self, payload: u64) -> Self {
        Self { payload, ..self }
    }
}

/// Packs two 32-bit numbers into one word.
pub(super) const fn pack(high: u64, low: u64) -> u64 {
    high << 32 | low
}
