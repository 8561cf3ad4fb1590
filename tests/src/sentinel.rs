//! Sentinels, which know where the master is.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use redis::{FromRedisValue, RedisResult};
use redlatch_harness::internal::{ask, launch};
use redlatch_harness::live::process::Process;
use redlatch_harness::port::Port;
use tempfile::TempDir;

use crate::PATIENCE;
use crate::server::RedisServer;

/// Real sentinels (`redis-server --sentinel`) that monitor one master. They stop on drop.
#[derive(Debug)]
pub struct Sentinels {
    sentinels: Vec<Sentinel>,
}

#[derive(Debug)]
struct Sentinel {
    process: Process,
    port: Port,
    // Dropped last, so that the process exits before its directory is removed.
    _directory: TempDir,
}

impl Sentinels {
    /// The name of the master.
    pub const MASTER: &str = "mymaster";

    /// Starts `count` sentinels that require `password`. `servers` is the password of the servers.
    ///
    /// # Panics
    ///
    /// If there is no `redis-server`.
    #[must_use]
    pub fn start(count: usize, password: &str, master: &RedisServer, servers: &str) -> Self {
        let start = |_| Sentinel::start(count, password, master, servers);
        Self { sentinels: (0..count).map(start).collect() }
    }

    /// Like [`start`](Self::start), but with TLS everywhere.
    ///
    /// The sentinels listen only on TLS, with the master's certificate. They also use TLS to reach
    /// the servers, the replicas and each other.
    ///
    /// # Panics
    ///
    /// If there is no `redis-server`, or the master was started without TLS.
    #[must_use]
    pub fn start_tls(count: usize, password: &str, master: &RedisServer, servers: &str) -> Self {
        let start = |_| Sentinel::start_tls(count, password, master, servers);
        Self { sentinels: (0..count).map(start).collect() }
    }

    /// Returns the host and port of each sentinel, separated by commas.
    #[must_use]
    pub fn hosts(&self) -> String {
        let hosts: Vec<_> = self.sentinels.iter().map(|it| it.port.addr().to_string()).collect();
        hosts.join(",")
    }

    /// Pauses all sentinels (SIGSTOP).
    ///
    /// # Panics
    ///
    /// If a sentinel is not running.
    pub fn pause(&mut self) {
        for sentinel in &mut self.sentinels {
            sentinel.process.pause().expect("the sentinel runs");
        }
    }

    /// Resumes all sentinels (SIGCONT).
    ///
    /// # Panics
    ///
    /// If a sentinel is not running.
    pub fn resume(&mut self) {
        for sentinel in &mut self.sentinels {
            sentinel.process.resume().expect("the sentinel runs");
        }
    }

    /// Runs one command on the first sentinel.
    ///
    /// # Errors
    ///
    /// The sentinel's error reply, or the reason why it did not reply.
    pub fn try_query<T: FromRedisValue>(&self, password: &str, args: &[&str]) -> RedisResult<T> {
        let url = format!("redis://:{password}@{}", self.sentinels[0].port.addr());
        ask(url, &[&["SENTINEL"], args].concat(), PATIENCE)
    }
}

impl Sentinel {
    fn start(count: usize, password: &str, master: &RedisServer, servers: &str) -> Self {
        let port = Port::reserve().expect("a free port");
        let listen = format!("port {}\n", port.number());
        Self::launch(port, &listen, count, password, (master.port(), servers))
    }

    fn start_tls(count: usize, password: &str, master: &RedisServer, servers: &str) -> Self {
        let port = Port::reserve().expect("a free port");
        let files = master.certificates();
        let listen = format!(
            "port 0\ntls-port {}\ntls-auth-clients optional\ntls-replication yes\n\
             tls-ca-cert-file {}\ntls-cert-file {}\ntls-key-file {}\n\
             tls-client-cert-file {}\ntls-client-key-file {}\n",
            port.number(),
            files.ca().display(),
            files.server().display(),
            files.server_key().display(),
            files.client().display(),
            files.client_key().display(),
        );
        Self::launch(port, &listen, count, password, (master.tls_port(), servers))
    }

    fn launch(
        port: Port,
        listen: &str,
        count: usize,
        password: &str,
        (master, servers): (u16, &str),
    ) -> Self {
        let directory = TempDir::with_prefix("redlatch-").expect("a temporary directory");
        let (name, quorum) = (Sentinels::MASTER, count / 2 + 1);
        let config = format!(
            "{listen}bind 127.0.0.1\nrequirepass {password}\nsentinel sentinel-pass {password}\n\
             sentinel monitor {name} 127.0.0.1 {master} {quorum}\n\
             sentinel auth-pass {name} {servers}\n\
             sentinel down-after-milliseconds {name} 60000\n",
        );
        let path = directory.path().join("sentinel.conf");
        fs::write(&path, config).expect("the sentinel's configuration");
        let mut command = Command::new("redis-server");
        command.arg(path).arg("--sentinel").current_dir(directory.path());
        let process = launch(command, directory.path(), || TcpStream::connect(port.addr()));
        let process = process.unwrap_or_else(|error| panic!("{error}"));
        Self { process, port, _directory: directory }
    }
}
