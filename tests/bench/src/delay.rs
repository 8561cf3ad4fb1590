//! Puts a node further away. It passes bytes on without reading them, so that it costs each client
//! the same.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// How many pieces can be on their way in one direction.
const MAX_PIECES: usize = 1_024;

/// Returns the address at which the replies of `node` take this much longer, until the process
/// ends.
pub(crate) fn start(node: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming() {
            // The client reports a connection that fails.
            drop(client.and_then(|client| connect(client, node, delay)));
        }
    });
    Ok(address)
}

fn connect(client: TcpStream, node: SocketAddr, delay: Duration) -> io::Result<()> {
    let node = TcpStream::connect(node)?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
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
