//! Readers and writers as a system under test (R19).

use redlatch_core::{Config, Fence, Op, Reply, Token};
use redlatch_node::{Cell, Key, Notify, Readers, WallMillis, no_listener};

use crate::system::{CoreRequest, Node, Request, System};

/// A system in which every third client is a writer, and the others are readers.
#[derive(Clone, Copy, Debug)]
pub struct Shared<S> {
    pub(crate) clients: S,
    pub(crate) bug: Option<SharedBug>,
}

impl<S> Shared<S> {
    /// Runs the clients of `system` on nodes that know shared locks.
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

    fn configure(&self, client: usize, config: Config) -> Config {
        if client.is_multiple_of(3) { config } else { config.shared() }
    }
}

/// A planted bug in the script for shared locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(not(feature = "bugs"), allow(dead_code))]
pub(crate) enum SharedBug {
    JoinsWriter,
    FirstReleaseFrees,
    FirstReaderSetsExpiry,
    FenceOfItsOwn,
    FenceOfWriter,
    EachReaderRaises,
    PollDeletes,
}

/// A cell with its readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SharedCell {
    cell: Cell,
    readers: Readers<12>,
    bug: Option<SharedBug>,
}

impl SharedCell {
    /// The writer, or the readers.
    fn holders(&self, now: WallMillis) -> impl Iterator<Item = Key> {
        let owner = self.cell.owner(now);
        let is_read = owner == Some(Token::READERS);
        let writer = self.cell.key.filter(|_| owner.is_some() && !is_read);
        self.readers.iter(now).filter(move |_| is_read).chain(writer)
    }
}

impl Node for SharedCell {
    type Request = CoreRequest;

    fn apply(&mut self, now: WallMillis, request: &CoreRequest, notify: Notify<'_>) -> Reply {
        let bug = self.bug.filter(|_| request.op.token().is_shared());
        let read = self.cell.key.filter(|_| self.cell.owner(now) == Some(Token::READERS));
        if bug == Some(SharedBug::JoinsWriter) {
            self.cell.key = read;
        }
        if self.bug == Some(SharedBug::PollDeletes) && request.is_poll() {
            self.cell.key = None;
        }
        let before = self.cell.fence;
        let is_fenced = matches!(request.op, Op::Acquire { proposal: Some(_), .. });
        if bug == Some(SharedBug::EachReaderRaises) && is_fenced && read.is_some() {
            self.cell.fence += 1;
        }
        let reply = self.readers.apply(&mut self.cell, now, &request.op, notify);
        match (bug, request.op, reply) {
            (Some(SharedBug::FirstReleaseFrees), Op::Release { .. }, _) if read.is_some() => {
                self.cell.key = None
            }
            (Some(SharedBug::FirstReaderSetsExpiry), Op::Acquire { .. }, _) => {
                self.cell.key = read.or(self.cell.key)
            }
            (Some(SharedBug::FenceOfItsOwn), _, Reply::Accepted { fence: Some(_) }) => {
                return Reply::Accepted { fence: Fence::new(1) };
            }
            (Some(SharedBug::FenceOfWriter), _, Reply::Accepted { .. })
                if is_fenced && before > 0 =>
            {
                self.cell.fence = before;
                return Reply::Accepted { fence: Fence::new(before) };
            }
            _ => {}
        }
        reply
    }

    fn add_hints(&self, now: WallMillis, request: &mut CoreRequest) {
        request.add_hints(now, &self.cell, &self.readers);
    }

    fn expire_fence(&mut self, now: WallMillis) {
        Node::expire_fence(&mut self.cell, now);
    }

    /// Returns the writer, or the reader that expires last.
    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.holders(now).max_by_key(|it| (it.token.is_shared(), it.expires_at)).map(|it| it.token)
    }

    fn has(&self, now: WallMillis, token: &Token) -> bool {
        self.holders(now).any(|it| it.token == *token)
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
        // A reader's next command clears the readers. The mark on their fence stays, as in Redis.
        let reader = self.readers.iter(0).next();
        if let Some((Key { token, .. }, fence)) = reader.zip(Fence::new(1)) {
            let _ =
                self.readers.apply(&mut self.cell, 0, &Op::Seal { token, fence }, &mut no_listener);
        }
    }

    fn drop_all(&mut self) {
        (self.cell, self.readers) = Default::default();
    }
}
