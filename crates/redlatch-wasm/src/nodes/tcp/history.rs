//! What an isolate has seen of a server, so that later invocations notice its restart (R23).
//! `nodes/server-history.ts` of the npm package is this file's counterpart.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use redlatch_core::ServerStart;
use redlatch_core::internal::connecting::{INFO_PAUSE, WORKER_SERVERS};
use redlatch_core::internal::resp::{Frame, Item, encode};

use crate::invocation::steady;

thread_local! {
    /// By user and address, because only some users may read `INFO`. Most recently used first.
    static HISTORIES: RefCell<Vec<(String, Rc<History>)>> = RefCell::default();
}

#[derive(Default)]
pub(super) struct History {
    /// Set by the first lock of a client without a restart guard.
    is_wanted: Cell<bool>,
    /// The server's start according to the latest `INFO`, and the time of that reply.
    latest: Cell<Option<(ServerStart, Duration)>>,
    /// When the server was first seen to be back from its latest restart.
    restarted_at: Cell<Option<Duration>>,
    /// How many connections have ended before the replies to their `INFO`.
    failures: Cell<u64>,
    /// When `INFO` has last been useless, as with a proxy.
    refused_at: Cell<Option<Duration>>,
}

impl History {
    pub(super) fn of(address: &str) -> Rc<Self> {
        HISTORIES.with_borrow_mut(|all| {
            let index = all.iter().position(|(other, _)| other == address);
            let history = index.map(|index| all.remove(index).1).unwrap_or_default();
            all.insert(0, (address.to_owned(), history.clone()));
            all.truncate(WORKER_SERVERS);
            history
        })
    }

    /// Implements [`Node::watch_server`](crate::nodes::Node::watch_server).
    pub(super) fn watch(&self) -> Option<ServerStart> {
        self.is_wanted.set(true);

        let (start, read_at) = self.latest.get()?;
        let start = start.aged(steady().saturating_sub(read_at));
        Some(
            self.restarted_at
                .get()
                .map_or(start, |at| start.restarted(steady().saturating_sub(at))),
        )
    }

    pub(super) const fn has_replied(&self) -> bool {
        self.latest.get().is_some()
    }

    /// Returns the two `INFO` commands for a new connection, if it should send them.
    pub(super) fn query(&self) -> Option<Vec<u8>> {
        let has_refused = self.refused_at.get().is_some_and(|at| steady() < at + INFO_PAUSE);
        let command = |section: &str| encode(&["INFO".into(), section.into()]);
        // Redis 6.2 takes only one section in each command.
        (self.is_wanted.get() && !has_refused)
            .then(|| ["server", "persistence"].map(command).concat())
    }

    pub(super) fn note_replies(&self, server: &Frame, persistence: &Frame) {
        let start = match (server, persistence) {
            (Frame::Item(Item::Text(server)), Frame::Item(Item::Text(persistence))) => {
                ServerStart::of(server, persistence)
            }
            (Frame::Error(error), _) if error.starts_with("NOPERM") => {
                Some(ServerStart::denied(self.failures.get()))
            }
            _ => None,
        };
        let Some(start) = start else { return self.note_refusal(true) };

        let earlier = self.latest.replace(Some((start, steady())));
        if start.is_back_after(earlier.as_ref().map(|(it, _)| it)) {
            self.restarted_at.set(Some(steady()));
        }
    }

    /// Records a connection that has ended before it served a command. If it `has_queried`, a proxy
    /// may have closed it on `INFO`, as twemproxy does. If it has not, the node is down.
    pub(super) fn note_failure(&self, has_queried: bool) {
        self.failures.update(|count| count + 1);
        self.note_refusal(has_queried);
    }

    fn note_refusal(&self, may_have_refused: bool) {
        self.refused_at.set((may_have_refused && self.latest.get().is_none()).then(steady));
    }
}
