//! Runs the commands of several locks in one script. This saves work, because a node spends much of
//! its time on starting scripts, and on reading their arguments.
//!
//! A batch consists of `EVALSHA BATCH`, the number of keys, the keys of all commands, a word with
//! one letter for each command's kind, and the variable arguments of all commands. Its keys can be
//! in different cluster slots, so only a standalone server may get a batch. All its locks have the
//! same [`route`].
//!
//! The batch script handles only the usual cases. In any other case it skips the command, and the
//! client resends that command alone.
//!
//! A batch with one key and no command is a *shard check*. It returns the `run_id` of the server
//! that has this key, if that server is standalone. If two keys return different ids, the node is
//! really a proxy in front of several shards.

use core::time::Duration;

use super::script::{ACQUIRE, BATCH, EXTEND, RELEASE, Script};
use crate::command::{Op, Reply};
use crate::names::{ACCEPTED, REJECTED};

/// The maximum number of commands in a batch. If their locks have no waiters, a node runs that many
/// in less than half a millisecond.
pub const MAX_LEN: usize = 64;
/// The minimum number of commands in a batch. A smaller batch gains little, and still costs an
/// extra round trip whenever one of its commands has to be resent alone.
pub const MIN_LEN: usize = 4;
/// The error codes that mean that the script has not started. After any other error, a part of the
/// batch may have run.
pub const REFUSALS: &[&str] = &["NOSCRIPT", "NOPERM", "CROSSSLOT", "BUSY", "LOADING", "MASTERDOWN"];
/// How many keys get a shard check before a node may get batches. All of the checks must return the
/// same `run_id`.
///
/// If the node is really a proxy, the checks miss a shard that has a tenth of all keys with a
/// probability of 1 in 850. They practically always detect a shard that has a third of all keys.
pub const SHARD_SAMPLES: u64 = 64;
/// The initial backoff before a failed shard check is retried. It doubles each time. A retry can
/// succeed: the server may have been busy, or an operator may have loaded the script since.
pub const MIN_CHECK_PAUSE: Duration = Duration::from_millis(50);
/// The maximum backoff between two shard checks.
pub const MAX_CHECK_PAUSE: Duration = Duration::from_mins(1);

/// Returns the part of a lock's key on which all commands of a batch must agree: the name up to and
/// including its first colon, or nothing if it has none. The key begins with `prefix_len` bytes of
/// key prefix.
///
/// A proxy may choose the server by that part of the key, and would run a whole batch on the server
/// of its first key. A shard check cannot detect that, because its keys all begin alike.
#[must_use]
pub fn route(key: &[u8], prefix_len: usize) -> &[u8] {
    let name = key.get(prefix_len..).unwrap_or_default();
    name.iter().position(|byte| *byte == b':').map_or(&[], |colon| &name[..=colon])
}

/// A form of command that can be in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// The letter that stands for this kind in a batch.
    pub letter: u8,
    /// The script that runs it alone.
    pub script: &'static Script,
    /// How many keys it has.
    pub keys: usize,
    /// The template for the arguments that follow the keys. An empty entry stands for an argument
    /// that varies, and the other entries are constant.
    ///
    /// A batch leaves out the constant arguments, because reading one argument costs a node as much
    /// as a fifth of a command.
    pub args: &'static [&'static [u8]],
}

/// An argument that varies.
const ANY: &[u8] = b"";
const UNGUARDED: &[&[u8]] = &[ANY, ANY, b"1", ANY, ANY, b"0", b"1"];

/// The commands that can be batched: an acquire without a fence, a fenced acquire, an acquire with
/// a restart guard, a release that joins no queue, and an extension.
pub const KINDS: [Kind; 5] = [
    Kind { letter: b'u', script: &ACQUIRE, keys: 1, args: UNGUARDED },
    Kind { letter: b'f', script: &ACQUIRE, keys: 2, args: UNGUARDED },
    Kind { letter: b'g', script: &ACQUIRE, keys: 4, args: &[ANY, ANY, b"1", ANY, ANY, ANY, b"1"] },
    Kind { letter: b'r', script: &RELEASE, keys: 2, args: &[ANY, b"1"] },
    Kind { letter: b'e', script: &EXTEND, keys: 1, args: &[ANY, ANY] },
];

/// The number of arguments before the keys: `EVALSHA`, the SHA, and the number of keys.
const HEAD: usize = 3;

impl Kind {
    /// Returns the kind of an encoded command, if it can be in a batch.
    #[must_use]
    pub fn of(command: &[&[u8]]) -> Option<Self> {
        let [b"EVALSHA", sha1, [keys], rest @ ..] = command else { return None };
        KINDS.into_iter().find(|kind| {
            let is_same = |(form, arg): (&&[u8], &&[u8])| *form == ANY || form == arg;
            *keys == b'0' + kind.keys as u8
                && rest.len() == kind.keys + kind.args.len()
                && *sha1 == kind.script.sha1.as_bytes()
                && kind.args.iter().zip(&rest[kind.keys..]).all(is_same)
        })
    }

    /// Returns the keys of a command of this kind.
    pub fn keys_of<'a>(self, command: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        command.iter().skip(HEAD).take(self.keys).copied()
    }

    /// Returns the arguments that a batch carries for a command of this kind.
    pub fn args_of<'a>(self, command: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        let args = command.iter().skip(HEAD + self.keys).zip(self.args);
        args.filter(|(_, form)| **form == ANY).map(|(arg, _)| *arg)
    }

    /// Returns how many arguments the command has in a batch.
    #[must_use]
    pub fn arg_count(self) -> usize {
        self.args.iter().filter(|form| **form == ANY).count()
    }
}

/// A command in a batch.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    kind: Kind,
    keys: &'a [&'a [u8]],
    args: &'a [&'a [u8]],
}

impl<'a> Member<'a> {
    /// Returns the command as it is sent alone.
    pub fn alone(self) -> impl Iterator<Item = &'a [u8]> {
        let keys = &b"01234"[self.kind.keys..=self.kind.keys];
        let head = [b"EVALSHA", self.kind.script.sha1.as_bytes(), keys];
        let mut given = self.args.iter();
        let args = self
            .kind
            .args
            .iter()
            .filter_map(move |form| if *form == ANY { given.next() } else { Some(form) });
        head.into_iter().chain(self.keys.iter().chain(args).copied())
    }
}

/// Returns the commands in a batch, or `None` for any other command.
#[must_use]
pub fn split<'a>(command: &'a [&'a [u8]]) -> Option<impl Iterator<Item = Member<'a>>> {
    let [_, script, keys, rest @ ..] = command else { return None };
    if ![BATCH.sha1, BATCH.text].map(str::as_bytes).contains(script) {
        return None;
    }
    let (mut keys, rest) = rest.split_at_checked(str::from_utf8(keys).ok()?.parse().ok()?)?;
    let (letters, mut args) = rest.split_first()?;
    Some(letters.iter().map_while(move |letter| {
        let kind = KINDS.into_iter().find(|kind| kind.letter == *letter)?;
        Some(Member {
            kind,
            keys: keys.split_off(..kind.keys)?,
            args: args.split_off(..kind.arg_count())?,
        })
    }))
}

/// Decodes the integer that a batch has returned for `op`. Returns the reply that `op` would have
/// got outside a batch, or `None` if the node has not run the command, which then has to be sent
/// alone.
///
/// For a rejected acquire, the batch returns the same array as outside a batch, instead of an
/// integer. Decode that array like the reply to a single command.
#[must_use]
pub fn decode(op: &Op, reply: i64) -> Option<Reply> {
    match (op, reply) {
        (Op::Acquire { proposal, .. }, ACCEPTED) => {
            Some(Reply::Accepted { fence: proposal.map(|proposal| proposal.fence()) })
        }
        (Op::Extend { .. } | Op::Repair { .. } | Op::Release { .. }, ACCEPTED) => {
            Some(Reply::Accepted { fence: None })
        }
        (Op::Extend { .. } | Op::Release { .. }, REJECTED) => {
            Some(Reply::Rejected { remaining: None, fence: None })
        }
        (_, _) => None,
    }
}
