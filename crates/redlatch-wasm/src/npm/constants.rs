//! Numbers that the module shares with TypeScript. `redlatch-glue` includes this file.

/// Ends each string of a list. UTF-8 never has this byte.
pub(super) const END_OF_TEXT: u8 = 255;

/// A majority of the nodes has no key.
pub(super) const FREE: i32 = -1;
/// No majority agrees on the state of a lock.
pub(super) const UNDECIDED: i32 = -2;

/// No other way to call the script would avoid the node's error.
pub(super) const SCRIPT_FAILED: i32 = -1;
/// The node lacks the script, and the Redis user may not send its source.
pub(super) const SCRIPT_MISSING: i32 = -2;
