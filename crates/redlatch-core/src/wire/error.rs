//! The error of encoding a command.

use core::fmt;

use super::KeysError;

/// A command cannot be encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WireError {
    /// The caller's buffer is too small.
    BufferTooSmall,
    /// The plain dialect was asked for a fence.
    PlainFence,
    /// The plain dialect was given several keys.
    PlainKeys,
    /// A peek, a mark or a replacement was given several keys.
    SeveralKeys,
    /// The keys are not valid for this command.
    Keys(KeysError),
    /// The lock cannot be shared: it uses the plain dialect, has several keys, or has a name that
    /// cannot have its own queue key.
    Shared,
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BufferTooSmall => f.write_str("the buffer is too small; lend `buffer_len` bytes"),
            Self::PlainFence => f.write_str(
                "the plain dialect has no fences; use the scripts dialect or ask for no fence",
            ),
            Self::PlainKeys => f.write_str(
                "the plain dialect locks one resource at a time; use the scripts dialect for several",
            ),
            Self::SeveralKeys => f.write_str("this command takes one key at a time"),
            Self::Keys(error) => error.fmt(f),
            Self::Shared => f.write_str(
                "a shared lock needs the scripts dialect and one resource, whose name has braces \
                 only around a part of it",
            ),
        }
    }
}

impl core::error::Error for WireError {}

impl From<KeysError> for WireError {
    fn from(error: KeysError) -> Self {
        Self::Keys(error)
    }
}
