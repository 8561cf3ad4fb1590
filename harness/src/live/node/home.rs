//! A server's home folder, with its configuration, its append-only file (AOF) and its clock file.
//!
//! Nodes that are processes or containers call `Home::prepare` before each start. That is where a
//! restart loses data: a power loss truncates the AOF, and a total loss selects an empty AOF
//! folder. Redis splits its AOF into several files there, and appends only to the newest.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redlatch_node::internal::resp;

use super::clock::WallClock;
use super::{Fsync, Keep};

/// The name of the configuration file in the server's folder.
pub(super) const CONFIGURATION: &str = "redis.conf";

/// How often Redis syncs with `appendfsync everysec`. Writes older than this are on disk.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The files of one server, across restarts.
#[derive(Debug)]
pub(super) struct Home {
    folder: PathBuf,
    /// The path under which the server sees `folder`. It differs inside a container.
    server_path: PathBuf,
    listen: SocketAddr,
    /// The settings that tests can change. They go at the end of the configuration file.
    settings: BTreeMap<String, String>,
    clock: WallClock,
    /// When the server loaded libfaketime, in true time. A clock's drift is counted from then.
    started: SystemTime,
    /// The number in the name of the AOF folder. Each start without data increments it.
    generation: u32,
    /// The length of the append-only file at the last start or change of the fsync policy.
    ///
    /// With `appendfsync no`, only these bytes survive a simulated power loss.
    baseline_bytes: u64,
    /// When the server last stopped, by the server's clock. `None` while it runs.
    stopped_at: Option<SystemTime>,
}

impl Home {
    pub(super) fn new(folder: &Path, server_path: &Path, listen: SocketAddr, fsync: Fsync) -> Self {
        let settings = fsync.settings().map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self {
            folder: folder.to_owned(),
            server_path: server_path.to_owned(),
            listen,
            settings: settings.into(),
            clock: WallClock::accurate(),
            started: SystemTime::now(),
            generation: 0,
            baseline_bytes: 0,
            stopped_at: None,
        }
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Saves a setting that was changed in a running server, for its next start.
    pub(super) fn remember(&mut self, name: &str, value: &str) {
        self.settings.insert(name.to_owned(), value.to_owned());
        // When the fsync policy changes, count the AOF so far as synced. The new policy puts only
        // later writes at risk.
        if name == "appendfsync" || name == "appendonly" {
            self.baseline_bytes = self.append_only_bytes();
        }
    }

    /// Records when the server stopped. A simulated power loss uses that time to decide which
    /// writes to drop.
    pub(super) fn record_stop(&mut self) {
        self.stopped_at = Some(self.clock.time_at(SystemTime::now()));
    }

    /// Discards the data that `keep` does not cover, and writes the files for the next start.
    pub(super) fn prepare(&mut self, keep: Keep) -> io::Result<()> {
        match keep {
            Keep::All => {}
            Keep::Synced => self.lose_power()?,
            // Make the configuration name a new AOF folder, so that Redis finds no data.
            Keep::Nothing => self.generation += 1,
        }
        self.baseline_bytes = self.append_only_bytes();
        self.stopped_at = None;

        fs::write(self.folder.join(CONFIGURATION), self.configuration())?;
        self.clock.write_for_launch(&self.folder)
    }

    /// Calibrates the clock of the server at `url`. Call it after each start with libfaketime.
    pub(super) fn calibrate_clock(&mut self, url: &str) -> io::Result<()> {
        self.started = self.clock.find_start(&self.folder, url)?;
        Ok(())
    }

    /// Skews the clock. A running server sees the change immediately, because libfaketime rereads
    /// the file.
    pub(super) fn set_clock(&mut self, ahead_ms: i64, rate_ppm: i32) -> io::Result<()> {
        self.clock = WallClock::skewed(ahead_ms, rate_ppm);
        self.clock.write(&self.folder, self.started)
    }

    /// Returns the text of `redis.conf`.
    fn configuration(&self) -> String {
        let mut lines = vec![
            format!("bind {}", self.listen.ip()),
            format!("port {}", self.listen.port()),
            // Protected mode is unnecessary, because only this machine can reach the address.
            "protected-mode no".to_owned(),
            format!("dir \"{}\"", self.server_path.display()),
            format!("appenddirname aof-{}", self.generation),
            // Add timestamps to the AOF, and never rewrite it automatically: `lose_power` needs to
            // know when each command was written, and needs a file that only grows.
            "aof-timestamp-enabled yes".to_owned(),
            "auto-aof-rewrite-percentage 0".to_owned(),
            // Disable snapshots, so that data survives only in the AOF.
            "save \"\"".to_owned(),
            "enable-debug-command yes".to_owned(),
        ];
        lines.extend(self.settings.iter().map(|(name, value)| format!("{name} {value}")));
        lines.join("\n") + "\n"
    }

    fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    /// Returns the file that Redis appends to, or `None` if it has never had an AOF in this folder.
    fn append_only_file(&self) -> Option<PathBuf> {
        let folder = self.folder.join(format!("aof-{}", self.generation));
        let files = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path());

        let numbered = files.filter_map(|file| Some((sequence_number(&file)?, file)));
        numbered.max().map(|(_, file)| file)
    }

    fn append_only_bytes(&self) -> u64 {
        let file = self.append_only_file().and_then(|file| fs::metadata(file).ok());
        file.map_or(0, |file| file.len())
    }

    /// Simulates a power loss, by cutting the unsynced writes off the AOF. Killing the process
    /// alone does not lose them, because they are in the kernel's page cache.
    fn lose_power(&mut self) -> io::Result<()> {
        let Some(file) = self.append_only_file() else { return Ok(()) };

        let kept_bytes = match self.setting("appendfsync") {
            "always" => return Ok(()),
            "everysec" => {
                let first_lost_second = self.first_unsynced_second();
                synced_bytes(&fs::read(&file)?, first_lost_second)
            }
            // With `appendfsync no`, assume the worst: the kernel has flushed no write since the
            // server started or the policy changed.
            _ => self.baseline_bytes,
        };

        File::options().write(true).open(file)?.set_len(kept_bytes)
    }

    /// Returns the first second, in Unix time, whose writes may be unsynced under
    /// `appendfsync everysec`.
    ///
    /// The AOF's timestamps are whole seconds. A server that stopped at 102.4 s had synced at
    /// 101.4 s or later, so it loses the writes from second 101 on.
    fn first_unsynced_second(&self) -> u64 {
        let stopped_at = self.stopped_at.unwrap_or_else(|| self.clock.time_at(SystemTime::now()));
        let last_sync = stopped_at.checked_sub(SYNC_INTERVAL).unwrap_or(UNIX_EPOCH);
        last_sync.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
    }
}

impl Fsync {
    /// Returns the Redis settings for this policy.
    pub(super) const fn settings(self) -> [(&'static str, &'static str); 2] {
        let (append_only, policy) = match self {
            Self::Always => ("yes", "always"),
            Self::EverySecond => ("yes", "everysec"),
            Self::Never => ("yes", "no"),
            // Without an AOF the policy has no effect, so keep Redis's default, `everysec`.
            Self::Off => ("no", "everysec"),
        };
        [("appendonly", append_only), ("appendfsync", policy)]
    }
}

/// Returns the number in the name of an incremental AOF file, such as 3 for
/// `appendonly.aof.3.incr.aof`. Returns `None` for any other kind of file.
fn sequence_number(file: &Path) -> Option<u32> {
    let name = file.file_name()?.to_str()?;
    let stem = name.strip_suffix(".incr.aof")?;
    stem.rsplit('.').next()?.parse().ok()
}

/// Returns the length of the part of an AOF that was written before the Unix time `second`.
///
/// The file is a series of frames, each a command or a timestamp. An incomplete last frame does
/// not count.
fn synced_bytes(mut file: &[u8], second: u64) -> u64 {
    let mut bytes = 0;
    while let Ok(Some(frame)) = resp::frame(&mut file) {
        if parse_timestamp(frame).is_some_and(|written| written >= second) {
            break;
        }
        bytes += frame.len() as u64;
    }
    bytes
}

/// Parses a line such as `#TS:1700000000`, which precedes the commands of that second.
fn parse_timestamp(frame: &[u8]) -> Option<u64> {
    let line = str::from_utf8(frame).ok()?;
    line.strip_prefix("#TS:")?.trim_end().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::synced_bytes;

    #[test]
    fn power_takes_what_was_written_in_the_last_second() {
        let old =
            "#TS:100\r\n*1\r\n$3\r\nSET\r\n#TS:101\r\n*2\r\n$3\r\nDEL\r\n$9\r\n#TS:500\r\n\r\n";
        let new = "#TS:102\r\n*1\r\n$3\r\nSET\r\n";
        let file = [old, new].concat();
        for (second, kept) in [(0, 0), (100, 0), (102, old.len()), (103, file.len())] {
            assert_eq!(synced_bytes(file.as_bytes(), second), kept as u64, "{second}");
        }
        let torn = &file.as_bytes()[..file.len() - 1];
        assert_eq!(synced_bytes(torn, 103), (old.len() + "#TS:102\r\n".len()) as u64);
    }
}
