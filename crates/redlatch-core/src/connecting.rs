//! Error hints and timeouts shared by all clients that connect to an address.

use core::fmt;
use core::time::Duration;

/// The hint for an address in the format of StackExchange.Redis, which Azure hands out.
pub const CONNECTION_STRING: &str = "this is a connection string for .NET: begin with rediss:// (or with redis:// if it lacks ssl=True), go on with `:PASSWORD@HOST:PORT`, and write a / in the password as %2F";
/// The values of the parameters `tls` and `ssl` that do not enable TLS.
pub const WITHOUT_TLS: &[&str] = &["", "false", "0", "no", "off", "none", "disable", "disabled"];

pub const CHECK_NAME: &str = "check the host's name, and the name servers of this machine";
pub const CHECK_NETWORK: &str =
    "check the host and the port, and that no firewall or private network is in between";
pub const TRY_TLS: &str = "if it expects TLS, use rediss://";
pub const TRY_WITHOUT_TLS: &str = "for a server without TLS, use redis://";
/// The hint if the peer closes the connection during the TLS handshake.
///
/// A server without TLS would leave the handshake unanswered rather than close the connection. So
/// the hint names other causes.
pub const CLOSED_HANDSHAKE: &str =
    "the server may be full (`maxclients`), or a proxy may have no server behind it";
/// A hint that is appended to the name of a TLS parameter.
pub const TURNS_TLS_ON: &str = "in its address turns TLS on; remove that for a server without TLS";
pub const OMIT_USER: &str = "if the server has no such user, write only `:PASSWORD@HOST`";
pub const USE_SENTINELS: &str =
    "list redis+sentinel://HOST:PORT/NAME, with the name of the primary, and with rediss for TLS";

pub const WORKER_NETWORK: &str = "is Redis running? Also check the host and the port; a deployed Worker reaches only public addresses";
pub const WORKER_TLS: &str = "a Worker trusts only a public authority's certificate for this name, and cannot send a client certificate";
pub const WORKER_CLUSTER: &str =
    "a Worker cannot use a Redis Cluster; use one server, or a proxy in front of the cluster";
/// A Cloudflare Worker closes a connection that is idle for this long, so that a Durable Object can
/// sleep. The delays between a waiter's commands are shorter than this, so a waiter keeps its
/// connection.
// An open TCP socket keeps a Durable Object from being evicted. See "Outbound connections keep
// Durable Objects alive" in Cloudflare's changelog of June 19, 2026.
pub const WORKER_IDLE: Duration = Duration::from_secs(6);
/// A Cloudflare Worker's idle timeout for a connection that still has a renewal or a release to
/// send.
pub const WORKER_HELD_IDLE: Duration = Duration::from_mins(1);
/// An invocation of a Cloudflare Worker may use only its own connections. To find them, the client
/// probes up to this many recent invocations to see which is running. Each probe adds about 20 µs
/// to the running invocation's first command.
pub const WORKER_INVOCATIONS: usize = 64;
/// An isolate of a Cloudflare Worker remembers the starts of this many servers (R23).
pub const WORKER_SERVERS: usize = 64;
/// How long a node is not sent `INFO` after it has refused that. The refusal is not final, because
/// a server that was down closes a connection just as a proxy does.
pub const INFO_PAUSE: Duration = Duration::from_mins(1);
/// The bounds of the exponential backoff for a Cloudflare Worker's reconnects. Each connection may
/// count towards Cloudflare's limit on subrequests, so an invocation backs off from its second
/// failed connection on.
pub const WORKER_MIN_PAUSE: Duration = Duration::from_millis(100);
pub const WORKER_MAX_PAUSE: Duration = Duration::from_secs(2);
/// How long a Cloudflare Worker's handshakes with a distant server are assumed to take. A command's
/// timeout counts as short if it is less than this. If a short timeout expires during a handshake,
/// the error suggests a longer node timeout.
pub const WORKER_HANDSHAKES: Duration = Duration::from_secs(1);
/// The timeout of a recipe's last reads in an outage. It is below [`WORKER_HANDSHAKES`] on purpose:
/// a Worker takes such a short timeout as a sign that the wait is ending, and cuts its reconnect
/// backoff short. Otherwise the read could fail although the node has recovered.
pub(crate) const LAST_READ_TIMEOUT: Duration = Duration::from_millis(900);
pub const WORKER_SHORT_TIMEOUT: &str =
    "if the server is far away, raise the node timeout, which is a third of a short ttl";

/// An address names two different databases. Redis libraries disagree on which of them counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TwoDatabases {
    /// The database that has the locks of the versions that accepted such an address.
    pub used: u32,
}

impl fmt::Display for TwoDatabases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "names two databases, or one in a parameter such as `dbindex`; earlier versions used \
             database {}, so keep only that one, because another would move your locks (unless \
             they come from ioredis or node-redis, which prefer the path)",
            self.used
        )
    }
}

/// The hint for a server that accepts a connection, but does not reply.
pub const CHECK_SERVER: &str = "the server may hang, or be overloaded";
/// The hint for a failed connection through a Cloudflare Worker's binding.
pub const CHECK_BINDING: &str =
    "check that the binding carries TCP to this host, and to a port without TLS";

/// The error substrings with which `fetch` reports a broken connection. Browsers give no reason.
// `fetch` has no standard error for a broken connection. If a runtime's message were missing here,
// the command would not be retried, and one dead connection would fail a call. A test checks the
// messages of Node.js, Bun and Deno: "each `fetch` reports a broken connection in words that the
// package knows" in the npm package's `runtimes.test.js`.
pub const DISCONNECTION_WORDS: &[&str] = &[
    // Node.js
    "ECONNRESET",
    "EPIPE",
    "UND_ERR_SOCKET",
    // Bun
    "connection was closed",
    // Deno
    "Connection reset",
    "connection reset",
    "Broken pipe",
    "connection closed",
    "closed connection",
    "reading a body from connection",
    // workerd
    "Network connection lost",
    // A VPC binding of Cloudflare
    "connection_terminated",
];
