//! The bytes: a command becomes a list of byte strings, a Redis value becomes a reply.
//!
//! This is the only place that knows Redis. A transport sends the list as one Redis command, in
//! whatever form it likes (RESP, a JSON array over HTTP, arguments of a client library), and hands
//! back the one value that the node answers. Nothing is allocated: names and script texts are
//! borrowed, the rest is written into a buffer that the caller lends.
//!
//! The [example of `Session`](crate::Session#example) takes and releases a lock with a [`Wire`].

mod args;
mod assemble;
#[doc(hidden)]
pub mod batch;
mod call;
mod decode;
mod diagnosis;
mod dialect;
mod encode;
mod error;
mod keys;
mod script;

pub use args::Args;
pub(crate) use call::contains;
pub use call::{ScriptCall, ScriptFailure};
pub use decode::{Answer, KeyState, Value, node_time};
pub use diagnosis::{Diagnosis, STALE_CONNECTION, is_denied, is_passing};
pub use dialect::{Compare, Dialect};
pub use encode::{Form, Wire, encode_declare_fresh};
pub use error::WireError;
pub use keys::{CLIENT_NAME_RETENTION, Keys, KeysError};
pub use script::{
    ACQUIRE, ACQUIRE_SEVERAL, BATCH, DECLARE_FRESH, EXTEND, EXTEND_SEVERAL, INSPECT,
    INSPECT_SEVERAL, LISTS, MARK, PEEK, RELEASE, RELEASE_45A02A2, RELEASE_SEVERAL, REPLACE,
    SCRIPTS, SEAL, SEAL_SEVERAL, SHARED, Script, VERSIONS, Versions, all_scripts,
};

/// The key in which a node with a restart guard keeps the `run_id` it last answered under. If the
/// application has a name, it follows behind a colon.
pub const MARKER: &[u8] = b"redlatch:run_id";
/// The key that keeps a node with a restart guard from voting while it is there. If the application
/// has a name, it follows behind a colon.
pub const QUARANTINE: &[u8] = b"redlatch:quarantine";

/// The number of the format of keys, channels and tokens, which `docs/format.md` describes.
pub const FORMAT: u32 = 1;

/// FNV-1a: equal tokens have equal fingerprints, and a fingerprint does not tell the token.
pub(crate) fn fingerprint(token: &[u8]) -> u64 {
    token.iter().fold(0xCBF2_9CE4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}
