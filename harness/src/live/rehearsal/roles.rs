//! Distinguishes locks from counters, caches and queues, by the commands that use their keys.
//!
//! `redlatch-harness rehearse` aims its faults at the locks of a program that it knows nothing
//! about. The module `guess` gives each command a *role*, such as taking or removing a key, and
//! finds its *tokens*, the unique values by which holders identify themselves. This module follows
//! the commands for each key. A key counts as a lock if
//!
//! - a command sets it only if it is free, as `SET NX` does, or
//! - one operation stores a token in it, and another removes it with the same token.
//!
//! A fault has to hit even the first acquire, so all this is decided before the node has answered.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::guess::{Arguments, Role, Scripts, is_redlatch_record, is_script, is_token, operation};
use crate::live::inject::is_reading;
use crate::live::proxy::Command;

/// The maximum number of remembered tokens, which bounds memory if a test suite fills a cache.
const MAX_TOKENS: usize = 200_000;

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
    /// The keys that have turned out to be counters. They never count as locks again.
    counters: HashSet<String>,
    scripts: Scripts,
    /// For each pair of key and token, the `Write::operation` that first sent it.
    first_operations: HashMap<(String, Vec<u8>), String>,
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
        self.scripts.record(command);
        if is_reading(command) {
            return None;
        }

        let mut arguments = Arguments::of(command);
        // Redlatch's scripts also name the keys of its bookkeeping, which are not locks.
        arguments.keys.retain(|key| !is_redlatch_record(key));
        if self.patterns.is_empty() {
            self.detect_lock(command, &arguments)
        } else {
            self.record_matching_keys(arguments.keys)
        }
    }

    /// Classifies the key of a write by its use. Returns it if it is a lock, or may be one.
    fn detect_lock(&mut self, command: &Command, arguments: &Arguments<'_>) -> Option<String> {
        let Arguments { keys, values } = arguments;

        // A script may have several keys. Usually, the lock is the first.
        let known_lock = keys.iter().find(|key| self.locks.contains(*key));
        let key = known_lock.or(keys.first())?.clone();
        let role = Role::of(command, &self.scripts);

        // A rate limiter may create its counter with `SET NX`, which has looked like a lock. Undo
        // that guess, unless the key has also been released or extended like a lock.
        if role == Role::Counts && !self.evidence.contains_key(&key) {
            self.locks.remove(&key);
            self.counters.insert(key.clone());
        }
        if self.counters.contains(&key) {
            return None;
        }

        let tokens = values.iter().filter(|value| is_token(value)).cloned().collect();
        let write = Write {
            key,
            role,
            operation: operation(command),
            is_script: is_script(command),
            tokens,
        };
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

    /// Updates what is known about the key, and remembers the tokens that a release may repeat.
    fn record_write(&mut self, write: &Write) {
        let evidence = self.evidence_from(write);
        if let Some(evidence) = evidence {
            let strongest = self.evidence.entry(write.key.clone()).or_insert(evidence);
            *strongest = evidence.max(*strongest);
        }
        if evidence.is_some() || write.role == Role::Takes {
            self.locks.insert(write.key.clone());
        }

        if write.may_store_token() && self.first_operations.len() < MAX_TOKENS {
            for token in &write.tokens {
                let entry = self.first_operations.entry((write.key.clone(), token.clone()));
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

        // The token is repeated. A plain write that does so may just store the same data again.
        let may_extend = write.is_script && is_lock;
        // A script whose text was never sent may do anything.
        let may_remove = write.is_script && !self.scripts.is_known(&write.operation);
        if removes || may_remove || may_extend { Some(Evidence::TokenSentAgain) } else { None }
    }

    /// Whether a write has a token that another operation has sent for its key. The same operation
    /// would just be a retry.
    fn repeats_token(&self, write: &Write) -> bool {
        write.tokens.iter().any(|token| {
            let first_operation = self.first_operations.get(&(write.key.clone(), token.clone()));
            first_operation.is_some_and(|first| *first != write.operation)
        })
    }

    /// Whether a command acquires, extends or releases a lock. A script that checks a lock before
    /// it changes other data does not.
    pub(super) fn is_lock_command(&self, command: &Command) -> bool {
        let keys = Arguments::of(command).keys;
        let lock_count = keys.iter().filter(|key| self.locks.contains(*key)).count();
        if lock_count == 0 {
            return false;
        }

        // A script with further keys, such as a counter of grants, has to take or remove a key.
        let writes_only_locks = lock_count == keys.len() && !is_reading(command);
        writes_only_locks || matches!(Role::of(command, &self.scripts), Role::Takes | Role::Removes)
    }
}

/// Whether `key` matches `pattern`, in which `*` stands for any text.
fn matches_pattern(pattern: &str, key: &str) -> bool {
    let Some((prefix, after_star)) = pattern.split_once('*') else { return pattern == key };
    let Some(rest) = key.strip_prefix(prefix) else { return false };

    // Let the star stand for each possible length. `get` skips those that split a character.
    let mut suffixes = (0..=rest.len()).filter_map(|length| rest.get(length..));
    suffixes.any(|suffix| matches_pattern(after_star, suffix))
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
