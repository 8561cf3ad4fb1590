//! Turns an operation into the arguments of a Redis command.

use super::args::{self, Args, Writer};
use super::keys::{MARKER, OwnKey, QUARANTINE};
use super::script::{
    ACQUIRE, ACQUIRE_SEVERAL, DECLARE_FRESH, EXTEND, EXTEND_SEVERAL, INSPECT, INSPECT_SEVERAL,
    MARK, PEEK, RELEASE, RELEASE_SEVERAL, REPLACE, SEAL, SEAL_SEVERAL, SHARED, Script,
};
use super::{Answer, Compare, Dialect, Keys, Value, WireError};
use crate::command::{CommandId, Op};
use crate::inspection::Sighting;
use crate::lease::{Token, Ttl};
use crate::names::{FENCE, QUEUE, READERS};
use crate::queue::{QueuePosition, Waiting};
use crate::time::nanos;

/// Whether a script is called by its SHA or sent as source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `EVALSHA`: to be tried first.
    Sha1,
    /// `EVAL`: after [`Answer::ScriptMissing`]. The node then caches the script.
    Text,
}

/// Encodes commands and decodes replies for the keys of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wire<'a> {
    keys: Keys<'a>,
    dialect: Dialect,
    application: &'a [u8],
    wants_hints: bool,
    extends_claim: bool,
}

impl<'a> Wire<'a> {
    /// Creates an encoder for `keys` in `dialect`.
    ///
    /// # Errors
    /// [`WireError::PlainKeys`] for several keys in the plain dialect.
    pub fn new(keys: Keys<'a>, dialect: Dialect) -> Result<Self, WireError> {
        if matches!(dialect, Dialect::Plain { .. }) && keys.names().len() > 1 {
            return Err(WireError::PlainKeys);
        }
        Ok(Self { keys, dialect, application: b"", wants_hints: false, extends_claim: false })
    }

    /// Sets the application's name, for nodes that several applications share. Each application has
    /// its own restart guard, so applications need not agree on the longest ttl. If the application
    /// has a key prefix, that is a good name.
    #[must_use]
    pub const fn of_application(self, application: &'a [u8]) -> Self {
        Self { application, ..self }
    }

    /// Requests longer replies to an acquire, which [`Dialect::hints`] decodes: arrays of up to
    /// five integers.
    #[must_use]
    pub const fn with_hints(self) -> Self {
        Self { wants_hints: true, ..self }
    }

    /// Returns the encoder for the command with this `id`. Only a job's commands need it.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_command(self, id: &CommandId) -> Self {
        Self { extends_claim: id.extends_claim, ..self }
    }

    /// Returns `true` if waiters for this lock can queue on the nodes (R18). Otherwise a
    /// [position](crate::Session::set_queue_position) is useless, and a release is encoded without
    /// it.
    ///
    /// Three kinds of lock cannot queue:
    ///
    /// - A lock on several keys. A notification for one key is useless while another key is locked.
    /// - A lock in the plain dialect. A node hands the lock over by reserving its key for the next
    ///   waiter, but `SET … NX` fails even on a key that is reserved for the caller.
    /// - A lock whose name can have no queue key in its slot. Such a name has a `}` but no hash
    ///   tag, or is only a hash tag: `{b}` would share the queue of `b`.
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

    /// Returns the size of a buffer that is large enough for every command.
    #[must_use]
    pub fn buffer_len(&self) -> usize {
        /// Room for a token, six numbers of at most 20 digits, and the braces and prefixes of the
        /// fence keys.
        const FIXED: usize = Token::HEX_LEN + 6 * 20 + Keys::MAX * 17;
        let guard = 2 * (QUARANTINE.len() + 1 + self.application.len());
        let names = self.keys.names();
        // A lock with a single name may be shared, and then its fence, queue and readers keys each
        // contain the name. So reserve room for three copies of it.
        let copies = if names.len() == 1 { 3 } else { 1 };
        FIXED + guard + copies * names.iter().map(|name| name.len()).sum::<usize>()
    }

    /// Encodes `op` as a list of byte strings, some of which borrow from `buffer`.
    ///
    /// # Errors
    /// [`WireError::BufferTooSmall`] if `buffer` is shorter than this command needs
    /// ([`Wire::buffer_len`] is always enough), [`WireError::PlainFence`] if the plain dialect is
    /// asked for a fence, [`WireError::Keys`] if a name has no fence key, `WireError::Shared` if
    /// `op` is a reader's and the lock cannot be shared, [`WireError::SeveralKeys`] if `op` takes
    /// only one.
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
                let retention_ms = (nanos(fence_retention) / 1_000_000).min(MAX_RETENTION_MS);
                if is_shared {
                    self.encode_shared(op, form, restart_guard, retention_ms, w);
                } else {
                    self.encode_script(op, form, restart_guard, retention_ms, w);
                }
            }
            Dialect::Plain { compare } => self.encode_plain(op, form, compare, w),
        })
    }

    fn encode_script(
        &self,
        op: &Op,
        form: Form,
        restart_guard: Option<Ttl>,
        retention_ms: u64,
        w: &mut Writer<'_, 'a>,
    ) {
        let names = self.keys.names();
        let n = names.len() as u64;
        let pick = |one, several| if n == 1 { one } else { several };
        match *op {
            Op::Acquire { token, ttl, .. } | Op::Repair { token, ttl } => {
                let proposal = if let Op::Acquire { proposal, .. } = op { *proposal } else { None };
                let fenced = if proposal.is_some() { names } else { &[] };
                let guard: &[_] = if restart_guard.is_some() { &[MARKER, QUARANTINE] } else { &[] };
                // The script expects the restart guard's keys from `KEYS[3]` on, after the lock key
                // and the fence key. An unfenced lock has no fence key, so pass the lock key twice
                // to fill the gap.
                let is_short = n == 1 && proposal.is_none() && restart_guard.is_some();
                let names = if is_short { &[names[0], names[0]] } else { names };
                let script = pick(&ACQUIRE, &ACQUIRE_SEVERAL);
                w.script(script, form, names, (FENCE, fenced), guard.len());
                guard.iter().for_each(|key| w.guard_key(key, self.application));
                w.token(&token);
                let number = proposal.map_or(0, |proposal| proposal.fence().get());
                // A repair has no fence that could expire, so an expiry of 0 identifies it.
                let is_repair = matches!(op, Op::Repair { .. });
                let expiry_ms = if is_repair { 0 } else { (number / 1_000 + retention_ms).max(1) };
                let guard_ms = restart_guard.map_or(0, Ttl::millis);
                w.numbers(&[ttl.millis(), n, number, expiry_ms, guard_ms]);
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
                if self.extends_claim && n == 1 {
                    self.script_with_copy(&EXTEND, form, w);
                } else {
                    w.script(pick(&EXTEND, &EXTEND_SEVERAL), form, names, (FENCE, &[]), 0);
                }
                w.token(&token);
                w.number(ttl.millis());
            }
            Op::Release { token, position } => {
                let queued = if self.keys.have_queues() { names } else { &[] };
                w.script(pick(&RELEASE, &RELEASE_SEVERAL), form, names, (QUEUE, queued), 0);
                w.token(&token);
                let position =
                    position.filter(|_| queued.len() == 1).and_then(|it| self.possible(it));
                match position {
                    Some(position) => w.wait(position),
                    None => w.number(n),
                }
            }
            Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } if n > 1 => {
                w.fail(WireError::SeveralKeys);
            }
            Op::Peek { token, position } => {
                let readers = if token.is_shared() { names } else { &[] };
                w.script(&PEEK, form, names, (QUEUE, names), readers.len());
                w.own_keys(READERS, readers);
                w.token(&token);
                w.number(position.as_millis());
            }
            Op::Mark { token, ttl, is_fill: true } => set_if_free(names[0], token.done(), ttl, w),
            Op::Mark { token, ttl, is_fill: false } => {
                self.script_with_copy(&MARK, form, w);
                w.token(&token);
                w.number(ttl.millis());
            }
            Op::Replace { token, old } => {
                self.script_with_copy(&REPLACE, form, w);
                w.token(&token);
                w.pattern(old);
            }
        }
    }

    /// Returns the key for the copy of a job's mark, if this lock can have one.
    fn copy(&self) -> Option<OwnKey<'a>> {
        let (Dialect::Scripts { .. }, [name]) = (self.dialect, self.keys.names()) else {
            return None;
        };
        OwnKey::of_copy(name)
    }

    fn script_with_copy(&self, script: &Script, form: Form, w: &mut Writer<'_, 'a>) {
        let copy = self.copy();
        w.script(script, form, self.keys.names(), (FENCE, &[]), copy.iter().len());
        copy.iter().for_each(|key| w.own_key(key));
    }

    /// Adapts `position` for a lock that [cannot queue](Self::can_queue): a listener or a poller
    /// waits outside the queue instead. Returns `None` if there is no position to send. For a lock
    /// that can queue, `position` is unchanged.
    fn possible(&self, position: QueuePosition) -> Option<QueuePosition> {
        match position.waiting() {
            _ if self.can_queue() => Some(position),
            Some(Waiting::Listens(millis) | Waiting::Polls(millis)) => {
                Some(position.of(Waiting::Outside(millis)))
            }
            Some(Waiting::Outside(_) | Waiting::Leaves) => Some(position),
            None => None,
        }
    }

    fn encode_shared(
        &self,
        op: &Op,
        form: Form,
        restart_guard: Option<Ttl>,
        retention_ms: u64,
        w: &mut Writer<'_, 'a>,
    ) {
        let (name, ttl, number, restart_guard) = match *op {
            Op::Acquire { ttl, proposal, .. } => {
                ("acquire", ttl.millis(), proposal.map_or(0, |it| it.fence().get()), restart_guard)
            }
            Op::Seal { fence, .. } => ("seal", 0, fence.get(), None),
            Op::Extend { ttl, .. } => ("extend", ttl.millis(), 0, None),
            Op::Release { .. } => ("release", 0, 0, None),
            Op::Peek { .. } => return self.encode_script(op, form, None, 0, w),
            Op::Repair { .. } | Op::Mark { .. } | Op::Replace { .. } => {
                return w.fail(WireError::Shared);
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
        if self.wants_hints && matches!(op, Op::Acquire { .. }) {
            w.number(1);
        } else if let Op::Release { position: Some(position), .. } = *op {
            w.wait(position);
        }
    }

    fn encode_plain(&self, op: &Op, form: Form, compare: Compare, w: &mut Writer<'_, 'a>) {
        let key = self.keys.names()[0];
        match (*op, compare) {
            (Op::Acquire { proposal: Some(_), .. } | Op::Seal { .. }, _) => {
                w.fail(WireError::PlainFence);
            }
            (Op::Acquire { token, ttl, proposal: None } | Op::Repair { token, ttl }, _) => {
                set_if_free(key, token, ttl, w);
            }
            // R10: an extension must never shorten the key's life. PX overwrites the expiry, but
            // that is safe here: in this dialect, all extensions of a lock have the same ttl.
            (Op::Extend { token, ttl }, Compare::Delex | Compare::Delifeq) => {
                set_if_equal(key, token, token, ttl, w);
            }
            (Op::Mark { token, ttl, is_fill: false }, Compare::Delex | Compare::Delifeq) => {
                set_if_equal(key, token, token.done(), ttl, w);
            }
            (Op::Release { token, .. }, Compare::Delex) => {
                w.all(&[b"DELEX", key, b"IFEQ"]);
                w.token(&token);
            }
            (Op::Release { token, .. }, Compare::Delifeq) => {
                w.all(&[b"DELIFEQ", key]);
                w.token(&token);
            }
            (Op::Extend { .. } | Op::Release { .. }, Compare::Script)
            | (Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. }, _) => {
                self.encode_script(op, form, None, 0, w);
            }
        }
    }

    /// As [`Dialect::decode`].
    #[must_use]
    pub fn decode(&self, op: &Op, value: &Value<'_>) -> Answer {
        self.dialect.decode(op, value)
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl<'a> Wire<'a> {
    /// Encodes an [`Op::Replace`] for a server without scripts. `SET … IFEQ` matches no pattern, so
    /// the driver first reads the key, and passes the reply as `seen`. Returns `None` if there is
    /// nothing to replace. Any reply but nil means that the node has replaced the key.
    ///
    /// # Errors
    /// As [`Wire::encode`].
    pub fn encode_replace_seen<'b>(
        &self,
        op: &Op,
        seen: &Value<'b>,
        buffer: &'b mut [u8],
    ) -> Result<Option<Args<'b>>, WireError>
    where
        'a: 'b,
    {
        let (Op::Replace { token, old }, Some(sighting)) = (op, Sighting::of(seen)) else {
            return Ok(None);
        };
        if sighting.key.remaining.is_none() || !old.matches(sighting.token) {
            return Ok(None);
        }

        let args = args::write(buffer, |w| {
            w.all(&[b"SET", self.keys.names()[0]]);
            w.token(token);
            if let Value::Array([Value::Bytes(value), ..]) = seen {
                w.all(&[b"IFEQ", value, b"KEEPTTL"]);
            } else {
                // The user may read only the key's ttl.
                w.all(&[b"XX", b"KEEPTTL"]);
            }
        });
        args.map(Some)
    }

    /// Encodes a query for who holds the lock. In the plain dialect it is `PTTL`, except with
    /// [`Compare::Script`]: scripts are allowed there, so the reply can include the token.
    ///
    /// The reply includes the fence only if `wants_fence` is set, so unfenced users need no ACL
    /// permission for the fence key.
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
        let names = self.keys.names();
        args::write(buffer, |w| {
            if !has_scripts {
                return w.all(&[b"PTTL", names[0]]);
            }
            // Leave out the fence keys if a name cannot have one. Such a name can still be locked,
            // so it must be possible to inspect it.
            let has_fence = wants_fence && self.keys.check_fence_keys().is_ok();
            let script = if names.len() == 1 { &INSPECT } else { &INSPECT_SEVERAL };
            let fenced = if has_fence { names } else { &[] };
            // The copy is `KEYS[3]`, so the lock key fills the gap if there is no fence key.
            let copy = self.copy();
            let keys = if copy.is_some() && !has_fence { &[names[0], names[0]] } else { names };
            w.script(script, Form::Sha1, keys, (FENCE, fenced), copy.iter().len());
            copy.iter().for_each(|key| w.own_key(key));
            w.number(names.len() as u64);
        })
    }

    /// Encodes a query for up to 100 waiters in the lock's queue. Returns `None` if the lock has no
    /// queue, such as a lock on several resources.
    ///
    /// The reply lists the waiters' nonces in hex: listeners first, then pollers. A poller's nonce
    /// has the prefix `.`. The reply can also contain the queue's other members, which begin with
    /// `?`, `~` or `!`.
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
}

fn set_if_free<'a>(key: &'a [u8], token: Token, ttl: Ttl, w: &mut Writer<'_, 'a>) {
    w.all(&[b"SET", key]);
    w.token(&token);
    w.all(&[b"NX", b"PX"]);
    w.number(ttl.millis());
}

fn set_if_equal<'a>(key: &'a [u8], old: Token, new: Token, ttl: Ttl, w: &mut Writer<'_, 'a>) {
    w.all(&[b"SET", key]);
    w.token(&new);
    w.all(&[b"IFEQ"]);
    w.token(&old);
    w.all(&[b"PX"]);
    w.number(ttl.millis());
}

/// The cap on the fence retention, a hundred years. Redis rejects an expiry that overflows its
/// integers.
// The command would fail with "invalid expire time": see `t_string.c` of Redis 7.0.15.
const MAX_RETENTION_MS: u64 = 100 * 365 * 24 * 60 * 60 * 1000;

/// Encodes the command that declares a node to be new: it cannot have forgotten any lock of this
/// [application](Wire::of_application) (R16).
///
/// The node replies `[1]`, or `[0]` if the application's restart guard has seen it before.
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
