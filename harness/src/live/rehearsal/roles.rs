//! Distinguishes locks from counters, caches and queues, by the commands that use their keys.
//!
//! `redlatch-harness rehearse` aims its faults at the locks of a program that it knows nothing
//! about. `guess` finds each command's role and tokens. This module follows them for each key:
//!
//! - A key that is set only if it is free, as by `SET NX`, is *presumed* to be a lock.
//! - A removal or an extension *confirms* that, whereas an increment reveals a counter.
//! - A key that is set in any other way is a lock only once it has been removed with its token.
//!
//! A fault has to hit even the first acquire, so each command is classified as soon as the proxy
//! receives it, without the node's reply.

use std::collections::{BTreeMap, HashMap};

use super::guess::{Arguments, Role, Scripts, is_redlatch_record, is_script, is_token, operation};
use crate::live::inject::is_reading;
use crate::live::proxy::Command;

/// A pattern in which `*` stands for any text. The wildcard for one character is NUL, which no
/// command line can contain, so `?` stands for itself.
type Pattern = wildmatch::WildMatchPattern<'*', '\0'>;

/// The maximum number of remembered tokens, which bounds memory if a test suite fills a cache.
const MAX_TOKENS: usize = 200_000;

/// The classification of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Unknown,
    Counter,
    PresumedLock,
    ConfirmedLock(Evidence),
}

/// A sign that a key is a lock, and not a cache that `SET NX` fills. The variants are ordered from
/// weak to strong.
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
    patterns: Vec<Pattern>,
    /// The class of each key. `Unknown` is not stored, because a cache may have any number of keys.
    classes: BTreeMap<String, Class>,
    scripts: Scripts,
    /// Maps a key and a token to the command or script that first sent them together, as named by
    /// `Write::operation`.
    first_operations: HashMap<(String, Vec<u8>), String>,
}

/// A command that may change a key.
struct Write {
    key: String,
    role: Role,
    /// The name of the command or function, or the SHA of the script.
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
        let patterns = patterns.iter().map(|text| Pattern::new(text)).collect();
        Self { patterns, ..Self::default() }
    }

    /// Updates the classification of the keys from `command`. Returns the command's key if that key
    /// is a lock, or may turn out to be one.
    pub(super) fn record(&mut self, command: &Command) -> Option<String> {
        self.scripts.record(command);
        if is_reading(command) {
            return None;
        }

        let mut arguments = Arguments::of(command);
        // Ignore Redlatch's bookkeeping keys, which its scripts name too, but which are not locks.
        arguments.keys.retain(|key| !is_redlatch_record(key));
        if self.patterns.is_empty() {
            let write = self.parse_write(command, &arguments)?;
            self.record_write(write)
        } else {
            self.record_matching_keys(arguments.keys)
        }
    }

    /// Classifies each of `keys` that matches one of `self.patterns` as a presumed lock. Returns
    /// the first matching key, or `None` if no key matches.
    fn record_matching_keys(&mut self, mut keys: Vec<String>) -> Option<String> {
        keys.retain(|key| self.patterns.iter().any(|pattern| pattern.matches(key)));
        for key in &keys {
            self.classes.insert(key.clone(), Class::PresumedLock);
        }
        keys.into_iter().next()
    }

    /// Describes `command` as a write to one of its keys. Returns `None` if it has no keys.
    fn parse_write(&self, command: &Command, arguments: &Arguments<'_>) -> Option<Write> {
        let Arguments { keys, values } = arguments;

        // If a script has several keys, prefer a known lock. Otherwise take the first key, which is
        // usually the lock.
        let known_lock = keys.iter().find(|key| self.is_lock(key));
        Some(Write {
            key: known_lock.or(keys.first())?.clone(),
            role: Role::of(command, &self.scripts),
            operation: operation(command),
            is_script: is_script(command),
            tokens: values.iter().filter(|value| is_token(value)).cloned().collect(),
        })
    }

    /// Updates the class of the written key. Returns the key if it is a lock, or may become one.
    fn record_write(&mut self, write: Write) -> Option<String> {
        let class = self.class_after(&write);
        if class != Class::Unknown {
            self.classes.insert(write.key.clone(), class);
        }

        let may_be_lock = match class {
            Class::Counter => false,
            Class::Unknown => write.may_store_token(),
            Class::PresumedLock | Class::ConfirmedLock(_) => true,
        };
        if !may_be_lock {
            return None;
        }
        self.remember_tokens(&write);
        Some(write.key)
    }

    /// Returns the class that a key has after this write.
    fn class_after(&self, write: &Write) -> Class {
        use Class::{ConfirmedLock, Counter, PresumedLock, Unknown};

        match (self.class(&write.key), write.role) {
            // An increment turns even a presumed lock into a counter: a rate limiter may create its
            // counter with `SET NX`.
            (Unknown | PresumedLock, Role::Counts) | (Counter, _) => Counter,
            // A release or an extension with the token confirms a lock: only a holder has a reason
            // to send its token again.
            _ if self.is_release(write) || self.is_extension(write) => {
                ConfirmedLock(Evidence::TokenSentAgain)
            }
            (Unknown, Role::Takes) => PresumedLock,
            // A removal without the token confirms a presumed lock too, because simple locks are
            // released with a plain `DEL`.
            (PresumedLock, Role::Removes) => ConfirmedLock(Evidence::Removed),
            (unchanged, _) => unchanged,
        }
    }

    /// Returns `true` if a write looks like the removal of a key with its token.
    fn is_release(&self, write: &Write) -> bool {
        // Treat a script as a possible release if the program never sent its source, because it may
        // do anything.
        let is_unknown_script = write.is_script && !self.scripts.is_known(&write.operation);
        (write.role == Role::Removes || is_unknown_script) && self.repeats_token(write)
    }

    /// Returns `true` if a script sends a lock's token again. Plain writes do not count, because
    /// they may just store the same data again.
    fn is_extension(&self, write: &Write) -> bool {
        write.is_script && self.is_lock(&write.key) && self.repeats_token(write)
    }

    /// Remembers the tokens that a write may store, to recognize them in a release or an extension.
    fn remember_tokens(&mut self, write: &Write) {
        if write.may_store_token() && self.first_operations.len() < MAX_TOKENS {
            for token in &write.tokens {
                let entry = self.first_operations.entry((write.key.clone(), token.clone()));
                entry.or_insert_with(|| write.operation.clone());
            }
        }
    }

    /// Returns `true` if `write` contains a token that a different command or script has already
    /// sent for the same key. The same command or script with the same token is just a retry.
    fn repeats_token(&self, write: &Write) -> bool {
        write.tokens.iter().any(|token| {
            let first_operation = self.first_operations.get(&(write.key.clone(), token.clone()));
            first_operation.is_some_and(|first| *first != write.operation)
        })
    }

    fn class(&self, key: &str) -> Class {
        self.classes.get(key).copied().unwrap_or(Class::Unknown)
    }

    pub(super) fn is_lock(&self, key: &str) -> bool {
        matches!(self.class(key), Class::PresumedLock | Class::ConfirmedLock(_))
    }

    /// Returns the keys of all locks, sorted.
    pub(super) fn locks(&self) -> Vec<String> {
        self.classes.keys().filter(|key| self.is_lock(key)).cloned().collect()
    }

    /// Returns the strongest evidence for any of these keys, or `None` if none is a confirmed lock.
    pub(super) fn strongest_evidence(&self, keys: &[String]) -> Option<Evidence> {
        let evidence = keys.iter().filter_map(|key| match self.class(key) {
            Class::ConfirmedLock(evidence) => Some(evidence),
            Class::Unknown | Class::Counter | Class::PresumedLock => None,
        });
        evidence.max()
    }

    /// Returns `true` if a command acquires, extends or releases a lock. A script that checks a
    /// lock before it changes other data does not count.
    pub(super) fn is_lock_command(&self, command: &Command) -> bool {
        let keys = Arguments::of(command).keys;
        let lock_count = keys.iter().filter(|key| self.is_lock(key)).count();
        if lock_count == 0 {
            return false;
        }

        // A script may also have keys that are not locks, such as a counter of grants. Treat such a
        // script as a lock command only if it takes or removes a key.
        let writes_only_locks = lock_count == keys.len() && !is_reading(command);
        writes_only_locks || matches!(Role::of(command, &self.scripts), Role::Takes | Role::Removes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_meet_only_the_commands_of_locks() {
        // A trailing `!` marks each command that must count as a lock command. Faults hit only
        // those.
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
            ("a? [b] c*d", "SET a? 0!; SET ab 0; SET [b] 0!; SET b 0; SET c*xd 0!; SET cd 0!"),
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
