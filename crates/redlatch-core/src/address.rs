//! Parses the address of a node: one server, a Unix socket, the sentinels of a primary, or a Redis
//! Cluster. The examples are in `tests/addresses.txt`, which also tests the npm package's parser.
//!
//! An address may contain a password. So errors never quote it, and no type here that holds a
//! password is `Debug`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::fmt;
use core::net::Ipv6Addr;

use crate::connecting::{CONNECTION_STRING, TwoDatabases, WITHOUT_TLS};

const SERVER_PORT: u16 = 6_379;
const SENTINEL_PORT: u16 = 26_379;

/// Appends the advice on special characters to the start of a message.
macro_rules! advise_encoding {
    ($start:literal) => {
        concat!(
            $start,
            "percent-encode the special characters of a password: # as %23, / as %2F, ? as %3F, \
             , as %2C, % as %25, a space as %20"
        )
    };
}

/// A valid address.
pub struct Address {
    pub target: Target,
    pub login: Login,
    pub database: u32,
    pub needs_tls: bool,
    /// The parameter that turns TLS on. `None` if TLS is off, or if the scheme turns it on.
    pub tls_parameter: Option<&'static str>,
    /// Whether `#insecure` turns off the verification of certificates, as in redis-rs.
    pub is_insecure: bool,
    /// The value of the parameter `protocol`.
    pub protocol: Option<String>,
    /// Names the parts that have no effect. Clients in other languages may use them.
    pub unused: Vec<String>,
}

/// The location of a node. A list of hosts is never empty.
pub enum Target {
    Server(Host),
    /// The path of one server's Unix socket.
    Socket(Vec<u8>),
    /// The primary that the sentinels at `hosts` name. `login` is for the sentinels.
    Sentinels {
        hosts: Vec<Host>,
        primary: String,
        login: Login,
    },
    Cluster(Vec<Host>),
}

impl Address {
    /// Parses an address. `refuse` returns the reason if the client cannot serve its form.
    ///
    /// # Errors
    /// If the address is invalid or refused.
    pub fn parse(text: &str, refuse: fn(Form) -> Option<&'static str>) -> Result<Self, Error> {
        let explain = |why| if is_connection_string(text) { CONNECTION_STRING.into() } else { why };
        Self::read(text.trim(), refuse).map_err(explain)
    }

    fn read(text: &str, refuse: fn(Form) -> Option<&'static str>) -> Result<Self, Error> {
        if text.starts_with(['"', '\'']) {
            return Err("there are quotation marks around the address: leave them out, for \
                        example in the env file of a container"
                .into());
        }
        let (before_fragment, fragment) = split_fragment(text);
        let url = Url::split(before_fragment);
        if let Some(reason) = refuse(url.form) {
            return Err(reason.into());
        }
        if text.split([',', ';', ' ', '\t', '\n']).skip(1).any(|part| part.contains("://")) {
            return Err("these are several addresses: give each of them by itself".into());
        }
        if url.has_stray_at() || fragment.contains('@') {
            return Err(advise_encoding!("").into());
        }

        let is_secure = matches!(split(&url.scheme, '+').0, "rediss" | "valkeys");
        if is_secure && !matches!(fragment, "" | "insecure") {
            return Err("with TLS, only `#insecure` may stand at the end of an address".into());
        }
        let requested_tls = url.query.iter().find_map(|pair| url.tls_parameter(pair));

        let unused = url.query.iter().filter(|pair| !url.uses(pair));
        let mut unused = Vec::from_iter(unused.map(|(key, _)| named(key)));
        if !is_secure && !fragment.is_empty() {
            unused.push("what follows `#`".into());
        }

        // An unescaped `&` makes the rest of a password look like a parameter, so do not name it.
        let has_password = Form::lists_hosts(text) && url.first("sentinel_password").is_some();
        if has_password && !unused.is_empty() {
            return Err("a parameter has no effect here. In a password, write & as %26".into());
        }

        let (target, path) = url.target()?;
        Ok(Self {
            target,
            login: if url.form == Form::Socket { url.socket_login() } else { url.login() },
            database: url.database(path)?,
            needs_tls: is_secure || requested_tls.is_some(),
            tls_parameter: requested_tls.filter(|_| !is_secure),
            is_insecure: is_secure && url.form == Form::Server && !fragment.is_empty(),
            protocol: url.first("protocol").map(String::from),
            unused,
        })
    }
}

/// The form of an address, which its scheme determines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Server,
    Socket,
    Sentinels,
    Cluster,
    /// No scheme, as in `host:6379`. Only an [`Endpoint`](crate::embed::Endpoint) takes it.
    Bare,
    /// Another scheme, such as that of a tunnel. Only an endpoint takes it.
    Foreign,
}

impl Form {
    /// Returns `true` if `text` begins an address in which commas separate hosts.
    #[must_use]
    pub fn lists_hosts(text: &str) -> bool {
        matches!(Url::split(text).form, Self::Sentinels | Self::Cluster)
    }
}

/// A host and a port. All clients must format them alike, or their node lists would differ.
#[derive(Clone, Debug)]
pub struct Host {
    /// A name or an IP address. An IPv6 address is in its canonical form, without brackets.
    pub name: String,
    pub port: u16,
}

impl Host {
    fn parse(text: &str, default_port: u16) -> Result<Self, &'static str> {
        const INVALID: &str =
            advise_encoding!("the host or port is not valid. If there is a password: ");

        let (name, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            None => (text, default_port),
            Some((name, "")) => (name, SERVER_PORT),
            Some((name, port)) => (name, port.parse().map_err(|_| INVALID)?),
        };
        if let Some(ip) = name.strip_circumfix('[', ']') {
            let ip: Ipv6Addr = ip.parse().map_err(|_| INVALID)?;
            return Ok(Self { name: ip.to_string(), port });
        }

        // Messages show the host, and a `=` suggests a misplaced parameter such as `pass=`.
        if name.is_empty() || name.contains(|it| "\0\t\n\r :<=>[\\]^|".contains(it)) {
            return Err(INVALID);
        }
        Ok(Self { name: name.into(), port })
    }

    fn parse_list(text: &str, default_port: u16) -> Result<Vec<Self>, &'static str> {
        if text.split(',').any(str::is_empty) {
            return Err("a host is missing");
        }
        text.split(',').map(|host| Self::parse(host, default_port)).collect()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, port } = self;
        if name.contains(':') { write!(f, "[{name}]:{port}") } else { write!(f, "{name}:{port}") }
    }
}

/// Credentials, still percent-encoded: see [`decode`].
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// Empty for the default user.
    pub user: String,
    /// Only the parameter `pass` of a socket can give an empty password.
    pub password: Option<String>,
}

impl Login {
    pub(crate) fn new(user: &str, password: &str) -> Self {
        Self { user: user.into(), password: (!password.is_empty()).then(|| password.into()) }
    }
}

/// Why an address is refused.
#[derive(Clone, Copy, Debug)]
pub enum Error {
    /// The reason, and what to write instead.
    Invalid(&'static str),
    TwoDatabases(TwoDatabases),
}

impl From<&'static str> for Error {
    fn from(reason: &'static str) -> Self {
        Self::Invalid(reason)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(reason) => f.write_str(reason),
            Self::TwoDatabases(error) => write!(f, "it {error}"),
        }
    }
}

/// The parts of `SCHEME://USERINFO@PLACE?QUERY`, as they are written.
pub(crate) struct Url<'a> {
    /// In lowercase. Empty if there is none.
    pub(crate) scheme: String,
    pub(crate) form: Form,
    userinfo: Option<&'a str>,
    /// The hosts and the path.
    pub(crate) place: &'a str,
    pub(crate) query: Vec<(&'a str, &'a str)>,
}

impl<'a> Url<'a> {
    pub(crate) fn split(text: &'a str) -> Self {
        let (scheme, rest) = split(text, ':');
        let scheme = scheme.to_ascii_lowercase();
        let form = match &*scheme {
            // `unix:/path` is valid with a single slash.
            "unix" | "redis+unix" | "valkey+unix" if rest.starts_with('/') => Form::Socket,
            _ if !rest.starts_with("//") || scheme.is_empty() => Form::Bare,
            "redis" | "rediss" | "valkey" | "valkeys" => Form::Server,
            "redis+sentinel" | "rediss+sentinel" => Form::Sentinels,
            "redis+cluster" | "rediss+cluster" => Form::Cluster,
            _ => Form::Foreign,
        };
        let (scheme, rest) = if form == Form::Bare {
            (String::new(), text.trim_prefix("://"))
        } else {
            (scheme, rest.trim_prefix("//"))
        };

        let (rest, query) = split(rest, '?');
        let query = query.split('&').filter(|it| !it.is_empty()).map(|it| split(it, '=')).collect();

        // A path may contain an `@`.
        let is_path =
            rest.starts_with('/') || form == Form::Socket && rest.starts_with("localhost/");
        let (userinfo, place) = match rest.rsplit_once('@') {
            Some((userinfo, place)) if !is_path => (Some(userinfo), place),
            Some(_) | None => (None, rest),
        };
        Self { scheme, form, userinfo, place, query }
    }

    /// Returns the credentials before the `@`.
    pub(crate) fn login(&self) -> Login {
        let (user, password) = split(self.userinfo.unwrap_or_default(), ':');
        Login::new(user, password)
    }

    /// Returns the database that `path` or the query names. Clients in other languages read `db`
    /// and `database` too, so ignoring them would put our locks in a different database.
    pub(crate) fn database(&self, path: &str) -> Result<u32, Error> {
        let number = |text: &str| text.parse().map_err(|_| "the database must be a number");
        let path = path.trim_matches('/');
        let in_path = if path.is_empty() { 0 } else { number(path)? };
        let in_query = self.first("db").or_else(|| self.first("database"));
        let used = in_query.filter(|it| !it.is_empty()).map_or(Ok(in_path), number)?;

        let parameters = self.query.iter().filter(|(key, _)| names_database(key));
        let mut named = parameters.map(|(_, value)| *value).chain([path]);
        let do_agree = named.all(|it| it.is_empty() || it.parse() == Ok(used));
        if do_agree { Ok(used) } else { Err(Error::TwoDatabases(TwoDatabases { used })) }
    }

    pub(crate) fn last(&self, name: &str) -> Option<&'a str> {
        self.query.iter().rfind(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    fn first(&self, name: &str) -> Option<&'a str> {
        self.query.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    /// Returns the target, and the part of the path that may name a database.
    fn target(&self) -> Result<(Target, &'a str), &'static str> {
        let (hosts, path) = split(self.place, '/');
        match self.form {
            Form::Server if hosts.contains(',') => Err(
                "the address has several hosts: give each server an address of its own, or begin \
                 with redis+sentinel:// or redis+cluster://",
            ),
            Form::Server => Ok((Target::Server(Host::parse(hosts, SERVER_PORT)?), path)),
            Form::Socket if hosts.is_empty() && self.login() != Login::new("", "") => {
                Err("write the credentials for a socket after its path, as ?user=…&pass=…")
            }
            Form::Socket => Ok((Target::Socket(socket_path(hosts, path)?), "")),
            Form::Cluster => Ok((Target::Cluster(Host::parse_list(hosts, SERVER_PORT)?), path)),
            Form::Sentinels => {
                let hosts = Host::parse_list(hosts, SENTINEL_PORT)?;
                let (primary, path) = split(path, '/');
                if primary.is_empty() {
                    return Err("the name of the primary is missing after the sentinels");
                }
                let login = self.sentinel_login()?;
                Ok((Target::Sentinels { hosts, primary: primary.into(), login }, path))
            }
            // A comma in a password splits a list of addresses in the wrong place, and leaves a
            // piece that has an `@` but no scheme.
            Form::Bare if self.userinfo.is_some() => {
                Err(advise_encoding!("it does not begin with redis://. Also "))
            }
            Form::Bare => Err("it does not begin with redis://"),
            Form::Foreign => Err("it must begin with redis://, rediss:// (for TLS), \
                                  redis+unix://, redis+sentinel:// or redis+cluster://"),
        }
    }

    /// Returns the credentials in the query of a socket. As in redis-rs, a `+` is a space there.
    fn socket_login(&self) -> Login {
        let [user, password] = ["user", "pass"].map(|it| Some(self.last(it)?.replace('+', " ")));
        Login { user: user.unwrap_or_default(), password }
    }

    fn sentinel_login(&self) -> Result<Login, &'static str> {
        match (self.first("sentinel_username"), self.first("sentinel_password")) {
            (Some(_), None) => Err("the user of the sentinels has no password"),
            (user, password) => Ok(Login::new(user.unwrap_or(""), password.unwrap_or(""))),
        }
    }

    /// Returns `true` if an `@` suggests a password with an unescaped `/` or `?`. Other parsers
    /// would take a part of that password for the host, and messages could reveal it.
    fn has_stray_at(&self) -> bool {
        // A value may have an `@` if the URL already has credentials, or if its key looks like the
        // name of a parameter.
        let ends_password = |(key, value): &(&str, &str)| {
            let is_parameter = self.userinfo.is_some() || (key.len() >= 4 && is_word(key));
            key.contains('@') || (value.contains('@') && !is_parameter)
        };
        self.userinfo.is_some_and(|it| it.contains('/'))
            || (self.form != Form::Socket && self.place.contains('@'))
            || self.query.iter().any(ends_password)
    }

    /// Returns the name of this parameter, if it turns TLS on.
    fn tls_parameter(&self, (key, value): &(&str, &str)) -> Option<&'static str> {
        let is_off = WITHOUT_TLS.iter().any(|it| value.eq_ignore_ascii_case(it));
        let name = ["tls", "ssl"].into_iter().find(|it| key.eq_ignore_ascii_case(it));
        name.filter(|_| !is_off && self.form != Form::Socket)
    }

    /// Returns `true` if this parameter has an effect.
    fn uses(&self, pair: &(&str, &str)) -> bool {
        match pair.0 {
            key if key == "protocol" || names_database(key) => true,
            "user" | "pass" => self.form == Form::Socket,
            "sentinel_username" | "sentinel_password" => self.form == Form::Sentinels,
            _ => self.tls_parameter(pair).is_some(),
        }
    }
}

/// Returns `true` if some library takes the database from this parameter, as Symfony does from
/// `dbindex`.
fn names_database(key: &str) -> bool {
    ["db", "database", "dbindex"].iter().any(|name| key.eq_ignore_ascii_case(name))
}

/// Undoes percent-encoding. A `%` without two digits stands for itself.
#[must_use]
pub fn decode(text: &str) -> Vec<u8> {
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

/// Splits off what follows `#`. A `#` in the credentials of sentinels is a part of them.
fn split_fragment(text: &str) -> (&str, &str) {
    let (before, fragment) = split(text, '#');
    let is_in_login =
        before.rsplit(['?', '&']).next().is_some_and(|it| it.starts_with("sentinel_"));
    if is_in_login && Form::lists_hosts(text) { (text, "") } else { (before, fragment) }
}

/// Decodes the path of a socket, and resolves `.` and `..` as in any URL.
fn socket_path(host: &str, path: &str) -> Result<Vec<u8>, &'static str> {
    let path = path.trim_end_matches('/');
    if path.is_empty() || !matches!(host, "" | "localhost") {
        return Err("the path of the socket is missing, or does not begin with /");
    }

    let mut segments = vec![Vec::new()];
    for segment in path.split('/').map(decode) {
        match &*segment {
            b"." => {}
            b".." => segments.truncate((segments.len() - 1).max(1)),
            _ => segments.push(segment),
        }
    }
    Ok(segments.join(&b'/'))
}

/// Names a parameter for a message, unless its name may be a part of a password.
fn named(key: &str) -> String {
    let is_shown = is_word(key) && !key.contains(char::is_uppercase);
    if is_shown { format!("`{key}`") } else { "an unknown parameter".into() }
}

fn is_word(key: &str) -> bool {
    key.len() <= 40 && key.bytes().all(|it| it.is_ascii_alphabetic() || it == b'_')
}

/// Returns `true` if `text`, which is not a valid address, is a
/// [connection string](CONNECTION_STRING).
fn is_connection_string(text: &str) -> bool {
    let mut options = text.split(',').skip(1).filter_map(|option| option.split_once('='));
    let known = ["password", "ssl", "abortConnect"];
    options.any(|(key, _)| known.iter().any(|it| key.trim().eq_ignore_ascii_case(it)))
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}
