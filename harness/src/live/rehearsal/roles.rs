//! Distinguishes locks from counters, caches and queues, by the commands that use their keys.
//!
//! `redlatch-harness rehearse` aims its faults at the locks of a program that it knows nothing
//! about. It guesses the *role* of each command, such as taking or removing a key, and looks for
//! *tokens*, the unique values by which holders identify themselves. A key counts as a lock if
//!
//! - a command sets it only if it is free, as `SET NX` does, or
//! - one operation stores a token in it, and another removes it with the same token.
//!
//! A fault has to hit even the first acquire, so all this is decided before the node has answered.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::live::inject::is_reading;
use crate::live::proxy::Command;

/// Redlatch keeps its records under this name, after any prefix of the client.
const REDLATCH_RECORDS: &str = "redlatch:";
/// The maximum number of remembered tokens, which bounds memory if a test suite fills a cache.
const MAX_TOKENS: usize = 200_000;
const MIN_TOKEN_BYTES: usize = 3;
const MAX_TOKEN_BYTES: usize = 256;
/// The smallest number that counts as a token. Smaller ones may be amounts or timestamps.
const MIN_NUMERIC_TOKEN: f64 = 1e16;

/// Commands whose first argument is no key. Even the pattern `*` must not match a password.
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

/// The effect of a command on its first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Writes the key only if it is free.
    Takes,
    /// May acquire a lock, which only a later release confirms: a semaphore stores a token just as
    /// a sliding-window rate limiter does.
    MayTake,
    Removes,
    Counts,
    Other,
}

/// A sign that a key is a lock, and not a cache that `SET NX` fills. The weaker one comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// The key was removed without its token, which may just have invalidated a cache.
    Removed,
    /// The key was released or extended with its token.
    TokenSentAgain,
}

/// The classification of all keys so far.
#[derive(Debug, Default)]
pub(super) struct Roles {
    /// Patterns for the keys of locks. If there are any, they replace the automatic detection.
    patterns: Vec<String>,
    pub(super) locks: BTreeSet<String>,
    /// The strongest evidence for each lock that has any.
    pub(super) evidence: HashMap<String, Evidence>,
    counters: HashSet<String>,
    /// The quoted words of each script, by its hash. They include the commands that it calls.
    scripts: HashMap<String, HashSet<String>>,
    /// The operation that first sent each token for a key.
    tokens: HashMap<(String, Vec<u8>), String>,
}

/// A command that may change a key.
struct Write {
    key: String,
    role: Role,
    /// The name of the command or function, or the hash of the script.
    operation: String,
    is_script: bool,
    /// The arguments that could be tokens.
    tokens: Vec<Vec<u8>>,
}

impl Write {
    fn may_store_token(&self) -> bool {
        matches!(self.role, Role::Takes | Role::MayTake) && !self.tokens.is_empty()
    }
}

impl Roles {
    pub(super) fn new(patterns: &[String]) -> Self {
        Self { patterns: patterns.to_vec(), ..Self::default() }
    }

    /// Learns from a command. Returns its key if that is a lock, or may turn out to be one.
    pub(super) fn record(&mut self, command: &Command) -> Option<String> {
        let operation = operation(command);
        self.record_script(command, &operation);

        if is_reading(command) {
            return None;
        }
        let (mut keys, values) = keys_and_values(command);
        keys.retain(|key| !key.contains(REDLATCH_RECORDS));
        if !self.patterns.is_empty() {
            return self.record_matching_keys(keys);
        }

        let known_lock = keys.iter().find(|key| self.locks.contains(*key));
        let key = known_lock.or(keys.first())?.clone();
        let role = self.role(command);

        // A rate limiter may create its counter with `SET NX`, which has looked like a lock.
        if role == Role::Counts && !self.evidence.contains_key(&key) {
            self.locks.remove(&key);
            self.counters.insert(key.clone());
        }
        if self.counters.contains(&key) {
            return None;
        }

        let tokens = values.iter().filter(|value| is_token(value)).cloned().collect();
        let write = Write { key, role, operation, is_script: is_script(command), tokens };
        self.record_write(&write);

        let may_be_lock = write.may_store_token() || self.locks.contains(&write.key);
        if may_be_lock { Some(write.key) } else { None }
    }

    /// Records the keys that match a pattern as locks, and returns the first of them.
    fn record_matching_keys(&mut self, mut keys: Vec<String>) -> Option<String> {
        keys.retain(|key| self.patterns.iter().any(|pattern| matches_pattern(pattern, key)));
        self.locks.extend(keys.clone());
        keys.into_iter().next()
    }

    fn record_write(&mut self, write: &Write) {
        let evidence = self.evidence_from(write);
        if let Some(evidence) = evidence {
            let strongest = self.evidence.entry(write.key.clone()).or_insert(evidence);
            *strongest = evidence.max(*strongest);
        }
        if evidence.is_some() || write.role == Role::Takes {
            self.locks.insert(write.key.clone());
        }

        if write.may_store_token() && self.tokens.len() < MAX_TOKENS {
            for token in &write.tokens {
                let entry = self.tokens.entry((write.key.clone(), token.clone()));
                entry.or_insert_with(|| write.operation.clone());
            }
        }
    }

    /// Returns the evidence that a write gives, if it looks like a release or an extension.
    fn evidence_from(&self, write: &Write) -> Option<Evidence> {
        let is_lock = self.locks.contains(&write.key);
        let removes = write.role == Role::Removes;
        if !self.repeats_token(write) {
            return if is_lock && removes { Some(Evidence::Removed) } else { None };
        }

        let may_extend = write.is_script && is_lock;
        // A script whose text was never sent may do anything.
        let may_remove = write.is_script && !self.scripts.contains_key(&write.operation);
        if removes || may_remove || may_extend { Some(Evidence::TokenSentAgain) } else { None }
    }

    /// Whether a write has a token that another operation has sent for its key. The same operation
    /// would just be a retry.
    fn repeats_token(&self, write: &Write) -> bool {
        write.tokens.iter().any(|token| {
            let first_operation = self.tokens.get(&(write.key.clone(), token.clone()));
            first_operation.is_some_and(|first| *first != write.operation)
        })
    }

    /// Whether a command acquires, extends or releases a lock. A script that checks a lock before
    /// it changes other data does not.
    pub(super) fn is_lock_command(&self, command: &Command) -> bool {
        let (keys, _) = keys_and_values(command);
        let locks = keys.iter().filter(|key| self.locks.contains(*key)).count();
        let writes_only_locks = locks == keys.len() && !is_reading(command);
        locks > 0
            && (writes_only_locks || matches!(self.role(command), Role::Takes | Role::Removes))
    }

    /// Remembers the words of a script, for later calls that have only its hash.
    fn record_script(&mut self, command: &Command, operation: &str) {
        if command.is("EVAL") {
            self.scripts
                .entry(operation.to_owned())
                .or_insert_with(|| quoted_words(&command.arg(1)));
        } else if command.is("SCRIPT") {
            self.scripts.insert(hash(&command.arg(2)), quoted_words(&command.arg(2)));
        }
    }

    fn role(&self, command: &Command) -> Role {
        let (keys, values) = keys_and_values(command);
        let has_nx = values.iter().skip(1).any(|value| value.eq_ignore_ascii_case(b"NX"));
        // A zero starts a counter, and a document fills a cache.
        let is_data = values.first().is_none_or(|value| value == b"0" || is_document(value));

        match command.name().as_str() {
            "SET" if has_nx && !is_data => Role::Takes,
            "SETNX" | "MSETNX" if !is_data => Role::Takes,
            "SET" | "SETNX" | "SETEX" | "PSETEX" | "HSETNX" => Role::MayTake,
            "DEL" | "UNLINK" | "DELEX" | "DELIFEQ" | "HDEL" | "ZREM" => Role::Removes,
            "INCR" | "INCRBY" | "INCRBYFLOAT" | "DECR" | "DECRBY" => Role::Counts,
            _ if !is_script(command) => Role::Other,
            _ if keys.iter().any(|key| key.contains(REDLATCH_RECORDS)) => Role::Takes,
            _ => match self.scripts.get(&operation(command)) {
                Some(words) => role_of_script(words, values),
                None => Role::MayTake,
            },
        }
    }
}

/// Returns the role of a script with these words and arguments.
fn role_of_script(words: &HashSet<String>, values: &[Vec<u8>]) -> Role {
    let has_any = |list: &str| list.split(' ').any(|word| words.contains(word));
    let expires = has_any("px ex pxat setex psetex expire pexpire pexpireat");
    let sets = has_any("set setnx setex psetex");
    let counts = has_any("incr incrby decr decrby hincrby");

    let sets_if_free = sets && has_any("nx setnx");
    let checks_and_sets = sets && has_any("get exists") && !counts;
    let has_token = values.iter().any(|value| is_token(value));
    let is_exclusive = if has_token {
        // A lock script may also increment a counter: its fence, or its reentrancy count.
        sets_if_free || checks_and_sets || has_any("hexists hsetnx")
    } else {
        sets_if_free && !counts
    };
    let takes = expires && is_exclusive && !values.iter().any(|value| is_document(value));

    if has_any("xadd lpush rpush rpoplpush lmove srem") {
        Role::Other // a queue
    } else if takes {
        Role::Takes
    } else if has_any("del unlink hdel zrem") && !has_any("zadd") {
        Role::Removes
    } else if expires {
        Role::MayTake
    } else {
        Role::Other
    }
}

pub(super) fn is_script(command: &Command) -> bool {
    ["EVAL", "EVALSHA", "FCALL"].iter().any(|name| command.is(name))
}

/// Returns the name of a command or function, or the hash of a script.
pub(super) fn operation(command: &Command) -> String {
    match command.name().as_str() {
        "EVAL" => hash(&command.arg(1)),
        "EVALSHA" | "FCALL" => command.arg(1).to_lowercase(),
        name => name.to_owned(),
    }
}

/// Returns the keys of a command, and the arguments after them.
fn keys_and_values(command: &Command) -> (Vec<String>, &[Vec<u8>]) {
    let (first, count) = if is_script(command) {
        // EVAL script numkeys key... value...
        (3, command.arg(2).parse().unwrap_or(0))
    } else if KEYLESS_COMMANDS.iter().any(|name| command.is(name)) {
        (1, 0)
    } else {
        // NAME key value...
        (1, 1)
    };

    let args = command.args().get(first..).unwrap_or_default();
    let (keys, values) = args.split_at_checked(count).unwrap_or_default();
    (keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect(), values)
}

/// Whether an argument could be a lock token, rather than an option like `PX`, an amount or a time.
fn is_token(value: &[u8]) -> bool {
    let is_number =
        String::from_utf8_lossy(value).parse().is_ok_and(|number: f64| number < MIN_NUMERIC_TOKEN);
    (MIN_TOKEN_BYTES..=MAX_TOKEN_BYTES).contains(&value.len()) && !is_number
}

/// Whether a value looks like cached data: it is long, or JSON or XML.
fn is_document(value: &[u8]) -> bool {
    value.len() > MAX_TOKEN_BYTES
        || matches!(value, [b'{', .., b'}'] | [b'[', .., b']'] | [b'<', .., b'>'])
}

fn hash(script: &str) -> String {
    sha1_smol::Sha1::from(script).hexdigest()
}

/// Splits a script at its quotes, so that `redis.call('SET', …)` yields the word `set`.
fn quoted_words(script: &str) -> HashSet<String> {
    script.split(['"', '\'']).map(str::to_lowercase).collect()
}

/// Whether `key` matches `pattern`, in which `*` stands for any text.
fn matches_pattern(pattern: &str, key: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else { return pattern == key };
    let Some(key) = key.strip_prefix(start) else { return false };
    (0..=key.len()).filter_map(|at| key.get(at..)).any(|rest| matches_pattern(pattern, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_meet_only_the_commands_of_locks() {
        // A fault may meet the commands that end with `!`.
        for (patterns, commands) in [
            ("", "SET k token NX PX 9!; GET k; EVAL 'get'del' 1 k token!"),
            ("", "EVAL 'exists'set'px' 2 k l token 9!"),
            ("", "EVAL 'hexists'hincrby'pexpire' 1 k 9 token!"),
            ("", "EVAL 'set'nx'px'incr' 2 k fence token 9!"),
            ("", "EVAL 'zadd'pexpire' 1 k token; ZREM k token!"),
            ("", "FCALL take 1 k token; FCALL take 1 k token; FCALL free 1 k token!"),
            ("", "SET k token NX!; EVAL 'get'incr' 2 k stock token"),
            ("", "EVAL 'incr'pexpire' 1 k 60000; EVAL 'set'ex'nx'incrby' 1 k 1 60"),
            ("", "EVAL 'get'set'ex' 1 k 1700000000.5; DEL k"),
            ("", "SET k 0 EX 9 NX; INCR k; SET k 1 NX"),
            ("", "SET k {} NX EX 9; SET k text EX 9; DEL k"),
            ("", "EVAL 'exists'set'px'xadd' 1 k token; EVAL 'del'xadd' 1 k token"),
            ("", "EVAL; EVAL 'del' 9 k; SET"),
            ("a:*:z b", "SET k token NX; INCR a:é:z!; SET b 0!; SET bb token NX"),
            ("*", "AUTH s3cret; HELLO 3"),
        ] {
            let patterns: Vec<_> = patterns.split_whitespace().map(String::from).collect();
            let mut roles = Roles::new(&patterns);
            for text in commands.split("; ") {
                let args = text.trim_end_matches('!').split(' ').map(Vec::from);
                let command = Command::new(1, args.collect());
                roles.record(&command);
                assert_eq!(
                    roles.is_lock_command(&command),
                    text.ends_with('!'),
                    "{text} in {commands}"
                );
            }
        }
    }
}
