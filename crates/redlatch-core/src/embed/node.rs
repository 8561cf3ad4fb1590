//! A node of an endpoint or of a Worker: where to connect, and the handshake.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use crate::address::{Address, Error, Form, Login, Target, Url, decode};
use crate::connecting::TwoDatabases;
use crate::resp;
use crate::wire::ScriptCall;

/// One TCP server of a Worker.
#[derive(Clone, Debug)]
pub struct Server {
    pub node: Node,
    /// See [`Address::tls_parameter`].
    pub tls_parameter: Option<&'static str>,
    /// Whether the URL disables certificate verification.
    pub is_insecure: bool,
    pub has_unused_parts: bool,
}

impl Server {
    /// Parses the URL of one TCP server.
    ///
    /// # Errors
    /// If the URL is invalid, or names anything else.
    pub fn parse(url: &str) -> Result<Self, Error> {
        const ONLY_TCP: &str = "the address must begin with redis://, or rediss:// for TLS: a \
            Worker can use no sentinels, cluster or Unix socket, and a REST API needs `Upstash`";

        let address = Address::parse(url, |form| (form != Form::Server).then_some(ONLY_TCP))?;
        let Target::Server(host) = address.target else { return Err(ONLY_TCP.into()) };

        let Address { login, database, needs_tls, tls_parameter, is_insecure, .. } = address;
        let node =
            Node { address: host.to_string(), needs_tls, call: ScriptCall::HASH, login, database };
        Ok(Self { node, tls_parameter, is_insecure, has_unused_parts: !address.unused.is_empty() })
    }

    /// Returns the handshake commands. A user without a password does not authenticate.
    #[must_use]
    pub fn handshake(&self) -> Vec<Vec<u8>> {
        let mut node = self.node.clone();
        if node.login.password.is_none() {
            node.login.user.clear();
        }
        node.handshake()
    }

    /// Returns the name of the user who logs in. It is empty for the default user.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        self.node.login.user.as_ref()
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Node {
    /// `host:port`, or a path such as `/run/redis.sock`.
    pub address: String,
    pub needs_tls: bool,
    /// How to call scripts on this node: the method that last succeeded, such as `EVALSHA` or
    /// `EVAL`.
    pub(super) call: ScriptCall,
    pub login: Login,
    database: u32,
}

impl Node {
    /// Parses the URLs of all nodes. Errors identify a node by its position, because its URL may
    /// contain a password.
    pub(super) fn parse_all<'a>(urls: impl Iterator<Item = &'a str>) -> Result<Vec<Self>, String> {
        let mut nodes: Vec<Self> = Vec::new();
        for (place, url) in (1..).zip(urls) {
            let node = Self::parse(url.trim()).map_err(|why| format!("node {place}: {why}"))?;
            if nodes.iter().any(|other| other.address.eq_ignore_ascii_case(&node.address)) {
                return Err(format!(
                    "node {place} is listed twice; each node must be a server of its own"
                ));
            }
            nodes.push(node);
        }
        Ok(nodes)
    }

    /// Reads the URL of an endpoint's node. The driver connects, perhaps through a tunnel, so any
    /// scheme is valid, and the address stays as it is written.
    fn parse(text: &str) -> Result<Self, Error> {
        let url = Url::split(text);
        let has_several_urls = text.match_indices("://").any(|(at, _)| at != url.scheme.len());
        if has_several_urls || url.scheme.ends_with("sentinel") || url.scheme.ends_with("cluster") {
            return Err("it must be the URL of one server".into());
        }
        let has_at = |(key, value): &(&str, &str)| key.contains('@') || value.contains('@');
        if !url.place.starts_with('/') && url.query.iter().any(has_at) {
            return Err("it is ambiguous; in a password, write %3F for ? and %40 for @".into());
        }
        if url.query.iter().any(|(key, _)| !matches!(*key, "db" | "user" | "pass")) {
            return Err("it has an unknown option; there are db, user and pass".into());
        }

        // In other URLs, the path names a socket or a proxy, not a database.
        let has_database = |(host, _): &(&str, _)| {
            url.form == Form::Server || url.form == Form::Bare && host.contains(':')
        };
        let split = url.place.split_once('/').filter(has_database);
        let (address, path) = split.unwrap_or((url.place, ""));
        if !is_address(address) {
            return Err("it has no address, or an invalid one; write \
                        redis://USER:PASSWORD@HOST:PORT"
                .into());
        }

        // Count an empty `db` as 0, which is how endpoints before 0.1.6 read it.
        let database = url.database(path)?;
        if database != 0 && url.query.contains(&("db", "")) {
            return Err(Error::TwoDatabases(TwoDatabases { used: database }));
        }

        let Login { user, password } = url.login();
        let password = url.last("pass").or(password.as_deref()).unwrap_or_default();
        let login = Login::new(url.last("user").unwrap_or(&user), password);
        let has_credentials = !login.user.is_empty() || login.password.is_some();

        let has_port = address.contains(':') && !address.ends_with(']');
        let port = if url.form == Form::Server && !has_port { ":6379" } else { "" };
        let needs_tls = needs_tls(&url.scheme, has_credentials);
        Ok(Self {
            address: [address, port].concat(),
            needs_tls,
            call: ScriptCall::HASH,
            login,
            database,
        })
    }

    /// Returns the node's name in a [`NodeList`](crate::NodeList).
    #[must_use]
    pub fn name(&self) -> String {
        match self.database {
            0 => self.address.clone(),
            database => format!("{}/{database}", self.address),
        }
    }

    /// Returns the handshake commands. The server replies `OK` to each.
    pub(super) fn handshake(&self) -> Vec<Vec<u8>> {
        let user = decode(&self.login.user);
        let password = decode(self.password());

        let mut commands = Vec::new();
        if !user.is_empty() {
            commands.push(resp::encode(&[b"AUTH".into(), user, password]));
        } else if !password.is_empty() {
            commands.push(resp::encode(&[b"AUTH".into(), password]));
        }
        if self.database != 0 {
            commands.push(resp::encode(&[b"SELECT".into(), self.database.to_string().into()]));
        }
        commands
    }

    /// Returns the strings to redact from errors: the password as it is written in the URL, and its
    /// percent-decoded form.
    pub fn secrets(&self) -> impl Iterator<Item = String> {
        let decoded = String::from_utf8_lossy(&decode(self.password())).into_owned();
        [self.password().into(), decoded].into_iter().filter(|it| !it.is_empty())
    }

    fn password(&self) -> &str {
        self.login.password.as_deref().unwrap_or_default()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

/// Returns `true` if `scheme` requires TLS. An unknown scheme may be another client's name for TLS,
/// so it requires TLS if there are credentials, which must not be sent in clear text.
fn needs_tls(scheme: &str, has_credentials: bool) -> bool {
    scheme.split('+').any(|word| match word {
        "" | "redis" | "valkey" | "tcp" | "unix" => false,
        "rediss" | "valkeys" | "tls" | "ssl" => true,
        _ => has_credentials,
    })
}

/// Returns `true` if `text` looks like an address. In a mistyped URL, part of the credentials can
/// end up where the address belongs. Errors show the address, so such text must be rejected.
fn is_address(text: &str) -> bool {
    let host = text.split('/').next().unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|it| it.split_once(':'));
    let has_valid_port = port.is_none_or(|(_, port)| port.parse::<u16>().is_ok());
    has_valid_port && !text.is_empty() && !text.starts_with(':') && !text.contains('=')
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = include_str!("../../../../tests/addresses.txt");

    #[test]
    fn a_server_on_tcp_is_read_as_the_table_says_and_any_other_is_refused() {
        for row in TABLE.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
            let (url, expected) = row.split_once(" | ").unwrap();
            let is_tcp = !url.contains("unix:") && !url.contains("+sentinel:");
            let refusal = if is_tcp { expected.strip_prefix("! ") } else { Some("must begin") };
            if let Some(words) = refusal {
                assert!(Server::parse(url).expect_err(url).to_string().contains(words), "{url}");
                continue;
            }

            let node = Server::parse(url).expect(url).node;
            let login = [&node.login.user, node.password()].map(decode).join(&b':');
            let login = String::from_utf8(login).unwrap();
            assert_eq!(format!("{} | {} | {login}", node.address, node.name()), expected);

            let marks_of_tls = ["rediss:", "valkeys:", "tls=true"];
            assert_eq!(node.needs_tls, marks_of_tls.iter().any(|it| url.contains(it)), "{url}");
        }
    }

    #[test]
    fn an_address_of_the_table_is_refused_or_has_the_database_of_the_other_clients() {
        let mut ambiguous = Vec::new();

        for row in TABLE.lines().filter(|row| !row.starts_with('#')) {
            let [url, name, listed, ..] = Vec::from_iter(row.split(" | "))[..] else { continue };
            match Node::parse(url) {
                Ok(node) => {
                    assert_eq!(node.name()[node.address.len()..], listed[name.len()..], "{url}");
                }
                Err(Error::TwoDatabases(_)) => ambiguous.push(url),
                Err(_) => {}
            }
        }
        assert_eq!(ambiguous, ["redis://a/1?db="]);
    }

    #[test]
    fn an_endpoint_refuses_two_databases_as_the_table_says() {
        let rows = TABLE.lines().filter_map(|row| row.split_once(" | ! "));
        let is_for_endpoints = |url: &str| {
            !["database=", "dbindex=", "DB=", "+sentinel"].iter().any(|part| url.contains(part))
        };

        for (url, words) in rows.filter(|(url, it)| it.contains("0.1.10") && is_for_endpoints(url))
        {
            assert!(Node::parse(url).expect_err(url).to_string().contains(words), "{url}");
        }
    }
}
