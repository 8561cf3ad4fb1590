//! Reads the start of the server behind each connection, and reconnects for its holders (R23).

use alloc::string::String;
use alloc::vec::Vec;

use crate::connecting::INFO_PAUSE;
use crate::resp::{self, Frame, Item};
use crate::restarts::{Reconnects, ServerStart};
use crate::{Instant, wire};

/// The state of one node.
#[derive(Clone, Copy, Default)]
pub(super) struct Watch {
    /// Whether the node has ever replied to `INFO`, if only with `NOPERM`.
    has_info: bool,
    refused_at: Option<Instant>,
    /// How many connections have closed before their first reply.
    pub(super) failures: u64,
    pub(super) reconnect_at: Option<Instant>,
    reconnects: Reconnects,
}

impl Watch {
    /// Returns the query for a new connection, unless the node has refused it lately.
    pub(super) fn query(&self, now: Instant) -> Option<Query> {
        let has_refused = self.refused_at.is_some_and(|at| now < at.saturating_add(INFO_PAUSE));
        (!has_refused).then(Query::default)
    }

    /// Records the end of `query`, and returns what the server has shown.
    pub(super) fn on_replied(&mut self, now: Instant, query: &Query) -> Option<ServerStart> {
        match &query.error {
            Some(error) if error.starts_with("NOPERM") => {
                self.has_info = true;
                return Some(ServerStart::denied(self.failures));
            }
            None => self.has_info = true,
            Some(error) if self.has_info || wire::is_passing(error.as_bytes()) => {}
            Some(_) => self.refused_at = Some(now),
        }
        let [server, persistence] = &*query.sections else { return None };
        ServerStart::of(server, persistence)
    }

    /// Records that a connection has closed before any reply to a command. Returns `true` if `INFO`
    /// may have been the reason, so that the commands are worth sending again without it.
    ///
    /// twemproxy closes the connection on a command that it does not know (`notes/redis.md` lists
    /// those that it does).
    pub(super) fn on_cut_short(&mut self, now: Instant, has_queried: bool) -> bool {
        // If a connection without `INFO` fails too, the node is down, and has refused nothing.
        let may_have_refused = has_queried && !self.has_info;
        self.refused_at = may_have_refused.then_some(now);
        may_have_refused
    }

    pub(super) fn reconnect_soon(&mut self, now: Instant) {
        if self.reconnect_at.is_none() {
            self.reconnect_at = Some(now.saturating_add(self.reconnects.next_delay(now)));
        }
    }
}

/// The two `INFO` commands that follow a connection's handshake.
#[derive(Default)]
pub(super) struct Query {
    /// The replies so far. A section is empty if the reply was not a text.
    sections: Vec<Vec<u8>>,
    pub(super) error: Option<String>,
    /// Whether the server was loading its data, and so has to be asked again.
    pub(super) was_loading: bool,
}

impl Query {
    /// Redis 6.2 takes only one section in each command.
    const SECTIONS: [&str; 2] = ["server", "persistence"];

    pub(super) fn commands() -> Vec<u8> {
        let encode = |section: &str| resp::encode(&["INFO".into(), section.into()]);
        Self::SECTIONS.map(encode).concat()
    }

    pub(super) const fn is_pending(&self) -> bool {
        self.sections.len() < Self::SECTIONS.len()
    }

    pub(super) fn push(&mut self, frame: Frame) {
        match frame {
            Frame::Item(Item::Text(text)) => return self.sections.push(text),
            Frame::Error(error) => _ = self.error.get_or_insert(error),
            Frame::Ok | Frame::Integers(_) | Frame::Item(_) | Frame::Items(_) | Frame::Invalid => {}
        }
        self.sections.push(Vec::new());
    }
}
