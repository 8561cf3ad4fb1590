//! The names of auxiliary keys.

use redlatch_core::internal::names::{CLIENT_KEY, SETTINGS_KEY};

/// Returns the key in which nodes keep the settings of the clients with this prefix.
#[must_use]
pub fn settings_key(key_prefix: &[u8]) -> Vec<u8> {
    let colon: &[u8] = if key_prefix.is_empty() { b"" } else { b":" };
    [SETTINGS_KEY.as_bytes(), colon, key_prefix].concat()
}

/// Returns the key in which the nodes store a client's name. `client` is the client's id, with
/// which each of its nonces begins.
#[must_use]
pub fn client_key(key_prefix: &[u8], client: u64) -> Vec<u8> {
    [CLIENT_KEY.as_bytes(), key_prefix, format!("{client:016x}").as_bytes()].concat()
}
