//! All processes that a command starts. Each of them inherits an end of a pipe, as with `flock`
//! they inherit the open file, so the other end tells when the last one has ended.

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::FdFlags;
use tokio::net::unix::pipe::Receiver;

pub(crate) use members::Members;

/// Scripts number the files that they open from 3. They must not close ours by accident.
const ABOVE_SCRIPTS: i32 = 100;

/// A command and all that it starts, whatever session or process group they move to.
pub(crate) struct Family {
    ends: Receiver,
    pub(crate) members: Members,
}

impl Family {
    /// A family without members, and what makes a process one: the command has to inherit it, and
    /// nobody else may keep it.
    pub(crate) fn new() -> io::Result<(Self, OwnedFd)> {
        let (reader, writer) = rustix::pipe::pipe()?;
        rustix::io::fcntl_setfd(&reader, FdFlags::CLOEXEC)?;
        let inherited = rustix::io::fcntl_dupfd_cloexec(&writer, ABOVE_SCRIPTS)?;
        rustix::io::fcntl_setfd(&inherited, FdFlags::empty())?;
        let members = Members::of(&reader);
        Ok((Self { ends: Receiver::from_owned_fd(reader)?, members }, inherited))
    }

    /// Waits until all have ended that have kept their end of the pipe. The future may be dropped.
    pub(crate) async fn ended(&self) {
        let mut ignored = [0; 64];
        while self.ends.readable().await.is_ok() {
            match self.ends.try_read(&mut ignored) {
                Ok(0) => return,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return,
                // Somebody has written to a file that it does not know.
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// Linux shows who has the pipe.
#[cfg(target_os = "linux")]
mod members {
    use std::fs;
    use std::os::fd::{AsRawFd, OwnedFd};
    use std::path::PathBuf;

    use rustix::process::{Pid, Signal, getpid};

    /// The members of a family that were found last.
    pub(crate) struct Members {
        /// What links to the pipe look like.
        pipe: Option<PathBuf>,
        found: Vec<Process>,
    }

    struct Process {
        pid: Pid,
        /// With the pid, it names a process for good.
        started: u64,
        parent: Option<Pid>,
        group: Option<Pid>,
        name: String,
    }

    impl Members {
        pub(super) fn of(reader: &OwnedFd) -> Self {
            let link = format!("/proc/self/fd/{}", reader.as_raw_fd());
            Self { pipe: fs::read_link(link).ok(), found: Vec::new() }
        }

        /// Looks for members: those who have the pipe or are in `group`, and their children.
        /// Children that have closed the pipe, as those of Python do, are only found while their
        /// parent is there, so they are remembered.
        pub(crate) fn look(&mut self, group: Option<Pid>) {
            let mut others = running();
            let is_member = |process: &Process| {
                (group.is_some() && process.group == group)
                    || self.found.iter().any(|it| it.is(process))
                    || self.have_pipe(process.pid)
            };
            let mut found: Vec<_> = others.extract_if(.., |it| is_member(it)).collect();
            let mut next = 0;
            while let Some(parent) = found.get(next).map(|process| process.pid) {
                found.extend(others.extract_if(.., |process| process.parent == Some(parent)));
                next += 1;
            }
            self.found = found;
        }

        fn have_pipe(&self, pid: Pid) -> bool {
            // The files of other users cannot be read.
            let files = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero()));
            let mut files = files.into_iter().flatten().flatten();
            files.any(|file| self.pipe.is_some() && fs::read_link(file.path()).ok() == self.pipe)
        }

        pub(crate) fn is_empty(&self) -> bool {
            self.found.is_empty()
        }

        /// Sends a signal to all, except to those in the group that has had it.
        pub(crate) fn signal(&self, signal: Signal, had_it: Option<Pid>) {
            for process in self.found.iter().filter(|it| had_it.is_none() || it.group != had_it) {
                // An error means that it has ended, or belongs to another user.
                let _gone = rustix::process::kill_process(process.pid, signal);
            }
        }

        /// For messages.
        pub(crate) fn names(&self) -> String {
            const SHOWN: usize = 3;
            let shown = self.found.iter().take(SHOWN);
            let mut names: Vec<String> =
                shown.map(|it| format!("{} ({})", it.name, it.pid.as_raw_nonzero())).collect();
            if self.found.len() > SHOWN {
                names.push(format!("{} more", self.found.len() - SHOWN));
            }
            names.join(", ")
        }
    }

    impl Process {
        fn is(&self, other: &Self) -> bool {
            (self.pid, self.started) == (other.pid, other.started)
        }

        /// Reads /proc/PID/stat. None for a zombie: it has ended, and maybe nobody will ever ask
        /// how.
        fn parse(stat: &str) -> Option<Self> {
            // The name may have any characters, parentheses too.
            let (before, after) = stat.rsplit_once(") ")?;
            let (pid, name) = before.split_once(" (")?;
            let fields: Vec<&str> = after.split_ascii_whitespace().collect();
            let pid_at = |index: usize| Some(Pid::from_raw(fields.get(index)?.parse().ok()?));
            if matches!(*fields.first()?, "Z" | "X") {
                return None;
            }
            Some(Self {
                pid: Pid::from_raw(pid.parse().ok()?)?,
                started: fields.get(19)?.parse().ok()?,
                parent: pid_at(1)?,
                group: pid_at(2)?,
                name: name.escape_debug().to_string(),
            })
        }
    }

    /// All processes but this one.
    fn running() -> Vec<Process> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        // A name need not be UTF-8.
        let stats = numbers.filter_map(|number| fs::read(format!("/proc/{number}/stat")).ok());
        let all = stats.filter_map(|stat| Process::parse(&String::from_utf8_lossy(&stat)));
        all.filter(|process| process.pid != getpid()).collect()
    }
}

/// Other systems have no safe way to find them.
#[cfg(not(target_os = "linux"))]
mod members {
    use std::os::fd::OwnedFd;

    use rustix::process::{Pid, Signal, test_kill_process_group};

    /// The process group of the command, if it has its own.
    pub(crate) struct Members(Option<Pid>);

    impl Members {
        pub(super) fn of(_: &OwnedFd) -> Self {
            Self(None)
        }

        pub(crate) fn look(&mut self, group: Option<Pid>) {
            self.0 = group.filter(|group| test_kill_process_group(*group).is_ok());
        }

        pub(crate) fn is_empty(&self) -> bool {
            self.0.is_none()
        }

        pub(crate) fn signal(&self, signal: Signal, had_it: Option<Pid>) {
            if let Some(group) = self.0.filter(|group| Some(*group) != had_it) {
                let _gone = rustix::process::kill_process_group(group, signal);
            }
        }

        pub(crate) fn names(&self) -> String {
            "in the process group of the command".to_owned()
        }
    }
}
