//! Starts, controls and measures the child process that runs the clients.
//!
//! This is the parent's side of the stress test. The module `clients` has the child's side, and
//! `protocol` has their messages. Measurements come from `/proc`, so they need Linux.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::protocol::{GO, Init, Line, Report, STOP};
use super::{Counts, PROXY_SETS, Stress, TTL};
use crate::live::network::Network;
use crate::live::node::Node;
use crate::live::process::Process;
use crate::live::run::RunError;

/// How long the child may take to reply. Stopping is slow, as 200 clients release their locks.
const REPLY_TIMEOUT: Duration = Duration::from_secs(90);

/// A handle to the clients' process. Dropping it ends the process.
pub(super) struct ClientProcess {
    process: Process,
    /// `None` only during `quit`.
    stdin: Option<ChildStdin>,
    /// The latest counters that the process has reported.
    counts: Arc<Mutex<Counts>>,
    /// The process's output, except for the counters.
    lines: Receiver<Line>,
}

impl ClientProcess {
    /// Starts the process, and waits until it is ready. It then idles until `start_workers`.
    pub(super) fn start(
        stress: &Stress,
        nodes: &[Arc<dyn Node>],
        network: &Network,
        resources: &[String],
    ) -> Result<Self, RunError> {
        let init = Init {
            proxy_sets: (0..PROXY_SETS).map(|set| network.urls(set)).collect(),
            nodes: nodes.iter().map(|node| node.url()).collect(),
            clients: stress.clients,
            resources: resources.to_vec(),
            ttl_ms: u64::try_from(TTL.as_millis()).unwrap_or(u64::MAX),
            seed: stress.seed,
            plant: stress.plant,
        };

        let mut process = Process::start(command(stress)?)?;
        let no_pipes = || RunError::Plan("the clients' process has no pipes".to_owned());
        let mut stdin = process.child().stdin.take().ok_or_else(no_pipes)?;
        let stdout = process.child().stdout.take().ok_or_else(no_pipes)?;
        let counts = Arc::new(Mutex::new(Counts::default()));
        let lines = spawn_reader(stdout, Arc::clone(&counts));

        serde_json::to_writer(&mut stdin, &init).map_err(io::Error::from)?;
        stdin.write_all(b"\n")?;

        let mut clients = Self { process, stdin: Some(stdin), counts, lines };
        match clients.receive()? {
            Line::Ready => Ok(clients),
            Line::Counts(_) | Line::Report(_) => Err(unexpected_output()),
        }
    }

    /// Waits for the child's next message other than counters.
    fn receive(&mut self) -> Result<Line, RunError> {
        self.lines.recv_timeout(REPLY_TIMEOUT).map_err(|error| {
            RunError::Plan(match error {
                RecvTimeoutError::Timeout => {
                    format!("the clients' process did not answer for {REPLY_TIMEOUT:?}")
                }
                RecvTimeoutError::Disconnected => "the clients' process ended".to_owned(),
            })
        })
    }

    fn send(&mut self, instruction: &str) -> Result<(), RunError> {
        let stdin = self.stdin.as_mut().ok_or_else(unexpected_output)?;
        Ok(stdin.write_all(format!("{instruction}\n").as_bytes())?)
    }

    /// Starts the clients.
    pub(super) fn start_workers(&mut self) -> Result<(), RunError> {
        self.send(GO)
    }

    /// Stops the clients, and waits until they have released everything.
    pub(super) fn stop(&mut self) -> Result<Report, RunError> {
        self.send(STOP)?;
        match self.receive()? {
            Line::Report(report) => Ok(report),
            Line::Ready | Line::Counts(_) => Err(unexpected_output()),
        }
    }

    /// Ends the process: closes its input, and then kills it by dropping `self`.
    pub(super) fn quit(mut self) {
        drop(self.stdin.take());
    }

    /// Pauses all clients, as a stalled machine would, and then resumes them.
    pub(super) async fn pause_for(&mut self, lasts: Duration) -> Result<(), RunError> {
        self.process.pause()?;
        tokio::time::sleep(lasts).await;
        Ok(self.process.resume()?)
    }

    /// Returns the clients' latest counters.
    pub(super) fn counts(&self) -> Counts {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the resident memory of the process, in bytes.
    pub(super) fn resident(&self) -> Result<u64, RunError> {
        let status = fs::read_to_string(self.proc_path("status")).map_err(only_linux)?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = resident.and_then(|text| text.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kib.map(|kib| kib << 10).ok_or_else(unexpected_output)
    }

    /// Returns the number of files and sockets that the process has open.
    pub(super) fn descriptors(&self) -> Result<usize, RunError> {
        Ok(fs::read_dir(self.proc_path("fd")).map_err(only_linux)?.count())
    }

    /// Returns the number of threads in the process.
    pub(super) fn threads(&self) -> Result<usize, RunError> {
        Ok(fs::read_dir(self.proc_path("task")).map_err(only_linux)?.count())
    }

    fn proc_path(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.process.id())
    }
}

fn command(stress: &Stress) -> Result<Command, RunError> {
    let missing = || RunError::Plan("no command for the clients' process".to_owned());
    let (program, args) = stress.command.split_first().ok_or_else(missing)?;

    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
    // Limit malloc to one arena, so that memory use does not depend on how threads are spread over
    // arenas.
    command.env("MALLOC_ARENA_MAX", "1");
    Ok(command)
}

/// Reads the output on a thread, which stores counters in `latest` and forwards other lines.
fn spawn_reader(stdout: ChildStdout, latest: Arc<Mutex<Counts>>) -> Receiver<Line> {
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        for text in BufReader::new(stdout).lines().map_while(Result::ok) {
            match serde_json::from_str(&text) {
                Ok(Line::Counts(counts)) => {
                    *latest.lock().unwrap_or_else(PoisonError::into_inner) = counts;
                }
                Ok(other) => drop(sender.send(other)),
                // Stop at invalid output. That closes the channel, which the receiver reports as an
                // error.
                Err(_) => return,
            }
        }
    });
    lines
}

fn unexpected_output() -> RunError {
    RunError::Plan("unexpected output from the clients' process".to_owned())
}

fn only_linux(error: io::Error) -> RunError {
    RunError::Plan(format!("what a process has can be seen on Linux only: {error}"))
}
