//! Tracks the steps of a new connection, and gives a hint if a step fails.

use std::sync::{Arc, Mutex};

use redis::ConnectionAddr;
use redlatch_core::Instant;
use redlatch_core::internal::connecting::{
    CHECK_NAME, CHECK_NETWORK, CLOSED_HANDSHAKE, OMIT_USER, TRY_TLS, TRY_WITHOUT_TLS, TURNS_TLS_ON,
    USE_SENTINELS,
};

use super::endpoint::Endpoint;
use super::error::{NodeError, NodeErrorKind};
use crate::clock;
use crate::sync::lock;

const PASSWORD: &str =
    "its address has a user but no password; a password alone is written `:PASSWORD@HOST`";
const ENCODING: &str =
    "in an address, percent-encode the special characters of a password: % as %25";
const HUNG_UP: &str = "it closed the connection without an answer; if it expects TLS, use \
    rediss://; if it is a proxy that lacks INFO or CLIENT, such as twemproxy, list the servers \
    behind it";
const INSECURE: &str = "this build always checks certificates: leave out `#insecure`, and name the \
    file of the server's certificate or of its authority in SSL_CERT_FILE";
const SELF_SIGNED: &str = "the server's certificate is that of an authority (CA:TRUE): make one with \
    `openssl req -x509 -addext basicConstraints=critical,CA:FALSE`, and name its file in SSL_CERT_FILE";
const UNKNOWN_ISSUER: &str = "this machine does not know the authority of the server's certificate: \
    install the authority's own certificate, or name its file in SSL_CERT_FILE, and keep its line \
    breaks. If your provider publishes none, \
    the command cannot use this server, and a Rust program needs `#insecure` with the \
    feature `tls-rustls-insecure` of redis-rs, which accepts any impostor. If its redis-rs uses \
    native-tls, add `redlatch` without default features instead";
const OTHER_NAME: &str = "through a tunnel or by IP address, write the certificate's name as the host, \
    and map it to that IP address in /etc/hosts";
const CLIENT_CERTIFICATE: &str = "if it demands a client certificate: the command cannot send one, and \
    a Rust program passes `redis::Client::build_with_tls` to `Builder::client`";
const ANNOUNCED: &str = "the addresses that the cluster announces must be reachable, and with TLS be \
    in its certificate or be those of the host that you have named; see `cluster-announce-hostname` and `cluster-preferred-endpoint-type`";
/// Substrings of error texts which show that the server has closed the connection.
const CLOSED: [&str; 4] =
    ["broken pipe", "connection reset", "unexpected end of file", "unexpected eof"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Credentials,
    Sentinels,
    Lookup,
    Connection,
    #[cfg(feature = "tls-no-provider")]
    Tls,
    Auth,
    /// The first reply after authentication.
    Reply,
    /// redis-rs or the application performs all steps, so the client cannot observe them.
    Unseen,
}

/// The step that an attempt to connect has reached, and since when. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Steps(Arc<Mutex<Option<(Step, Instant)>>>);

impl Steps {
    pub(crate) fn begin(&self, step: Step) {
        *lock(&self.0) = Some((step, clock::now()));
    }

    pub(crate) fn current(&self) -> (Step, Instant) {
        lock(&self.0).unwrap_or((Step::Unseen, Instant::ZERO))
    }
}

/// Builds the hints for connection errors from the node's address.
pub(crate) struct Advisor<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) tls_parameter: Option<&'static str>,
}

impl Advisor<'_> {
    /// Describes the step that timed out, and what to check.
    pub(crate) fn awaited(&self, step: Step) -> String {
        let (awaited, advice) = match step {
            Step::Credentials => ("`credentials`", None),
            Step::Sentinels => ("the sentinels", self.other_scheme()),
            Step::Lookup => ("the lookup of its name", Some(CHECK_NAME.to_owned())),
            Step::Connection => ("the connection", Some(CHECK_NETWORK.to_owned())),
            #[cfg(feature = "tls-no-provider")]
            Step::Tls => ("TLS", self.other_scheme()),
            Step::Auth => ("the login", self.other_scheme().filter(|_| !self.is_tls())),
            Step::Reply => ("an answer", None),
            Step::Unseen => ("the connection or the login", self.other_scheme()),
        };
        let advice = advice.map(|it| format!(" ({it})")).unwrap_or_default();
        format!("waiting for {awaited}{advice}")
    }

    /// Adds a hint to an error of this step.
    ///
    /// This matches on the error text, because redis-rs 1.8.5 gives all failures of a TLS handshake
    /// one `ErrorKind` (`errors/redis_error.rs`). If a text changes, the user merely gets no
    /// advice. Most texts come from:
    ///
    /// - redis-rs 1.8.5: `connection.rs` and `cluster_handling/async_connection/mod.rs`
    /// - rustls 0.23.49 and rustls-webpki 0.103.17: `error.rs`
    /// - tokio-rustls 0.26.6: `common/mod.rs`
    /// - Redis 7.0.15: `acl.c` and `server.c`
    pub(crate) fn explain(&self, error: NodeError, step: Step) -> NodeError {
        let text = error.text.to_lowercase();
        if text.contains("tls-rustls-insecure") {
            return NodeError { text: INSECURE.into(), is_denied: true, ..error };
        } else if text.contains("causedasendentity") {
            return NodeError { text: SELF_SIGNED.into(), ..error };
        } else if text.contains("unknownissuer") {
            return NodeError { text: UNKNOWN_ISSUER.into(), ..error };
        }

        // Add the advice for a timeout here, because on a cluster redis-rs times out before our
        // connect timeout does. Version 1.8.5 reports its timeout as a plain `ErrorKind::Io`, so
        // only the text shows the timeout (`create_initial_connections` in
        // `cluster_handling/async_connection/mod.rs`).
        if text.contains("initial connections") && text.contains("timed out") {
            let text = format!("{}, {}", error.text, self.awaited(Step::Unseen));
            return NodeError { text: text.into(), ..error };
        }

        let advice = self.of_auth(&text, &error.kind).or_else(|| self.of_transport(&text, step));
        let Some(advice) = advice else { return error };
        NodeError {
            text: format!("{} ({advice})", error.text.trim_end_matches('.')).into(),
            ..error
        }
    }

    fn of_auth(&self, text: &str, kind: &NodeErrorKind) -> Option<String> {
        let user = self.endpoint.server().and_then(|it| it.redis_settings().username());
        if text.starts_with("noauth") {
            return user.map(|_| PASSWORD.to_owned());
        }

        let lacks_databases = text.contains("unknown command") && text.contains("select");
        let lacks_password = text.contains("called without any");
        if (lacks_databases || lacks_password) && self.topology().is_empty() {
            return Some(format!("if it is a sentinel, {USE_SENTINELS}"));
        }

        let mut advice = Vec::new();
        // Suggest percent-encoding: the password `p%41s` makes a valid address, but reaches the
        // server as `pAs`.
        if text.contains("wrongpass") {
            advice.push(ENCODING);
        }
        let may_lack_user = user != Some("default") || text.contains("wrong number");
        let is_refused = *kind == NodeErrorKind::Denied || text.contains("wrongpass");
        if is_refused && user.is_some() && may_lack_user {
            advice.push(OMIT_USER);
        }
        (!advice.is_empty()).then(|| advice.join("; "))
    }

    fn of_transport(&self, text: &str, step: Step) -> Option<String> {
        if text.contains("no connections found") {
            return Some(ANNOUNCED.to_owned());
        }

        let is_closed = CLOSED.iter().any(|closed| text.contains(closed));
        if !self.is_tls() {
            return self.other_scheme().filter(|_| is_closed).map(|_| self.with_topology(HUNG_UP));
        }

        // A connection that closes during `Step::Auth` may also mean a missing client certificate:
        // with TLS 1.3, a server rejects the client only after the client has finished its part of
        // the handshake.
        let is_refused = text.contains("certificaterequired") || text.contains("handshakefailure");
        if text.contains("not valid for name") || text.contains("notvalidforname") {
            Some(OTHER_NAME.to_owned())
        } else if is_refused || (is_closed && step == Step::Auth) {
            Some(CLIENT_CERTIFICATE.to_owned())
        } else if is_closed || text.contains("handshake eof") {
            self.other_scheme().map(|advice| format!("{CLOSED_HANDSHAKE}; {advice}"))
        } else {
            self.other_scheme().filter(|_| text.contains("corrupt message"))
        }
    }

    /// Returns a hint to turn TLS on or off.
    fn other_scheme(&self) -> Option<String> {
        match (self.endpoint.server()?.addr(), self.tls_parameter) {
            (_, Some(name)) => Some(format!("the parameter `{name}` {TURNS_TLS_ON}")),
            (ConnectionAddr::Tcp(..), None) => Some(self.with_topology(TRY_TLS)),
            (ConnectionAddr::TcpTls { .. }, None) => Some(self.with_topology(TRY_WITHOUT_TLS)),
            (_, None) => None,
        }
    }

    /// Adds `+sentinel` or `+cluster` to the URL scheme in a hint, if the node needs it.
    fn with_topology(&self, advice: &str) -> String {
        advice.replace("://", &format!("{}://", self.topology()))
    }

    const fn topology(&self) -> &'static str {
        if self.endpoint.has_sentinels() {
            "+sentinel"
        } else if self.endpoint.is_cluster() {
            "+cluster"
        } else {
            ""
        }
    }

    fn is_tls(&self) -> bool {
        self.endpoint.server().is_some_and(|it| matches!(it.addr(), ConnectionAddr::TcpTls { .. }))
    }
}
