//! Options of a lock, as a list of numbers.

use core::num::NonZeroU32;
use core::time::Duration;

use redlatch_core::internal::recipes::once::Terms;
use redlatch_core::internal::settings::{self, Refusal, WAIT};
use redlatch_core::wire::Dialect;
use redlatch_core::{Config, Drift, Quorum, Renewal, Retry, Ttl};
use wasm_bindgen::prelude::*;

use super::problem::{Invalid, Problem};
use super::values::duration;
use crate::requests;

/// The index of each option in the list. All times are in ms. `NaN` stands for the default, which
/// is the same as the native driver's.
#[wasm_bindgen]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The ttl of the lock's keys.
    Ttl,
    /// How much of the ttl is reserved for clock drift, in parts per million.
    DriftPpm,
    /// How long a node may be silent.
    NodeTimeout,
    /// A lock is granted only if its remaining validity exceeds this.
    MinValidity,
    /// How long to keep retrying. With 0, the call does not wait for a holder. It may still retry a
    /// few times, for example after a split vote.
    Wait,
    /// The maximum number of attempts. A few retries after a split vote do not count, unless the
    /// delays are set too and the wait is not 0.
    MaxAttempts,
    /// The shortest delay before the next attempt.
    MinDelay,
    /// The longest delay before the next attempt.
    MaxDelay,
    /// The maximum hold time of an automatically renewed lock. If unset, the lock is renewed only
    /// for `IsForWork`.
    MaxHold,
    /// 1 if the lock is renewed for as long as its work runs, unless `MaxHold` is set.
    IsForWork,
    /// Set only if a node is reached over HTTP, or over a Worker's socket. Despite the name, the
    /// value is a count: how many requests the call needs for purposes other than this lock.
    IsHttp,
    /// 1 for the plain dialect.
    IsPlain,
    /// The longest ttl that any client uses, for the restart guard.
    RestartGuard,
    /// How long nodes remember a fence.
    FenceRetention,
    /// How many bytes of each name are the client's prefix.
    KeyPrefix,
    /// 1 if the lock is shared (a read lock).
    IsShared,
    /// The job's `keep`, if this is the lock of a job. The next four are its other `Terms`, and
    /// how long its call has been queued.
    Keep,
    JobWait,
    NeedsLife,
    ExtraRequests,
    Waited,
    /// 1 for a single attempt that is not retried after a split vote.
    IsOnlyAttempt,
    /// 1 if the platform limits the number of HTTP requests per invocation, as Workers do.
    IsMetered,
}

/// The options of a lock.
pub(super) struct Settings<'a>(pub(super) &'a [f64]);

impl Settings<'_> {
    /// Returns the lock's configuration and its command budget.
    pub(super) fn config(&self, quorum: Quorum) -> Result<(Config, u32), Invalid> {
        let (retry, max_commands) = self.retry(quorum.nodes().len() as u32);
        let retry =
            self.value(Setting::IsOnlyAttempt).map_or(retry, |_| retry.with_free_attempts(0));
        let ttl = Ttl::new(self.duration(Setting::Ttl).unwrap_or_default())?;
        let mut config = Config::new(quorum, ttl)?.with_retry(retry);
        if let Some(ppm) = self.value(Setting::DriftPpm) {
            config = config.with_drift(Drift::from_ppm(ppm as u32).ok_or(Problem::Drift)?)?;
        }
        if let Some(min_validity) = self.duration(Setting::MinValidity) {
            config = config.with_min_validity(min_validity)?;
        }
        let of_http =
            self.value(Setting::IsHttp).map(|_| requests::node_timeout(ttl.as_duration()));
        if let Some(node_timeout) = self.duration(Setting::NodeTimeout).or(of_http) {
            config = config.with_node_timeout(node_timeout)?;
        }
        if let Some(max_hold) = self.duration(Setting::MaxHold) {
            config = config.with_renewal(Renewal::up_to(max_hold));
        } else if self.value(Setting::IsForWork).is_some() {
            config = settings::for_work(config);
        }
        if self.value(Setting::IsForWork).is_some() {
            config = config.running_work();
        }
        if self.value(Setting::IsShared).is_some() {
            config = config.shared();
        }
        Ok((config, max_commands))
    }

    /// Returns the client's dialect, if it allows a lock of this ttl.
    pub(super) fn dialect(&self, ttl: Ttl) -> Result<Dialect, Refusal> {
        let is_plain = self.value(Setting::IsPlain).is_some();
        let (guard, retention) =
            (self.duration(Setting::RestartGuard), self.duration(Setting::FenceRetention));
        let dialect = settings::dialect(is_plain, guard, retention)?;
        settings::check_ttl(dialect, ttl).map(|()| dialect)
    }

    /// If the lock is a job's, returns how long its call has been queued, and its terms.
    pub(super) fn job(&self) -> Option<(Duration, Terms)> {
        let terms = Terms {
            keep: self.duration(Setting::Keep)?,
            wait: self.duration(Setting::JobWait),
            needs_life: self.value(Setting::NeedsLife).is_some(),
            is_http: self.value(Setting::IsHttp).is_some(),
            extra_requests: self.value(Setting::ExtraRequests).unwrap_or_default() as u32,
            is_metered: self.value(Setting::IsMetered).is_some(),
        };
        Some((self.duration(Setting::Waited).unwrap_or_default(), terms))
    }

    pub(super) fn key_prefix(&self) -> usize {
        self.value(Setting::KeyPrefix).unwrap_or_default() as usize
    }

    fn retry(&self, nodes: u32) -> (Retry, u32) {
        let wait = self.duration(Setting::Wait).unwrap_or(WAIT);
        let max_attempts = self.value(Setting::MaxAttempts);
        let max_attempts = max_attempts.and_then(|count| NonZeroU32::new(count as u32));
        let delays = self.duration(Setting::MinDelay).zip(self.duration(Setting::MaxDelay));
        let other_requests = self.value(Setting::IsHttp);
        if let (Some(others), None) = (other_requests, delays) {
            let is_metered = self.value(Setting::IsMetered).is_some();
            return requests::spread(wait, nodes, max_attempts, others as u32, is_metered);
        }
        let mut retry = if wait.is_zero() { Retry::never() } else { Retry::within(wait) };
        if let Some(max_attempts) = max_attempts {
            retry = retry.with_max_attempts(max_attempts);
        }
        if let Some((min, max)) = delays {
            retry = retry.with_delays(min, max);
            if max_attempts.is_some() && !wait.is_zero() {
                retry = retry.exactly();
            }
        }
        let limit = |(delay, _)| requests::for_delay(wait, nodes, delay, max_attempts.is_some());
        (retry, other_requests.and(delays).map_or(u32::MAX, limit))
    }

    #[inline(never)]
    fn value(&self, setting: Setting) -> Option<f64> {
        self.0.get(setting as usize).copied().filter(|value| !value.is_nan())
    }

    fn duration(&self, setting: Setting) -> Option<Duration> {
        self.value(setting).map(duration)
    }
}
