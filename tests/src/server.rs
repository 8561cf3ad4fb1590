//! One real `redis-server` process.

use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::builder::{Place, RedisServerBuilder, Tcp};
use crate::in_flight::{Routes, is_responsive};
use crate::tls::Certificates;
use redis::{FromRedisValue, RedisResult, Value};
use redlatch_core::wire::all_scripts;
use redlatch_harness::live::process::Process;

/// A running `redis-server` on 127.0.0.1 with its own data directory.
///
/// All methods take `&self`, so tasks can share a server. The fixture sends its own commands over a
/// unix socket that every server has, as a dedicated user. They therefore work whatever ports,
/// passwords, ACL rules and proxies a test sets up, and never reach an unrelated server.
///
/// `Drop` kills the process, even during a panic and when the server is paused. On Linux, the
/// servers also die if the test process is killed ([`redlatch_harness::live::process`] describes
/// the reason and the limits).
#[derive(Debug)]
pub struct RedisServer {
    config: RedisServerBuilder,
    process: Arc<Mutex<Process>>,
    pub(crate) routes: Routes,
    // Dropped last, so that the process exits before its directory is removed.
    pub(crate) place: Place,
}

/// The holder of a resource on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The key does not exist.
    Nobody,
    /// The key exists and has this value, escaped if it is not valid UTF-8.
    Token(String),
    /// The node is paused or not running, so it cannot be queried.
    Unknown,
}

impl RedisServer {
    /// Starts a server without password, TLS or persistence.
    #[must_use]
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Returns a builder to configure a server before it starts.
    #[must_use]
    pub fn builder() -> RedisServerBuilder {
        RedisServerBuilder::default()
    }

    /// Returns the default user's `redis://` URL, with the password if there is one.
    ///
    /// # Panics
    ///
    /// If the server has only a unix socket.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}{}", self.config.default_credentials(), self.addr())
    }

    /// Returns the `redis://` URL of a user that [`RedisServerBuilder::user`] added.
    ///
    /// # Panics
    ///
    /// If there is no such user, or the server has only a unix socket.
    #[must_use]
    pub fn url_as(&self, user: &str) -> String {
        let user = self.config.users.iter().find(|known| known.name == user);
        let user = user.expect("a user that the builder made");
        format!("redis://{}:{}@{}", user.name, user.password, self.addr())
    }

    /// Returns the default user's `rediss://` URL.
    ///
    /// # Panics
    ///
    /// If the server was started without TLS.
    #[must_use]
    pub fn tls_url(&self) -> String {
        assert!(self.place.certificates.is_some(), "this server was started without TLS");
        format!("rediss://{}{}", self.config.default_credentials(), self.place.tls_port.addr())
    }

    /// Returns the default user's `redis+unix://` URL.
    #[must_use]
    pub fn unix_url(&self) -> String {
        let password = self.config.password.as_ref();
        let query = password.map(|password| format!("?pass={password}")).unwrap_or_default();
        format!("redis+unix://{}{query}", self.place.socket().display())
    }

    /// Returns the plain TCP address.
    ///
    /// # Panics
    ///
    /// If the server has only a unix socket.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        assert!(self.config.tcp == Tcp::Listen, "this server has only a unix socket");
        self.place.port.addr()
    }

    /// Returns the plain TCP port. Panics like [`addr`](Self::addr).
    #[must_use]
    pub fn port(&self) -> u16 {
        self.addr().port()
    }

    /// Returns the TLS port.
    ///
    /// # Panics
    ///
    /// If the server was started without TLS.
    #[must_use]
    pub fn tls_port(&self) -> u16 {
        assert!(self.place.certificates.is_some(), "this server was started without TLS");
        self.place.tls_port.number()
    }

    /// Returns the port of the cluster bus, which is used only in cluster mode.
    #[must_use]
    pub fn bus_port(&self) -> u16 {
        self.place.bus_port.number()
    }

    /// Returns the server's TLS certificates.
    ///
    /// # Panics
    ///
    /// If the server was started without TLS.
    #[must_use]
    pub fn certificates(&self) -> &Certificates {
        self.place.certificates.as_ref().expect("this server was started without TLS")
    }

    /// Returns the directory of the server's data, output and socket.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.place.directory.path().to_owned()
    }

    /// Returns the id of the latest process, which may have exited.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process().id()
    }

    /// Returns `true` if the process exists, even if it is paused.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process().is_running()
    }

    /// Pauses the process (SIGSTOP) and waits until it has stopped.
    ///
    /// The kernel still accepts connections and data, so clients see an unresponsive server.
    ///
    /// # Panics
    ///
    /// If the server is not running.
    pub fn pause(&self) {
        self.routes.wait_for_replies();
        self.process().pause().expect("the server runs");
    }

    /// Resumes a paused process (SIGCONT), which then handles the input that arrived meanwhile.
    ///
    /// # Panics
    ///
    /// If the server is not running.
    pub fn resume(&self) {
        self.process().resume().expect("the server runs");
    }

    /// Kills the process immediately (SIGKILL), paused or not, and waits until it has exited.
    ///
    /// Connections to its port are refused from then on. A second call does nothing.
    pub fn kill(&self) {
        self.routes.wait_for_replies();
        self.process().kill();
    }

    /// Starts the server again on the same ports, with the same arguments and directory.
    ///
    /// A server that is still running is killed first. Without
    /// [`append_only`](RedisServerBuilder::append_only) the data is lost. The scripts always are.
    pub fn restart(&self) {
        self.kill();
        let mut process = self.process();
        *process = self.config.spawn(&self.place).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Runs one command on a new connection, with all ACL permissions, and returns the reply.
    ///
    /// # Panics
    ///
    /// If the server rejects the command or does not reply within 15 s.
    pub fn command(&self, args: &[&str]) -> Value {
        self.query(args)
    }

    /// Like [`command`](Self::command), but converts the reply to `T`.
    #[must_use]
    pub fn query<T: FromRedisValue>(&self, args: &[&str]) -> T {
        self.try_query(args).unwrap_or_else(|error| panic!("oracle {args:?}: {error}"))
    }

    /// Like [`query`](Self::query), but returns rejections and timeouts as errors.
    ///
    /// # Errors
    ///
    /// The server's error reply, or the reason why it did not reply within 15 s.
    pub fn try_query<T: FromRedisValue>(&self, args: &[&str]) -> RedisResult<T> {
        self.routes.wait_for_replies();
        self.place.query(args)
    }

    /// Loads all scripts of Redlatch. The server must not be paused.
    pub fn load_scripts(&self) {
        let mut pipeline = redis::pipe();
        for script in all_scripts() {
            pipeline.cmd("SCRIPT").arg("LOAD").arg(script.text);
        }

        self.routes.wait_for_replies();
        self.place.run(&pipeline).unwrap_or_else(|error| panic!("cannot load scripts: {error}"));
    }

    /// Returns the holder of `resource` on this node.
    #[must_use]
    pub fn owner_of(&self, resource: &str) -> Owner {
        if !is_responsive(&self.process) {
            return Owner::Unknown;
        }
        match self.query::<Option<Vec<u8>>>(&["GET", resource]) {
            Some(value) => Owner::Token(text(value)),
            None => Owner::Nobody,
        }
    }

    /// Returns the reply to `PTTL`: the remaining ttl, -1 for a key without a ttl, -2 for a missing
    /// key. Returns `None` if the node is paused or not running.
    #[must_use]
    pub fn pttl_ms(&self, resource: &str) -> Option<i64> {
        is_responsive(&self.process).then(|| self.query(&["PTTL", resource]))
    }

    /// Locks the process, ignoring poisoning: `Drop` needs it even after a test has panicked.
    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    pub(crate) fn launch(config: RedisServerBuilder) -> io::Result<Self> {
        let place = Place::new(&config);
        let process = Arc::new(Mutex::new(config.spawn(&place)?));
        if let Some(time) = &config.time {
            let (process, socket) = (Arc::downgrade(&process), place.socket());
            let mut connection = None;
            time.wait_for(move || {
                if process.upgrade().is_some_and(|process| is_responsive(&process)) {
                    // Ignore errors: a server that refused or closed a new connection has also had
                    // time to run.
                    let reconnect = || ping(UnixStream::connect(&socket).ok()?);
                    connection = connection.take().and_then(ping).or_else(reconnect);
                }
            });
        }

        let routes = Routes::new(&process);
        routes.add(place.port.addr());
        routes.add(place.tls_port.addr());
        Ok(Self { config, process, routes, place })
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        self.process().kill();
    }
}

/// Waits until the server has handled everything that it received earlier. Returns the connection
/// unless it is broken.
fn ping(mut connection: UnixStream) -> Option<UnixStream> {
    connection.set_read_timeout(Some(crate::PATIENCE)).ok()?;
    // Redis may run the first `PING` ahead of other commands in the same pass of its event loop.
    for _ in 0..2 {
        connection.write_all(b"PING\r\n").ok()?;
        BufReader::new(&connection).skip_until(b'\n').ok().filter(|length| *length > 0)?;
    }
    Some(connection)
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string())
}
