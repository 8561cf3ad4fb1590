//! A driver for tokio. Replace [`talk`] by your transport. See `docs/embedding.md`.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use redlatch_core::embed::{Action, Client, ConnectionId};
use redlatch_core::{Config, Instant, Quorum, Ttl};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
type Shared = watch::Sender<Client>;
type Outgoing = mpsc::UnboundedReceiver<Vec<u8>>; // the client bounds it

#[tokio::main]
async fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let config = Config::new(Quorum::of(nodes.len())?, Ttl::from_millis(10_000)?)?;
    let guard = acquire(Client::new(&nodes, "report", config)?).await?;
    println!("locked for {:?}, with fence {}", guard.remaining(), guard.fence);
    guard.release().await;
    Ok(())
}

pub(crate) async fn acquire(mut client: Client) -> Result<Guard, Error> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| error.to_string())?;
    client.acquire(now(), random, UNIX_EPOCH.elapsed()?)?;
    let mut guard = Guard { fence: 0, client: Shared::new(client) };
    tokio::spawn(run(guard.client.clone()));
    let outcome = guard.client.subscribe().wait_for(|it| it.outcome().is_some()).await?.outcome();
    if let Some(Err(_)) = outcome {
        guard.release().await; // the program may exit on this error
    }
    guard.fence = outcome.transpose()?.and_then(|lease| lease.fence).map_or(0, |it| it.get());
    Ok(guard)
}

/// Dropping the guard releases the lock in the background.
pub(crate) struct Guard {
    pub(crate) fence: u64,
    client: Shared,
}

impl Guard {
    /// Returns zero once the lock is lost. Check it before each step that must not happen twice.
    pub(crate) fn remaining(&self) -> Duration {
        let mut remaining = Duration::ZERO;
        self.client.send_modify(|client| remaining = client.remaining(now()));
        remaining
    }

    pub(crate) async fn release(&self) {
        self.client.send_modify(|client| client.release(now()));
        drop(self.client.subscribe().wait_for(Client::is_quiet).await);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.client.send_modify(|client| client.release(now()));
    }
}

/// Goes on after the release, because a late answer can show a key that is left.
async fn run(shared: Shared) {
    let (mut changes, mut open) = (shared.subscribe(), BTreeMap::new());
    while !changes.borrow_and_update().is_over() {
        shared.send_if_modified(|client| {
            let mut is_changed = client.poll_timeout().is_some_and(|at| at <= now());
            is_changed.then(|| client.handle_timeout(now()));
            while let Some(action) = client.poll_action() {
                is_changed = true;
                match action {
                    Action::Connect(id, _) if id.needs_tls() => {
                        client.handle_closed(now(), id, "this driver has no TLS")
                    }
                    Action::Connect(id, to) => drop(open.insert(id, connect(&shared, id, to))),
                    Action::Send(id, bytes) => drop(open.get(&id).map(|it| it.send(bytes))),
                    Action::Close(id) => drop(open.remove(&id)),
                }
            }
            is_changed
        });
        // Timers stop while the machine is suspended, so no sleep is long.
        let at = shared.borrow().poll_timeout().unwrap_or(Instant::MAX);
        let delay = at.saturating_duration_since(now()).min(Duration::from_millis(100));
        let _ = tokio::time::timeout(delay, changes.changed()).await;
    }
}

fn connect(shared: &Shared, id: ConnectionId, address: String) -> mpsc::UnboundedSender<Vec<u8>> {
    let (shared, (sender, outgoing)) = (shared.clone(), mpsc::unbounded_channel());
    tokio::spawn(async move {
        let receive = |bytes: &[u8]| shared.send_modify(|it| it.handle_bytes(now(), id, bytes));
        if let Err(error) = talk(&address, outgoing, receive).await {
            shared.send_modify(|client| client.handle_closed(now(), id, &error.to_string()));
        }
    });
    sender
}

/// The transport: one connection, until either side ends it.
async fn talk(address: &str, mut outgoing: Outgoing, receive: impl Fn(&[u8])) -> Result<(), Error> {
    let (mut stream, mut buffer) = (tokio::net::TcpStream::connect(address).await?, [0; 1_024]);
    stream.set_nodelay(true)?;
    loop {
        tokio::select! {
            bytes = outgoing.recv() => stream.write_all(&bytes.ok_or("not needed")?).await?,
            length = stream.read(&mut buffer) => match length? {
                0 => return Err("connection closed".into()),
                length => receive(&buffer[..length]),
            },
        }
    }
}

/// A clock that counts suspended time, which `std::time::Instant` does not.
fn now() -> Instant {
    #[cfg(target_os = "linux")]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    #[cfg(target_vendor = "apple")]
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    time.try_into().map_or(Instant::MAX, Instant::from_duration)
}
