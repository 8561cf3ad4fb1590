//! Calls a script on a node that may not have it, or whose user may not send it.

use super::script::{RELEASE, VERSIONS, Versions};

/// Tracks how one command calls its script, and which ways of calling it have already failed.
///
/// Encode the command in [`Form::Sha1`](super::Form::Sha1), and replace its first two arguments by
/// [`head`](Self::head). If the node replies with an error, call [`after`](Self::after). Once a way
/// has worked, begin the next commands for that node with [`remembered`](Self::remembered).
///
/// ```
/// use redlatch_core::wire::{RELEASE, ScriptCall, ScriptFailure};
///
/// let sha1 = RELEASE.sha1.as_bytes();
/// let call = ScriptCall::HASH.after(sha1, b"NOSCRIPT No matching script")?;
/// assert_eq!(call.head(sha1), Some(["EVAL", RELEASE.text]));
///
/// // This user may not send scripts, but the node may have cached an earlier version.
/// let call = call.after(sha1, b"NOPERM no permissions to run the 'eval' command")?;
/// assert!(call.is_released());
/// # Ok::<(), ScriptFailure>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ScriptCall {
    way: u8,
    /// A bit set: bit `n` is set if way `n` has failed. The top bit is the flag [`NO_HASHES`].
    failed: u8,
}

/// The error when a script cannot be called in any other way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ScriptFailure {
    /// The node has no version of the script, and the user may not send it. That stays so until an
    /// operator loads the scripts.
    Missing,
    /// The user may run no script, neither with `EVALSHA` nor with `EVAL`.
    Forbidden,
    /// The error has nothing to do with how the script was called.
    Other,
}

const HASH: u8 = 0;
const SOURCE: u8 = 1;
/// A *way* is a method of calling a script: `HASH` is `EVALSHA`, and `SOURCE` is `EVAL`. The ways
/// from `RELEASED` on use `EVALSHA` with the SHA from a Redlatch release: `RELEASED` is the latest
/// release, and each higher number is one release older.
const RELEASED: u8 = 2;
/// The flag in `ScriptCall::failed` that is set if the node does not allow `EVALSHA`.
const NO_HASHES: u8 = 1 << 7;

// Check that each way has its own bit in `failed`, below `NO_HASHES`. If a way used the bit of
// `NO_HASHES`, its failure would set that flag, and a missing script would be reported as
// forbidden.
const _: () = {
    let mut scripts = VERSIONS;
    while let [script, rest @ ..] = scripts {
        let has_room = ways(script) as u32 <= NO_HASHES.trailing_zeros();
        assert!(has_room, "a script has too many released versions; widen `ScriptCall::failed`");
        scripts = rest;
    }
};

impl ScriptCall {
    /// Begins with the script's SHA (`EVALSHA`), which saves bytes.
    pub const HASH: Self = Self { way: HASH, failed: 0 };
    /// Begins with the script's source (`EVAL`), for transports that may not know `EVALSHA`.
    pub const TEXT: Self = Self { way: SOURCE, failed: 0 };

    /// A command that probes whether a node has the current scripts. It passes no keys, so the
    /// script fails before it writes anything.
    #[doc(hidden)]
    pub const PROBE: [&str; 3] = ["EVALSHA", RELEASE.sha1, "0"];

    /// Takes the `error` with which a node has replied to [`PROBE`](Self::PROBE). An error from
    /// inside the script shows that the node has the current scripts, so in that case this returns
    /// `HASH`. Otherwise it returns `self`.
    #[doc(hidden)]
    #[must_use]
    pub fn after_probe(self, error: &[u8]) -> Self {
        if contains(error, b"ERR ") && !is_missing(error) { Self::HASH } else { self }
    }

    /// Returns the first two arguments that call the script whose SHA is `sha1`, or `None` if there
    /// is no such script.
    #[must_use]
    pub fn head(self, sha1: &[u8]) -> Option<[&'static str; 2]> {
        let script = find(sha1)?;
        Some(match self.way_for(script) {
            HASH => ["EVALSHA", script.current.sha1],
            SOURCE => ["EVAL", script.current.text],
            way => ["EVALSHA", script.released.get(usize::from(way - first_released(script)))?],
        })
    }

    /// Returns the next way to try after the node has replied with this `error`. If it returns a
    /// way, the node has not run the script, so the command can be sent again.
    ///
    /// # Errors
    /// [`ScriptFailure`] if no other way can help.
    pub fn after(self, sha1: &[u8], error: &[u8]) -> Result<Self, ScriptFailure> {
        let script = find(sha1).ok_or(ScriptFailure::Other)?;
        let way = self.way_for(script);
        let mut failed = self.failed | 1 << way;
        if is_forbidden(error) {
            failed |= if way == SOURCE { 0 } else { NO_HASHES };
        } else if !is_missing(error) {
            return Err(ScriptFailure::Other);
        }
        // If the script of an earlier release was missing, try even older releases first, and only
        // then wrap around to the current script.
        let first = if way >= RELEASED { way } else { HASH };
        let is_open =
            |way: &u8| failed >> way & 1 == 0 && (*way == SOURCE || failed & NO_HASHES == 0);
        let exists = |way: &u8| !(RELEASED..first_released(script)).contains(way);
        let way = (first..ways(script)).chain(HASH..first).filter(exists).find(is_open);
        let failure =
            if failed & NO_HASHES == 0 { ScriptFailure::Missing } else { ScriptFailure::Forbidden };
        way.map(|way| Self { way, failed }).ok_or(failure)
    }

    /// Returns the way to begin with on a node where this call has succeeded.
    #[must_use]
    pub const fn remembered(self) -> Self {
        // `EVAL` has cached the missing script, so its SHA works from now on.
        let was_missing = self.way == SOURCE && self.failed & (1 << HASH | NO_HASHES) == 1 << HASH;
        if was_missing { Self::HASH } else { Self { way: self.way, failed: 0 } }
    }

    /// Returns `true` if this calls the script of an earlier Redlatch release. That script is as
    /// safe as the current one, but may return no [hints](crate::Hints).
    #[must_use]
    pub const fn is_released(self) -> bool {
        self.way >= RELEASED
    }

    /// Returns the call as a number, for an atomic or another language.
    #[doc(hidden)]
    #[must_use]
    pub const fn to_bits(self) -> u16 {
        u16::from_le_bytes([self.way, self.failed])
    }

    /// Returns the call that [`to_bits`](Self::to_bits) stands for.
    #[doc(hidden)]
    #[must_use]
    pub const fn from_bits(bits: u16) -> Self {
        let [way, failed] = bits.to_le_bytes();
        Self { way, failed }
    }

    /// Returns this call's way, adjusted to one that exists for `script`.
    ///
    /// The way may have been remembered from another script. Not every Redlatch release changed
    /// every script, so scripts have different numbers of versions.
    fn way_for(self, script: &Versions) -> u8 {
        if self.is_released() && (script.released.is_empty() || self.way < first_released(script)) {
            HASH
        } else {
            self.way.min(ways(script) - 1)
        }
    }
}

const fn ways(script: &Versions) -> u8 {
    first_released(script) + script.released.len() as u8
}

/// Returns the first way that calls an older version of `script`. It skips the Redlatch releases in
/// which the script already had its current source.
const fn first_released(script: &Versions) -> u8 {
    RELEASED + script.unchanged_in
}

fn find(sha1: &[u8]) -> Option<&'static Versions> {
    VERSIONS.iter().find(|script| script.current.sha1.as_bytes() == sha1)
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
