//! Parses a node's address and credentials from its URL.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::net::Ipv6Addr;

use super::resp;
use crate::connecting::{CONNECTION_STRING, TwoDatabases, is_connection_string, tls_parameter};
use crate::wire::ScriptCall;

const INVALID_HOST: &str = "the host or port is not valid; write redis://USER:PASSWORD@HOST:PORT";
const NO_DATABASE: &str = "has a database that is not a number";
const ENCODE: &str =
    "percent-encode the special characters of a password: # as %23, / as %2F, ? as %3F, % as %25";

/// Why a URL is refused. It never quotes the URL.
#[derive(Clone, Copy, Debug)]
pub enum UrlError {
    /// The reason, and a hint.
    Invalid(&'static str),
    TwoDatabases(TwoDatabases),
}

impl From<&'static str> for UrlError {
    fn from(reason: &'static str) -> Self {
        Self::Invalid(reason)
    }
}

impl fmt::Display for UrlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(reason) => f.write_str(reason),
            Self::TwoDatabases(error) => error.fmt(f),
        }
    }
}

/// One TCP server. Its URL is parsed in the same way as in the native client and in the npm
/// package's `connect`.
#[derive(Clone, Debug)]
pub struct Server {
    pub node: Node,
    /// The query parameter that has turned TLS on. `None` if TLS is off, or if the scheme already
    /// requires it.
    pub tls_parameter: Option<&'static str>,
    /// Whether the URL disables certificate verification.
    pub is_insecure: bool,
    pub has_unused_parts: bool,
}

impl Server {
    /// Parses the URL of one TCP server.
    ///
    /// This function handles the parts that [`Endpoint`](super::Endpoint) rejects or reads
    /// differently, and leaves the rest to the endpoint's parser.
    ///
    /// # Errors
    /// If the URL is invalid, or names anything else.
    pub fn parse(url: &str) -> Result<Self, UrlError> {
        let explain = |why| if is_connection_string(url) { CONNECTION_STRING.into() } else { why };
        Self::read(url.trim()).map_err(explain)
    }

    fn read(url: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = tcp_scheme(url)?;
        let (rest, fragment) = split(rest, '#');
        let (rest, query) = split(rest, '?');
        let (authority, path) = split(rest, '/');
        let query = Vec::from_iter(query.split_terminator('&').map(|pair| split(pair, '=')));

        // Reject a stray `@` in the path, the query or the fragment. It means that a password has
        // an unencoded `/`, `?` or `#`, so the apparent host is really part of the password.
        let is_name =
            |key: &str| key.len() > 3 && key.chars().all(|it| it.is_alphabetic() || it == '_');
        let has_password_in_query = query.iter().any(|(key, value)| {
            let is_parameter = authority.contains('@') || is_name(key);
            key.contains('@') || (value.contains('@') && !is_parameter)
        });
        if has_password_in_query || path.contains('@') || fragment.contains('@') {
            return Err(ENCODE.into());
        }

        let authority = authority.trim_suffix(':');
        let mut node = Node::parse(&format!("{scheme}://{authority}")).map_err(|_| INVALID_HOST)?;
        node.address = normalized(&node.address)?;
        node.database = database_of(path, &query)?;
        TwoDatabases::check(node.database, path, query.iter().copied())
            .map_err(UrlError::TwoDatabases)?;

        let is_insecure = node.needs_tls && !fragment.is_empty();
        if is_insecure && fragment != "insecure" {
            return Err("with TLS, only `#insecure` may stand at the end of an address".into());
        }

        let requests_tls = |(key, value): &(&str, &str)| tls_parameter(key, value);
        let tls_parameter = query.iter().find_map(requests_tls).filter(|_| !node.needs_tls);
        node.needs_tls |= tls_parameter.is_some();

        let is_used = |it: &(&str, &str)| {
            matches!(it.0, "db" | "database" | "protocol") || requests_tls(it).is_some()
        };
        let has_unused_parts = !query.iter().all(is_used) || (!fragment.is_empty() && !is_insecure);
        Ok(Self { node, tls_parameter, is_insecure, has_unused_parts })
    }

    /// Returns the user and the password, which are empty if the URL has none.
    #[must_use]
    pub fn login(&self) -> (Vec<u8>, Vec<u8>) {
        (decode(&self.node.user), decode(&self.node.password))
    }

    /// Returns the handshake commands. A user without a password does not authenticate.
    #[must_use]
    pub fn handshake(&self) -> Vec<Vec<u8>> {
        let mut node = self.node.clone();
        if node.password.is_empty() {
            node.user.clear();
        }
        node.handshake()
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
    /// The user and the password are percent-encoded, and empty if the URL has none.
    user: String,
    password: String,
    database: u32,
}

impl Node {
    /// Parses the URLs of all nodes. Errors identify a node by its position, because its URL may
    /// contain a password.
    pub(super) fn parse_all<'a>(urls: impl Iterator<Item = &'a str>) -> Result<Vec<Self>, String> {
        let mut nodes: Vec<Self> = Vec::new();
        for (place, url) in (1..).zip(urls) {
            let invalid = |why: UrlError| format!("node {place} {why}");
            let node = Self::parse(url.trim()).map_err(invalid)?;
            if nodes.iter().any(|other| other.address.eq_ignore_ascii_case(&node.address)) {
                return Err(invalid(
                    "is listed twice; each node must be a server of its own".into(),
                ));
            }
            nodes.push(node);
        }
        Ok(nodes)
    }

    fn parse(url: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let scheme = &*scheme.to_ascii_lowercase();
        let has_several_servers =
            rest.contains("://") || scheme.ends_with("sentinel") || scheme.ends_with("cluster");
        if has_several_servers {
            return Err("must be the URL of one server".into());
        }

        let (userinfo, rest) = match rest.rsplit_once('@') {
            Some(parts) if !rest.starts_with('/') => parts,
            Some(_) | None => ("", rest),
        };
        if userinfo.contains('?') {
            return Err("is ambiguous; in a password, write %3F for ? and %40 for @".into());
        }
        let (mut user, mut password) = userinfo.split_once(':').unwrap_or((userinfo, ""));

        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let is_redis = matches!(scheme, "redis" | "rediss" | "valkey" | "valkeys");
        // In other URLs, the path names a socket or a proxy, not a database.
        let has_database =
            |(host, _): &(&str, _)| is_redis || scheme.is_empty() && host.contains(':');
        let (address, path) = rest.split_once('/').filter(has_database).unwrap_or((rest, ""));

        let mut databases = Vec::new();
        for option in query.split('&').filter(|it| !it.is_empty()) {
            match option.split_once('=') {
                Some(option @ ("db", _)) => databases.push(option),
                Some(("user", value)) => user = value,
                Some(("pass", value)) => password = value,
                _ => return Err("has an unknown option; there are db, user and pass".into()),
            }
        }

        if !is_address(address) {
            return Err(
                "has no address, or an invalid one; write redis://USER:PASSWORD@HOST:PORT".into()
            );
        }

        let database = database_of(path, &databases).map_err(|_| NO_DATABASE)?;
        // Count an empty `db` as 0, which is how endpoints before 0.1.6 read it.
        let databases =
            databases.iter().map(|&(key, it)| (key, if it.is_empty() { "0" } else { it }));
        TwoDatabases::check(database, path, databases).map_err(UrlError::TwoDatabases)?;

        let lacks_port = is_redis && (address.ends_with(']') || !address.contains(':'));
        Ok(Self {
            address: [address, if lacks_port { ":6379" } else { "" }].concat(),
            needs_tls: needs_tls(scheme, !user.is_empty() || !password.is_empty()),
            call: ScriptCall::HASH,
            user: user.into(),
            password: password.into(),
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
        let user = decode(&self.user);
        let password = decode(&self.password);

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
        let decoded = String::from_utf8_lossy(&decode(&self.password)).into_owned();
        [self.password.clone(), decoded].into_iter().filter(|it| !it.is_empty())
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

/// Returns the scheme and what follows it, if the URL names a single TCP server.
fn tcp_scheme(url: &str) -> Result<(&str, &str), &'static str> {
    if url.starts_with(['"', '\'']) {
        return Err("there are quotation marks around the address: leave them out");
    }

    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    if !matches!(&*scheme.to_ascii_lowercase(), "redis" | "rediss" | "valkey" | "valkeys") {
        return Err(
            "the address must begin with redis://, or rediss:// for TLS: a Worker can use \
            no sentinels, cluster or Unix socket, and a REST API needs `Upstash`",
        );
    }
    if rest.contains("://") {
        return Err("these are several addresses: make a node of each");
    }
    Ok((scheme, rest))
}

/// Normalizes `host:port` as the other clients do. Otherwise they would see a different node list.
fn normalized(address: &str) -> Result<String, &'static str> {
    let (host, port) = address.rsplit_once(':').ok_or(INVALID_HOST)?;
    let port: u16 = port.parse().map_err(|_| INVALID_HOST)?;
    if host.contains(',') {
        return Err("the address has several hosts: make a node of each");
    }

    let Some(inner) = host.strip_prefix('[') else { return Ok(format!("{host}:{port}")) };
    let ip: Ipv6Addr = inner.trim_end_matches(']').parse().map_err(|_| INVALID_HOST)?;
    Ok(format!("[{ip}]:{port}"))
}

/// Returns the database in the query, or else in the path.
fn database_of(path: &str, query: &[(&str, &str)]) -> Result<u32, &'static str> {
    let number = |text: &str| text.parse().map_err(|_| "the database must be a number");
    let parameter = |name| query.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);

    let in_path = Some(path.trim_matches('/')).filter(|it| !it.is_empty()).map_or(Ok(0), number)?;
    let in_query = parameter("db").or_else(|| parameter("database"));
    in_query.filter(|it| !it.is_empty()).map_or(Ok(in_path), number)
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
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

/// Undoes percent-encoding. A `%` without two digits stands for itself.
pub(super) fn decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let digits = part.get(..2).filter(|it| !it.starts_with('+'));
        let byte = digits.and_then(|it| u8::from_str_radix(it, 16).ok());
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend(part.bytes().skip(if byte.is_some() { 2 } else { 0 }));
    }
    bytes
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

            let server = Server::parse(url).expect(url);
            let (user, password) = server.login();
            let login = String::from_utf8([user, password].join(&b':')).unwrap();
            let Server { node, .. } = server;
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
                Err(UrlError::TwoDatabases(_)) => ambiguous.push(url),
                Err(_) => {}
            }
        }
        assert_eq!(ambiguous, ["redis://a/1?db="]);
    }

    #[test]
    fn an_endpoint_refuses_two_databases_as_the_table_says() {
        let rows = TABLE.lines().filter_map(|row| row.split_once(" | ! "));
        let is_for_endpoints = |url: &str| !url.contains("database=") && !url.contains("+sentinel");

        for (url, words) in rows.filter(|(url, it)| it.contains("0.1.10") && is_for_endpoints(url))
        {
            assert!(Node::parse(url).expect_err(url).to_string().contains(words), "{url}");
        }
    }
}
