//! A holder's use of the resource, the register that the lock protects.
//!
//! A holder reads the value and then writes, so two holders at once can lose an update. The read
//! and the write are each one `Access`, which travels to the resource and back. The resource may
//! reject an access whose fence (fencing token) is older than one that it has seen.

use redlatch_core::Token;

use crate::check::Accessed;
use crate::dice::RandomBits;
use crate::history::{Process, What};
use crate::judge;
use crate::sim::world::{Due, World};
use crate::system::{Client, System};

/// One in this many trips stalls, as after a GC pause or in a stuck proxy.
const STALL_ONE_IN: u64 = 16;
/// The longest stall, in ttls. It lets a write arrive long after its lease has ended.
const MAX_STALL_TTLS: u64 = 2;
/// One in this many writes is sent without checking the lock again, as some applications do.
const UNCHECKED_WRITE_ONE_IN: u64 = 8;

/// A read or a write on its way to the resource, or back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    client: u8,
    /// The sender's incarnation, so that a restarted client does not get the answer.
    incarnation: u16,
    token: Token,
    fence: u64,
    is_write: bool,
    /// Whether the access is on its way back.
    is_answer: bool,
    /// In an answer, whether the resource accepted the access.
    accepted: bool,
    /// The value that was read.
    value: u64,
    /// The random bits for this trip.
    random: RandomBits,
}

struct AccessResult {
    accepted: bool,
    /// Whether a write overwrote a value that its client had not read.
    lost_update: bool,
}

impl<S: System> World<'_, S> {
    /// Reads the resource, and, when the answer comes, writes it.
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
            is_write: false,
            is_answer: false,
            accepted: false,
            value: 0,
            random,
        });
    }

    /// Schedules the arrival of an access or its answer. Neither is ever lost.
    fn send_access(&mut self, access: Access) {
        let random = access.random.remix();
        let mut delay = random.part(0).around(self.settings.latency);

        if self.settings.work.careless {
            // A careless worker pauses for half a step between its read and its write.
            let process = &self.clients[usize::from(access.client)];
            let answers_read = access.is_answer && !access.is_write;
            if answers_read && let Some(pause) = process.worker.step_interval() {
                delay += pause / 2;
            }
        } else if random.part(3).one_in(STALL_ONE_IN) {
            delay += random.part(1).below(MAX_STALL_TTLS * self.settings.ttl);
        }

        self.schedule.add(self.now() + delay, Due::Access(Access { random, ..access }));
    }

    pub(super) fn access_arrives(&mut self, access: Access) {
        let client = usize::from(access.client);
        let paused_until = self.clients[client].paused_until;
        if access.is_answer && paused_until > self.now() {
            self.schedule.add(paused_until, Due::Access(access));
            return;
        }

        self.events += 1;
        if access.is_answer {
            self.access_answered(client, access);
        } else {
            self.serve_access(client, access);
        }
    }

    /// Lets the resource accept or reject an access, and sends its answer.
    fn serve_access(&mut self, client: usize, access: Access) {
        let Access { client: number, fence, token, is_write, .. } = access;
        let resource = self.checker.resource_of(client);
        let AccessResult { accepted, lost_update } = self.apply_access(resource, &access);
        let value = self.registers[resource].value();

        let what = if is_write {
            What::Written { client: number, fence, accepted, value, lost_update }
        } else {
            What::Read { client: number, fence, accepted, value }
        };
        self.note(Process::Resource(resource as u8), what);
        let accessed = Accessed { client, resource, token, fence, accepted, is_write, lost_update };
        self.checker.check_access(self.now(), &accessed);

        self.send_access(Access { is_answer: true, accepted, value, ..access });
    }

    fn apply_access(&mut self, resource: usize, access: &Access) -> AccessResult {
        let checks_fence = self.settings.resource_mode.checks_fence(access.is_write)
            && self.settings.environment.rejects_old_fences;
        let fence = if checks_fence { Some(access.fence) } else { None };
        let register = &mut self.registers[resource];

        if access.is_write {
            let result = register.write(fence, access.value);
            return AccessResult {
                accepted: result != judge::Access::Rejected,
                lost_update: result == judge::Access::LostUpdate,
            };
        }

        // A shared holder must not raise the resource's fence, which would lock other readers out.
        let accepted = if access.token.is_shared() {
            register.is_current(fence)
        } else {
            register.read(fence).is_some()
        };
        AccessResult { accepted, lost_update: false }
    }

    /// Follows an exclusive holder's accepted read with a write. Any other answer ends the access.
    fn access_answered(&mut self, client: usize, access: Access) {
        let process = &mut self.clients[client];
        if !process.is_alive(access.incarnation) {
            return;
        }

        let reading = process.clock.read(self.schedule.now());
        let is_held = process.lock.lease().is_some_and(|lease| {
            lease.token == access.token && reading < lease.valid_until.as_nanos()
        });
        let skips_check =
            self.settings.work.careless || access.random.part(3).one_in(UNCHECKED_WRITE_ONE_IN);
        let is_done = access.is_write || access.token.is_shared();
        let wants_to_write = access.accepted && !is_done;

        if wants_to_write && (is_held || skips_check) {
            self.send_access(Access { is_write: true, is_answer: false, ..access });
        } else {
            process.worker.is_accessing = false;
        }
    }
}
