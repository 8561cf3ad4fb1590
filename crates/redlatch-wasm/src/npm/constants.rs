//! Numbers that the module shares with TypeScript. `redlatch-glue` includes this file.

/// The terminator after each string in an encoded list. This byte never occurs in UTF-8.
pub(super) const END_OF_TEXT: u8 = 255;

/// A result of `Core::agree`: a majority of the nodes has no key.
pub(super) const FREE: i32 = -1;
/// A result of `Core::agree`: no majority agrees on the state of the lock.
pub(super) const UNDECIDED: i32 = -2;

/// A result of `Core::script_after`: the call has failed, and calling the script in another way
/// would not help.
pub(super) const SCRIPT_FAILED: i32 = -1;
/// A result of `Core::script_after`: the node lacks the script, and the Redis user may not send its
/// source.
pub(super) const SCRIPT_MISSING: i32 = -2;
