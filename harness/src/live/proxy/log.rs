//! The commands that each node received, in order and with times.
//!
//! The proxies append an entry for each command that they receive, and complete it as they forward
//! the command and its reply. After a run, the checks read this log to see what the clients did.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use redlatch_core::internal::names::ALONE;
use redlatch_core::internal::wire::batch;

use super::rule::{Command, Fault};

/// The log's maximum size in bytes: a few hundred thousand lock commands.
const MAX_BYTES: usize = 128 << 20;

/// The approximate size of an entry in bytes, not counting the arguments of its command.
const ENTRY_BYTES: usize = 256;

/// The commands that the nodes of a network received.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The commands, in the order in which the proxies received them.
    pub commands: Vec<LoggedCommand>,
    /// The number of commands that did not fit into the log. Unless it is 0, the log is incomplete.
    pub missed: u64,
}

impl Log {
    /// Splits Redlatch's batches, which carry several locks, into one command for each lock.
    ///
    /// Omits the commands of a batch that the node has not run. The client sends each of these
    /// again separately.
    pub(in crate::live) fn without_batches(self) -> Self {
        let mut commands = Vec::new();
        for logged in self.commands {
            match logged.split_batch() {
                Some(members) => commands.extend(members),
                None => commands.push(logged),
            }
        }
        Self { commands, ..self }
    }
}

impl LoggedCommand {
    /// Returns the commands of a batch, or `None` if this is not a batch.
    ///
    /// A batch is one script call that carries the commands of several locks. Its reply has one
    /// element for each command. The code `ALONE` there means that the node has skipped that
    /// command, and that the client has to send it separately.
    fn split_batch(&self) -> Option<Vec<Self>> {
        let args: Vec<&[u8]> = self.command.args().iter().map(Vec::as_slice).collect();

        let mut commands = Vec::new();
        for (index, member) in batch::split(&args)?.enumerate() {
            let unbatched_args = member.alone().map(Vec::from).collect();
            let command = Command::new(self.connection, unbatched_args);
            let reply = match &self.reply {
                Some(Reply::Array(replies)) => replies.get(index).cloned(),
                // An error, or the lack of a reply, applies to all commands of the batch.
                other => other.clone(),
            };

            let was_skipped = reply == Some(Reply::Integer(ALONE));
            if !was_skipped {
                commands.push(Self { command, reply, ..*self });
            }
        }
        Some(commands)
    }
}

/// A command that a client sent to a node, and its outcome.
///
/// Times are counted from the start of the run, or of a standalone link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoggedCommand {
    /// The index of the node.
    pub node: usize,
    /// The index of the client.
    pub client: usize,
    /// The number of the connection on this link, counted from 1.
    pub connection: usize,
    /// When the proxy received the command.
    pub seen: Duration,
    /// When the proxy forwarded the command, or `None` if it has not. The node ran the command
    /// between this time and `replied_at`.
    pub at: Option<Duration>,
    /// When the proxy received the node's reply, or `None` if it has not.
    pub replied_at: Option<Duration>,
    /// When the proxy forwarded the reply to the client, or `None` if it has not.
    pub delivered: Option<Duration>,
    /// The command.
    pub command: Command,
    /// The node's reply. `None` if it has not arrived.
    pub reply: Option<Reply>,
    /// The fault that affected the command, if any.
    pub fate: Fate,
}

/// The fault that affected a command. Delays and cuts of a whole link show only in its times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fate {
    /// No rule fired on the command.
    Passed,
    /// A rule injected this fault.
    Hit(Fault),
    /// The command is a copy of the previous one, made by [`Fault::Duplicate`].
    Copied,
    /// The command was dropped, because an earlier command on its connection was dropped.
    Lost,
}

/// A Redis reply, reduced to what the judge needs.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// `OK`, `QUEUED` and the like.
    Status(String),
    /// No value.
    Nil,
    /// A number.
    Integer(i64),
    /// A string, truncated to 256 bytes.
    Text(Vec<u8>),
    /// An error reply.
    Error(String),
    /// An array of replies.
    Array(Vec<Reply>),
    /// A reply of another type, or an array that is too long or too deeply nested.
    Other,
}

/// Omits the content of strings, which may be lock tokens.
impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => f.write_str(status),
            Self::Nil => f.write_str("nil"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Text(text) => write!(f, "{} bytes", text.len()),
            Self::Error(error) => write!(f, "error {:?}", error.split(' ').next().unwrap_or("")),
            Self::Array(replies) => f.debug_list().entries(replies).finish(),
            Self::Other => f.write_str("another kind of answer"),
        }
    }
}

/// A shared handle through which the proxies of one network write their log.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    /// The moment from which all times in the log are counted.
    origin: Instant,
    record: Arc<Mutex<Record>>,
}

/// The log, and the bookkeeping that limits its size.
#[derive(Debug)]
struct Record {
    log: Log,
    /// The estimated size of `log`.
    bytes: usize,
    max_bytes: usize,
    /// How many entries `Recorder::clear` has removed so far. This is also the `Entry::number` of
    /// the first entry that is still in `log`.
    cleared: usize,
}

/// A handle by which the proxy completes the entry of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The command's position among all commands that were ever logged. `None` if the log was full.
    ///
    /// The numbering continues when the log is cleared, so that a late reply to a cleared command
    /// cannot be recorded in the entry of a newer one.
    number: Option<usize>,
}

impl Recorder {
    pub(crate) fn new(origin: Instant) -> Self {
        Self::bounded(origin, MAX_BYTES)
    }

    fn bounded(origin: Instant, max_bytes: usize) -> Self {
        let record = Record { log: Log::default(), bytes: 0, max_bytes, cleared: 0 };
        Self { origin, record: Arc::new(Mutex::new(record)) }
    }

    pub(crate) fn log(&self) -> Log {
        self.record().log.clone()
    }

    /// Returns the commands from one client to one node. `missed` covers all links, because the log
    /// does not know whose commands it has missed.
    pub(super) fn of_link(&self, client: usize, node: usize) -> Log {
        let record = self.record();
        let is_of_link = |logged: &&LoggedCommand| logged.client == client && logged.node == node;
        let commands = record.log.commands.iter().filter(is_of_link).cloned().collect();
        Log { commands, missed: record.log.missed }
    }

    pub(crate) fn clear(&self) {
        let mut record = self.record();
        record.cleared += record.log.commands.len();
        record.log = Log::default();
        record.bytes = 0;
    }

    /// Adds a command that has just arrived. If the log is full, only counts it as missed.
    pub(super) fn append(&self, client: usize, node: usize, command: Command, fate: Fate) -> Entry {
        let seen = self.origin.elapsed();
        let mut record = self.record();

        let bytes = command.args().iter().map(Vec::len).sum::<usize>() + ENTRY_BYTES;
        if record.bytes + bytes > record.max_bytes {
            record.log.missed += 1;
            return Entry { number: None };
        }
        record.bytes += bytes;

        let connection = command.connection();
        record.log.commands.push(LoggedCommand {
            node,
            client,
            connection,
            seen,
            at: None,
            replied_at: None,
            delivered: None,
            command,
            reply: None,
            fate,
        });
        Entry { number: Some(record.cleared + record.log.commands.len() - 1) }
    }

    pub(super) fn mark_forwarded(&self, entry: Entry) {
        self.update_entry(entry, |logged, now| logged.at = Some(now));
    }

    pub(super) fn mark_replied(&self, entry: Entry, reply: Reply) {
        self.update_entry(entry, |logged, now| {
            logged.replied_at = Some(now);
            logged.reply = Some(reply);
        });
    }

    pub(super) fn mark_delivered(&self, entry: Entry) {
        self.update_entry(entry, |logged, now| logged.delivered = Some(now));
    }

    /// Calls `change` with the entry and the current time, unless the entry is not in the log.
    fn update_entry(&self, entry: Entry, change: impl FnOnce(&mut LoggedCommand, Duration)) {
        let now = self.origin.elapsed();
        let mut record = self.record();

        let Some(number) = entry.number else { return };
        // If `number` is less than `cleared`, the entry has been cleared.
        let Some(index) = number.checked_sub(record.cleared) else { return };
        if let Some(logged) = record.log.commands.get_mut(index) {
            change(logged, now);
        }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use redlatch_core::internal::wire::BATCH;

    use super::*;

    impl LoggedCommand {
        /// Returns a command to which node 0 replied immediately.
        pub(in crate::live) fn passed(at: Duration, text: &str) -> Self {
            let recorder = Recorder::new(Instant::now());
            let command = Command::new(1, text.split(' ').map(Vec::from).collect());
            recorder.append(0, 0, command, Fate::Passed);
            let logged = recorder.log().commands.remove(0);
            Self { seen: at, at: Some(at), replied_at: Some(at), delivered: Some(at), ..logged }
        }
    }

    fn command(name: &str) -> Command {
        Command::new(1, vec![name.into(), vec![0; 100]])
    }

    #[test]
    fn a_full_log_says_so_and_a_cleared_one_begins_anew() {
        let recorder = Recorder::bounded(Instant::now(), 2 * (ENTRY_BYTES + 110));
        let first = recorder.append(0, 0, command("SET"), Fate::Passed);
        recorder.append(1, 0, command("GET"), Fate::Passed);
        let third = recorder.append(0, 1, command("DEL"), Fate::Passed);
        recorder.mark_replied(third, Reply::Nil);
        recorder.mark_replied(first, Reply::Integer(1));
        let log = recorder.log();
        assert_eq!((log.commands.len(), log.missed), (2, 1));
        assert_eq!(log.commands[0].reply, Some(Reply::Integer(1)));
        assert_eq!(recorder.of_link(1, 0).commands, log.commands[1..]);
        assert_eq!(recorder.of_link(0, 1).missed, 1, "any of them may be missing");

        recorder.clear();
        let again = recorder.append(0, 0, command("PING"), Fate::Passed);
        recorder.mark_replied(first, Reply::Nil);
        assert_eq!(recorder.log().commands[0].reply, None, "of one that was cleared away");
        recorder.mark_forwarded(again);
        assert!(recorder.log().commands[0].at.is_some() && recorder.log().missed == 0);
    }

    #[test]
    fn each_command_of_a_batch_has_its_own_key_and_answer() {
        let recorder = Recorder::new(Instant::now());
        let batch = format!("EVALSHA {} 4 a b queue c ere ta 500 tb tc 500", BATCH.sha1);
        let batch = Command::new(1, batch.split(' ').map(Vec::from).collect());
        let entry = recorder.append(0, 0, batch, Fate::Passed);
        recorder.mark_replied(entry, Reply::Array([1, ALONE, 0].map(Reply::Integer).into()));
        let commands = recorder.log().without_batches().commands;
        let seen: Vec<_> = commands
            .iter()
            .map(|it| (it.command.arg(3), it.command.arg(4), it.reply.clone()))
            .collect();
        let expected = [("a", "ta", 1), ("c", "tc", 0)];
        assert_eq!(
            seen,
            expected.map(|(key, token, reply)| (
                key.into(),
                token.into(),
                Some(Reply::Integer(reply))
            ))
        );
    }

    #[test]
    fn no_token_is_shown() {
        let recorder = Recorder::new(Instant::now());
        let auth = Command::new(1, vec![b"AUTH".into(), b"s3cret".into()]);
        let entry = recorder.append(0, 0, auth, Fate::Passed);
        let text = || Reply::Text(b"s3cret".into());
        recorder.mark_replied(entry, Reply::Array(vec![text(), Reply::Error("NO s3cret".into())]));
        let shown = format!("{recorder:?} {:?}", recorder.log());
        assert!(shown.contains("AUTH") && !shown.contains("s3cret"), "{shown}");
    }
}
