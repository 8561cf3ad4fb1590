//! A holder's use of the resource, the register that the lock protects.
//!
//! A holder reads the value and then writes, so two concurrent holders can lose an update. One such
//! `Access` takes up to four one-way *trips*, each a `Step`: the read, the write, and their
//! responses. The resource may reject a read or a write whose fence is older than one that it has
//! seen.
//!
//! Applications are usually *careful*, and check their lock between the read and the write. In some
//! plans they are *careless*: they pause after the read, and then write without a check.

use redlatch_core::Token;

use crate::check::Accessed;
use crate::dice::RandomBits;
use crate::history::{Process, What};
use crate::judge;
use crate::sim::world::{Due, World};
use crate::system::{Client, System};

/// Each kind of `AccessFault` affects one in this many messages between a client and the resource.
const FAULT_ONE_IN: u64 = 16;
/// The longest stall, in ttls. It lets a write arrive long after its lease has ended.
const MAX_STALL_TTLS: u64 = 2;

/// A read of the resource, and the write that follows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    client: u8,
    /// The client's number of crashes so far, so that a restarted client does not get the response.
    incarnation: u16,
    token: Token,
    fence: u64,
    step: Step,
    /// The random bits for the message that is currently in flight.
    random: RandomBits,
}

/// The in-flight message of an access.
#[derive(Clone, Copy, Debug)]
enum Step {
    Read,
    ReadResponse { accepted: bool, value: u64 },
    Write { value_read: u64 },
    WriteResponse,
}

/// A failure on a trip that even a careful application cannot prevent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AccessFault {
    /// The trip stalls, as in a GC pause or a stuck proxy. If a write follows, the client sends it
    /// without checking its lock.
    Stall,
    /// The trip is on time, but if a write follows, the client sends it without checking its lock.
    SkippedCheck,
}

impl Access {
    const fn fault(&self) -> Option<AccessFault> {
        let [.., for_fault] = self.random.split();
        match for_fault.below(FAULT_ONE_IN) {
            0 => Some(AccessFault::Stall),
            1 => Some(AccessFault::SkippedCheck),
            _ => None,
        }
    }
}

impl<S: System> World<'_, S> {
    /// Sends the read that begins an access, unless the client's previous access is still running.
    pub(super) fn begin_access(
        &mut self,
        client: usize,
        token: Token,
        fence: u64,
        random: RandomBits,
    ) {
        let process = &mut self.clients[client];
        if process.worker.is_accessing {
            return;
        }
        process.worker.is_accessing = true;

        let incarnation = process.incarnation;
        self.send_access(Access {
            client: client as u8,
            incarnation,
            token,
            fence,
            step: Step::Read,
            random,
        });
    }

    /// Schedules the arrival of the current step, which is never lost.
    fn send_access(&mut self, mut access: Access) {
        access.random = access.random.remix();
        let [for_latency, for_stall_time, ..] = access.random.split();

        let latency = for_latency.around(self.settings.latency);
        let extra_delay = if self.settings.work.careless {
            self.careless_pause(&access)
        } else if access.fault() == Some(AccessFault::Stall) {
            for_stall_time.below(MAX_STALL_TTLS * self.settings.ttl)
        } else {
            0
        };
        self.schedule.add(self.now() + latency + extra_delay, Due::Access(access));
    }

    /// Returns the delay that simulates a careless application's pause after its read.
    fn careless_pause(&self, access: &Access) -> u64 {
        let worker = &self.clients[usize::from(access.client)].worker;
        match access.step {
            // Pause for half of the interval between the worker's steps, so that the pause ends
            // before the next step.
            Step::ReadResponse { .. } => worker.step_interval().map_or(0, |interval| interval / 2),
            Step::Read | Step::Write { .. } | Step::WriteResponse => 0,
        }
    }

    /// Handles the arrival of a read, a write or a response. A read or write takes effect even if
    /// its sender has paused or crashed since.
    pub(super) fn access_arrives(&mut self, access: Access) {
        match access.step {
            Step::Read => self.serve_read(access),
            Step::Write { value_read } => self.serve_write(access, value_read),
            Step::ReadResponse { .. } | Step::WriteResponse => self.access_response_arrives(access),
        }
    }

    /// Proceeds to the write, or ends the access. A response is deferred while its client is
    /// paused, and lost if the client has crashed.
    fn access_response_arrives(&mut self, access: Access) {
        let client = usize::from(access.client);
        let process = &self.clients[client];
        if process.paused_until > self.now() {
            self.schedule.add(process.paused_until, Due::Access(access));
            return;
        }

        self.events += 1;
        if !process.is_alive(access.incarnation) {
            return;
        }

        if let Step::ReadResponse { accepted: true, value } = access.step
            && self.decides_to_write(&access)
        {
            self.send_access(Access { step: Step::Write { value_read: value }, ..access });
        } else {
            self.clients[client].worker.is_accessing = false;
        }
    }

    /// Lets the resource accept or reject a read, and sends its response.
    fn serve_read(&mut self, access: Access) {
        self.events += 1;
        let Access { client, token, fence, .. } = access;
        let resource = self.checker.resource_of(client.into());
        let checked_fence = self.fence_to_check(&access);
        let register = &mut self.registers[resource];

        // Use `is_current` for a shared holder, because `read` would also raise the resource's
        // fence. Overlapping readers can have different fences, and a raised fence would make the
        // resource reject the readers whose fence is lower.
        let accepted = if token.is_shared() {
            register.is_current(checked_fence)
        } else {
            register.read(checked_fence).is_some()
        };
        let value = register.value();

        self.note(Process::Resource(resource as u8), What::Read { client, fence, accepted, value });
        let accessed = Accessed {
            client: client.into(),
            resource,
            token,
            fence,
            accepted,
            is_write: false,
            lost_update: false,
        };
        self.checker.check_access(self.now(), &accessed);

        self.send_access(Access { step: Step::ReadResponse { accepted, value }, ..access });
    }

    /// Returns `true` if the client follows its accepted read with a write. A shared holder only
    /// reads.
    fn decides_to_write(&self, access: &Access) -> bool {
        if access.token.is_shared() {
            return false;
        }

        let skips_check = self.settings.work.careless || access.fault().is_some();
        let process = &self.clients[usize::from(access.client)];
        let reading = process.clock.read(self.now());
        let is_held = process.lock.lease().is_some_and(|lease| {
            lease.token == access.token && reading < lease.valid_until.as_nanos()
        });
        is_held || skips_check
    }

    /// Lets the resource accept or reject a write, and sends its response.
    fn serve_write(&mut self, access: Access, value_read: u64) {
        self.events += 1;
        let Access { client, token, fence, .. } = access;
        let resource = self.checker.resource_of(client.into());
        let checked_fence = self.fence_to_check(&access);
        let register = &mut self.registers[resource];

        let result = register.write(checked_fence, value_read);
        let accepted = result != judge::Access::Rejected;
        let lost_update = result == judge::Access::LostUpdate;
        let value = register.value();

        let written = What::Written { client, fence, accepted, value, lost_update };
        self.note(Process::Resource(resource as u8), written);
        let accessed = Accessed {
            client: client.into(),
            resource,
            token,
            fence,
            accepted,
            is_write: true,
            lost_update,
        };
        self.checker.check_access(self.now(), &accessed);

        self.send_access(Access { step: Step::WriteResponse, ..access });
    }

    /// Returns the fence of a read or a write; `None` if the resource does not check it.
    fn fence_to_check(&self, access: &Access) -> Option<u64> {
        let is_write = matches!(access.step, Step::Write { .. });
        // `rejects_old_fences` is true, unless a planted bug breaks the resource.
        let checks_fence = self.settings.resource_mode.checks_fence(is_write)
            && self.settings.environment.rejects_old_fences;
        if checks_fence { Some(access.fence) } else { None }
    }
}
