//! Proxies that add latency to a node, or limit its bandwidth. Both forward bytes without parsing
//! them, so that they cost each client the same.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The maximum number of chunks in flight in one direction.
const MAX_PIECES: usize = 1_024;

/// Starts a proxy that delays the replies of `node` by `delay`, and returns its address. The proxy
/// runs until the process exits.
pub(crate) fn start(node: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    listen(node, move |client, node| delay_replies(client, node, delay))
}

/// A proxy on which all connections to a node share a bandwidth limit. It runs until the process
/// exits.
pub(crate) struct NarrowLink {
    pub(crate) address: SocketAddr,
    /// The time at which the link can accept more bytes.
    wire: Arc<Mutex<Instant>>,
}

impl NarrowLink {
    pub(crate) fn start(node: SocketAddr, bytes_per_second: u32) -> io::Result<Self> {
        let wire = Arc::new(Mutex::new(Instant::now()));
        let shared = wire.clone();
        let time_per_byte = Duration::from_secs(1) / bytes_per_second;

        let address = listen(node, move |mut client, mut node| {
            let (mut from_node, mut to_client) = (node.try_clone()?, client.try_clone()?);
            thread::spawn(move || io::copy(&mut from_node, &mut to_client));

            let wire = shared.clone();
            thread::spawn(move || {
                let mut buffer = [0; 16 * 1024];
                while let Ok(len @ 1..) = client.read(&mut buffer) {
                    occupy(&wire, time_per_byte * len as u32);
                    node.write_all(&buffer[..len])?;
                }
                node.shutdown(Shutdown::Both)
            });
            Ok(())
        })?;
        Ok(Self { address, wire })
    }

    /// Blocks the link for `time`, and returns afterwards.
    pub(crate) fn pause(&self, time: Duration) {
        occupy(&self.wire, time);
    }
}

/// Reserves the wire for `time` after its earlier reservations, and sleeps until that has passed.
fn occupy(wire: &Mutex<Instant>, time: Duration) {
    let mut free_at = wire.lock().unwrap_or_else(PoisonError::into_inner);
    *free_at = Instant::now().max(*free_at) + time;
    let until = *free_at;
    drop(free_at);

    thread::sleep(until.saturating_duration_since(Instant::now()));
}

/// Listens on a new address, and returns it. Passes each connection to `join`, with a new
/// connection to `node`.
fn listen(
    node: SocketAddr,
    join: impl Fn(TcpStream, TcpStream) -> io::Result<()> + Send + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let accept = move |client: TcpStream| {
        let node = TcpStream::connect(node)?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        join(client, node)
    };

    // Ignore a failed connection, because the client reports it.
    thread::spawn(move || listener.incoming().for_each(|client| drop(client.and_then(&accept))));
    Ok(address)
}

fn delay_replies(client: TcpStream, node: TcpStream, delay: Duration) -> io::Result<()> {
    let (mut from_client, mut to_node) = (client.try_clone()?, node.try_clone()?);
    thread::spawn(move || {
        drop(io::copy(&mut from_client, &mut to_node));
        to_node.shutdown(Shutdown::Both)
    });
    let (mut from_node, mut to_client) = (node, client);
    let (pieces, due) = mpsc::sync_channel::<(Instant, Vec<u8>)>(MAX_PIECES);
    thread::spawn(move || {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(len @ 1..) = from_node.read(&mut buffer) {
            drop(pieces.send((Instant::now() + delay, buffer[..len].to_vec())));
        }
    });
    thread::spawn(move || {
        for (at, piece) in due {
            thread::sleep(at.saturating_duration_since(Instant::now()));
            to_client.write_all(&piece)?;
        }
        to_client.shutdown(Shutdown::Both)
    });
    Ok(())
}
