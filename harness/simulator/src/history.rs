//! The history of a run, as a list of events: for the timeline, for people, and for other checkers.
//!
//! Written as JSON lines in the shape of Jepsen's histories: `index`, `time_ns`, `process`, `type`
//! (`invoke`, `ok`, `fail`, `info`), `f`, and the fields of the event. The hash of a history is
//! stable: equal plans give equal hashes on every machine and with any number of jobs.

use std::fmt;

use redlatch_core::{Fence, Reply, Token};
use serde::{Serialize, Serializer};

use crate::clock::TrueTime;
use crate::dice::{fate, mix};
use crate::invariant::Invariant;

/// The `stream` for drawing nonces, which keeps them independent of the seed's other random
/// numbers.
const NONCE_STREAM: u64 = 0x700E;
/// Selects the attempt's number from `Token::attempt`, whose top bits mark a reader's token.
const ATTEMPT_MASK: u32 = 0x0FFF_FFFF;

// The hash encodes a process as one byte: its kind in the two highest bits, and its number in the
// remaining bits.
const NODE: u64 = 64;
const RESOURCE: u64 = 128;
const HARNESS: u64 = 255;

/// Large odd numbers, which spread the bits of a word.
const MULTIPLIERS: [u64; 3] = [0x9E37_79B9_7F4A_7C15, 0xD6E8_FEB8_6659_FD93, 0xBF58_476D_1CE4_E5B9];

/// A readable name for a token: its client, acquire and attempt. Prints as `c1.3/2`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TokenName {
    /// The client, counted from 0.
    pub client: u8,
    /// The number of the client's acquire, counted from 1 and across restarts.
    pub acquire: u32,
    /// The number of the attempt within the acquire.
    pub attempt: u32,
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}.{}/{}", self.client, self.acquire, self.attempt)
    }
}

impl Serialize for TokenName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl TokenName {
    /// Returns the nonce of an acquire. Its first bytes identify the client and the acquire.
    pub(crate) const fn nonce(seed: u64, client: u8, acquire: u32) -> [u8; 16] {
        let random = fate(seed, NONCE_STREAM, pack(client as u64, acquire as u64));

        // One byte for the client, four for the acquire, and eleven random ones.
        let [a0, a1, a2, a3] = acquire.to_be_bytes();
        let [r0, r1, r2, r3, r4, r5, r6, r7] = random.to_be_bytes();
        let [r8, r9, r10, ..] = mix(random).to_be_bytes();
        [client, a0, a1, a2, a3, r0, r1, r2, r3, r4, r5, r6, r7, r8, r9, r10]
    }

    /// Reads the name from a token of a simulated run.
    #[must_use]
    pub const fn of(token: &Token) -> Self {
        let [client, a0, a1, a2, a3, ..] = token.nonce();
        Self {
            client,
            acquire: u32::from_be_bytes([a0, a1, a2, a3]),
            attempt: token.attempt() & ATTEMPT_MASK,
        }
    }
}

/// The process that caused an event or was affected by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Process {
    /// A client, counted from 0.
    Client(u8),
    /// A node, counted from 0.
    Node(u8),
    /// A resource, counted from 0.
    Resource(u8),
    /// The harness.
    Harness,
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(client) => write!(f, "c{client}"),
            Self::Node(node) => write!(f, "n{node}"),
            Self::Resource(resource) => write!(f, "r{resource}"),
            Self::Harness => f.write_str("harness"),
        }
    }
}

impl Serialize for Process {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestKind {
    /// Takes the lock.
    Acquire,
    /// Raises the node's fence number.
    Seal,
    /// Extends the key's ttl.
    Extend,
    /// Releases the lock.
    Release,
    /// Opens a connection, or does something else that changes no lock, such as a poller's peek.
    Connect,
}

/// The kind of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplyKind {
    /// The node accepted the request.
    Accepted,
    /// The node rejected the request.
    Rejected,
    /// The request failed with an error, so its effect is unknown.
    Unknown,
    /// The node is in quarantine, and does not vote yet.
    Quarantined,
}

/// Returns the kind of a reply, and the fence number in it; 0 for none.
pub(crate) fn answer_of(reply: &Reply) -> (ReplyKind, u64) {
    let number = |fence: &Option<Fence>| fence.map_or(0, Fence::get);
    match reply {
        Reply::Accepted { fence } => (ReplyKind::Accepted, number(fence)),
        Reply::Rejected { fence, .. } => (ReplyKind::Rejected, number(fence)),
        Reply::Unknown => (ReplyKind::Unknown, 0),
        Reply::Quarantined { .. } => (ReplyKind::Quarantined, 0),
    }
}

/// The content of an event. Times are true times in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "f", rename_all = "snake_case")]
#[non_exhaustive]
pub enum What {
    /// A worker asked for the lock.
    Acquire {
        /// The resource to lock.
        resource: u8,
        /// The number of the acquire, from 1.
        acquire: u32,
    },
    /// The lock was granted.
    Granted {
        /// The holder's token.
        token: TokenName,
        /// Its fence; 0 for none.
        fence: u64,
        /// The end of the lease, unless the client's clock jumps or changes its rate.
        until: TrueTime,
    },
    /// An attempt failed, and another follows.
    Retrying,
    /// The acquire failed.
    Failed,
    /// A worker asked for an extension.
    Extend,
    /// The lease was extended.
    Extended {
        /// The holder's token.
        token: TokenName,
        /// The end of the lease, unless the client's clock jumps or changes its rate.
        until: TrueTime,
    },
    /// An extension did not reach a majority.
    AtRisk,
    /// The lock is lost.
    Lost {
        /// The holder's token.
        token: TokenName,
    },
    /// A worker released the lock, or cancelled the acquire.
    Release,
    /// The release has finished.
    Released {
        /// Whether a majority confirmed it.
        confirmed: bool,
    },
    /// A client sent a request.
    Sent {
        /// The message's number. A duplicate gets a new number.
        message: u32,
        /// The node it goes to.
        node: u8,
        /// The kind of the request.
        asked: RequestKind,
        /// The token in the request.
        token: TokenName,
        /// How many copies of the request were sent before this one.
        copy: u8,
    },
    /// A node ran a request, and sent its reply.
    Executed {
        /// The request's number, as in `Sent`.
        message: u32,
        /// The kind of the request.
        asked: RequestKind,
        /// The reply.
        answered: ReplyKind,
        /// The fence number in the reply; 0 for none.
        fence: u64,
    },
    /// A reply reached its client.
    #[serde(rename = "answer")]
    Reply {
        /// The request's number, as in `Sent`.
        message: u32,
        /// The reply.
        answered: ReplyKind,
    },
    /// A request, or its reply, was lost.
    Dropped {
        /// The request's number, as in `Sent`.
        message: u32,
        /// Whether the reply was lost, rather than the request.
        answer: bool,
    },
    /// A node's key changed.
    Key {
        /// The resource of the key.
        resource: u8,
        /// The token in the key; `None` if the key is gone.
        owner: Option<TokenName>,
        /// When the key expires, unless it or the node's clock changes; 0 if there is no key.
        until: TrueTime,
    },
    /// A node's fence number changed.
    Fence {
        /// The resource of the fence.
        resource: u8,
        /// The new fence number.
        fence: u64,
    },
    /// A node reserved the key for a waiter, and sent that waiter a notification.
    #[serde(rename = "calls")]
    Reserved {
        /// The waiter's token.
        token: TokenName,
    },
    /// The notification reached the client.
    Notified {
        /// The node.
        node: u8,
        /// The waiter's token.
        token: TokenName,
    },
    /// A node is kept from voting.
    Quarantined {
        /// The end of the quarantine.
        until: TrueTime,
    },
    /// A process died.
    Crashed,
    /// A process was started again.
    Restarted,
    /// A fault of the plan began.
    FaultBegan {
        /// The fault's index in the plan.
        fault: u16,
    },
    /// A fault of the plan ended.
    FaultEnded {
        /// The fault's index in the plan.
        fault: u16,
    },
    /// A clock changed: how far it is now ahead of true time, and how fast it runs.
    Clock {
        /// Nanoseconds ahead, behind if negative.
        ahead: i64,
        /// Parts per million faster, slower if negative.
        ppm: i32,
    },
    /// A worker's read reached the resource.
    Read {
        /// The client that read.
        client: u8,
        /// The client's fence; 0 for none.
        fence: u64,
        /// Whether the resource accepted the read.
        accepted: bool,
        /// The value that it read.
        value: u64,
    },
    /// A worker's write reached the resource.
    Written {
        /// The client that wrote.
        client: u8,
        /// The client's fence; 0 for none.
        fence: u64,
        /// Whether the resource accepted the write.
        accepted: bool,
        /// The value that it wrote.
        value: u64,
        /// Whether the write overwrote a value that the client had not read.
        lost_update: bool,
    },
    /// All faults have ended. From here on, clients must make progress.
    Healed,
    /// A stage of the recovery began. These stages follow the faults, and each demands progress.
    Demand {
        /// The number of the stage.
        step: u8,
    },
    /// An invariant is violated.
    Violated {
        /// The violated invariant.
        invariant: Invariant,
    },
    /// An operation has not ended by its deadline.
    Hung,
    /// The client is a reader: it takes shared locks.
    Reader,
}

impl What {
    /// Returns the event's type in Jepsen's terms: `invoke`, `ok`, `fail` or `info`.
    const fn phase(&self) -> &'static str {
        match self {
            Self::Acquire { .. } | Self::Extend | Self::Release | Self::Sent { .. } => "invoke",
            Self::Granted { .. }
            | Self::Extended { .. }
            | Self::Released { confirmed: true }
            | Self::Reply { .. }
            | Self::Read { accepted: true, .. }
            | Self::Written { accepted: true, .. } => "ok",
            Self::Failed
            | Self::Lost { .. }
            | Self::Read { accepted: false, .. }
            | Self::Written { accepted: false, .. }
            | Self::Violated { .. } => "fail",
            Self::Retrying
            | Self::AtRisk
            | Self::Released { confirmed: false }
            | Self::Executed { .. }
            | Self::Dropped { .. }
            | Self::Key { .. }
            | Self::Fence { .. }
            | Self::Reserved { .. }
            | Self::Notified { .. }
            | Self::Quarantined { .. }
            | Self::Crashed
            | Self::Restarted
            | Self::FaultBegan { .. }
            | Self::FaultEnded { .. }
            | Self::Clock { .. }
            | Self::Healed
            | Self::Hung
            | Self::Reader
            | Self::Demand { .. } => "info",
        }
    }
}

/// One event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// The time of the event, in nanoseconds of true time.
    pub time: TrueTime,
    /// The process that acted or was affected.
    pub process: Process,
    /// The content of the event.
    pub what: What,
}

/// The events of a run and their hash. A history that is not recording keeps only the hash.
#[derive(Clone, Debug, Default)]
pub struct History {
    recording: bool,
    hash: u64,
    events: Vec<Event>,
}

impl History {
    /// Creates a history that keeps its events.
    #[must_use]
    pub const fn recording() -> Self {
        Self { recording: true, hash: 0, events: Vec::new() }
    }

    /// Adds an event to the hash, and stores it if the history is recording.
    #[inline(always)]
    pub fn note(&mut self, time: TrueTime, process: Process, what: What) {
        self.hash = add_event(self.hash, time, process, &what);
        if self.recording {
            self.events.push(Event { time, process, what });
        }
    }

    /// Records initial state, such as a clock. It is stored with the events, but does not affect
    /// the hash.
    pub(crate) fn note_state(&mut self, time: TrueTime, process: Process, what: What) {
        if self.recording {
            self.events.push(Event { time, process, what });
        }
    }

    /// Returns `true` if events are recorded.
    pub(crate) const fn is_recording(&self) -> bool {
        self.recording
    }

    /// Returns the hash of all events so far, recorded or not.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        mix(self.hash)
    }

    /// Returns the recorded events.
    #[must_use]
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Returns one line of JSON for each event.
    #[must_use]
    pub fn to_json_lines(&self) -> String {
        let mut lines = String::new();
        for (index, &Event { time, process, what }) in self.events.iter().enumerate() {
            let line = Line { index, time_ns: time, process, phase: what.phase(), what };
            lines += &serde_json::to_string(&line).unwrap_or_default();
            lines.push('\n');
        }
        lines
    }
}

/// One event as a line of JSON.
#[derive(Serialize)]
struct Line {
    index: usize,
    time_ns: TrueTime,
    process: Process,
    #[serde(rename = "type")]
    phase: &'static str,
    #[serde(flatten)]
    what: What,
}

/// Returns `hash` after one more event.
///
/// Each event is encoded in two 64-bit words, which are mixed into the hash so far. The encoding is
/// never decoded, and only has to tell events apart. Unlike a derived `Hash`, it is the same on all
/// machines and in all releases, so none of the numbers of the encoding may change.
#[inline(always)]
const fn add_event(hash: u64, time: TrueTime, process: Process, what: &What) -> u64 {
    let process_byte = match process {
        Process::Client(client) => client as u64,
        Process::Node(node) => NODE | node as u64,
        Process::Resource(resource) => RESOURCE | resource as u64,
        Process::Harness => HARNESS,
    };
    let Encoded { header, payload } = encode(what);

    // Rotate after multiplying: a multiplication spreads bits only upwards, and the rotation brings
    // the high bits back down. The process goes into the payload's top byte.
    let mixed_header = (hash ^ header).wrapping_mul(MULTIPLIERS[0]).rotate_left(29);
    let mixed_payload = (payload ^ (process_byte << 56)).wrapping_mul(MULTIPLIERS[1]);
    (mixed_header ^ mixed_payload ^ time).wrapping_mul(MULTIPLIERS[2]).rotate_left(31)
}

/// Encodes an event. Fields may overlap or lose high bits, which only weakens the hash a little.
///
/// Always inlined: callers know the variant, so the match reduces to one arm.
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
        What::Reply { message, answered } => tag(13).payload(pack(message as u64, answered as u64)),
        What::Dropped { message, answer } => tag(14).payload(pack(message as u64, answer as u64)),

        // A node's data. A key's `until` is left out, because it is computed only if the history is
        // recording, and the hash must be the same either way.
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
        What::Reserved { token } => tag(29).token(token),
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
const fn pack(high: u64, low: u64) -> u64 {
    high << 32 | low
}
