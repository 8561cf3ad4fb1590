//! Keeps the emulation of a slow clock from blaming a correct client in a `live` run.
//!
//! The harness cannot slow the clock of most clients. Instead, it *stretches* the validity that
//! they claim: at 80 % speed, a claim of 800 ms is recorded as 1000 ms.
//!
//! But the client's timers still run at normal speed. It may rightly release its lock after 800 ms,
//! and another client may get it at 900 ms, which would look like two holders. So if a client
//! reports a loss or sends a command between the claimed end and the stretched end, its original
//! claim is restored.

use std::ops::Range;
use std::time::Duration;

use super::Traffic;
use crate::live::judge::PIPE;
use crate::live::plan::{MIN_RATE_PPM, TRUE_SPEED_PPM};
use crate::live::record::{Acquire, End, Hold};

impl Traffic<'_> {
    /// Restores the validity that the client claimed, if one of its timers has ended the lock. To
    /// emulate a slow client clock, the harness has recorded a longer (*stretched*) validity.
    pub(in crate::live) fn unstretch_if_ended_by_timer(&self, acquire: &mut Acquire) {
        let Acquire { client, resource, .. } = *acquire;
        let End::Granted(hold) = &mut acquire.end else { return };
        let drift_ppm = self.plan.client_rate(client);
        if drift_ppm >= 0 {
            return;
        }

        // A drift of -200,000 parts per million is a speed of 0.8. Clamp it to `MIN_RATE_PPM`, as
        // the worker did when it stretched the validity.
        let speed = 1.0 + f64::from(drift_ppm.max(MIN_RATE_PPM)) / TRUE_SPEED_PPM;
        let between_ends = between_ends(hold, speed);

        let has_reported_loss = hold.lost.is_some_and(|at| between_ends.contains(&at));
        let has_sent_command = self.log.iter().any(|logged| {
            logged.client == client
                && between_ends.contains(&logged.seen)
                && self.is_for_resource(logged, resource)
        });
        if has_reported_loss || has_sent_command {
            unstretch_claims(hold, speed);
        }
    }
}

/// Returns the time from the end of validity that the client claimed to the stretched end.
fn between_ends(hold: &Hold, speed: f64) -> Range<Duration> {
    let stretched_end = hold.max_until();
    // Widen the interval by `PIPE` at both ends, because the client's reports reach the harness
    // with up to that delay.
    unstretched_end(hold, speed).saturating_sub(PIPE)..stretched_end + PIPE
}

/// Converts the stretched validity of the grant, and of each successful extension, back to the
/// validity that the client claimed.
fn unstretch_claims(hold: &mut Hold, speed: f64) {
    hold.until = unstretch(hold.at, hold.until, speed);
    for extension in &mut hold.extensions {
        extension.until = extension.until.map(|until| unstretch(extension.at, until, speed));
    }
}

/// Returns the latest end of validity that the client really claimed for a lock.
fn unstretched_end(hold: &Hold, speed: f64) -> Duration {
    let mut end = unstretch(hold.at, hold.until, speed);
    for extension in &hold.extensions {
        if let Some(until) = extension.until {
            end = end.max(unstretch(extension.at, until, speed));
        }
    }
    end
}

/// Converts the recorded end of one claim back to the end that the client reported.
fn unstretch(claimed_at: Duration, stretched_end: Duration, speed: f64) -> Duration {
    claimed_at + stretched_end.saturating_sub(claimed_at).mul_f64(speed)
}
