//! The names and numbers of the format. The scripts and the model of a node take them from here.

use crate::lease::Token;

/// The prefix of the library's own keys.
pub(super) const OWN_PREFIX: &[u8] = b"redlatch:";
/// The prefix of the key in which a node keeps a resource's fence number.
pub(super) const FENCE: &[u8] = b"redlatch:fence:";
/// The prefix of the key in which a node keeps who waits for a resource.
pub(super) const QUEUE: &[u8] = b"redlatch:queue:";
/// The prefix of the key with the readers of a shared lock.
pub(super) const READERS: &[u8] = b"redlatch:readers:";

/// The key in which a node with a restart guard keeps the `run_id` it last answered under. If the
/// application has a name, it follows behind a colon.
pub const MARKER: &[u8] = b"redlatch:run_id";
/// The key that keeps a node with a restart guard from voting while it is there. If the application
/// has a name, it follows behind a colon.
pub const QUARANTINE: &[u8] = b"redlatch:quarantine";

/// The prefix of the channel on which a client's waiters are notified.
pub const NOTIFY_CHANNEL: &str = "redlatch:notify:";
/// The same for clients of commit c9ff9eb.
pub const CALL_CHANNEL: &str = "redlatch:call:";

/// How long a free key is reserved for the next waiter (R18).
pub const RESERVATION_MS: u64 = 500;
/// How long a queue is kept after the last waiter joined it.
pub const QUEUE_MS: u64 = 60_000;
/// How long new readers are kept out after a writer has last asked (R19).
pub const WANTED_MS: u64 = 6_000;
/// By how much a proposed fence may differ from the node's time (R15).
pub const PROPOSAL_TOLERANCE_US: u64 = 250_000;
/// How many members of a queue a node looks at in one release.
pub const MAX_STEPS: u64 = 100;

/// The first number of a script's answer.
pub(super) const REJECTED: i64 = 0;
pub(super) const ACCEPTED: i64 = 1;
pub(super) const QUARANTINED: i64 = 2;

const NONCE_DIGITS: u64 = 32;

/// The value of a constant in Lua.
pub(super) enum Constant {
    Number(u64),
    Text(&'static [u8]),
    /// An expression, as it stands.
    Code(&'static str),
}

/// The constants that all scripts can use.
pub(super) const CONSTANTS: &[(&str, Constant)] = {
    use Constant::{Code, Number, Text};
    &[
        ("REJECTED", Number(REJECTED as u64)),
        ("ACCEPTED", Number(ACCEPTED as u64)),
        ("QUARANTINED", Number(QUARANTINED as u64)),
        // The answer of `PTTL` without a key.
        ("NO_KEY", Code("-2")),
        // A token is a nonce, which begins with its client, and the number of an attempt.
        ("TOKEN_DIGITS", Number(Token::HEX_LEN as u64)),
        ("NONCE_DIGITS", Number(NONCE_DIGITS)),
        ("CLIENT_DIGITS", Number(NONCE_DIGITS / 2)),
        // The client begins with a digest of its list of nodes.
        ("DIGEST_DIGITS", Number(8)),
        ("ATTEMPT_AT", Number(NONCE_DIGITS + 1)),
        // In place of the attempt: the key is reserved for the waiter with this nonce.
        ("RESERVED", Text(b"00000000")),
        ("READERS_TOKEN", Text(&Token::READERS.to_hex())),
        ("RESERVATION_MS", Number(RESERVATION_MS)),
        ("PROPOSAL_TOLERANCE_US", Number(PROPOSAL_TOLERANCE_US)),
        ("NOTIFY_CHANNEL", Text(NOTIFY_CHANNEL.as_bytes())),
        ("CALL_CHANNEL", Text(CALL_CHANNEL.as_bytes())),
        ("QUEUE_MS", Number(QUEUE_MS)),
        ("MAX_STEPS", Number(MAX_STEPS)),
        // In a queue: added to the score of a waiter that is a reader.
        ("READER_SCORE", Code("0.5")),
        // In a queue, before a client: it has not used its latest reservation yet.
        ("UNUSED", Text(b"!")),
        // In a queue: a writer waits for readers, until its score less `WANTED_SCORE`.
        ("WANTED", Text(b"?")),
        ("WANTED_SCORE", Code("1e15")),
        ("WANTED_MS", Number(WANTED_MS)),
    ]
};
