//! Processes as Linux shows them in `/proc`. On other systems, none are found.

use std::fs;

use rustix::process::{Pid, Signal, getpid};

use crate::signals::is_in;

pub(super) struct Process {
    pub(super) pid: Pid,
    /// The start time. Together with the pid, it identifies a process uniquely.
    pub(super) started: u64,
    /// These are `None` outside of our namespace of pids.
    pub(super) parent: Option<Pid>,
    pub(super) group: Option<Pid>,
    pub(super) session: Option<Pid>,
    pub(super) name: String,
    /// Whether the process ignores SIGINT, as the background jobs of a script do.
    pub(super) ignores_interrupt: bool,
    /// Whether the process is a zombie, which may never be reaped.
    pub(super) has_ended: bool,
}

impl Process {
    /// This process. `None` also if `/proc` belongs to another namespace, whose pids are not ours.
    pub(super) fn own() -> Option<Self> {
        Self::of("self").filter(|own| own.pid == getpid())
    }

    pub(super) fn read(pid: Pid) -> Option<Self> {
        Self::of(&pid.to_string())
    }

    /// All processes below this one, except for those that are `excluded` and what is below them.
    pub(super) fn descendants(&self, is_excluded: impl Fn(&Self) -> bool) -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|it| Pid::from_raw(it.file_name().to_str()?.parse().ok()?));
        let mut others: Vec<_> =
            pids.filter_map(Self::read).filter(|it| !is_excluded(it)).collect();
        let mut found: Vec<_> = others.extract_if(.., |it| it.parent == Some(self.pid)).collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|process| process.pid) {
            found.extend(others.extract_if(.., |process| process.parent == Some(parent)));
            next += 1;
        }
        found
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        (self.pid, self.started) == (other.pid, other.started)
    }

    fn of(entry: &str) -> Option<Self> {
        Self::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{entry}/stat")).ok()?))
    }

    fn parse(stat: &str) -> Option<Self> {
        // The name may have any characters, parentheses too.
        let (before, after) = stat.rsplit_once(") ")?;
        let (pid, name) = before.split_once(" (")?;
        let fields: Vec<&str> = after.split_ascii_whitespace().collect();
        // The group and the session of a process that is being reaped are -1.
        let pid_at =
            |index: usize| Some(Pid::from_raw(fields.get(index)?.parse::<i32>().ok()?.max(0)));
        Some(Self {
            pid: Pid::from_raw(pid.parse().ok()?)?,
            started: fields.get(19)?.parse().ok()?,
            parent: pid_at(1)?,
            group: pid_at(2)?,
            session: pid_at(3)?,
            name: name.escape_debug().to_string(),
            ignores_interrupt: is_in(fields.get(30)?.parse().ok()?, Signal::INT),
            // The state is the main thread's, so also check the number of threads.
            has_ended: matches!(*fields.first()?, "Z" | "X")
                && matches!(*fields.get(17)?, "0" | "1"),
        })
    }
}
