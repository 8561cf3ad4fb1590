//! The configuration of a test server, and the command line that applies it.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use redis::{
    Client, ConnectionAddr, FromRedisValue, IntoConnectionInfo, Pipeline, RedisConnectionInfo,
    RedisResult,
};
use redlatch_harness::internal::{ask, launch};
use redlatch_harness::live::process::Process;
use redlatch_harness::port::Port;
use tempfile::TempDir;

use crate::server::RedisServer;
use crate::tls::{Certificates, ClientAuth};
use crate::virtual_time::VirtualTime;

/// The user that the fixture authenticates as. It has all ACL permissions, whatever a test forbids.
const ADMIN_USER: &str = "fixture";

/// The timeout of [`RedisServer::command`].
///
/// It is longer than any test's `DEBUG SLEEP`. It is shorter than `PATIENCE`, so that the panic
/// names the command and not the wait around it.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum number of starts if another process takes the port. On Linux that cannot happen.
const MAX_PORTS: usize = 5;

/// A builder for a [`RedisServer`], returned by [`RedisServer::builder`].
#[derive(Clone, Debug)]
pub struct RedisServerBuilder {
    program: OsString,
    pub(crate) tcp: Tcp,
    tls: Option<ClientAuth>,
    pub(crate) password: Option<String>,
    pub(crate) users: Vec<User>,
    default_user: DefaultUser,
    append_only: AppendOnly,
    cluster: ClusterMode,
    has_scripts: bool,
    args: Vec<String>,
    /// The test's clock, if the test runs in virtual time.
    pub(crate) time: Option<Arc<VirtualTime>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tcp {
    Listen,
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DefaultUser {
    On,
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AppendOnly {
    Yes,
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterMode {
    On,
    Off,
}

#[derive(Clone, Debug)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) password: String,
    rules: Vec<String>,
}

impl Default for RedisServerBuilder {
    fn default() -> Self {
        Self {
            program: "redis-server".into(),
            tcp: Tcp::Listen,
            tls: None,
            password: None,
            users: Vec::new(),
            default_user: DefaultUser::On,
            append_only: AppendOnly::No,
            cluster: ClusterMode::Off,
            has_scripts: true,
            args: Vec::new(),
            time: VirtualTime::current(),
        }
    }
}

impl RedisServerBuilder {
    /// Sets the server program, by name or path. The program must support the options of Redis 7.0.
    #[must_use]
    pub fn program(mut self, program: impl Into<OsString>) -> Self {
        self.program = program.into();
        self
    }

    /// Requires a password for the default user (`requirepass`).
    ///
    /// # Panics
    ///
    /// If the password has characters that a URL would have to escape.
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        self.password = Some(plain(password));
        self
    }

    /// Adds an ACL user; each of `rules` is one rule, such as `~lock:*` or `+get`.
    ///
    /// # Panics
    ///
    /// If the name or the password has characters that a URL would have to escape.
    #[must_use]
    pub fn user(mut self, name: &str, password: &str, rules: &[&str]) -> Self {
        let rules = rules.iter().map(|&rule| rule.to_owned()).collect();
        self.users.push(User { name: plain(name), password: plain(password), rules });
        self
    }

    /// Disables the default user, so that every client must authenticate.
    #[must_use]
    pub fn without_default_user(mut self) -> Self {
        self.default_user = DefaultUser::Off;
        self
    }

    /// Listens only on the unix socket. By default, the server also listens on TCP.
    #[must_use]
    pub fn unix_only(mut self) -> Self {
        self.tcp = Tcp::Off;
        self
    }

    /// Listens with TLS on a second port, with certificates made for this server.
    #[must_use]
    pub fn tls(mut self, client_auth: ClientAuth) -> Self {
        self.tls = Some(client_auth);
        self
    }

    /// Keeps an append-only file, so that a killed server has its data again after a restart.
    #[must_use]
    pub fn append_only(mut self) -> Self {
        self.append_only = AppendOnly::Yes;
        self
    }

    /// Starts the server in cluster mode, with a port for the cluster bus.
    #[must_use]
    pub fn cluster(mut self) -> Self {
        self.cluster = ClusterMode::On;
        self
    }

    /// Loads no scripts. By default the server starts with all of them, because the second round
    /// trip after `NOSCRIPT` can outlast its call, and later commands can overtake it.
    #[must_use]
    pub fn without_scripts(mut self) -> Self {
        self.has_scripts = false;
        self
    }

    /// Appends one argument to the command line, after the fixture's arguments.
    #[must_use]
    pub fn arg(mut self, arg: &str) -> Self {
        self.args.push(arg.to_owned());
        self
    }

    /// Appends arguments to the command line, after the fixture's arguments.
    #[must_use]
    pub fn args(self, args: &[&str]) -> Self {
        args.iter().fold(self, |builder, arg| builder.arg(arg))
    }

    /// Starts the server and waits until it responds.
    ///
    /// # Panics
    ///
    /// If the program does not exist, or does not respond within 10 s. The panic message includes
    /// the server's output.
    #[must_use]
    pub fn start(self) -> RedisServer {
        let mut reason = String::new();
        for _ in 0..MAX_PORTS {
            match RedisServer::launch(self.clone()) {
                Ok(server) => {
                    if self.has_scripts {
                        server.load_scripts();
                    }
                    return server;
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    panic!("{error} `just setup` installs redis-server")
                }
                Err(error) => reason = error.to_string(),
            }
            if !reason.contains("Address already in use") {
                break;
            }
        }
        panic!("{reason}");
    }

    /// Starts or restarts the process with the ports and the directory of `place`.
    pub(crate) fn spawn(&self, place: &Place) -> io::Result<Process> {
        let mut command = Command::new(&self.program);
        self.write_args(&mut command, place);
        if let (Some(certificates), Some(client_auth)) = (&place.certificates, self.tls) {
            write_tls_args(&mut command, certificates, client_auth, place.tls_port.number());
        }
        if let Some(time) = &self.time {
            time.show_to(&mut command);
        }
        // Last, so that a test can override anything above.
        command.args(&self.args);
        launch(command, place.directory.path(), || place.query::<String>(&["PING"]))
    }

    fn write_args(&self, command: &mut Command, place: &Place) {
        let port = if self.tcp == Tcp::Listen { place.port.number() } else { 0 };
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string()]);
        command.arg("--dir").arg(place.directory.path());
        command.arg("--unixsocket").arg(place.socket());
        command.args(["--unixsocketperm", "700", "--save", "", "--appendonly"]);
        command.arg(if self.append_only == AppendOnly::Yes { "yes" } else { "no" });
        // Otherwise, while the disk is busy, Redis replies before it writes to the file.
        command.args(["--appendfsync", "always"]);
        if self.cluster == ClusterMode::On {
            // The default, the server's port plus 10,000, may be in use or out of range.
            let bus = place.bus_port.number().to_string();
            command.args(["--cluster-enabled", "yes", "--cluster-port", &bus]);
        }
        // For `DEBUG SLEEP` and similar commands.
        command.args(["--enable-debug-command", "local"]);
        command.args(["--user", ADMIN_USER, "on", "nopass", "~*", "&*", "+@all"]);
        if let Some(password) = &self.password {
            command.args(["--requirepass", password]);
        }
        if self.default_user == DefaultUser::Off {
            command.args(["--user", "default", "off"]);
        }
        for User { name, password, rules } in &self.users {
            // One argument per rule: Redis rejects them as one quoted string.
            command.args(["--user", name, "on", &format!(">{password}")]).args(rules);
        }
    }

    pub(crate) fn default_credentials(&self) -> String {
        self.password.as_ref().map(|password| format!(":{password}@")).unwrap_or_default()
    }
}

fn write_tls_args(
    command: &mut Command,
    certificates: &Certificates,
    client_auth: ClientAuth,
    port: u16,
) {
    command.args(["--tls-port", &port.to_string(), "--tls-auth-clients"]);
    command.arg(match client_auth {
        ClientAuth::Optional => "optional",
        ClientAuth::Required => "yes",
    });
    command.arg("--tls-cert-file").arg(certificates.server());
    command.arg("--tls-key-file").arg(certificates.server_key());
    command.arg("--tls-ca-cert-file").arg(certificates.ca());
}

/// A server's ports, certificates and directory, which stay the same across restarts.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) port: Port,
    pub(crate) tls_port: Port,
    pub(crate) bus_port: Port,
    pub(crate) certificates: Option<Certificates>,
    pub(crate) directory: TempDir,
}

impl Place {
    pub(crate) fn new(config: &RedisServerBuilder) -> Self {
        let directory = TempDir::with_prefix("redlatch-").expect("a temporary directory");
        let certificates = config.tls.map(|_| Certificates::generate(directory.path()));
        let reserve = || Port::reserve().expect("a free port");
        Self { port: reserve(), tls_port: reserve(), bus_port: reserve(), certificates, directory }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.directory.path().join("redis.sock")
    }

    /// Sends commands as the fixture's own user, on one connection without a timeout.
    pub(crate) fn run(&self, pipeline: &Pipeline) -> RedisResult<()> {
        let server = ConnectionAddr::Unix(self.socket()).into_connection_info()?;
        let client = Client::open(server.set_redis_settings(admin().set_skip_set_lib_name()))?;
        pipeline.exec(&mut client.get_connection()?)
    }

    /// Sends a command as the fixture's own user.
    pub(crate) fn query<T: FromRedisValue>(&self, args: &[&str]) -> RedisResult<T> {
        let query_as = |credentials| {
            let server = ConnectionAddr::Unix(self.socket()).into_connection_info()?;
            ask(server.set_redis_settings(credentials), args, ADMIN_TIMEOUT)
        };
        match query_as(admin()) {
            // Kvrocks has no users.
            Err(error) if error.kind() == redis::ErrorKind::AuthenticationFailed => {
                query_as(RedisConnectionInfo::default())
            }
            answer => answer,
        }
    }
}

fn admin() -> RedisConnectionInfo {
    RedisConnectionInfo::default().set_username(ADMIN_USER).set_password("any")
}

/// Panics if `text` would need escaping in a URL, so that URLs can be built by concatenation.
fn plain(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~".contains(c);
    assert!(!text.is_empty() && text.chars().all(is_plain), "needs escaping in a URL: {text:?}");
    text.to_owned()
}
