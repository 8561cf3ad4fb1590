//! The subset of Redis commands that Redlatch sends, and their replies.

use redlatch_core::internal::Waiting;
use redlatch_core::internal::names::{ANY_TOKEN, LEAVES, LISTENS, OUTSIDE, POLLS};
use redlatch_core::internal::wire::{
    ACQUIRE, ACQUIRE_SEVERAL, DECLARE_FRESH, EXTEND, EXTEND_SEVERAL, INSPECT, INSPECT_SEVERAL,
    MARK, PEEK, RELEASE, RELEASE_SEVERAL, REPLACE, SEAL, SEAL_SEVERAL, SHARED,
};
use redlatch_core::wire::{Script, all_scripts};
use redlatch_core::{Fence, Op, Pattern, Proposal, QueuePosition, Token, Ttl};

/// A Redis reply. `Debug` shows everything, including tokens, because this type is for tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Null.
    Nil,
    /// A status, such as `OK`.
    Status(&'static str),
    /// An integer.
    Int(i64),
    /// A string.
    Bytes(Vec<u8>),
    /// An array.
    Array(Vec<Self>),
    /// An error, beginning with its code.
    Error(String),
}

impl Value {
    /// Creates an array of integers, which is the reply of most scripts.
    #[must_use]
    pub fn ints<const N: usize>(ints: [i64; N]) -> Self {
        Self::Array(ints.map(Self::Int).into())
    }

    /// Encodes the reply in RESP2.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Nil => b"$-1\r\n".to_vec(),
            Self::Status(text) => format!("+{text}\r\n").into_bytes(),
            Self::Int(int) => format!(":{int}\r\n").into_bytes(),
            Self::Bytes(bytes) => {
                [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
            }
            Self::Array(items) => {
                let head = format!("*{}\r\n", items.len()).into_bytes();
                std::iter::once(head).chain(items.iter().map(Self::encode)).flatten().collect()
            }
            Self::Error(text) => format!("-{text}\r\n").into_bytes(),
        }
    }

    /// Encodes a Pub/Sub message. Redlatch subscribes in RESP3, where such messages are pushes.
    #[must_use]
    pub fn encode_push(kind: &str, channel: &[u8], value: &Self) -> Vec<u8> {
        let [kind, channel] =
            [kind.as_bytes(), channel].map(|text| Self::Bytes(text.to_vec()).encode());
        [b">3\r\n".to_vec(), kind, channel, value.encode()].concat()
    }
}

/// A parsed Redis command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// A script that runs an operation of the protocol.
    Op {
        /// The operation.
        op: Op,
        /// The lock keys.
        names: Vec<&'a [u8]>,
        /// Redlatch's auxiliary keys: queue keys for a release, the copy of a job's mark for an
        /// extension, a mark or a replacement, and fence keys for any other operation.
        /// There is one for each lock key, or there are none.
        ///
        /// For a reader's command, these are instead the lock's fence key, queue key and readers'
        /// key, in that order.
        own_keys: Vec<&'a [u8]>,
        /// How long fences are retained, in milliseconds.
        retention_ms: u64,
        /// The restart guard, if the client has one.
        guard: Option<GuardArgs<'a>>,
    },
    /// The script that reports who holds a lock.
    Inspect {
        /// The lock keys.
        names: Vec<&'a [u8]>,
        /// The fence key of each lock key. Empty if the command has no fence keys.
        fences: Vec<&'a [u8]>,
    },
    /// The script that declares a node new, so that the restart guard does not quarantine it.
    DeclareFresh {
        /// The key in which the restart guard stores the node's `run_id`.
        marker: &'a [u8],
    },
    /// `SET name token NX PX ttl`.
    SetIfFree {
        /// The lock key.
        name: &'a [u8],
        /// Its value.
        token: Token,
        /// Its time to live, in milliseconds.
        ttl_ms: u64,
    },
    /// `PTTL name`.
    TimeToLive {
        /// The lock key.
        name: &'a [u8],
    },
    /// `INFO`, with or without sections.
    Info,
    /// `PING`.
    Ping,
    /// A connection setup command that changes no data, such as `AUTH` or `CLIENT SETINFO`.
    Prepare,
}

/// The arguments for the restart guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuardArgs<'a> {
    /// The key in which the node stores its `run_id`. Each application has its own such key.
    pub marker: &'a [u8],
    /// The longest ttl of any client, in milliseconds.
    pub ttl_max_ms: u64,
}

const UNSUPPORTED: &str =
    "ERR this node only runs the commands of Redlatch's clients; use redis-server for others";
const MALFORMED: &str = "ERR a Redlatch script was called with wrong arguments";
const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

impl<'a> Command<'a> {
    /// Parses a command and its arguments.
    ///
    /// # Errors
    /// Returns the text of the error reply if no variant stands for this command, or its arguments
    /// are malformed. `Node::execute` still runs a few commands that have no variant, such as
    /// `MGET` and batches.
    pub fn parse(args: &[&'a [u8]]) -> Result<Self, &'static str> {
        let [name, rest @ ..] = args else { return Err(UNSUPPORTED) };
        match (name.to_ascii_uppercase().as_slice(), rest) {
            (b"EVALSHA", [sha1, rest @ ..]) => {
                let script = all_scripts().find(|script| script.sha1.as_bytes() == *sha1);
                parse_script(script.ok_or(NO_SCRIPT)?, rest)
            }
            (b"EVAL", [text, rest @ ..]) => {
                let script = all_scripts().find(|script| script.text.as_bytes() == *text);
                parse_script(script.ok_or(UNSUPPORTED)?, rest)
            }
            (b"SET", &[name, token, b"NX", b"PX", ttl]) => {
                let token = Token::from_hex(token).map_err(|_| UNSUPPORTED)?;
                Ok(Self::SetIfFree { name, token, ttl_ms: number(ttl)? })
            }
            (b"PTTL", &[name]) => Ok(Self::TimeToLive { name }),
            (b"INFO", _) => Ok(Self::Info),
            (b"PING", []) => Ok(Self::Ping),
            (b"AUTH" | b"CLIENT" | b"HELLO" | b"SELECT", _) => Ok(Self::Prepare),
            _ => Err(UNSUPPORTED),
        }
    }
}

/// Returns `true` if the command is an acquire that requests hints (extra items in the reply).
pub(crate) fn wants_hints(args: &[&[u8]]) -> bool {
    /// The number of arguments of an acquire without hints.
    const ARGS: usize = 6;
    let [_, script, keys, rest @ ..] = args else { return false };
    let matches = |it: &Script| [it.sha1, it.text].map(str::as_bytes).contains(script);
    index(keys).is_ok_and(|keys| rest.len() > keys + ARGS)
        && [ACQUIRE, ACQUIRE_SEVERAL, SHARED].iter().any(matches)
}

/// Parses a script call. The arguments are explained at the top of each Lua file.
fn parse_script<'a>(script: Script, args: &[&'a [u8]]) -> Result<Command<'a>, &'static str> {
    let [count, rest @ ..] = args else { return Err(MALFORMED) };
    let (keys, args) = rest.split_at_checked(index(count)?).ok_or(MALFORMED)?;
    let split = |n: &[u8]| keys.split_at_checked(index(n)?).ok_or(MALFORMED);
    let run = |op, n: &[u8], retention_ms, ttl_max_ms| {
        let (names, mut own_keys) = split(n)?;
        let mut guard = None;
        if ttl_max_ms > 0
            && let [others @ .., marker, _quarantine] = own_keys
        {
            // Drop the placeholder: if a guarded acquire has no fence, it passes the lock key again
            // where the fence key would be.
            own_keys = if others == names { &[] } else { others };
            guard = Some(GuardArgs { marker, ttl_max_ms });
        }
        let (names, own_keys) = (names.to_vec(), own_keys.to_vec());
        Ok(Command::Op { op, names, own_keys, retention_ms, guard })
    };
    match (script, args) {
        (ACQUIRE | ACQUIRE_SEVERAL, [token, ttl, n, proposal, expiry, max_ttl, ..]) => {
            let micros = number(proposal)?;
            let retention_ms = number(expiry)?.checked_sub(micros / 1_000).ok_or(MALFORMED)?;
            let proposal = match micros {
                0 => None,
                micros => Some(Proposal::from_unix_micros(micros).map_err(|_| MALFORMED)?),
            };
            let (token, ttl) = (parse_token(token)?, parse_ttl(ttl)?);
            let op = match *expiry {
                b"0" => Op::Repair { token, ttl },
                _ => Op::Acquire { token, ttl, proposal },
            };
            run(op, n, retention_ms, number(max_ttl)?)
        }
        (SEAL | SEAL_SEVERAL, [token, fence, n, retention]) => {
            let fence = Fence::new(number(fence)?).ok_or(MALFORMED)?;
            run(Op::Seal { token: parse_token(token)?, fence }, n, number(retention)?, 0)
        }
        (EXTEND | EXTEND_SEVERAL, [token, ttl]) => {
            let n: &[u8] = if script == EXTEND { b"1" } else { count };
            run(Op::Extend { token: parse_token(token)?, ttl: parse_ttl(ttl)? }, n, 0, 0)
        }
        (RELEASE, [token, wait]) => {
            run(Op::Release { token: parse_token(token)?, position: parse_wait(wait) }, b"1", 0, 0)
        }
        (RELEASE_SEVERAL, [token, n]) => {
            run(Op::Release { token: parse_token(token)?, position: None }, n, 0, 0)
        }
        (PEEK, [token, since]) => {
            let position = QueuePosition::since_millis(number(since)?);
            run(Op::Peek { token: parse_token(token)?, position }, b"1", 0, 0)
        }
        (MARK, [token, ttl]) => {
            let (token, ttl) = (parse_token(token)?, parse_ttl(ttl)?);
            run(Op::Mark { token, ttl, is_fill: false }, b"1", 0, 0)
        }
        (REPLACE, [token, pattern]) => run(
            Op::Replace { token: parse_token(token)?, old: parse_pattern(pattern)? },
            b"1",
            0,
            0,
        ),
        (SHARED, [name, token, ttl, value, retention, max_ttl, more @ ..]) => {
            let (token, value) = (parse_token(token)?, number(value)?);
            let op = match *name {
                b"acquire" => Op::Acquire {
                    token,
                    ttl: parse_ttl(ttl)?,
                    proposal: Proposal::from_unix_micros(value).ok(),
                },
                b"seal" => Op::Seal { token, fence: Fence::new(value).ok_or(MALFORMED)? },
                b"extend" => Op::Extend { token, ttl: parse_ttl(ttl)? },
                b"release" => {
                    Op::Release { token, position: more.first().and_then(|wait| parse_wait(wait)) }
                }
                _ => return Err(MALFORMED),
            };
            run(op, b"1", number(retention)?, number(max_ttl)?)
        }
        (INSPECT | INSPECT_SEVERAL, [n]) => {
            let (names, own_keys) = split(n)?;
            let fences = own_keys.iter().filter(|key| key.starts_with(b"redlatch:")).copied();
            Ok(Command::Inspect { names: names.to_vec(), fences: fences.collect() })
        }
        (DECLARE_FRESH, []) => match *keys {
            [marker] => Ok(Command::DeclareFresh { marker }),
            _ => Err(MALFORMED),
        },
        _ => Err(MALFORMED),
    }
}

/// Parses the release argument that says how a client waits. For example, `p6000/1790000000000` is
/// a poller that keeps its position for 6000 ms, and has waited since that Unix time in ms.
fn parse_wait(arg: &[u8]) -> Option<QueuePosition> {
    let (kind, rest) = arg.split_first()?;
    let (millis, since) = str::from_utf8(rest).ok()?.split_once('/')?;
    let waiting = match (*kind, millis.parse().ok()?) {
        (LISTENS, millis) => Waiting::Listens(millis),
        (POLLS, millis) => Waiting::Polls(millis),
        (OUTSIDE, millis) => Waiting::Outside(millis),
        (LEAVES, _) => Waiting::Leaves,
        (_, _) => return None,
    };
    Some(QueuePosition::since_millis(since.parse().ok()?).of(waiting))
}

fn parse_pattern(arg: &[u8]) -> Result<Pattern, &'static str> {
    match arg {
        b"" => Ok(Pattern::AnyText),
        _ if arg == ANY_TOKEN.as_bytes() => Ok(Pattern::AnyToken),
        nonce => Ok(Pattern::Nonce(parse_token(&[nonce, b"00000001"].concat())?.nonce())),
    }
}

fn parse_token(arg: &[u8]) -> Result<Token, &'static str> {
    Token::from_hex(arg).map_err(|_| MALFORMED)
}

fn parse_ttl(arg: &[u8]) -> Result<Ttl, &'static str> {
    Ttl::from_millis(number(arg)?).map_err(|_| MALFORMED)
}

fn index(arg: &[u8]) -> Result<usize, &'static str> {
    usize::try_from(number(arg)?).map_err(|_| MALFORMED)
}

fn number(arg: &[u8]) -> Result<u64, &'static str> {
    str::from_utf8(arg).ok().and_then(|arg| arg.parse().ok()).ok_or(MALFORMED)
}
