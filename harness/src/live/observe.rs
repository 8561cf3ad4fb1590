//! Observes the keys of each node over time.
//!
//! A client may believe that it holds a lock whose keys are gone. To find that out, a [`Watch`]
//! polls the nodes directly during a run, and records each change of a key as a [`Sighting`].
//!
//! A sighting has three times, since polling cannot tell exactly when the key changed:
//!
//! ```text
//!               previous poll sent    this poll sent    its reply arrives
//!               `since`               `at`              `until`
//! == old state =|---------------------|-----------------|= new state ==>
//! ```

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use redis::IntoConnectionInfo;
use redlatch_core::internal::wire::{MARKER, QUARANTINE};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time;

use super::PATIENCE as CONNECT_TIMEOUT;
use super::host::Host;
use super::node::Node;
use super::proxy::{Reply, reply};
use crate::frames::Frames;

/// How much two readings of the same expiry may differ, since Redis counts whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// The pause between two polls of a node. At this rate, polling takes a few percent of the node's
/// time.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A node that does not reply within this time counts as unreachable. The poll still waits for its
/// reply.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(20);

/// The read-only script for one poll. Returns the value and `PTTL` of each key, whether the restart
/// guard's marker matches the server's `run_id`, and whether the node is in quarantine.
/// `poll_command` explains the marker and the quarantine.
///
/// `KEYS` has the marker, the quarantine key, and then the watched keys. If a watched key is not a
/// string, `GET` fails, and `pcall` returns the error as a table. The script then returns the
/// joined elements of a hash or a set, or the name of any other type.
///
/// If a client has a key prefix, it appends that prefix to the names of the marker and the
/// quarantine key. Adapters do not report the prefix, so the script has to find it. Each lock's key
/// begins with the prefix, and `ARGV[1]` is the full key of one lock. The script tries each prefix
/// of `ARGV[1]` until it finds a marker. The rest of `ARGV`, if present, has the database of each
/// watched key.
const POLL_SCRIPT: &str = "
    local seen = {}
    for i = 3, #KEYS do
        if ARGV[i - 1] then redis.call('SELECT', ARGV[i - 1]) end
        local value = redis.pcall('GET', KEYS[i])
        if type(value) == 'table' then
            local kind = redis.call('TYPE', KEYS[i]).ok
            local read = ({hash = 'HGETALL', set = 'SMEMBERS'})[kind]
            value = read and table.concat(redis.call(read, KEYS[i]), ' ') or kind
        end
        seen[#seen + 1] = {value, redis.call('PTTL', KEYS[i])}
    end
    local suffix = ''
    local marker = redis.call('GET', KEYS[1])
    for length = 1, #ARGV[1] do
        if marker then break end
        suffix = ':' .. string.sub(ARGV[1], 1, length)
        marker = redis.call('GET', KEYS[1] .. suffix)
    end
    local is_known = marker and string.find(redis.call('INFO', 'server'), 'run_id:' .. marker, 1, true)
    return {seen, is_known and 1 or 0, redis.call('EXISTS', KEYS[2] .. suffix)}";

/// Whether the clients use Redlatch's restart guard, which can stop a reachable node from voting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// A node that may have lost its data grants no lock until its quarantine has ended.
    On,
    /// Any node that does not have the key grants the lock.
    Off,
}

/// Polls keys on all nodes, over direct connections, about every millisecond.
///
/// It runs on a separate thread, and a hung node does not delay the polls of other nodes. For what
/// happened between two polls, see the command log of the [`Network`](super::network::Network).
#[derive(Debug)]
pub struct Watch {
    sightings: Arc<Mutex<Vec<Sighting>>>,
    /// For each node, the send times of the polls that it replied to.
    looks: Arc<Mutex<Vec<Vec<Duration>>>>,
    /// The thread that runs the polls. Dropping it stops the polling.
    host: Arc<Host>,
}

impl Watch {
    /// Starts polling `keys`. Times are counted from `origin`.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub fn start(
        nodes: &[Arc<dyn Node>],
        keys: Vec<String>,
        origin: Instant,
        guard: Guard,
    ) -> io::Result<Self> {
        Self::start_in(nodes, &[], &keys, origin, guard)
    }

    /// Like `start`, but reads each key from the database with the same index in `databases`. If
    /// `databases` is empty, all keys are in the default database.
    pub(super) fn start_in(
        nodes: &[Arc<dyn Node>],
        databases: &[u32],
        keys: &[String],
        origin: Instant,
        guard: Guard,
    ) -> io::Result<Self> {
        let host = Host::start("watch")?;
        let sightings = Arc::default();
        let poll_times = Arc::new(Mutex::new(vec![Vec::new(); nodes.len()]));

        for (index, node) in nodes.iter().enumerate() {
            let poller = Poller {
                node: index,
                addr: node.addr(),
                auth_command: auth_command(&node.url()),
                poll_command: poll_command(databases, keys, guard),
                guard,
                origin,
                keys: vec![WatchedKey::default(); keys.len()],
                sightings: Arc::clone(&sightings),
                poll_times: Arc::clone(&poll_times),
            };
            host.spawn(poller.run());
        }
        Ok(Self { sightings, looks: poll_times, host })
    }

    /// Returns the changes so far, in the order in which they were seen.
    #[must_use]
    pub fn sightings(&self) -> Vec<Sighting> {
        let mut sightings = self.sightings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        sightings.sort_by_key(|sighting| sighting.until);
        sightings
    }

    /// Returns the send times of the polls that each node replied to. A change that is undone
    /// between two polls leaves no sighting.
    #[must_use]
    pub fn looks(&self) -> Vec<Vec<Duration>> {
        self.looks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops polling, and returns the changes in the order in which they were seen.
    #[must_use]
    pub fn stop(self) -> Vec<Sighting> {
        let Self { sightings, host, .. } = self;
        // Dropping the thread's handle ends the polls.
        drop(host);
        let mut sightings =
            std::mem::take(&mut *sightings.lock().unwrap_or_else(PoisonError::into_inner));
        sightings.sort_by_key(|sighting| sighting.until);
        sightings
    }
}

/// An observed change of one key on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// The index of the node.
    pub node: usize,
    /// The index of the key.
    pub key: usize,
    /// When the poll was sent. The node read the key between this time and `until`.
    pub at: Duration,
    /// When the reply arrived, or the node was found unreachable.
    pub until: Duration,
    /// When the previous poll was sent. The previous observation held at least until then.
    pub since: Duration,
    /// The key's new state, or `Seen::Unreachable` if the poll did not show it.
    pub seen: Seen,
}

/// The state of a key on a node.
#[derive(Clone, PartialEq, Eq)]
pub enum Seen {
    /// The key does not exist, so any client can lock it.
    Nobody,
    /// Redlatch's restart guard keeps the node from voting, whatever the key holds.
    Withheld,
    /// The key exists. Its value is usually the holder's token.
    Value {
        /// The token, cut off after 256 bytes.
        value: Vec<u8>,
        /// The key's remaining ttl. `None` if it never expires.
        remaining: Option<Duration>,
    },
    /// The node did not reply within 20 ms, its reply was unusable, or the connection failed.
    Unreachable,
}

impl Seen {
    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Value { value, .. } => Some(value),
            Self::Nobody | Self::Withheld | Self::Unreachable => None,
        }
    }
}

/// Omits the token, which is secret.
impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nobody => f.write_str("Nobody"),
            Self::Withheld => f.write_str("Withheld"),
            Self::Value { value, remaining } => {
                write!(f, "Value({} bytes, {remaining:?} left)", value.len())
            }
            Self::Unreachable => f.write_str("Unreachable"),
        }
    }
}

impl Sighting {
    /// Returns whether `later` shows the same state with the same expiry. A remaining ttl that just
    /// counts down is not a change, but an extension is.
    fn is_same_as(&self, later: &Self) -> bool {
        // Unless both sightings have a ttl, there is no countdown, so compare the states directly.
        let (Some(expiry), Some(later_expiry)) = (self.expiry(), later.expiry()) else {
            return self.seen == later.seen;
        };

        // Each expiry is known only as a range, so the two may be equal if the ranges overlap.
        let may_be_same_expiry =
            later_expiry.start <= expiry.end && expiry.start <= later_expiry.end;
        self.seen.value() == later.seen.value() && may_be_same_expiry
    }

    /// Returns the earliest and the latest time at which the key may expire, if it has a ttl.
    fn expiry(&self) -> Option<Range<Duration>> {
        let Seen::Value { remaining: Some(remaining), .. } = self.seen else { return None };
        Some(self.at + remaining..self.until + remaining + ROUNDING)
    }
}

/// Polls the keys of one node.
///
/// It records the send time of each poll that the node replies to, and a `Sighting` whenever the
/// state of a key has changed. "Unreachable" counts as such a state.
struct Poller {
    /// The index of the node.
    node: usize,
    addr: SocketAddr,
    auth_command: Option<Vec<u8>>,
    poll_command: Vec<u8>,
    /// Whether the clients' restart guard can keep this node from voting.
    guard: Guard,
    /// The instant from which all times are counted.
    origin: Instant,
    keys: Vec<WatchedKey>,
    /// The changes that the pollers of all nodes have seen.
    sightings: Arc<Mutex<Vec<Sighting>>>,
    /// For each node, the send times of the polls that it replied to.
    poll_times: Arc<Mutex<Vec<Vec<Duration>>>>,
}

/// The latest observations of one key, with which the next poll is compared.
#[derive(Clone, Default)]
struct WatchedKey {
    last_change: Option<Sighting>,
    last_polled_at: Duration,
}

impl Poller {
    /// Polls the node until the task is dropped, and reconnects after each error.
    async fn run(mut self) {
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
            let (sent_at, reply) = self.request(&mut frames, &mut writer, &poll_command).await?;
            self.record_reply(sent_at, reply)?;
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a command, and returns its send time and reply. After `UNRESPONSIVE_AFTER`, records
    /// the node as unreachable, and keeps waiting.
    async fn request(
        &mut self,
        frames: &mut Frames<OwnedReadHalf>,
        writer: &mut OwnedWriteHalf,
        command: &[u8],
    ) -> io::Result<(Duration, Reply)> {
        let sent_at = self.origin.elapsed();
        writer.write_all(command).await?;

        let frame = match time::timeout(UNRESPONSIVE_AFTER, frames.next()).await {
            Ok(frame) => frame?,
            Err(_) => {
                self.record_unreachable(sent_at);
                frames.next().await?
            }
        };

        let frame = frame.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((sent_at, reply::parse(&frame)))
    }

    /// Records the reply to the poll that was sent at `sent_at`.
    fn record_reply(&mut self, sent_at: Duration, reply: Reply) -> io::Result<()> {
        let reply = PollReply::parse(reply, self.guard)?;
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

/// Returns the command that authenticates with this node, if its URL has credentials.
fn auth_command(url: &str) -> Option<Vec<u8>> {
    let info = url.into_connection_info().ok()?;
    let settings = info.redis_settings();
    let password = settings.password()?;
    Some(redis::cmd("AUTH").arg(settings.username()).arg(password).get_packed_command())
}

/// Encodes the call of `POLL_SCRIPT`. `databases` is empty, or has the database of each key.
///
/// A poll also reads the two keys of Redlatch's *restart guard*, which keeps a node from voting
/// after it may have lost data. The *marker* stores the server's `run_id`, so it is stale or
/// missing after a restart or a flush. The *quarantine* key exists while the node has to wait.
fn poll_command(databases: &[u32], keys: &[String], guard: Guard) -> Vec<u8> {
    let guard_keys = [MARKER, QUARANTINE];
    let key_count = guard_keys.len() + keys.len();
    // Pass a lock's key as `ARGV[1]` only if the restart guard is on. With the guard off, no marker
    // exists, and each poll would search all prefixes of the key in vain.
    let guarded_key = keys.first().filter(|_| guard == Guard::On).map_or("", String::as_str);

    let mut command = redis::cmd("EVAL");
    command.arg(POLL_SCRIPT).arg(key_count).arg(guard_keys.as_slice()).arg(keys);
    command.arg(guarded_key).arg(databases);
    command.get_packed_command()
}

/// The reply to `POLL_SCRIPT`.
struct PollReply {
    /// The state of each watched key, or an error if its part of the reply is malformed.
    key_states: Vec<io::Result<Seen>>,
}

impl PollReply {
    fn parse(reply: Reply, guard: Guard) -> io::Result<Self> {
        let [Reply::Array(keys), Reply::Integer(has_marker), Reply::Integer(is_quarantined)] =
            into_array(reply)?
        else {
            return Err(unexpected_reply());
        };

        let may_vote = guard == Guard::Off || (has_marker == 1 && is_quarantined == 0);
        let key_states = keys.into_iter().map(|key| parse_key_state(key, may_vote)).collect();
        Ok(Self { key_states })
    }
}

/// Parses the value and the `PTTL` of one key.
fn parse_key_state(reply: Reply, may_vote: bool) -> io::Result<Seen> {
    match into_array(reply)? {
        // The restart guard keeps this node from granting any lock, so ignore the key's value. It
        // could be misleading: on a former replica, it may still be an earlier owner's token.
        [_, Reply::Integer(_)] if !may_vote => Ok(Seen::Withheld),
        [Reply::Text(value), Reply::Integer(pttl)] => {
            // `PTTL` is negative for a key that never expires.
            let remaining = u64::try_from(pttl).ok().map(Duration::from_millis);
            Ok(Seen::Value { value, remaining })
        }
        [Reply::Nil, Reply::Integer(_)] => Ok(Seen::Nobody),
        _ => Err(unexpected_reply()),
    }
}

/// Unpacks a reply that has to be an array of `N` elements.
fn into_array<const N: usize>(reply: Reply) -> io::Result<[Reply; N]> {
    let Reply::Array(elements) = reply else { return Err(unexpected_reply()) };
    elements.try_into().map_err(|_| unexpected_reply())
}

fn unexpected_reply() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_is_a_change_but_a_ttl_that_counts_down_is_not() {
        let ms = Duration::from_millis;
        let seen = |at: u64, left: u64, token: &str| Sighting {
            node: 0,
            key: 0,
            at: ms(at),
            until: ms(at + 1),
            since: ms(at - 1),
            seen: Seen::Value { value: token.into(), remaining: Some(ms(left)) },
        };
        let first = seen(100, 1_000, "a");
        for (later, is_change) in [
            (seen(200, 900, "a"), false),
            (seen(200, 897, "a"), false),
            (seen(200, 903, "a"), false),
            (seen(200, 904, "a"), true),
            (seen(200, 896, "a"), true),
            (seen(200, 950, "a"), true),
            (seen(200, 800, "a"), true),
            (seen(200, 900, "b"), true),
            (Sighting { seen: Seen::Nobody, ..seen(200, 0, "") }, true),
        ] {
            assert_eq!(!first.is_same_as(&later), is_change, "{later:?}");
        }
    }
}
