//! Decodes the Redis value that a node has returned into a reply.
//!
//! The scripts in `lua/` return these arrays:
//!
//! | command | reply | when |
//! | --- | --- | --- |
//! | acquire, repair | `[ACCEPTED, fence]` | the node has set the key |
//! | | `[ACCEPTED, fence, time]` | the same, but the proposed fence is far from the node's time |
//! | | `[ACCEPTED, fence, time or 0, had_token]` | either of these, with hints |
//! | | `[REJECTED, left, fence, time]` | another client keeps this one out |
//! | | `[REJECTED, left, fence, time, holder]` | the same, with hints |
//! | | `[QUARANTINED, left]` | the restart guard keeps the node from voting |
//! | seal | `[ACCEPTED, fence]` | the node has the token |
//! | extend | `[ACCEPTED]` | the node has the token |
//! | release | `[ACCEPTED]` | the node has deleted the token, or queued the waiter |
//! | release, peek | `[ACCEPTED, standing, left]` | the client is a poller |
//! | mark, replace | `[ACCEPTED]` | the node has stored the new value |
//! | seal, extend, release, mark, replace | `[REJECTED]` | the node does not have the token |
//! | inspect | `[token or nil, left, fence]` | always |
//!
//! - `left` is the remaining ttl of the key or the quarantine in milliseconds, or -1 if it has no
//!   expiry. A poller also gets -1 for a free key.
//! - `time` is the node's wall clock: see [`node_time`].
//! - `had_token` is 1 if the node had this token already, and otherwise 0.
//! - `holder` is the digest of the holder's list of nodes (R20), or 0.
//! - `standing` is the number of waiters ahead, or `TURN` if the poller may acquire now, or `JOIN`
//!   if it has to join the queue again.
//!
//! Without a script, the reply comes from a plain command:
//!
//! | command | sent as | reply |
//! | --- | --- | --- |
//! | acquire, repair, extend, mark | `SET` | `OK` if accepted, nil if rejected |
//! | release | `DELEX` or `DELIFEQ` | 1 if accepted, 0 if rejected |
//! | inspect | `PTTL` | `left`, or -2 for a free key |

use core::fmt;
use core::time::Duration;

use super::{Dialect, fingerprint};
use crate::command::{Hints, Op, Reply};
use crate::lease::Fence;
use crate::names::{ACCEPTED, JOIN, QUARANTINED, REJECTED, TURN};
use crate::queue::Standing;

/// The time that is reported for a quarantine whose key has no expiry, as after a `PERSIST`.
const ENDLESS_QUARANTINE: Duration = Duration::from_hours(24);

const YES: Reply = Reply::Accepted { fence: None };
const NO: Reply = Reply::Rejected { remaining: None, fence: None };

/// One Redis value, as a node returned it. Attributes, maps and pushes never occur in a reply to
/// these commands. `Debug` hides strings: a token may be among them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// Null, also a Lua `false`.
    Nil,
    /// An integer.
    Int(i64),
    /// A bulk or simple string.
    Bytes(&'a [u8]),
    /// An array; the replies to these commands are flat.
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

/// A decoded Redis value: either a reply for the lock, or notice that the script is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The reply to hand to the [`Session`](crate::Session).
    Reply(Reply),
    /// The node does not have the script: send the same command again in [`Form::Text`]. The
    /// command did not run, and keeps its original send time.
    ///
    /// [`Form::Text`]: super::Form::Text
    ScriptMissing,
}

impl Answer {
    /// Returns whether the node has accepted or rejected the command, or `None` if it did neither.
    #[must_use]
    pub const fn is_accepted(self) -> Option<bool> {
        match self {
            Self::Reply(Reply::Accepted { .. }) => Some(true),
            Self::Reply(Reply::Rejected { .. }) => Some(false),
            Self::Reply(Reply::Unknown | Reply::Quarantined { .. }) | Self::ScriptMissing => None,
        }
    }
}

/// The key of a lock on one node, without the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// A fingerprint of the token, which is equal on all nodes that have the same token; `None` if
    /// the key is free. For a reply to `PTTL`, which has no token, any key gives `Some(0)`.
    pub holder: Option<u64>,
    /// How long the key still lives; `None` if it is free or never expires.
    pub remaining: Option<Duration>,
    /// The latest fence that the node has stored for the lock; `None` if it has none, or the fence
    /// was not read.
    pub fence: Option<Fence>,
}

impl Dialect {
    /// Decodes `value` as the reply to `op`. Any value of an unexpected form is [`Reply::Unknown`].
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

    /// Returns the hints in `value`, which is the reply to an `op` that was encoded [with
    /// hints](super::Wire::with_hints).
    #[must_use]
    pub fn hints(self, op: &Op, value: &Value<'_>) -> Hints {
        use Value::{Array, Int, Nil};
        let mut hints = Hints::default();
        if op.takes_key() {
            match *value {
                Array(&[Int(REJECTED), _, _, _]) => hints.node_millis = node_time(value),
                Array(&[Int(REJECTED), _, _, _, Int(holder)]) => {
                    hints.holder = Some(holder as u32);
                    hints.node_millis = node_time(value);
                }
                Array(&[Int(ACCEPTED), _, _, Int(had_token)]) => {
                    hints.may_have_had_token = had_token != 0;
                }
                // Assume that the key may have had our token if the reply does not say. That
                // applies to a reply without hints, and to a rejected `SET NX`, which fails on our
                // own token as on any other.
                Array(&[Int(ACCEPTED), ..]) | Nil => hints.may_have_had_token = true,
                Array(_) | Int(_) | Value::Bytes(_) | Value::Error(_) => {}
            }
        } else if let Op::Release { .. } | Op::Peek { .. } = op
            && let Array(&[Int(ACCEPTED), Int(standing), Int(left)]) = *value
        {
            hints.standing = Some(match standing {
                TURN => Standing::Turn,
                JOIN => Standing::Join,
                ahead => Standing::Behind { ahead: (ahead as u16).into(), remaining: millis(left) },
            });
        }
        hints
    }
}

impl KeyState {
    /// Decodes the reply to an inspection; `None` for any other value.
    #[must_use]
    pub fn of(value: &Value<'_>) -> Option<Self> {
        match *value {
            // PTTL: −2 for no key, −1 for one that never expires.
            Value::Int(-2) => Some(Self { holder: None, remaining: None, fence: None }),
            Value::Int(left) => {
                Some(Self { holder: Some(0), remaining: millis(left), fence: None })
            }
            Value::Array(&[Value::Nil, Value::Int(_), Value::Int(fence)]) => {
                Some(Self { holder: None, remaining: None, fence: number(fence) })
            }
            Value::Array(&[Value::Bytes(token), Value::Int(left), Value::Int(fence)]) => {
                let holder = Some(fingerprint(token));
                Some(Self { holder, remaining: millis(left), fence: number(fence) })
            }
            Value::Nil | Value::Bytes(_) | Value::Array(_) | Value::Error(_) => None,
        }
    }
}

/// `SET` replies OK or nil. `DELEX` and `DELIFEQ` reply with the number of keys deleted.
const fn decode_plain(op: &Op, value: &Value<'_>) -> Option<Reply> {
    let is_accepted = match (op, value) {
        (Op::Seal { .. }, _) => return None,
        (Op::Release { .. }, &Value::Int(deleted @ (0 | 1))) => deleted == 1,
        (Op::Release { .. }, _) | (_, Value::Int(_)) => return None,
        (_, value) => !matches!(value, Value::Nil),
    };
    Some(if is_accepted { YES } else { NO })
}

/// Scripts return an array that begins with 1 (accepted), 0 (rejected) or 2 (quarantined).
fn decode_script(op: &Op, items: &[Value<'_>]) -> Option<Reply> {
    let mut ints = [0; 5];
    let ints = ints.get_mut(..items.len())?;
    for (place, item) in ints.iter_mut().zip(items) {
        let Value::Int(int) = *item else { return None };
        *place = int;
    }
    match (op, &*ints) {
        (Op::Acquire { .. } | Op::Repair { .. }, &[REJECTED, left, fence, _, ..]) => {
            Some(Reply::Rejected { remaining: millis(left), fence: number(fence) })
        }
        (Op::Acquire { .. } | Op::Repair { .. }, &[QUARANTINED, left]) => {
            Some(Reply::Quarantined { remaining: millis(left).unwrap_or(ENDLESS_QUARANTINE) })
        }
        // Ignore the reported fence, because the command did not propose one.
        (
            Op::Acquire { proposal: None, .. } | Op::Repair { .. },
            [ACCEPTED, _] | [ACCEPTED, _, _, _],
        ) => Some(YES),
        // The node may append its time: see `node_time`.
        (Op::Acquire { .. } | Op::Seal { .. }, &[ACCEPTED, fence])
        | (Op::Acquire { .. }, &[ACCEPTED, fence, _] | &[ACCEPTED, fence, _, _]) => {
            Some(Reply::Accepted { fence: Some(number(fence)?) })
        }
        (Op::Acquire { .. } | Op::Repair { .. }, _) | (Op::Seal { .. }, [ACCEPTED]) => None,
        (_, [ACCEPTED]) | (Op::Release { .. } | Op::Peek { .. }, [ACCEPTED, _, _]) => Some(YES),
        (_, [REJECTED]) => Some(NO),
        (_, _) => None,
    }
}

/// Returns the node's wall-clock time from its reply to an acquire, in milliseconds since 1970.
///
/// A node reports its time when another client has the lock, or when the proposed fence is far from
/// that time. See [`NodeClock`](crate::internal::NodeClock). Pass only the reply to an acquire: the
/// reply to a poller has another number at that index.
#[must_use]
pub fn node_time(reply: &Value<'_>) -> Option<u64> {
    match *reply {
        Value::Array(
            &[Value::Int(ACCEPTED), _, Value::Int(time), ..]
            | &[Value::Int(REJECTED), _, _, Value::Int(time), ..],
        ) => u64::try_from(time).ok().filter(|time| *time > 0),
        Value::Array(_) | Value::Nil | Value::Int(_) | Value::Bytes(_) | Value::Error(_) => None,
    }
}

/// Corrects the reply to a replayed command. A release may find no key because its first copy has
/// deleted the key, so that rejection does not show a loss.
#[must_use]
pub const fn after_replay(op: &Op, reply: Reply) -> Reply {
    let has_found_no_key = matches!((op, reply), (Op::Release { .. }, Reply::Rejected { .. }));
    if has_found_no_key { Reply::Accepted { fence: None } } else { reply }
}

fn number(fence: i64) -> Option<Fence> {
    u64::try_from(fence).ok().and_then(Fence::new)
}

fn millis(left: i64) -> Option<Duration> {
    u64::try_from(left).ok().map(Duration::from_millis)
}
