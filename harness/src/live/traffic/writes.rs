//! Recognizes the commands that change a key, regardless of its token.

use std::collections::HashMap;

use crate::live::proxy::{Command, LoggedCommand};

/// A change to a key by a command that compares no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Deletion,
    Overwrite,
    Expiry,
}

impl Write {
    /// Classifies how `command` changes `key`. Returns `None` if it leaves the key alone, if the
    /// write is conditional (as with `SET NX`), or if the command is a script.
    pub(super) fn of(command: &Command, key: &str) -> Option<Self> {
        let count = command.args().len();
        let is_key = |index| command.arg(index) == key;

        match &*command.name() {
            "DEL" | "UNLINK" if (1..count).any(is_key) => Some(Self::Deletion),
            "MSET" if (1..count).step_by(2).any(is_key) => Some(Self::Overwrite),
            "RENAME" if is_key(2) => Some(Self::Overwrite),
            "COPY" if is_key(2) && has_option(command, 3, &["REPLACE"]) => Some(Self::Overwrite),
            // All other commands change only their first argument.
            _ if !is_key(1) => None,

            "GETDEL" | "RENAME" | "RENAMENX" | "MOVE" => Some(Self::Deletion),
            "DELEX" if !has_option(command, 2, &["IFEQ", "IFDEQ"]) => Some(Self::Deletion),
            "SETEX" | "PSETEX" | "GETSET" | "SETRANGE" => Some(Self::Overwrite),
            "SET" if !has_option(command, 3, &["NX", "IFEQ", "IFDEQ"]) => Some(Self::Overwrite),
            "RESTORE" if has_option(command, 4, &["REPLACE"]) => Some(Self::Overwrite),
            "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" => {
                let is_over = command.arg(2).parse::<i64>().is_ok_and(|time| time <= 0);
                Some(if is_over { Self::Deletion } else { Self::Expiry })
            }
            "GETEX" if count > 2 => Some(Self::Expiry),
            "PERSIST" => Some(Self::Expiry),
            _ => None,
        }
    }
}

/// Tracks `WATCH` and `MULTI` on one connection, to tell whether a transaction guards a write.
#[derive(Default)]
struct Transaction {
    is_watching: bool,
    has_begun: bool,
}

/// Returns the writes to `key` that no transaction guards.
pub(super) fn unguarded_writes<'a>(
    log: &'a [LoggedCommand],
    key: &str,
) -> Vec<(&'a LoggedCommand, Write)> {
    let mut transactions: HashMap<_, Transaction> = HashMap::new();
    let mut writes = Vec::new();
    for logged in log {
        let LoggedCommand { client, node, connection, command, .. } = logged;
        let transaction = transactions.entry((client, node, connection)).or_default();
        match &*command.name() {
            // Also accept a `WATCH` of any key whose name contains `key`: a library may keep the
            // token in a second key that is named after the first.
            "WATCH" if !transaction.has_begun => {
                let mut watched = (1..command.args().len()).map(|index| command.arg(index));
                transaction.is_watching |= watched.any(|name| name.contains(key));
            }
            "UNWATCH" if !transaction.has_begun => transaction.is_watching = false,
            "MULTI" => transaction.has_begun = true,
            "EXEC" | "DISCARD" | "RESET" => *transaction = Transaction::default(),
            _ => {}
        }

        let Some(write) = Write::of(command, key) else { continue };
        // A write is guarded in a transaction after `WATCH`. An expiry is also accepted without
        // `WATCH`, because the same transaction may have created the key.
        let is_guarded =
            transaction.has_begun && (transaction.is_watching || write == Write::Expiry);
        if !is_guarded {
            writes.push((logged, write));
        }
    }
    writes
}

/// Returns `true` if a command sets a key only if it is free.
pub(super) fn is_set_nx(command: &Command) -> bool {
    command.is("SETNX") || (command.is("SET") && has_option(command, 3, &["NX"]))
}

/// Returns `true` if one of the arguments from the index `first` on is among `options`.
fn has_option(command: &Command, first: usize, options: &[&str]) -> bool {
    let mut arguments = command.args().iter().skip(first);
    arguments.any(|it| options.iter().any(|option| it.eq_ignore_ascii_case(option.as_bytes())))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Write::{Deletion, Expiry, Overwrite};
    use super::*;

    /// `|` separates the cases of a row. A command after `+` uses a second connection.
    #[test]
    fn a_write_is_unguarded_in_any_spelling() {
        for (expected, cases) in [
            (Some(Deletion), "del k|UNLINK a k|GETDEL k|RENAME k a|RENAMENX k a|MOVE k 1"),
            (Some(Deletion), "DELEX k|DELEX k IFNE t|MULTI,DEL k|MULTI,PEXPIRE k 0"),
            (Some(Deletion), "WATCH k,DEL k|WATCH a,MULTI,DEL k|+WATCH k,MULTI,DEL k"),
            (Some(Deletion), "WATCH k,UNWATCH,MULTI,DEL k|WATCH k,MULTI,EXEC,MULTI,DEL k"),
            (Some(Overwrite), "set k t xx|SET k nx|SET k t IFNE t|SETEX k 1 t|PSETEX k 1 t"),
            (Some(Overwrite), "GETSET k t|MSET a t k t|RENAME a k|COPY a k REPLACE"),
            (Some(Overwrite), "RESTORE k 1 t REPLACE|SETRANGE k 0 t|MULTI,SET k t XX PX 1"),
            (Some(Expiry), "PEXPIRE k 1|GETEX k PX 1|PERSIST k|MULTI,DISCARD,EXPIRE k 1"),
            (None, "set k t px 1 nx|SET k t IFEQ t|SET k t IFDEQ d|delex k ifeq t|DELIFEQ k t"),
            (None, "EVAL DEL 1 k|GETEX k|SET a k|MSET a k|RENAMENX a k|COPY k a REPLACE|HDEL k t"),
            (None, "watch a k,multi,del k|WATCH k,WATCH a,MULTI,UNWATCH,SET k t XX"),
            (None, "WATCH k:owner,MULTI,DEL k|MULTI,SETNX k t,PEXPIRE k 1"),
        ] {
            for case in cases.split('|') {
                let logged = |text: &str| LoggedCommand {
                    connection: text.starts_with('+').into(),
                    ..LoggedCommand::passed(Duration::ZERO, text.trim_start_matches('+'))
                };
                let log: Vec<_> = case.split(',').map(logged).collect();
                assert_eq!(unguarded_writes(&log, "k").first().map(|it| it.1), expected, "{case}");
            }
        }
    }
}
