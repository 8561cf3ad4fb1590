//! Carries requests on connections, which answer them in order.
//!
//! A silent connection gets no new commands, but stays open: only its late answer shows that an
//! acquire has left a key (R6).

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use core::{fmt, mem};

use super::requests::UNEXPECTED;
use super::resp::{self, Frame, Parser};
use super::{Client, Request, RequestId, error};
use crate::{Instant, wire};

/// Load balancers drop idle connections silently, so only recent ones are used again.
const MAX_IDLE: Duration = Duration::from_secs(1);
/// The most connections to one node, and the most unanswered commands on one of them.
const MAX_CONNECTIONS: usize = 6;
const MAX_UNANSWERED: usize = 128;

/// Names a connection of one [`Client`]. No id is used twice, so late bytes do no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    node: usize,
    number: u64,
    needs_tls: bool,
}

impl ConnectionId {
    /// Returns the node's place in the list, from 0.
    #[must_use]
    pub const fn node(self) -> usize {
        self.node
    }

    /// Whether the node's URL is `rediss://`. A driver without TLS must fail the connection, or it
    /// would send the password in clear text.
    #[must_use]
    pub const fn needs_tls(self) -> bool {
        self.needs_tls
    }
}

/// An order for the driver. None may block the others.
#[derive(PartialEq, Eq)]
pub enum Action {
    /// Open a connection to this `host:port` or path. See also [`ConnectionId::needs_tls`].
    Connect(ConnectionId, String),
    /// Write these bytes after the earlier ones, as soon as the connection is open.
    Send(ConnectionId, Vec<u8>),
    /// Close the connection.
    Close(ConnectionId),
}

/// Without the bytes, which have passwords and tokens.
impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect(id, address) => write!(f, "Connect({id:?}, {address:?})"),
            Self::Send(id, bytes) => write!(f, "Send({id:?}, {} bytes)", bytes.len()),
            Self::Close(id) => write!(f, "Close({id:?})"),
        }
    }
}

#[derive(Default)]
pub(super) struct Streams {
    /// Oldest first.
    open: Vec<Connection>,
    count: u64,
    actions: VecDeque<Action>,
}

struct Connection {
    id: ConnectionId,
    parser: Parser,
    /// How many commands of the handshake have no answer yet.
    handshakes: usize,
    /// Commands wait here for the handshake. After a failed one, they would run as another user or
    /// in another database.
    held_back: Vec<u8>,
    unanswered: VecDeque<RequestId>,
    /// When it last answered, or was asked while it owed nothing.
    since: Instant,
}

impl Streams {
    pub(super) fn forget_all(&mut self) {
        self.open.clear();
        self.actions.clear();
    }
}

/// For a transport of byte streams.
impl Client {
    /// Returns the next thing to do with a connection.
    pub fn poll_action(&mut self) -> Option<Action> {
        while self.streams.actions.is_empty() {
            let request = self.poll_request()?;
            self.transmit(&request);
        }
        self.streams.actions.pop_front()
    }

    /// Takes bytes that have arrived on a connection, in pieces of any size.
    pub fn handle_bytes(&mut self, now: Instant, id: ConnectionId, bytes: &[u8]) {
        for byte in bytes {
            let Streams { open, actions, .. } = &mut self.streams;
            let Some(connection) = open.iter_mut().find(|it| it.id == id) else { return };
            let Some(frame) = connection.parser.push(*byte) else { continue };
            connection.since = now;
            match (frame, connection.handshakes, connection.unanswered.front().copied()) {
                (Frame::Ok, 1.., _) => {
                    connection.handshakes -= 1;
                    if connection.handshakes == 0 {
                        actions.push_back(Action::Send(id, mem::take(&mut connection.held_back)));
                    }
                }
                (Frame::Error(error), 1.., _) => self.handle_closed(now, id, &error),
                (Frame::Error(error), 0, Some(request)) => {
                    connection.unanswered.pop_front();
                    self.handle_error(now, request, &error);
                }
                (Frame::Integers(reply), 0, Some(request)) => {
                    connection.unanswered.pop_front();
                    self.handle_reply(now, request, &reply);
                }
                _ => self.handle_closed(now, id, UNEXPECTED),
            }
        }
    }

    /// Notes that a connection has ended, or could not be opened. Errors quote the `reason`.
    pub fn handle_closed(&mut self, now: Instant, id: ConnectionId, reason: &str) {
        let Some(place) = self.streams.open.iter().position(|it| it.id == id) else { return };
        self.streams.actions.push_back(Action::Close(id));
        let is_denied = wire::is_denied(reason.as_bytes()) || reason.contains("DB index");
        for request in self.streams.open.remove(place).unanswered {
            self.fail(now, request, reason, is_denied);
        }
    }

    fn transmit(&mut self, request: &Request) {
        let place =
            self.usable_connection(request.node).unwrap_or_else(|| self.connect(request.node));
        let (connection, bytes) = (&mut self.streams.open[place], resp::encode(&request.args));
        if connection.unanswered.is_empty() {
            connection.since = self.now;
        }
        connection.unanswered.push_back(request.id);
        match connection.handshakes {
            0 => self.streams.actions.push_back(Action::Send(connection.id, bytes)),
            _ => connection.held_back.extend(bytes),
        }
        self.close_surplus(request.node);
    }

    fn usable_connection(&self, node: usize) -> Option<usize> {
        // The patience doubles with each connection, so that a slow node is not flooded with them.
        let doublings = self.connections(node).count().saturating_sub(1);
        let patience = self.session.config().node_timeout().saturating_mul(1 << doublings);
        // While a node hangs, a lock that has ended keeps its connections for a ttl. Two will do.
        let is_last = doublings > 0 && self.outcome.is_some() && self.lease().is_none();
        let patience = if is_last { Duration::MAX } else { patience };
        self.streams.open.iter().rposition(|it| {
            let limit = if it.unanswered.is_empty() { MAX_IDLE } else { patience };
            it.id.node == node
                && it.unanswered.len() < MAX_UNANSWERED
                && self.now <= it.since.saturating_add(limit)
        })
    }

    /// Opens a connection, and returns its place.
    fn connect(&mut self, node: usize) -> usize {
        let Streams { open, count, actions } = &mut self.streams;
        *count += 1;
        let id = ConnectionId { node, number: *count, needs_tls: self.nodes[node].needs_tls };
        let handshake = self.nodes[node].handshake();
        open.push(Connection {
            id,
            parser: Parser::default(),
            handshakes: handshake.len(),
            held_back: Vec::new(),
            unanswered: VecDeque::new(),
            since: self.now,
        });
        actions.push_back(Action::Connect(id, self.nodes[node].address.clone()));
        actions.extend(handshake.into_iter().map(|bytes| Action::Send(id, bytes)));
        open.len() - 1
    }

    /// Closes a connection that is not used, or else the oldest if there are too many.
    fn close_surplus(&mut self, node: usize) {
        let unused = self.connections(node).find(|it| it.unanswered.is_empty());
        let surplus = unused.or_else(|| self.connections(node).nth_back(MAX_CONNECTIONS));
        if let Some(id) = surplus.map(|it| it.id) {
            self.handle_closed(self.now, id, error::SILENT);
        }
    }

    fn connections(&self, node: usize) -> impl DoubleEndedIterator<Item = &Connection> {
        self.streams.open.iter().filter(move |it| it.id.node == node)
    }
}
