//! Guesses what a single Redis command does, from its name, its arguments and its script.
//!
//! `redlatch-harness rehearse` has to find the locks of a program that it knows nothing about. A
//! command's *role* is its likely effect, such as taking or removing a key. The module `roles`
//! combines these guesses.

use std::collections::{HashMap, HashSet};

use crate::live::proxy::Command;

/// Part of the name of each of Redlatch's bookkeeping keys. It follows the client's key prefix, if
/// there is one.
const REDLATCH_RECORDS: &str = "redlatch:";
/// The minimum length of a token. Shorter arguments are options, such as `NX`.
const MIN_TOKEN_BYTES: usize = 3;
const MAX_TOKEN_BYTES: usize = 256;
/// The smallest number that counts as a token. Smaller ones may be amounts or timestamps.
const MIN_NUMERIC_TOKEN: f64 = 1e16;

/// Commands whose first argument is not a key. Without this list, the pattern `*` for locks would
/// match the password in `AUTH`.
const KEYLESS_COMMANDS: [&str; 11] = [
    "AUTH",
    "HELLO",
    "CLIENT",
    "SELECT",
    "SCRIPT",
    "FUNCTION",
    "INFO",
    "CONFIG",
    "PING",
    "SUBSCRIBE",
    "UNSUBSCRIBE",
];

/// The effect of a command on its key, or on the first of its keys if it has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Writes the key only if it is free.
    Takes,
    /// May acquire a lock, but only a later release can confirm that. For example, a semaphore and
    /// a sliding-window rate limiter both store a token, but only the semaphore releases it.
    MayTake,
    /// Deletes the key, or an entry in it.
    Removes,
    /// Increments or decrements the key.
    Counts,
    /// Has no effect that distinguishes a lock from other data.
    Other,
}

impl Role {
    pub(super) fn of(command: &Command, scripts: &Scripts) -> Self {
        if is_script(command) {
            Self::of_script_call(command, scripts)
        } else {
            Self::of_plain_command(command)
        }
    }

    fn of_plain_command(command: &Command) -> Self {
        // In `SET key value NX`, the options follow the value.
        let values = Arguments::of(command).values;
        let has_nx = values.iter().skip(1).any(|option| option.eq_ignore_ascii_case(b"NX"));
        // Don't take the command for an acquire if its value is plain data: `0` initializes a
        // counter, and a document fills a cache.
        let is_data = values.first().is_none_or(|value| value == b"0" || is_document(value));

        match command.name().as_str() {
            "SET" if has_nx && !is_data => Self::Takes,
            "SETNX" | "MSETNX" if !is_data => Self::Takes,
            "SET" | "SETNX" | "SETEX" | "PSETEX" | "HSETNX" => Self::MayTake,
            "DEL" | "UNLINK" | "DELEX" | "DELIFEQ" | "HDEL" | "ZREM" => Self::Removes,
            "INCR" | "INCRBY" | "INCRBYFLOAT" | "DECR" | "DECRBY" => Self::Counts,
            _ => Self::Other,
        }
    }

    fn of_script_call(command: &Command, scripts: &Scripts) -> Self {
        let Arguments { keys, values } = Arguments::of(command);
        // A script that names one of Redlatch's bookkeeping keys is Redlatch's own, so no guess is
        // needed. `Takes` marks its key as a lock immediately.
        if keys.iter().any(|key| is_redlatch_record(key)) {
            return Self::Takes;
        }

        match scripts.by_hash.get(&operation(command)) {
            Some(script) => script.role(values),
            // The program has not sent the source of this script or function, so it may do
            // anything.
            None => Self::MayTake,
        }
    }
}

/// The scripts whose source the program has sent. Later calls may have only the SHA.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    by_hash: HashMap<String, Script>,
}

impl Scripts {
    /// Remembers the source in `EVAL text` or `SCRIPT LOAD text`.
    pub(super) fn record(&mut self, command: &Command) {
        let text = if command.is("EVAL") {
            command.arg(1)
        } else if command.is("SCRIPT") {
            // Treat every `SCRIPT` subcommand as `SCRIPT LOAD`. Any other subcommand only adds an
            // entry that no call will look up.
            command.arg(2)
        } else {
            return;
        };
        self.by_hash.entry(hash(&text)).or_insert_with(|| Script::new(&text));
    }

    pub(super) fn is_known(&self, hash: &str) -> bool {
        self.by_hash.contains_key(hash)
    }
}

/// A Lua script, reduced to the commands and options that it mentions.
#[derive(Debug)]
struct Script {
    words: HashSet<String>,
}

impl Script {
    /// Splits the source at its quotes, so that `redis.call('SET', …)` yields the word `set`.
    fn new(text: &str) -> Self {
        Self { words: text.split(['"', '\'']).map(str::to_lowercase).collect() }
    }

    /// Returns the role of a call that has these arguments after its keys.
    fn role(&self, values: &[Vec<u8>]) -> Role {
        if self.uses_queue() {
            Role::Other
        } else if self.takes_lock(values) {
            Role::Takes
        } else if self.removes() {
            Role::Removes
        } else if self.sets_ttl() {
            Role::MayTake
        } else {
            Role::Other
        }
    }

    /// Returns `true` if a call writes a key with a ttl, and only if the key is free.
    fn takes_lock(&self, values: &[Vec<u8>]) -> bool {
        let fills_cache = values.iter().any(|value| is_document(value));
        if fills_cache || !self.sets_ttl() {
            return false;
        }

        // With a token among the arguments, any conditional write suggests a lock. A script with
        // `SET NX` may then also increment a counter, to number its grants. Without a token,
        // require `SET NX` and no counter: a script that has both is a rate limiter.
        if values.iter().any(|value| is_token(value)) {
            self.sets_if_free() || self.checks_and_sets() || self.checks_hash_field()
        } else {
            self.sets_if_free() && !self.counts()
        }
    }

    /// Detects the usual acquire: `SET key token NX`.
    fn sets_if_free(&self) -> bool {
        self.sets() && self.mentions_any(&["nx", "setnx"])
    }

    /// Detects an acquire in two steps: `EXISTS key` or `GET key`, and then `SET key token`.
    fn checks_and_sets(&self) -> bool {
        self.sets() && self.mentions_any(&["get", "exists"]) && !self.counts()
    }

    /// Detects the acquire of a reentrant lock: `HEXISTS key token`, and then
    /// `HINCRBY key token 1`.
    fn checks_hash_field(&self) -> bool {
        self.mentions_any(&["hexists", "hsetnx"])
    }

    /// Detects a release. A script that also uses `ZADD` does not count: it is more likely a
    /// semaphore that drops old entries as it acquires.
    fn removes(&self) -> bool {
        self.mentions_any(&["del", "unlink", "hdel", "zrem"]) && !self.mentions_any(&["zadd"])
    }

    /// Detects the script of a job queue. Such a script may also set keys with a ttl and a token,
    /// and must not be mistaken for an acquire.
    fn uses_queue(&self) -> bool {
        self.mentions_any(&["xadd", "lpush", "rpush", "rpoplpush", "lmove", "srem"])
    }

    fn sets(&self) -> bool {
        self.mentions_any(&["set", "setnx", "setex", "psetex"])
    }

    fn sets_ttl(&self) -> bool {
        self.mentions_any(&[
            "px",
            "ex",
            "pxat",
            "setex",
            "psetex",
            "expire",
            "pexpire",
            "pexpireat",
        ])
    }

    fn counts(&self) -> bool {
        self.mentions_any(&["incr", "incrby", "decr", "decrby", "hincrby"])
    }

    fn mentions_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.words.contains(*word))
    }
}

/// The keys of a command, and the arguments after them.
pub(super) struct Arguments<'a> {
    pub(super) keys: Vec<String>,
    pub(super) values: &'a [Vec<u8>],
}

impl<'a> Arguments<'a> {
    /// Splits a command. A malformed one has neither keys nor values.
    pub(super) fn of(command: &'a Command) -> Self {
        let (first_key, key_count) = if is_script(command) {
            // EVAL script numkeys key... value...
            (3, command.arg(2).parse().unwrap_or(0))
        } else if KEYLESS_COMMANDS.iter().any(|name| command.is(name)) {
            // NAME value...
            (1, 0)
        } else {
            // NAME key value...
            (1, 1)
        };

        let args = command.args().get(first_key..).unwrap_or_default();
        let (keys, values) = args.split_at_checked(key_count).unwrap_or_default();
        let keys = keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect();
        Self { keys, values }
    }
}

/// Returns `true` if Redlatch uses this key for its bookkeeping, such as the counter of a fence.
pub(super) fn is_redlatch_record(key: &str) -> bool {
    key.contains(REDLATCH_RECORDS)
}

pub(super) fn is_script(command: &Command) -> bool {
    ["EVAL", "EVALSHA", "FCALL"].iter().any(|name| command.is(name))
}

/// Returns the name of a command or function, or the SHA of a script.
pub(super) fn operation(command: &Command) -> String {
    match command.name().as_str() {
        "EVAL" => hash(&command.arg(1)),
        "EVALSHA" | "FCALL" => command.arg(1).to_lowercase(),
        name => name.to_owned(),
    }
}

/// Returns `true` if an argument could be a lock token, rather than an option like `PX`, an amount
/// or a time.
pub(super) fn is_token(value: &[u8]) -> bool {
    let is_number =
        String::from_utf8_lossy(value).parse().is_ok_and(|number: f64| number < MIN_NUMERIC_TOKEN);
    (MIN_TOKEN_BYTES..=MAX_TOKEN_BYTES).contains(&value.len()) && !is_number
}

/// Returns `true` if a value looks like cached data: it is long, or JSON or XML.
fn is_document(value: &[u8]) -> bool {
    value.len() > MAX_TOKEN_BYTES
        || matches!(value, [b'{', .., b'}'] | [b'[', .., b']'] | [b'<', .., b'>'])
}

fn hash(script: &str) -> String {
    sha1_smol::Sha1::from(script).hexdigest()
}
