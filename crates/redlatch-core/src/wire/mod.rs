//! The wire format: a command becomes a list of byte strings, a Redis value becomes a reply.
//!
//! This is the only place that knows Redis. A transport sends the list as one Redis command, in
//! whatever form it likes (RESP, a JSON array over HTTP, arguments of a client library), and hands
//! back the one value that the node returns. Nothing is allocated: names and script sources are
//! borrowed, the rest is written into a buffer that the caller provides.
//!
//! The [example of `Session`](crate::Session#example) takes and releases a lock with a [`Wire`].
//!
//! # The members of a queue
//!
//! A lock's queue is a sorted set. The multiples of 10^15 give each kind of member its own range of
//! scores. `NONCE` identifies a waiting call, and `CLIENT` its client.
//!
//! Times are in ms since 1970. A waiter's *time of arrival* is when it began to wait. Readers add
//! 0.5 to that time, so that scripts can tell them from writers.
//!
//! | member | score | meaning |
//! | --- | --- | --- |
//! | `NONCE` | its time of arrival | a waiter that listens for notifications |
//! | `?` | 10^15 plus a time | a writer is waiting, so new readers are rejected until that time |
//! | `.NONCE` | 2·10^15 plus its time of arrival | a waiter that polls |
//! | `~NONCE` | 3·10^15 plus a time | the time at which a polling waiter's position expires |
//! | `!CLIENT` | `inf` | this client has not used its latest reservation yet |
//!
//! # The fields of the settings
//!
//! The key `redlatch:settings` holds a list of `name=value` fields, separated by spaces.
//!
//! | fields | content |
//! | --- | --- |
//! | `id`, `born` | the id of the node, and when it got that id |
//! | `seen` | a random id for the server, if it reports no `run_id` |
//! | `nodes`, `ids`, `restart_guard_ms` | the settings of the last client to register: its number of nodes, their ids, and its restart guard |
//! | `list`, up to 16 times | a registered list of nodes: `COUNT/HASH_OF_NAMES/BY_NAMES/IDS/RENEWED/UNTIL/_CLIENT` |
//!
//! In a `list`, `COUNT` is the number of nodes, and `HASH_OF_NAMES` is a hash of their addresses.
//! `BY_NAMES` is `1` if the nodes' `IDS` are derived from those addresses.
//! The registration was last renewed at `RENEWED`, and expires at `UNTIL`. Here, `CLIENT` is the
//! client's name.

mod args;
mod assemble;
pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod decode;
#[expect(missing_docs, reason = "internal")]
pub(crate) mod diagnosis;
mod dialect;
pub(crate) mod encode;
mod error;
pub(crate) mod keys;
pub(crate) mod script;

pub use args::Args;
pub use call::{ScriptCall, ScriptFailure};
pub use decode::{Answer, Value};
pub use diagnosis::{is_denied, is_passing};
pub use dialect::{Compare, Dialect};
pub use encode::{Form, Wire};
pub use error::WireError;
pub use keys::{Keys, KeysError};
pub use script::{Script, all_scripts};

/// The version of the format of keys, channels and tokens, which `docs/format.md` describes.
pub const FORMAT: u32 = 1;

/// Hashes a token with FNV-1a. Equal tokens have equal fingerprints, and a fingerprint does not
/// reveal the token.
pub(crate) fn fingerprint(token: &[u8]) -> u64 {
    token.iter().fold(0xCBF2_9CE4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}
