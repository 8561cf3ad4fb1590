//! Skews the wall clocks of servers with libfaketime.
//!
//! Redis uses the wall clock for `TIME` and key expiry, and the monotonic clock for its event loop.
//! Only the wall clock is faked. libfaketime computes `start + (true − start) · speed + offset`,
//! where `start` is when the process loaded it, and reads speed and offset from a file for each
//! call. Only the server knows `start`, so the harness measures it with `WallClock::find_start`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::ask;
use crate::live::PATIENCE;

/// The file in a node's folder from which libfaketime reads the offset and the speed.
pub(super) const FILE: &str = "clock";

const MILLION: u64 = 1_000_000;
/// The rate of a clock that gains 1 µs a second. It must not stop, because libfaketime divides the
/// server's timeouts by the speed.
const FROZEN_PPM: i32 = -999_999;

/// A wall clock that is `ahead_us` ahead at `since`, and runs `rate_ppm` faster than true time.
#[derive(Clone, Copy, Debug)]
pub(super) struct WallClock {
    since: SystemTime,
    ahead_us: i64,
    rate_ppm: i32,
}

impl WallClock {
    /// Creates a clock that shows true time. `since` is arbitrary, because it only matters for a
    /// clock that drifts.
    pub(super) fn accurate() -> Self {
        Self { since: SystemTime::UNIX_EPOCH, ahead_us: 0, rate_ppm: 0 }
    }

    /// Creates a clock that is `ahead_ms` ahead now, and drifts from there.
    pub(super) fn skewed(ahead_ms: i64, rate_ppm: i32) -> Self {
        Self { since: SystemTime::now(), ahead_us: ahead_ms.saturating_mul(1_000), rate_ppm }
    }

    /// Returns what the clock shows when the true time is `now`.
    pub(super) fn time_at(&self, now: SystemTime) -> SystemTime {
        shift(now, self.ahead_us_at(now))
    }

    /// Returns the clock's offset from true time at `now`: its initial offset plus its drift.
    fn ahead_us_at(&self, now: SystemTime) -> i64 {
        self.ahead_us.saturating_add(drift_us(self.since, now, self.rate_ppm))
    }

    /// Writes libfaketime's clock file for a process that began at `start`.
    ///
    /// For a clock with an offset of 1.5 s and double speed, the file contains
    /// `+1.500000 x2.000000`.
    pub(super) fn write(&self, folder: &Path, start: SystemTime) -> io::Result<()> {
        let now = SystemTime::now();
        // Subtract the drift since `start` from the offset. libfaketime applies the new speed as if
        // it had been in effect since `start`. For example, to double the speed of an accurate
        // clock 10 s after `start`, the offset has to be -10 s.
        let offset_us = self.ahead_us_at(now).saturating_sub(drift_us(start, now, self.rate_ppm));
        write_file(folder, offset_us, self.rate_ppm)
    }

    /// Writes the clock file for a process that has yet to start. It has the offset but not the
    /// rate, because the offset for any other speed depends on `start`.
    pub(super) fn write_for_launch(&self, folder: &Path) -> io::Result<()> {
        write_file(folder, self.ahead_us_at(SystemTime::now()), 0)
    }

    /// Returns `start` for the server at `url`, which has just started, and gives it this clock.
    ///
    /// A frozen clock shows `start + offset`, however long the reply to `TIME` takes. Writes are
    /// paused meanwhile, because a key that got its expiry from that clock would expire early.
    pub(super) fn find_start(&self, folder: &Path, url: &str) -> io::Result<SystemTime> {
        let pause_ms = (2 * PATIENCE).as_millis().to_string();
        let pause = ["CLIENT", "PAUSE", &pause_ms, "WRITE"];
        ask::<()>(url, &pause, PATIENCE).map_err(io::Error::other)?;

        let offset_us = self.ahead_us_at(SystemTime::now());
        write_file(folder, offset_us, FROZEN_PPM)?;
        let (seconds, micros): (u64, u64) =
            ask(url, &["TIME"], PATIENCE).map_err(io::Error::other)?;
        let shown = Duration::from_secs(seconds) + Duration::from_micros(micros);
        let start = shift(SystemTime::UNIX_EPOCH + shown, offset_us.saturating_neg());

        self.write(folder, start)?;
        ask::<()>(url, &["CLIENT", "UNPAUSE"], PATIENCE).map_err(io::Error::other)?;
        Ok(start)
    }
}

fn write_file(folder: &Path, offset_us: i64, rate_ppm: i32) -> io::Result<()> {
    let sign = if offset_us < 0 { '-' } else { '+' };
    let seconds = format_millionths(offset_us.unsigned_abs());
    let speed = format_millionths(MILLION.saturating_add_signed(i64::from(rate_ppm)));
    let text = format!("{sign}{seconds} x{speed}\n");

    // Replace the file atomically, so that libfaketime never reads a partial one.
    let new = folder.join("clock.new");
    fs::write(&new, text)?;
    fs::rename(new, folder.join(FILE))
}

fn shift(time: SystemTime, by_us: i64) -> SystemTime {
    let distance = Duration::from_micros(by_us.unsigned_abs());
    let shifted = if by_us < 0 { time.checked_sub(distance) } else { time.checked_add(distance) };
    shifted.unwrap_or(time)
}

/// Formats 1,500,000 as `1.500000`.
fn format_millionths(millionths: u64) -> String {
    format!("{}.{:06}", millionths / MILLION, millionths % MILLION)
}

/// Returns how much a clock that runs `rate_ppm` faster gains between `since` and `now`.
fn drift_us(since: SystemTime, now: SystemTime, rate_ppm: i32) -> i64 {
    if rate_ppm == 0 {
        return 0;
    }
    let elapsed = now.duration_since(since).unwrap_or_default().as_micros();
    let drift = i128::try_from(elapsed).unwrap_or(i128::MAX).saturating_mul(rate_ppm.into());
    i64::try_from(drift / i128::from(MILLION)).unwrap_or(i64::MAX)
}

/// Returns the environment variables that make a server's wall clock follow `file`. Returns `None`
/// if libfaketime is not installed.
pub fn clock_environment(file: &Path) -> Option<[(&'static str, String); 4]> {
    Some(environment(&preload()?, file))
}

/// Returns the environment variables that load libfaketime and make it read `file`.
pub(super) fn environment(preload: &str, file: &Path) -> [(&'static str, String); 4] {
    [
        ("LD_PRELOAD", preload.to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        // Disable the cache, so that a change to the file takes effect immediately.
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Returns the value for `LD_PRELOAD`, or `None` if libfaketime is not installed.
///
/// libc is listed right after libfaketime. Otherwise a server with the system's jemalloc hangs,
/// because jemalloc reads the time during startup, before libfaketime is initialized.
pub(in crate::live) fn preload() -> Option<String> {
    let mut folders = ["/usr/lib", "/usr/lib64", "/usr/local/lib"].map(PathBuf::from).to_vec();
    // Debian has a folder for each architecture, such as `/usr/lib/x86_64-linux-gnu`.
    if let Ok(entries) = fs::read_dir("/usr/lib") {
        folders.extend(entries.flatten().map(|entry| entry.path()));
    }

    for folder in folders {
        let faketime = folder.join("faketime/libfaketime.so.1");
        let libc = folder.join("libc.so.6");
        if faketime.exists() && libc.exists() {
            return Some(format!("{}:{}", faketime.display(), libc.display()));
        }
    }
    None
}

/// Unlinks libfaketime's shared memory, which would outlive a killed process. A running process
/// keeps its mapping.
pub(in crate::live) fn forget_shared_memory(pid: u32) {
    for name in [format!("faketime_shm_{pid}"), format!("sem.faketime_sem_{pid}")] {
        // Ignore errors: the files exist only if the process uses libfaketime.
        let _ = fs::remove_file(Path::new("/dev/shm").join(name));
    }
}
