//! Reads processes from Linux's `/proc`, so that the supervisor can find all descendants of its
//! command. On other systems, no processes are found.

use std::fs;

use rustix::process::{Pid, Signal, getpid};

use crate::signals::mask_contains;

/// Positions in `/proc/PID/stat`, counted from the first field after the name.
mod field {
    pub(super) const STATE: usize = 0;
    pub(super) const PARENT: usize = 1;
    pub(super) const GROUP: usize = 2;
    pub(super) const SESSION: usize = 3;
    pub(super) const THREADS: usize = 17;
    pub(super) const START_TIME: usize = 19;
    pub(super) const IGNORED_SIGNALS: usize = 30;
}

/// A snapshot of one process.
pub(super) struct Process {
    pub(super) pid: Pid,
    /// The start time, in clock ticks since boot. With the pid, it identifies a process uniquely.
    pub(super) start_time: u64,
    /// The parent's pid. Like `group` and `session`, it is `None` if outside our pid namespace.
    pub(super) parent: Option<Pid>,
    pub(super) group: Option<Pid>,
    pub(super) session: Option<Pid>,
    pub(super) name: String,
    /// Whether the process ignores SIGINT, as the background jobs of a script do.
    pub(super) ignores_interrupt: bool,
    /// Whether the process has exited. It stays in `/proc` as a zombie until its parent reaps it,
    /// which may never happen.
    pub(super) has_ended: bool,
}

impl Process {
    /// Returns this process, or `None` if `/proc` is missing or belongs to another pid namespace.
    pub(super) fn current() -> Option<Self> {
        Self::read_entry("self").filter(|process| process.pid == getpid())
    }

    pub(super) fn read(pid: Pid) -> Option<Self> {
        Self::read_entry(&pid.to_string())
    }

    /// Returns all descendants, skipping each process that matches `is_excluded` and its subtree.
    pub(super) fn descendants(&self, is_excluded: impl Fn(&Self) -> bool) -> Vec<Self> {
        let mut candidates: Vec<_> = Self::all().filter(|process| !is_excluded(process)).collect();

        // Search breadth first, so that parents come before their children.
        let mut found: Vec<_> =
            candidates.extract_if(.., |process| process.parent == Some(self.pid)).collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|process| process.pid) {
            found.extend(candidates.extract_if(.., |process| process.parent == Some(parent)));
            next += 1;
        }
        found
    }

    pub(super) fn is_same_process(&self, other: &Self) -> bool {
        self.pid == other.pid && self.start_time == other.start_time
    }

    /// Returns `true` if the process's `environ` or `cmdline` has this entry, and we may read it.
    pub(super) fn lists(&self, file: &str, entry: &str) -> bool {
        let entries = fs::read(format!("/proc/{}/{file}", self.pid)).unwrap_or_default();
        entries.split(|byte| *byte == 0).any(|it| it == entry.as_bytes())
    }

    /// Lists all processes, skipping entries that cannot be read or whose name is not a pid.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            let number = entry.file_name().to_str()?.parse().ok()?;
            Self::read(Pid::from_raw(number)?)
        })
    }

    fn read_entry(entry: &str) -> Option<Self> {
        let stat = fs::read(format!("/proc/{entry}/stat")).ok()?;
        Self::parse(&String::from_utf8_lossy(&stat))
    }

    /// Parses the content of `/proc/PID/stat`, such as `42 (sleep) S 1 42 42 …`.
    fn parse(stat: &str) -> Option<Self> {
        // Split at the last `) `, because the name may contain any character, including
        // parentheses.
        let (pid_and_name, after_name) = stat.rsplit_once(") ")?;
        let (pid, name) = pid_and_name.split_once(" (")?;
        let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();

        let number_at = |index: usize| fields.get(index)?.parse::<i32>().ok();
        let ignored_signals = fields.get(field::IGNORED_SIGNALS)?.parse().ok()?;

        // A process whose main thread has exited shows as a zombie, even if other threads still
        // run. So also check the number of threads.
        let is_zombie = matches!(*fields.get(field::STATE)?, "Z" | "X");
        let has_other_threads = !matches!(*fields.get(field::THREADS)?, "0" | "1");

        Some(Self {
            pid: Pid::from_raw(pid.parse().ok()?)?,
            start_time: fields.get(field::START_TIME)?.parse().ok()?,
            parent: pid_if_positive(number_at(field::PARENT)?),
            group: pid_if_positive(number_at(field::GROUP)?),
            session: pid_if_positive(number_at(field::SESSION)?),
            name: name.escape_debug().to_string(),
            ignores_interrupt: mask_contains(ignored_signals, Signal::INT),
            has_ended: is_zombie && !has_other_threads,
        })
    }
}

/// Converts a field to a pid. Linux writes 0 for a pid outside our namespace, and -1 for the group
/// and the session of a process that is being reaped.
///
/// `Pid::from_raw` panics on a negative number in a debug build (`pid.rs` of rustix 1.1).
fn pid_if_positive(number: i32) -> Option<Pid> {
    if number > 0 { Pid::from_raw(number) } else { None }
}
