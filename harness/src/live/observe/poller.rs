//! The task that polls the lock keys of one node during a run. A `Watch` has one for each node.
//!
//! It records the send time of each poll that the node answers, and a `Sighting` whenever the state
//! of a key has changed. "Unreachable" counts as such a state.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time;

use super::commands::PollReply;
use super::{Guard, Seen, Sighting};
use crate::frames::Frames;
use crate::live::PATIENCE as CONNECT_TIMEOUT;
use crate::live::proxy::{Answer, reply};

/// The pause between two polls of a node. Polling this often takes a few percent of its time.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A node that is silent for this long counts as unreachable. The poll still waits for its reply.
const MAX_SILENCE: Duration = Duration::from_millis(20);

/// Polls the keys of one node.
pub(super) struct Poller {
    /// The index of the node.
    pub(super) node: usize,
    pub(super) addr: SocketAddr,
    pub(super) auth_command: Option<Vec<u8>>,
    pub(super) poll_command: Vec<u8>,
    /// Whether the clients' restart guard can keep this node from voting.
    pub(super) guard: Guard,
    /// The instant from which all times are counted.
    pub(super) origin: Instant,
    pub(super) keys: Vec<WatchedKey>,
    /// The changes that the pollers of all nodes have seen.
    pub(super) sightings: Arc<Mutex<Vec<Sighting>>>,
    /// For each node, the send times of the polls that it answered.
    pub(super) poll_times: Arc<Mutex<Vec<Vec<Duration>>>>,
}

/// The latest observations of one key, with which the next poll is compared.
#[derive(Clone, Default)]
pub(super) struct WatchedKey {
    last_change: Option<Sighting>,
    last_polled_at: Duration,
}

impl Poller {
    /// Polls the node until the task is dropped, and reconnects after each error.
    pub(super) async fn run(mut self) {
        loop {
            let connecting_at = self.origin.elapsed();
            // However the connection ends, the node then counts as unreachable.
            let _ = self.poll_while_connected().await;
            self.record_unreachable(connecting_at);
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Connects to the node, and polls it until an error occurs.
    async fn poll_while_connected(&mut self) -> io::Result<()> {
        let connecting = time::timeout(CONNECT_TIMEOUT, TcpStream::connect(self.addr));
        let stream = connecting.await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        stream.set_nodelay(true)?;
        let (reader, mut writer) = stream.into_split();
        let mut frames = Frames::new(reader);

        if let Some(auth_command) = self.auth_command.clone() {
            self.request(&mut frames, &mut writer, &auth_command).await?;
        }

        let poll_command = self.poll_command.clone();
        loop {
            let (sent_at, answer) = self.request(&mut frames, &mut writer, &poll_command).await?;
            self.record_answer(sent_at, answer)?;
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a command, and returns its send time and reply. After `MAX_SILENCE`, records the node
    /// as unreachable, and keeps waiting.
    async fn request(
        &mut self,
        frames: &mut Frames<OwnedReadHalf>,
        writer: &mut OwnedWriteHalf,
        command: &[u8],
    ) -> io::Result<(Duration, Answer)> {
        let sent_at = self.origin.elapsed();
        writer.write_all(command).await?;

        let frame = match time::timeout(MAX_SILENCE, frames.next()).await {
            Ok(frame) => frame?,
            Err(_) => {
                self.record_unreachable(sent_at);
                frames.next().await?
            }
        };

        let frame = frame.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((sent_at, reply::answer(&frame)))
    }

    /// Records the reply to the poll that was sent at `sent_at`.
    fn record_answer(&mut self, sent_at: Duration, answer: Answer) -> io::Result<()> {
        let reply = PollReply::parse(answer, self.guard)?;
        self.record_poll_time(sent_at);

        for (key_index, state) in reply.key_states.into_iter().enumerate() {
            self.record_if_changed(key_index, sent_at, state?);
        }
        Ok(())
    }

    fn record_poll_time(&self, sent_at: Duration) {
        let mut times_by_node = self.poll_times.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(times) = times_by_node.get_mut(self.node) {
            times.push(sent_at);
        }
    }

    fn record_unreachable(&mut self, sent_at: Duration) {
        for key_index in 0..self.keys.len() {
            self.record_if_changed(key_index, sent_at, Seen::Unreachable);
        }
    }

    /// Records a sighting, if the key has changed.
    fn record_if_changed(&mut self, key_index: usize, sent_at: Duration, seen: Seen) {
        let Some(watched) = self.keys.get_mut(key_index) else { return };

        let sighting = Sighting {
            node: self.node,
            key: key_index,
            since: watched.last_polled_at,
            at: sent_at,
            until: self.origin.elapsed(),
            seen,
        };
        watched.last_polled_at = sent_at;

        if watched.last_change.as_ref().is_some_and(|last| last.is_same_as(&sighting)) {
            return;
        }

        watched.last_change = Some(sighting.clone());
        self.sightings.lock().unwrap_or_else(PoisonError::into_inner).push(sighting);
    }
}
