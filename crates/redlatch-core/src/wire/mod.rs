//! The bytes: a command becomes a list of byte strings, a Redis value becomes a reply.
//!
//! This is the only place that knows Redis. A transport sends the list as one Redis command, in
//! whatever form it likes (RESP, a JSON array over HTTP, arguments of a client library), and hands
//! back the one value that the node answers. Nothing is allocated: names and script texts are
//! borrowed, the rest is written into a buffer that the caller lends.
//!
//! ```
//! use redlatch_core::wire::{Answer, Dialect, Form, Keys, Value, Wire};
//! use redlatch_core::{Op, Reply, Token, Ttl};
//!
//! let wire = Wire::new(Keys::new(&[b"report"])?, Dialect::SCRIPTS)?;
//! let (token, ttl) = (Token::new([7; 16], 1), Ttl::from_millis(30_000)?);
//! let op = Op::Acquire { token, ttl, proposal: None };
//! let mut buffer = [0; 256];
//! let args = wire.encode(&op, Form::Sha1, &mut buffer)?;
//! assert_eq!(args.as_slice()[0], b"EVALSHA");
//!
//! let answer = wire.decode(&op, &Value::Array(&[Value::Int(1), Value::Int(0)]));
//! assert_eq!(answer, Answer::Reply(Reply::Accepted { fence: None }));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod args;
mod assemble;
#[doc(hidden)]
pub mod batch;
mod call;
mod diagnosis;
mod keys;
mod script;

use core::fmt;
use core::time::Duration;

pub use args::Args;
use args::Writer;
pub(crate) use call::contains;
pub use call::{ScriptCall, ScriptFailure};
pub use diagnosis::{Diagnosis, is_denied};
pub use keys::{CLIENT_NAME_RETENTION, Keys, KeysError};
pub use script::{
    ACQUIRE, ACQUIRE_SEVERAL, BATCH, DECLARE_FRESH, EXTEND, EXTEND_SEVERAL, INSPECT,
    INSPECT_SEVERAL, LISTS, MARK, PEEK, RELEASE, RELEASE_45A02A2, RELEASE_SEVERAL, REPLACE,
    SCRIPTS, SEAL, SEAL_SEVERAL, SHARED, Script, VERSIONS, Versions, all_scripts,
};

use crate::command::{Hints, Op, Reply};
use crate::lease::{Fence, Token, Ttl};
use crate::names::{ACCEPTED, FENCE, JOIN, QUARANTINED, QUEUE, READERS, REJECTED, TURN};
use crate::queue::{QueuePosition, Standing, Waiting};

/// The key in which a node with a restart guard keeps the `run_id` it last answered under. If the
/// application has a name, it follows behind a colon.
pub const MARKER: &[u8] = b"redlatch:run_id";
/// The key that keeps a node with a restart guard from voting while it is there. If the application
/// has a name, it follows behind a colon.
pub const QUARANTINE: &[u8] = b"redlatch:quarantine";

/// The number of the format of keys, channels and tokens, which `docs/format.md` describes.
pub const FORMAT: u32 = 1;

/// The set of Redis commands that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Each command is one script. Fences, several keys and the restart guard need this dialect. It
    /// reports how long another client's key still lives, and recognises a repeated acquire.
    Scripts {
        /// The longest ttl that any client uses, if nodes that may have forgotten keys are to be
        /// kept from voting for that long (R16). Every client of the nodes must use the same.
        restart_guard: Option<Ttl>,
        /// A node forgets a fence number when its clock is this much past it, 100 years at most.
        /// Fences stay in order unless a node's clock is set back by more than that (R15).
        fence_retention: Duration,
    },
    /// `SET key token NX PX ttl` to acquire: one key, no fence, for servers and proxies that forbid
    /// scripts.
    Plain {
        /// How to compare the token on extend and release.
        compare: Compare,
    },
}

impl Dialect {
    /// How long fence numbers are kept by default: an hour.
    pub const FENCE_RETENTION: Duration = Duration::from_secs(60 * 60);
    /// Scripts without a restart guard.
    pub const SCRIPTS: Self =
        Self::Scripts { restart_guard: None, fence_retention: Self::FENCE_RETENTION };

    /// The reply that `value` is to `op`. Anything but an answer of the expected form is
    /// [`Reply::Unknown`].
    #[must_use]
    pub fn decode(self, op: &Op, value: &Value<'_>) -> Answer {
        let reply = match *value {
            Value::Error(error) if error.starts_with(b"NOSCRIPT") => return Answer::ScriptMissing,
            Value::Array(items) if self.is_script(op) => decode_script(op, items),
            Value::Bytes(b"OK") | Value::Nil | Value::Int(_) if !self.is_script(op) => {
                decode_plain(op, value)
            }
            Value::Array(_) | Value::Bytes(_) | Value::Nil | Value::Int(_) | Value::Error(_) => {
                None
            }
        };
        Answer::Reply(reply.unwrap_or(Reply::Unknown))
    }

    /// The hints in `value`, which is the answer to an `op` that was encoded [with
    /// hints](Wire::with_hints).
    #[must_use]
    pub fn hints(self, op: &Op, value: &Value<'_>) -> Hints {
        use Value::{Array, Int, Nil};
        let (holder, may_have_had_token) = match (op, *value) {
            (Op::Acquire { .. }, Array(&[Int(REJECTED), _, _, _, Int(holder)])) => {
                (Some(holder as u32), false)
            }
            (Op::Acquire { .. }, Array(&[Int(ACCEPTED), _, _, Int(had_token)])) => {
                (None, had_token != 0)
            }
            // The scripts of earlier releases do not say, nor does `SET NX` if the key is there.
            (Op::Acquire { .. }, Array(&[Int(ACCEPTED), ..]) | Nil) => (None, true),
            (_, _) => (None, false),
        };
        let standing = match (op, *value) {
            (Op::Release { .. }, Array(&[Int(ACCEPTED), Int(TURN), _])) => Some(Standing::Turn),
            (Op::Release { .. }, Array(&[Int(ACCEPTED), Int(JOIN), _])) => Some(Standing::Join),
            (Op::Release { .. }, Array(&[Int(ACCEPTED), Int(ahead), Int(left)])) => {
                Some(Standing::Behind { ahead: u32::from(ahead as u16), remaining: millis(left) })
            }
            (_, _) => None,
        };
        let node_millis = match (op, *value) {
            (
                Op::Acquire { .. },
                Array(&[Int(REJECTED), _, _, _] | &[Int(REJECTED), _, _, _, Int(_)]),
            ) => node_time(value),
            (_, _) => None,
        };
        Hints { holder, may_have_had_token, node_millis, standing }
    }

    /// Whether `op` is carried out by a script.
    const fn is_script(self, op: &Op) -> bool {
        match (self, op) {
            (Self::Scripts { .. }, _) => true,
            (Self::Plain { .. }, Op::Acquire { .. } | Op::Seal { .. }) => false,
            (Self::Plain { compare }, Op::Extend { .. } | Op::Release { .. }) => {
                matches!(compare, Compare::Script)
            }
        }
    }
}

/// How the plain dialect compares the token and acts, which is always one atomic step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    /// By the scripts [`EXTEND`] and [`RELEASE`]; works on every server.
    Script,
    /// `SET … IFEQ` and `DELEX … IFEQ`, of Redis 8.4 and Valkey 9.2 on.
    Delex,
    /// `SET … IFEQ` and `DELIFEQ`, of Valkey 9.0 on.
    Delifeq,
}

impl Compare {
    /// The best way that a server has, by its answer to `INFO server`.
    #[must_use]
    pub fn of_server(info: &[u8]) -> Self {
        // Valkey reports a `redis_version` as well, frozen at 7.2.
        if version(info, b"valkey_version:") >= Some((9, 0)) {
            Self::Delifeq
        } else if version(info, b"redis_version:") >= Some((8, 4)) {
            Self::Delex
        } else {
            Self::Script
        }
    }
}

/// The major and minor number behind `field`.
fn version(info: &[u8], field: &[u8]) -> Option<(u32, u32)> {
    let line = info.split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(field))?;
    let mut numbers = line.split(|&byte| byte == b'.').map(|number| {
        number.iter().take_while(|byte| byte.is_ascii_digit()).fold(0_u32, |sum, &digit| {
            sum.saturating_mul(10).saturating_add(u32::from(digit - b'0'))
        })
    });
    Some((numbers.next()?, numbers.next()?))
}

/// Whether a script is named or sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `EVALSHA`: to be tried first.
    Sha1,
    /// `EVAL`: after [`Answer::ScriptMissing`]. The node then knows the script.
    Text,
}

/// One Redis value, as a node answered it. Attributes, maps and pushes have no place in an answer
/// to these commands. `Debug` hides strings: a token may be among them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// Null, also a Lua `false`.
    Nil,
    /// An integer.
    Int(i64),
    /// A bulk or simple string.
    Bytes(&'a [u8]),
    /// An array; the answers to these commands are flat.
    Array(&'a [Value<'a>]),
    /// An error, beginning with its code.
    Error(&'a [u8]),
}

impl fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("Nil"),
            Self::Int(number) => write!(f, "Int({number})"),
            Self::Bytes(bytes) => write!(f, "Bytes({} bytes)", bytes.len()),
            Self::Array(values) => f.debug_tuple("Array").field(values).finish(),
            Self::Error(text) => write!(f, "Error({} bytes)", text.len()),
        }
    }
}

/// The meaning of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The reply to hand to the [`Lock`](crate::Lock).
    Reply(Reply),
    /// The node does not have the script: send the same command again in [`Form::Text`]. It was not
    /// carried out, so it counts as sent when it was first handed out.
    ScriptMissing,
}

/// The key of a lock on one node, without the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// A fingerprint of the token, which is equal on all nodes that have the same; `None` if the
    /// key is free.
    pub holder: Option<u64>,
    /// How long the key still lives; `None` if it is free or never expires.
    pub remaining: Option<Duration>,
    /// The fence number.
    pub fence: Option<Fence>,
}

/// Encodes commands and decodes replies for the keys of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wire<'a> {
    keys: Keys<'a>,
    dialect: Dialect,
    application: &'a [u8],
    wants_hints: bool,
}

impl<'a> Wire<'a> {
    /// Commands for `keys` in `dialect`.
    ///
    /// # Errors
    /// [`WireError::PlainKeys`] for several keys in the plain dialect.
    pub fn new(keys: Keys<'a>, dialect: Dialect) -> Result<Self, WireError> {
        if matches!(dialect, Dialect::Plain { .. }) && keys.names().len() > 1 {
            return Err(WireError::PlainKeys);
        }
        Ok(Self { keys, dialect, application: b"", wants_hints: false })
    }

    /// The same, for an application that shares the nodes with others. Each has its own restart
    /// guard, so that they need not agree on the longest ttl. If its resources have a prefix, that
    /// is a good name for it.
    #[must_use]
    pub const fn of_application(self, application: &'a [u8]) -> Self {
        Self { application, ..self }
    }

    /// The same, with longer answers to an acquire, from which [`Dialect::hints`] reads: arrays of
    /// up to five integers.
    #[must_use]
    pub const fn with_hints(self) -> Self {
        Self { wants_hints: true, ..self }
    }

    /// Whether waiters of this lock can wait in the queues of the nodes (R18). Only then is there
    /// any use in a [position](crate::Lock::set_queue_position); a release that has one is written
    /// without it otherwise.
    ///
    /// Three kinds of lock cannot queue. With several keys, a notification is useless while one key
    /// is reserved and another is locked. In the plain dialect, `SET … NX` fails even on a key that
    /// is reserved for the caller. And a name has no queue in its slot if it has a `}` but no hash
    /// tag, or is only a hash tag (`{b}`, whose queue would be that of `b`).
    #[must_use]
    pub fn can_queue(&self) -> bool {
        matches!(self.dialect, Dialect::Scripts { .. })
            && self.keys.names().len() == 1
            && self.keys.have_queues()
    }

    /// Checks that the lock can be [shared](crate::Config::shared).
    ///
    /// # Errors
    /// [`WireError::Shared`] unless it [has a queue](Self::can_queue).
    pub fn check_shared(&self) -> Result<(), WireError> {
        if self.can_queue() { Ok(()) } else { Err(WireError::Shared) }
    }

    /// Bytes of a buffer that is large enough for every command.
    #[must_use]
    pub fn buffer_len(&self) -> usize {
        /// A token, six numbers of at most 20 digits, and the braces and prefixes of fence keys.
        const FIXED: usize = Token::HEX_LEN + 6 * 20 + Keys::MAX * 17;
        let guard = 2 * (QUARANTINE.len() + 1 + self.application.len());
        let names = self.keys.names();
        // A reader has three keys beside that of the lock.
        let copies = if names.len() == 1 { 3 } else { 1 };
        FIXED + guard + copies * names.iter().map(|name| name.len()).sum::<usize>()
    }

    /// The list of byte strings for `op`, which uses parts of `buffer`.
    ///
    /// # Errors
    /// [`WireError::BufferTooSmall`] if `buffer` is shorter than this command needs
    /// ([`Wire::buffer_len`] is always enough), [`WireError::PlainFence`] if the plain dialect is
    /// asked for a fence, [`WireError::Keys`] if a name has no fence key.
    pub fn encode<'b>(
        &self,
        op: &Op,
        form: Form,
        buffer: &'b mut [u8],
    ) -> Result<Args<'b>, WireError>
    where
        'a: 'b,
    {
        let is_shared = op.token().is_shared();
        if is_shared {
            self.check_shared()?;
        }
        args::write(buffer, |w| match self.dialect {
            Dialect::Scripts { restart_guard, fence_retention } => {
                // Avoids the 128-bit arithmetic of `as_millis`.
                let retention_ms = fence_retention.as_secs().saturating_mul(1000);
                let retention_ms =
                    retention_ms.saturating_add(fence_retention.subsec_millis().into());
                let retention_ms = retention_ms.min(MAX_RETENTION_MS);
                if let Op::Release { token, position: Some(position) } = op
                    && position.waiting() == Some(Waiting::Peeks)
                    && self.can_queue()
                {
                    self.encode_peek(token, *position, form, w);
                } else if is_shared {
                    self.encode_shared(op, form, restart_guard, retention_ms, w);
                } else {
                    self.encode_script(op, form, restart_guard, retention_ms, w);
                }
            }
            Dialect::Plain { compare } => self.encode_plain(op, form, compare, w),
        })
    }

    fn encode_script<'b>(
        &self,
        op: &Op,
        form: Form,
        restart_guard: Option<Ttl>,
        retention_ms: u64,
        w: &mut Writer<'_, 'b>,
    ) where
        'a: 'b,
    {
        let names = self.keys.names();
        let n = names.len() as u64;
        let pick = |one, several| if n == 1 { one } else { several };
        match *op {
            Op::Acquire { token, ttl, proposal } => {
                let fenced = if proposal.is_some() { names } else { &[] };
                let guard: &[_] = if restart_guard.is_some() { &[MARKER, QUARANTINE] } else { &[] };
                // The script for one key expects the guard in the third place.
                let is_short = n == 1 && proposal.is_none() && restart_guard.is_some();
                let names = if is_short { &[names[0], names[0]] } else { names };
                w.script(
                    pick(&ACQUIRE, &ACQUIRE_SEVERAL),
                    form,
                    names,
                    (FENCE, fenced),
                    guard.len(),
                );
                guard.iter().for_each(|key| w.guard_key(key, self.application));
                w.token(&token);
                let number = proposal.map_or(0, |proposal| proposal.fence().get());
                w.numbers(&[
                    ttl.millis(),
                    n,
                    number,
                    number / 1_000 + retention_ms,
                    restart_guard.map_or(0, Ttl::millis),
                ]);
                if self.wants_hints {
                    w.number(1);
                }
            }
            Op::Seal { token, fence } => {
                w.script(pick(&SEAL, &SEAL_SEVERAL), form, names, (FENCE, names), 0);
                w.token(&token);
                w.numbers(&[fence.get(), n, retention_ms]);
            }
            Op::Extend { token, ttl } => {
                w.script(pick(&EXTEND, &EXTEND_SEVERAL), form, names, (FENCE, &[]), 0);
                w.token(&token);
                w.number(ttl.millis());
            }
            Op::Release { token, position } => {
                let queued = if self.keys.have_queues() { names } else { &[] };
                w.script(pick(&RELEASE, &RELEASE_SEVERAL), form, names, (QUEUE, queued), 0);
                w.token(&token);
                let position =
                    position.filter(|_| queued.len() == 1).and_then(|it| self.possible(it));
                match position.filter(|position| position.waiting().is_some()) {
                    Some(position) => w.wait(position),
                    None => w.number(n),
                }
                if let Some(since) = position.and_then(listens_since) {
                    w.number(since);
                }
            }
        }
    }

    /// Adapts `position` to the ways of waiting that this lock supports.
    fn possible(&self, position: QueuePosition) -> Option<QueuePosition> {
        match position.waiting() {
            _ if self.can_queue() => Some(position),
            Some(Waiting::Listens(millis) | Waiting::Polls(millis)) => {
                Some(position.of(Waiting::Outside(millis)))
            }
            Some(Waiting::Outside(_) | Waiting::Leaves) => Some(position),
            Some(Waiting::Peeks) | None => None,
        }
    }

    fn encode_peek<'b>(
        &self,
        token: &Token,
        position: QueuePosition,
        form: Form,
        w: &mut Writer<'_, 'b>,
    ) where
        'a: 'b,
    {
        let names = self.keys.names();
        let readers = if token.is_shared() { names } else { &[] };
        w.script(&PEEK, form, names, (QUEUE, names), readers.len());
        w.own_keys(READERS, readers);
        w.token(token);
        w.number(position.as_millis());
    }

    fn encode_shared<'b>(
        &self,
        op: &Op,
        form: Form,
        restart_guard: Option<Ttl>,
        retention_ms: u64,
        w: &mut Writer<'_, 'b>,
    ) where
        'a: 'b,
    {
        let (name, ttl, number, restart_guard) = match *op {
            Op::Acquire { ttl, proposal, .. } => {
                ("acquire", ttl.millis(), proposal.map_or(0, |it| it.fence().get()), restart_guard)
            }
            Op::Seal { fence, .. } => ("seal", 0, fence.get(), None),
            Op::Extend { ttl, .. } => ("extend", ttl.millis(), 0, None),
            Op::Release { position, .. } => {
                ("release", 0, position.and_then(listens_since).unwrap_or(0), None)
            }
        };
        let names = self.keys.names();
        let guard: &[_] = if restart_guard.is_some() { &[MARKER, QUARANTINE] } else { &[] };
        w.script(&SHARED, form, names, (FENCE, names), 2 + guard.len());
        w.own_keys(QUEUE, names);
        w.own_keys(READERS, names);
        guard.iter().for_each(|key| w.guard_key(key, self.application));
        w.all(&[name.as_bytes()]);
        w.token(&op.token());
        w.numbers(&[ttl, number, retention_ms, restart_guard.map_or(0, Ttl::millis)]);
        match *op {
            Op::Acquire { .. } if self.wants_hints => w.number(1),
            Op::Release { position: Some(position), .. } if position.waiting().is_some() => {
                w.wait(position)
            }
            Op::Acquire { .. } | Op::Seal { .. } | Op::Extend { .. } | Op::Release { .. } => {}
        }
    }

    fn encode_plain<'b>(&self, op: &Op, form: Form, compare: Compare, w: &mut Writer<'_, 'b>)
    where
        'a: 'b,
    {
        let key = self.keys.names()[0];
        match (*op, compare) {
            (Op::Acquire { proposal: Some(_), .. } | Op::Seal { .. }, _) => {
                w.fail(WireError::PlainFence);
            }
            (Op::Acquire { token, ttl, proposal: None }, _) => {
                w.all(&[b"SET", key]);
                w.token(&token);
                w.all(&[b"NX", b"PX"]);
                w.number(ttl.millis());
            }
            // A lock has one ttl, and this extension runs after all earlier ones, so PX does not
            // shorten the key's life although it overwrites the expiry (R10).
            (Op::Extend { token, ttl }, Compare::Delex | Compare::Delifeq) => {
                w.all(&[b"SET", key]);
                w.token(&token);
                w.all(&[b"IFEQ"]);
                w.token(&token);
                w.all(&[b"PX"]);
                w.number(ttl.millis());
            }
            (Op::Release { token, .. }, Compare::Delex) => {
                w.all(&[b"DELEX", key, b"IFEQ"]);
                w.token(&token);
            }
            (Op::Release { token, .. }, Compare::Delifeq) => {
                w.all(&[b"DELIFEQ", key]);
                w.token(&token);
            }
            (Op::Extend { .. } | Op::Release { .. }, Compare::Script) => {
                self.encode_script(op, form, None, 0, w);
            }
        }
    }

    /// As [`Dialect::decode`].
    #[must_use]
    pub fn decode(&self, op: &Op, value: &Value<'_>) -> Answer {
        self.dialect.decode(op, value)
    }

    /// The list of byte strings that asks a node who holds the lock. In the plain dialect it is
    /// `PTTL`.
    ///
    /// # Errors
    /// As [`Wire::encode`].
    pub fn encode_inspect<'b>(
        &self,
        form: Form,
        buffer: &'b mut [u8],
    ) -> Result<Args<'b>, WireError>
    where
        'a: 'b,
    {
        let is_plain = matches!(self.dialect, Dialect::Plain { .. });
        self.encode_sight(!is_plain, true, form, buffer)
    }

    /// As [`encode_inspect`](Self::encode_inspect), but the answer has the token also in the plain
    /// dialect, if that uses scripts. It has the fence only if the caller `wants_fence`: users
    /// whose locks have none need no right to its key.
    #[doc(hidden)]
    pub fn encode_look<'b>(
        &self,
        wants_fence: bool,
        buffer: &'b mut [u8],
    ) -> Result<Args<'b>, WireError>
    where
        'a: 'b,
    {
        let (has_scripts, wants_fence) = match self.dialect {
            Dialect::Scripts { .. } => (true, wants_fence),
            Dialect::Plain { compare } => (compare == Compare::Script, false),
        };
        self.encode_sight(has_scripts, wants_fence, Form::Sha1, buffer)
    }

    fn encode_sight<'b>(
        &self,
        has_scripts: bool,
        wants_fence: bool,
        form: Form,
        buffer: &'b mut [u8],
    ) -> Result<Args<'b>, WireError>
    where
        'a: 'b,
    {
        let names = self.keys.names();
        args::write(buffer, |w| {
            if !has_scripts {
                return w.all(&[b"PTTL", names[0]]);
            }
            // Names that can have no fence can still be locked without one.
            let has_fence = wants_fence && self.keys.check_fence_keys().is_ok();
            let script = if names.len() == 1 { &INSPECT } else { &INSPECT_SEVERAL };
            w.script(script, form, names, (FENCE, if has_fence { names } else { &[] }), 0);
            w.number(names.len() as u64);
        })
    }

    /// The list of byte strings that asks a node for the nonces of the first 100 waiters of the
    /// first key, as hexadecimal digits. Pollers follow the listeners, and have a `.` before
    /// theirs. `None` if the lock has no queue.
    ///
    /// # Errors
    /// As [`Wire::encode`].
    pub fn encode_waiters<'b>(&self, buffer: &'b mut [u8]) -> Result<Option<Args<'b>>, WireError> {
        if !self.can_queue() {
            return Ok(None);
        }
        let args = args::write(buffer, |w| {
            w.all(&[b"ZRANGE"]);
            w.own_keys(QUEUE, &self.keys.names()[..1]);
            w.all(&[b"0", b"99"]);
        });
        args.map(Some)
    }

    /// As [`KeyState::of`].
    #[must_use]
    pub fn decode_inspect(&self, value: &Value<'_>) -> Option<KeyState> {
        KeyState::of(value)
    }
}

impl KeyState {
    /// Reads the answer to an inspection; `None` if it is not one to [`Wire::encode_inspect`].
    #[must_use]
    pub fn of(value: &Value<'_>) -> Option<Self> {
        match *value {
            // PTTL: −2 for no key, −1 for one that never expires.
            Value::Int(-2) => Some(Self { holder: None, remaining: None, fence: None }),
            Value::Int(left) => {
                Some(Self { holder: Some(0), remaining: millis(left), fence: None })
            }
            Value::Array(&[held, Value::Int(left), Value::Int(fence)]) => {
                let fence = number(fence);
                match held {
                    Value::Nil => Some(Self { holder: None, remaining: None, fence }),
                    Value::Bytes(token) => Some(Self {
                        holder: Some(fingerprint(token)),
                        remaining: millis(left),
                        fence,
                    }),
                    Value::Int(_) | Value::Array(_) | Value::Error(_) => None,
                }
            }
            Value::Nil | Value::Bytes(_) | Value::Array(_) | Value::Error(_) => None,
        }
    }
}

/// A hundred years: Redis rejects an expiry that does not fit into its numbers.
const MAX_RETENTION_MS: u64 = 100 * 365 * 24 * 60 * 60 * 1000;

/// The list of byte strings that tells a node it is new and has forgotten no lock of this
/// [application](Wire::of_application) (R16); the node answers `[1]`, or `[0]` if it has been seen
/// before.
///
/// # Errors
/// [`WireError::BufferTooSmall`] unless `buffer` has 16 bytes more than the name of the
/// application.
pub fn encode_declare_fresh<'a>(
    application: &[u8],
    form: Form,
    buffer: &'a mut [u8],
) -> Result<Args<'a>, WireError> {
    args::write(buffer, |w| {
        w.script(&DECLARE_FRESH, form, &[], (FENCE, &[]), 1);
        w.guard_key(MARKER, application);
    })
}

/// The position of a listener. Released scripts put nobody else into their queues.
fn listens_since(position: QueuePosition) -> Option<u64> {
    matches!(position.waiting(), None | Some(Waiting::Listens(_))).then_some(position.as_millis())
}

/// `SET` answers OK or nothing, `DELEX` and `DELIFEQ` how many keys they deleted.
const fn decode_plain(op: &Op, value: &Value<'_>) -> Option<Reply> {
    match (op, value) {
        (Op::Acquire { .. } | Op::Extend { .. }, Value::Bytes(_))
        | (Op::Release { .. }, Value::Int(1)) => Some(Reply::Accepted { fence: None }),
        (Op::Acquire { .. } | Op::Extend { .. }, Value::Nil)
        | (Op::Release { .. }, Value::Int(0)) => {
            Some(Reply::Rejected { remaining: None, fence: None })
        }
        (Op::Acquire { .. } | Op::Extend { .. } | Op::Release { .. } | Op::Seal { .. }, _) => None,
    }
}

/// Scripts answer an array that begins with 1 (accepted), 0 (rejected) or 2 (quarantined).
fn decode_script(op: &Op, items: &[Value<'_>]) -> Option<Reply> {
    let mut ints = [0; 5];
    let ints = ints.get_mut(..items.len())?;
    for (place, item) in ints.iter_mut().zip(items) {
        let Value::Int(int) = *item else { return None };
        *place = int;
    }
    match (op, &*ints) {
        // Without a proposal the number means nothing; with one, it must be a fence.
        (Op::Acquire { proposal: None, .. }, [ACCEPTED, _] | [ACCEPTED, _, _, _]) => {
            Some(Reply::Accepted { fence: None })
        }
        // The node may add its time to its answer to an acquire: see `node_time`.
        (Op::Acquire { .. } | Op::Seal { .. }, &[ACCEPTED, fence])
        | (Op::Acquire { .. }, &[ACCEPTED, fence, _] | &[ACCEPTED, fence, _, _]) => {
            Some(Reply::Accepted { fence: Some(number(fence)?) })
        }
        (Op::Acquire { .. }, &[REJECTED, left, fence, _, ..]) => {
            Some(Reply::Rejected { remaining: millis(left), fence: number(fence) })
        }
        (Op::Acquire { .. }, &[QUARANTINED, left]) => {
            Some(Reply::Quarantined { remaining: millis(left).unwrap_or(Ttl::MAX.as_duration()) })
        }
        (Op::Extend { .. } | Op::Release { .. }, [ACCEPTED])
        | (Op::Release { .. }, [ACCEPTED, _, _]) => Some(Reply::Accepted { fence: None }),
        (Op::Seal { .. } | Op::Extend { .. } | Op::Release { .. }, [REJECTED]) => {
            Some(Reply::Rejected { remaining: None, fence: None })
        }
        (Op::Acquire { .. } | Op::Seal { .. } | Op::Extend { .. } | Op::Release { .. }, _) => None,
    }
}

/// The wall clock of a node that told its time in its answer to an acquire, in milliseconds since
/// 1970. It does so when another client has the lock, or when the proposed fence is not near its
/// own time. See [`NodeClock`](crate::NodeClock).
///
/// Pass only the answer to an acquire. The answer to a poller has another number at that index.
#[must_use]
pub fn node_time(answer: &Value<'_>) -> Option<u64> {
    match *answer {
        Value::Array(
            &[Value::Int(ACCEPTED), _, Value::Int(time), ..]
            | &[Value::Int(REJECTED), _, _, Value::Int(time), ..],
        ) => u64::try_from(time).ok().filter(|time| *time > 0),
        Value::Array(_) | Value::Nil | Value::Int(_) | Value::Bytes(_) | Value::Error(_) => None,
    }
}

fn number(fence: i64) -> Option<Fence> {
    u64::try_from(fence).ok().and_then(Fence::new)
}

fn millis(left: i64) -> Option<Duration> {
    u64::try_from(left).ok().map(Duration::from_millis)
}

/// FNV-1a: equal tokens have equal fingerprints, and a fingerprint does not tell the token.
pub(crate) fn fingerprint(token: &[u8]) -> u64 {
    token.iter().fold(0xCBF2_9CE4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}

/// A command cannot be put into bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WireError {
    /// The lent buffer is too small.
    BufferTooSmall,
    /// The plain dialect was asked for a fence.
    PlainFence,
    /// The plain dialect was given several keys.
    PlainKeys,
    /// The keys do not allow it.
    Keys(KeysError),
    /// The lock cannot be shared.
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
