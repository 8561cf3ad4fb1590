//! The ids of locks, requests and connections. Each endpoint counts from a random number, so no id
//! is valid for two endpoints.

/// Identifies one lock of one endpoint. It converts to and from `u64`, for other languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockId(u64);

impl From<u64> for LockId {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<LockId> for u64 {
    fn from(id: LockId) -> Self {
        id.0
    }
}

/// Identifies a request. An endpoint ignores an id that is not its own, or whose request has
/// already completed. It converts to and from `u64`, for other languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId(pub(super) u64);

impl From<u64> for RequestId {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<RequestId> for u64 {
    fn from(id: RequestId) -> Self {
        id.0
    }
}

/// Identifies a connection. No id is used twice, so bytes that arrive after a connection was closed
/// are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    pub(super) node: usize,
    pub(super) number: u64,
    pub(super) needs_tls: bool,
}

impl ConnectionId {
    /// Returns the node's index in the list, from 0.
    #[must_use]
    pub const fn node(self) -> usize {
        self.node
    }

    /// Returns `true` if the node's URL is `rediss://`, or has credentials and an unknown scheme. A
    /// driver without TLS must fail the connection, or it would send the password in clear text.
    #[must_use]
    pub const fn needs_tls(self) -> bool {
        self.needs_tls
    }
}
