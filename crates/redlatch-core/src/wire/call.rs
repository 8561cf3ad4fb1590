//! Calls a script on a node that may not have it, or whose user may not send it.

use super::script::{REQUIRED_SCRIPTS, Script};

/// Clients put this text before a node's error after [`ScriptFailure::Missing`].
pub const MISSING_SCRIPT: &str = "has no scripts of this version (run `redlatch load-scripts`)";

/// Tracks whether one command calls its script by SHA (`EVALSHA`) or sends its source (`EVAL`). If
/// one way fails, the command tries the other.
///
/// Encode the command in [`Form::Sha1`](super::Form::Sha1), and replace its first two arguments by
/// [`head`](Self::head). If the node replies with an error, call [`after`](Self::after). Once a way
/// has worked, begin the next commands for that node with [`remembered`](Self::remembered).
///
/// ```
/// use redlatch_core::wire::{ScriptCall, ScriptFailure, all_scripts};
///
/// let script = all_scripts().next().unwrap();
/// let sha1 = script.sha1.as_bytes();
/// let call = ScriptCall::HASH.after(sha1, b"NOSCRIPT No matching script")?;
/// assert_eq!(call.head(sha1), Some(["EVAL", script.text]));
///
/// // This user may not send scripts, so an operator has to load them.
/// let failure = call.after(sha1, b"NOPERM no permissions to run the 'eval' command");
/// assert_eq!(failure, Err(ScriptFailure::Missing));
/// # Ok::<(), ScriptFailure>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ScriptCall(Try);

/// The error when a script cannot be called in any other way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ScriptFailure {
    /// The node lacks the script, and the user may not send it. That stays so until an operator
    /// runs `redlatch load-scripts`.
    Missing,
    /// The user may run no script, neither with `EVALSHA` nor with `EVAL`.
    Forbidden,
    /// The error has nothing to do with how the script was called.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Try {
    Hash,
    Text,
    /// `EVAL`, because the node lacks the script.
    TextAfterMiss,
    /// `EVAL`, because the node refuses `EVALSHA`.
    TextAfterRefusal,
    /// `EVALSHA`, because the node refuses `EVAL`.
    HashAfterRefusal,
}

impl ScriptCall {
    /// Begins with the script's SHA (`EVALSHA`), which saves bytes.
    pub const HASH: Self = Self(Try::Hash);
    /// Begins with the script's source (`EVAL`), for transports that may not know `EVALSHA`.
    pub const TEXT: Self = Self(Try::Text);

    /// Returns the first two arguments that call the script whose SHA is `sha1`, or `None` if there
    /// is no such script.
    #[must_use]
    pub fn head(self, sha1: &[u8]) -> Option<[&'static str; 2]> {
        let script = find(sha1)?;
        Some(match self.0 {
            Try::Hash | Try::HashAfterRefusal => ["EVALSHA", script.sha1],
            Try::Text | Try::TextAfterMiss | Try::TextAfterRefusal => ["EVAL", script.text],
        })
    }

    /// Returns the next way to try after the node has replied with this `error`. If it returns a
    /// way, the node has not run the script, so the command can be sent again.
    ///
    /// # Errors
    /// [`ScriptFailure`] if no other way can help.
    pub fn after(self, sha1: &[u8], error: &[u8]) -> Result<Self, ScriptFailure> {
        let is_refused = is_forbidden(error);
        if find(sha1).is_none() || !(is_refused || is_missing(error)) {
            return Err(ScriptFailure::Other);
        }

        match (self.0, is_refused) {
            (Try::Hash, false) => Ok(Self(Try::TextAfterMiss)),
            (Try::Hash, true) => Ok(Self(Try::TextAfterRefusal)),
            (Try::Text, _) => Ok(Self(Try::HashAfterRefusal)),
            (Try::TextAfterMiss, _) | (Try::HashAfterRefusal, false) => Err(ScriptFailure::Missing),
            (Try::TextAfterRefusal, _) | (Try::HashAfterRefusal, true) => {
                Err(ScriptFailure::Forbidden)
            }
        }
    }

    /// Returns the way to begin with on a node where this call has succeeded.
    #[must_use]
    pub const fn remembered(self) -> Self {
        match self.0 {
            // `EVAL` has cached a missing script, so its SHA works from now on.
            Try::Hash | Try::HashAfterRefusal | Try::TextAfterMiss => Self::HASH,
            Try::Text | Try::TextAfterRefusal => Self::TEXT,
        }
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl ScriptCall {
    /// Returns the call as a number, for an atomic or another language.
    #[must_use]
    pub const fn to_bits(self) -> u16 {
        self.0 as u16
    }

    /// Returns the call that [`to_bits`](Self::to_bits) stands for.
    #[must_use]
    pub fn from_bits(bits: u16) -> Self {
        let others = [Try::Text, Try::TextAfterMiss, Try::TextAfterRefusal, Try::HashAfterRefusal];
        Self(others.into_iter().find(|it| *it as u16 == bits).unwrap_or(Try::Hash))
    }
}

fn find(sha1: &[u8]) -> Option<&'static Script> {
    REQUIRED_SCRIPTS.iter().map(|(_, script)| script).find(|it| it.sha1.as_bytes() == sha1)
}

/// Returns `true` if the node lacks the script.
///
/// Also matches `NoScript`, because redis-rs 1.8 prints the name of its `ServerErrorKind` in place
/// of the code (`Display` in its `errors/server_error.rs`). Otherwise a driver that passes on this
/// text would never send a script's source.
fn is_missing(error: &[u8]) -> bool {
    contains(error, b"NOSCRIPT") || contains(error, b"NoScript")
}

/// Returns `true` if the user may not run the command, or the server or its proxy does not have it.
/// A missing permission for a key does not count.
fn is_forbidden(error: &[u8]) -> bool {
    // Match a bare "HTTP 403", which is all that Webdis sends: see `SIGNS` in `diagnosis.rs`.
    //
    // Also match any error that names `EVALSHA`. A proxy that lacks this command may say so in
    // other words than "unknown command", and we would then never fall back to `EVAL`. It is
    // unconfirmed which proxy does that.
    const SIGNS: [&[u8]; 4] = [b"unknown command", b"HTTP 403", b"EVALSHA", b"evalsha"];
    (contains(error, b"NOPERM") || contains(error, b"NoPerm:")) && contains(error, b"command")
        || !is_missing(error) && SIGNS.iter().any(|sign| contains(error, sign))
}

/// Returns `true` if `part` occurs anywhere in `error`. A proxy may prefix the node's message.
pub(crate) fn contains(error: &[u8], part: &[u8]) -> bool {
    error.windows(part.len()).any(|window| window == part)
}
