//! Reader-writer locks as a system that the simulator and the model checker can test.
//!
//! A writer puts its token into the lock's key. Readers share the lock: the key then contains the
//! marker `Token::READERS`, and the node keeps their tokens in a list beside it. A `SharedBug`
//! can be planted in the nodes, to test that the harness finds it.

use redlatch_core::{Config, Fence, Op, Reply, Token};
use redlatch_node::internal::{Cell, Readers};
use redlatch_node::{Notify, WallMillis, no_listener};

use crate::system::{CoreRequest, Environment, Node, Request, System};

/// The maximum number of readers that a node stores for one resource.
const MAX_READERS: usize = 12;
/// One in this many clients is a writer. With two readers for each writer, readers overlap even
/// among three clients.
const CLIENTS_PER_WRITER: usize = 3;
/// A time before any key expires.
const START_OF_TIME: WallMillis = 0;

/// A system in which every third client is a writer, and the others are readers.
#[derive(Clone, Copy, Debug)]
pub struct Shared<S> {
    pub(crate) clients: S,
    pub(crate) bug: Option<SharedBug>,
}

impl<S> Shared<S> {
    /// Runs the clients of `system` on nodes that support shared locks.
    pub const fn new(system: S) -> Self {
        Self { clients: system, bug: None }
    }
}

impl<S: System<Request = CoreRequest>> System for Shared<S> {
    type Request = CoreRequest;
    type Client = S::Client;
    type Node = SharedCell;

    fn client(&self, config: &Config) -> S::Client {
        self.clients.client(config)
    }

    fn node(&self) -> SharedCell {
        SharedCell { bug: self.bug, ..SharedCell::default() }
    }

    fn environment(&self) -> Environment {
        self.clients.environment()
    }

    fn configure(&self, client: usize, config: Config) -> Config {
        let is_writer = client.is_multiple_of(CLIENTS_PER_WRITER);
        if is_writer { config } else { config.shared() }
    }
}

/// A planted bug in the script for shared locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(not(feature = "bugs"), expect(dead_code, reason = "only the module `bugs` plants them"))]
pub(crate) enum SharedBug {
    /// A reader takes the lock although a writer holds it.
    JoinsWriter,
    /// The release of one reader deletes the key of all readers.
    FirstReleaseFrees,
    /// A reader that joins does not extend the key.
    FirstReaderSetsExpiry,
    /// A reader's fence is unrelated to the writers' fences.
    FenceOfItsOwn,
    /// A reader gets the fence of the last writer.
    FenceOfWriter,
    /// Each reader that joins raises the fence.
    EachReaderRaises,
    /// A waiter's poll deletes the key.
    PollDeletes,
}

/// One node's data for one resource, including its readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SharedCell {
    /// The key, the fence number and the queue of waiters.
    cell: Cell,
    /// The list of readers. It is valid only while the key contains `Token::READERS`.
    readers: Readers<MAX_READERS>,
    bug: Option<SharedBug>,
}

impl SharedCell {
    fn is_held_by_readers(&self, now: WallMillis) -> bool {
        self.cell.owner(now) == Some(Token::READERS)
    }

    /// Runs the correct script.
    fn run_script(&mut self, now: WallMillis, op: &Op, notify: Notify<'_>) -> Reply {
        self.readers.apply(&mut self.cell, now, op, notify)
    }

    /// Returns `true` if `bug` acts on `request`.
    fn is_triggered(&self, bug: SharedBug, now: WallMillis, request: &CoreRequest) -> bool {
        let is_from_reader = request.token().is_shared();
        let has_readers = self.is_held_by_readers(now);
        let is_acquire = matches!(request.op, Op::Acquire { .. });
        let is_release = matches!(request.op, Op::Release { .. });
        let wants_fence = matches!(request.op, Op::Acquire { proposal: Some(_), .. });

        match bug {
            SharedBug::JoinsWriter => is_from_reader && !has_readers,
            SharedBug::FirstReleaseFrees => is_from_reader && has_readers && is_release,
            SharedBug::FirstReaderSetsExpiry => is_from_reader && has_readers && is_acquire,
            SharedBug::EachReaderRaises => is_from_reader && has_readers && wants_fence,
            SharedBug::FenceOfItsOwn => is_from_reader,
            // Trigger only if there is an earlier fence to reuse.
            SharedBug::FenceOfWriter => is_from_reader && wants_fence && self.cell.fence > 0,
            SharedBug::PollDeletes => request.is_poll(),
        }
    }

    /// Runs the correct script, and lets `bug` change the data before or after it.
    fn run_with_bug(
        &mut self,
        bug: SharedBug,
        now: WallMillis,
        op: &Op,
        notify: Notify<'_>,
    ) -> Reply {
        match bug {
            SharedBug::JoinsWriter | SharedBug::PollDeletes => {
                self.cell.key = None;
                self.run_script(now, op, notify)
            }
            SharedBug::FirstReleaseFrees => {
                let reply = self.run_script(now, op, notify);
                self.cell.key = None;
                reply
            }
            SharedBug::FirstReaderSetsExpiry => {
                let key_before = self.cell.key;
                let reply = self.run_script(now, op, notify);
                self.cell.key = key_before;
                reply
            }
            SharedBug::EachReaderRaises => {
                self.cell.fence += 1;
                self.run_script(now, op, notify)
            }
            SharedBug::FenceOfItsOwn => {
                let reply = self.run_script(now, op, notify);
                let has_fence = matches!(reply, Reply::Accepted { fence: Some(_) });
                if has_fence { Reply::Accepted { fence: Fence::new(1) } } else { reply }
            }
            SharedBug::FenceOfWriter => {
                let fence_before = self.cell.fence;
                let mut reply = self.run_script(now, op, notify);
                if let Reply::Accepted { fence } = &mut reply {
                    self.cell.fence = fence_before;
                    *fence = Fence::new(fence_before);
                }
                reply
            }
        }
    }

    /// Empties the list of readers after their key has been deleted.
    ///
    /// Simply replacing `readers` would also erase the readers' latest fence, which Redis keeps. So
    /// let the script empty the list, as it does whenever a reader's command finds no key. To
    /// trigger that, send a seal (a request to raise the fence), which the script rejects without
    /// other effects.
    fn clear_readers(&mut self) {
        let Some(reader) = self.readers.iter(START_OF_TIME).next() else { return };
        let Some(any_fence) = Fence::new(1) else { return };

        let seal = Op::Seal { token: reader.token, fence: any_fence };
        let _ = self.run_script(START_OF_TIME, &seal, &mut no_listener);
    }
}

impl Node for SharedCell {
    type Request = CoreRequest;

    fn apply(&mut self, now: WallMillis, request: &CoreRequest, notify: Notify<'_>) -> Reply {
        match self.bug {
            Some(bug) if self.is_triggered(bug, now, request) => {
                self.run_with_bug(bug, now, &request.op, notify)
            }
            Some(_) | None => self.run_script(now, &request.op, notify),
        }
    }

    fn add_hints(&self, now: WallMillis, request: &mut CoreRequest) {
        request.add_hints(now, &self.cell, &self.readers);
    }

    fn expire_fence(&mut self, now: WallMillis) {
        Node::expire_fence(&mut self.cell, now);
    }

    /// Returns the writer, or the reader that expires last.
    fn owner(&self, now: WallMillis) -> Option<Token> {
        if !self.is_held_by_readers(now) {
            return self.cell.owner(now);
        }

        // Prefer real readers: the list also holds reservations for waiters. `is_shared` is `false`
        // for a reservation's token, so `max_by_key` ranks it below any real reader.
        let readers = self.readers.iter(now);
        let last = readers.max_by_key(|reader| (reader.token.is_shared(), reader.expires_at))?;
        Some(last.token)
    }

    fn has(&self, now: WallMillis, token: &Token) -> bool {
        if self.is_held_by_readers(now) {
            self.readers.iter(now).any(|reader| reader.token == *token)
        } else {
            self.cell.owner(now) == Some(*token)
        }
    }

    fn remaining_ms(&self, now: WallMillis) -> Option<u64> {
        self.cell.remaining_ms(now)
    }

    fn fence(&self) -> u64 {
        self.cell.fence
    }

    fn has_waiters(&self) -> bool {
        self.cell.has_waiters()
    }

    fn drop_key(&mut self) {
        self.cell.key = None;
        self.clear_readers();
    }

    fn drop_all(&mut self) {
        self.cell = Cell::default();
        self.readers = Readers::default();
    }
}
