//! The calls of a worker to the client under test: acquire, extend and release.
//!
//! Each call records one event when it starts and one when it ends, for the judge. A call may fail,
//! for example because the lock is taken. Only a client that hangs, crashes or violates the
//! protocol stops its worker.

use std::time::{Duration, Instant};

use super::{FailedCall, Lease, Operation, Stopped, Worker};
use crate::history::{TokenName, What};
use crate::live::adapter::{AdapterError, Grant, Reply};
use crate::live::finding::{Cause, Excuse, Finding, Problem};
use crate::live::judge::HANG_TOLERANCE;
use crate::live::plan::{MIN_RATE_PPM, TRUE_SPEED_PPM};
use crate::live::record::{history_index, nanos};

/// The first acquire gets this many times `HANG_TOLERANCE` before it is reported as hung, because
/// the library may have to connect first.
const FIRST_CALL_FACTOR: u32 = 4;

impl Worker {
    /// Sends one acquire request. Returns `None` if the lock was not granted.
    pub(super) async fn acquire(
        &mut self,
        resource: usize,
        wait: Duration,
    ) -> Result<Option<Lease>, Stopped> {
        self.acquire_count += 1;
        self.note(
            self.now(),
            What::Acquire { resource: history_index(resource), acquire: self.acquire_count },
        );

        let name = &self.shared.resources[resource].name;
        let ttl = self.ttl();
        let factor = if self.acquire_count == 1 { FIRST_CALL_FACTOR } else { 1 };
        let tolerance = self.hang_tolerance() * factor;
        let timeout = wait + ttl + tolerance + self.shared.plan.restart_pause();
        let reply = self.adapter.acquire(name, ttl, wait, timeout).await;

        let (at, grant) = self.finish_call(Operation::Acquire, reply)?;
        let Some(Grant { handle, valid, fence, key }) = grant else {
            self.note(at, What::Failed);
            return Ok(None);
        };

        self.check_validity(Operation::Acquire, at, valid);
        if let Some(key) = key {
            self.shared.resources[resource].named_key.get_or_init(|| key);
        }

        let token = self.token();
        let valid_until = at + self.to_real_time(valid);
        // Events use 0 for a missing fencing token.
        self.note(
            at,
            What::Granted { token, fence: fence.unwrap_or(0), until: nanos(valid_until) },
        );
        Ok(Some(Lease { handle, fence, granted_at: at, valid_until, is_lost: false }))
    }

    /// Sends one request to extend `lease`, and returns whether it has succeeded.
    pub(super) async fn extend(&mut self, lease: &mut Lease) -> Result<bool, Stopped> {
        self.note(self.now(), What::Extend);
        let reply = self
            .adapter
            .extend(&lease.handle, self.ttl(), self.ttl() + self.hang_tolerance())
            .await;
        self.check_for_loss(lease);

        let (at, validity) = self.finish_call(Operation::Extension, reply)?;
        let Some(validity) = validity else {
            // Record the failed extension, whose event is `AtRisk`. Leave `lease` unchanged,
            // because its old validity still applies.
            self.note(at, What::AtRisk);
            return Ok(false);
        };

        self.check_validity(Operation::Extension, at, validity);
        let until = at + self.to_real_time(validity);
        lease.valid_until = lease.valid_until.max(until);
        self.note(at, What::Extended { token: self.token(), until: nanos(until) });
        Ok(true)
    }

    /// Sends one release request, and records whether the client confirms it.
    pub(super) async fn release(&mut self, mut lease: Lease) -> Result<(), Stopped> {
        self.note(self.now(), What::Release);
        let reply = self.adapter.release(&lease.handle, self.ttl() + self.hang_tolerance()).await;
        self.check_for_loss(&mut lease);

        let (at, released) = self.finish_call(Operation::Release, reply)?;
        self.note(at, What::Released { confirmed: released.is_some() });
        Ok(())
    }

    /// Records a reported validity that exceeds the ttl. No key lives that long, so this is a bug
    /// even if the lock is released in time.
    fn check_validity(&mut self, operation: Operation, at: Duration, validity: Duration) {
        let (client, ttl) = (self.client, self.ttl());
        if validity <= ttl || self.output.excessive_validity.is_some() {
            return;
        }

        let story = format!(
            "the {} of c{client} reported a validity of {validity:.1?}, which exceeds the ttl of \
             {ttl:?}. Subtract the elapsed time and the drift from the ttl, and fail if nothing \
             is left: an unsigned difference wraps around",
            operation.name()
        );
        let found = Finding::new(Problem::NoMajority, Excuse::Never, at, Some(client), story);
        self.output.excessive_validity = Some(found.caused_by(Cause::Rule("validity")));
    }

    /// Records a loss of `lease` that the client has reported during the last call.
    fn check_for_loss(&mut self, lease: &mut Lease) {
        for loss in self.adapter.losses() {
            if loss.handle == lease.handle && !lease.is_lost {
                self.note_loss(loss.read, lease);
            }
        }
    }

    /// Marks `lease` as lost, and records when the harness read that report.
    pub(super) fn note_loss(&self, reported_at: Instant, lease: &mut Lease) {
        lease.is_lost = true;

        // Record the loss no earlier than the grant. Another thread of the client may write the
        // `lost` event before the reply to the acquire is written.
        let at = self.to_run_time(reported_at).max(lease.granted_at);
        self.note(at, What::Lost { token: self.token() });
    }

    /// Returns when a call ended, and its value. If the client replied with an error, saves the
    /// error in the output, and returns `None` as the value. Without a valid reply, stops the
    /// worker.
    fn finish_call<T>(
        &mut self,
        operation: Operation,
        reply: Result<Reply<T>, AdapterError>,
    ) -> Result<(Duration, Option<T>), Stopped> {
        let reply = reply.map_err(|error| self.abandon(&error))?;
        let at = self.to_run_time(reply.read);

        match reply.outcome {
            Ok(value) => Ok((at, Some(value))),
            Err(failure) => {
                self.output.failed_calls.push(FailedCall { at, operation, failure });
                Ok((at, None))
            }
        }
    }

    /// Records that the client has hung, crashed or violated the protocol, and stops using it.
    fn abandon(&mut self, error: &AdapterError) -> Stopped {
        if matches!(error, AdapterError::Hung { .. }) {
            self.note(self.now(), What::Hung);
            self.output.crashed_at = None;
        } else {
            self.note(self.now(), What::Crashed);
            self.output.crashed_at = Some(self.now());
        }
        self.output.fatal_error = Some(error.to_string());

        // Kill the client, unless it has written an invalid line. That line may be a fatal error
        // that its runtime printed to stdout. To tell whether the client has crashed, `into_output`
        // later checks whether the process has exited without being killed.
        if !matches!(error, AdapterError::Nonsense { .. }) {
            self.adapter.kill();
        }
        Stopped
    }

    /// Returns the extra time that a call gets before it is reported as hung.
    fn hang_tolerance(&self) -> Duration {
        self.shared.scale.of(HANG_TOLERANCE)
    }

    /// Converts a duration on the client's drifting clock to real time. At a drift of
    /// -10,000 ppm the clock runs 1 % slow, so its 990 ms last 1,000 ms.
    fn to_real_time(&self, time: Duration) -> Duration {
        match self.shared.plan.client_rate(self.client) {
            0 => time,
            ppm => {
                let speed_ppm = TRUE_SPEED_PPM + f64::from(ppm.max(MIN_RATE_PPM));
                time.mul_f64(TRUE_SPEED_PPM / speed_ppm)
            }
        }
    }

    /// Returns the name by which the history refers to the token of the last acquire. `attempt` is
    /// always 1, because the worker cannot see the retries inside a client.
    fn token(&self) -> TokenName {
        TokenName { client: history_index(self.client), acquire: self.acquire_count, attempt: 1 }
    }
}
