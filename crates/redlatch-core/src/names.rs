//! The names and numbers of the storage format. The scripts, the node model and the npm package
//! take them from here.

/// The prefix of the library's own keys.
pub(crate) const OWN_PREFIX: &[u8] = b"redlatch:";
/// The prefix of the key in which a node keeps a resource's fence number.
pub(crate) const FENCE: &[u8] = b"redlatch:fence:";
/// The prefix of the key in which a node keeps the waiters for a resource.
pub const QUEUE: &[u8] = b"redlatch:queue:";
/// The prefix of the key with the readers of a shared lock.
pub(crate) const READERS: &[u8] = b"redlatch:readers:";

/// The prefix of the key that stores a client's name. The full key is this prefix, then the
/// application's key prefix, then the client's id.
pub const CLIENT_KEY: &str = "redlatch:client:";
/// The key that stores the clients' settings. If the application has a key prefix, a colon and that
/// prefix are appended.
pub const SETTINGS_KEY: &str = "redlatch:settings";

/// Separates the name of a job from the name of a run.
pub const RUN_SEPARATOR: &str = "@";
/// Follows the name of a run in the key that has the copy of its mark.
pub const COPY_SUFFIX: &str = "#done";
/// The only field of that key.
pub const COPY_FIELD: &str = "mark";
/// Separates the name of a semaphore from the number of a permit.
pub const PERMIT_SEPARATOR: &str = "#";
/// A semaphore stores its number of permits in a key of its own. That key is named like a permit's
/// key, with this word in place of the permit's number.
pub const PERMIT_COUNT: &str = "permits";

/// Replaces a token's attempt number if the key is reserved for the waiter with this nonce (R18).
pub const RESERVED_MARK: &str = "00000000";
/// Replaces a token's attempt number while readers hold the lock (R19). That token's nonce consists
/// of the digit `f`.
pub const READERS_MARK: &str = "fffffffd";
/// Replaces the attempt number in a client's token when that client has finished a job that runs
/// once.
pub const DONE_MARK: &str = "fffffffe";
/// Replaces a token's attempt number if an operator has revoked the lock.
pub const REVOKED_MARK: &str = "ffffffff";
/// The first digit of the attempt in a reader's own token.
pub const READER_DIGIT: &str = "e";

/// The pattern for `replace.lua` that matches every token.
pub const ANY_TOKEN: &str = "^[0-9a-f]*$";

/// The prefix of the channel on which a client's waiters are notified.
pub const NOTIFY_CHANNEL: &str = "redlatch:notify:";

/// How long a free key is reserved for the next waiter (R18).
pub const RESERVATION_MS: u64 = 500;
/// How long a queue is kept after the last waiter joined it.
pub const QUEUE_MS: u64 = 60_000;
/// How long a poller's queue entry lasts at most, counted from the release with which it joined
/// (R18). A waiting writer keeps new readers out for the same time (R19).
pub const PLACE_MS: u64 = 6_000;
/// How far a client's proposed fence, which is its wall-clock time, may be from a node's clock.
/// Beyond that, the node uses its own clock instead (R15).
pub const PROPOSAL_TOLERANCE_US: u64 = 250_000;
/// How many members of a queue a script reads at most in one range query or loop, so that a long
/// queue does not slow the node down.
pub const MAX_STEPS: u64 = 100;

/// The status codes with which a script's reply begins.
pub(crate) const REJECTED: i64 = 0;
pub(crate) const ACCEPTED: i64 = 1;
pub(crate) const QUARANTINED: i64 = 2;
/// The status code for a command that a batch did not run. It must be sent again on its own.
pub const ALONE: i64 = 3;

/// A node reports these values in place of the number of waiters ahead of a poller. `TURN` means
/// that it would accept the poller's acquire, and `JOIN` that the poller must join again.
pub const TURN: i64 = -1;
pub const JOIN: i64 = -2;

/// The letters that encode a client's waiting mode in a release.
pub const LISTENS: u8 = b'l';
pub const POLLS: u8 = b'p';
pub const OUTSIDE: u8 = b'o';
pub const LEAVES: u8 = b'x';

/// In a queue: the prefix of a poller's nonce, and the offset added to its score.
pub const POLLER: &[u8] = b".";
pub const POLLER_SCORE: u64 = 2_000_000_000_000_000;

/// The length of a token in hexadecimal digits. The first 32 digits are the nonce. The last eight
/// are the attempt number, or a special value such as [`DONE_MARK`].
pub const TOKEN_DIGITS: usize = 40;
const NONCE_DIGITS: u64 = 32;

const READERS_TOKEN: [u8; TOKEN_DIGITS] = {
    let mut token = [b'f'; TOKEN_DIGITS];
    token.split_at_mut(NONCE_DIGITS as usize).1.copy_from_slice(READERS_MARK.as_bytes());
    token
};

/// The value of a constant in Lua.
pub(crate) enum Constant {
    Number(u64),
    Negative(i64),
    Text(&'static [u8]),
    /// A Lua expression, inserted verbatim.
    Code(&'static str),
}

/// The constants that all scripts can use.
pub(crate) const CONSTANTS: &[(&str, Constant)] = {
    use Constant::{Code, Negative, Number, Text};
    &[
        ("REJECTED", Number(REJECTED as u64)),
        ("ACCEPTED", Number(ACCEPTED as u64)),
        ("QUARANTINED", Number(QUARANTINED as u64)),
        ("ALONE", Number(ALONE as u64)),
        ("NO_KEY", Negative(-2)),
        ("TOKEN_DIGITS", Number(TOKEN_DIGITS as u64)),
        ("NONCE_DIGITS", Number(NONCE_DIGITS)),
        // The length of a client's id, which is the first half of each of its nonces.
        ("CLIENT_DIGITS", Number(NONCE_DIGITS / 2)),
        // The length of the node list's digest, with which a client's id begins.
        ("DIGEST_DIGITS", Number(8)),
        ("ATTEMPT_AT", Number(NONCE_DIGITS + 1)),
        ("RESERVED", Text(RESERVED_MARK.as_bytes())),
        ("DONE", Text(DONE_MARK.as_bytes())),
        ("COPY_FIELD", Text(COPY_FIELD.as_bytes())),
        ("READERS_TOKEN", Text(&READERS_TOKEN)),
        ("RESERVATION_MS", Number(RESERVATION_MS)),
        ("PROPOSAL_TOLERANCE_US", Number(PROPOSAL_TOLERANCE_US)),
        ("NOTIFY_CHANNEL", Text(NOTIFY_CHANNEL.as_bytes())),
        ("QUEUE_MS", Number(QUEUE_MS)),
        ("MAX_STEPS", Number(MAX_STEPS)),
        ("PLACE_MS", Number(PLACE_MS)),
        ("TURN", Negative(TURN)),
        ("JOIN", Negative(JOIN)),
        ("LISTENS", Text(&[LISTENS])),
        ("POLLS", Text(&[POLLS])),
        ("LEAVES", Text(&[LEAVES])),
        // A queue is a sorted set with several kinds of member, listed here in order of score. The
        // first kind is a listener's nonce. Its score is the time in ms at which the listener began
        // to wait, plus `READER_SCORE` for a reader.
        ("READER_SCORE", Code("0.5")),
        // A member that shows that a writer is waiting for readers. Its score is `WANTED_SCORE`
        // plus the time in ms at which it expires.
        ("WANTED", Text(b"?")),
        ("WANTED_SCORE", Text(b"1e15")),
        // A poller is this prefix followed by its nonce. Its score is what it would be for a
        // listener, plus `POLLER_SCORE`.
        ("POLLER", Text(POLLER)),
        ("POLLER_SCORE", Number(POLLER_SCORE)),
        // A poller's deadline is this prefix followed by its nonce. Its score is `DEADLINE_SCORE`
        // plus the time in ms at which the poller's position expires.
        ("DEADLINE", Text(b"~")),
        ("DEADLINE_SCORE", Text(b"3e15")),
        ("LAST_SCORE", Text(b"4e15")),
        // A member with this prefix names a client that has not used its latest reservation. Its
        // score is infinity.
        ("UNUSED", Text(b"!")),
    ]
};
