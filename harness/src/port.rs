//! Reserves TCP ports, so that a stopped server can restart on the same port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog, equal to Redis's default `tcp-backlog`.
const BACKLOG: u32 = 511;

/// A port of 127.0.0.1 that stays reserved until this value is dropped.
///
/// While a server is down, the kernel could give its port to another listener or to an outgoing
/// connection. On Linux, a socket that is bound but not listening prevents that. A server with
/// `SO_REUSEADDR`, such as Redis, can still listen on the port; until it does, connections are
/// refused. On other systems, the bound socket would keep the server from listening, so the port is
/// chosen but not reserved.
#[derive(Debug)]
pub struct Port {
    addr: SocketAddr,
    /// The bound socket that reserves the port. `None` except on Linux.
    _kept: Option<TcpSocket>,
}

impl Port {
    /// Finds a free port and reserves it.
    ///
    /// # Errors
    ///
    /// If no port is free.
    pub fn reserve() -> io::Result<Self> {
        Self::take(0)
    }

    /// Reserves the port `number`, or any free port if it is 0.
    pub(crate) fn take(number: u16) -> io::Result<Self> {
        let socket = bind(SocketAddr::from((Ipv4Addr::LOCALHOST, number)))?;
        let addr = socket.local_addr()?;
        Ok(Self { addr, _kept: cfg!(target_os = "linux").then_some(socket) })
    }

    /// Returns the port number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.addr.port()
    }

    /// Returns the socket address on 127.0.0.1.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

/// Listens on a reserved port. Requires a tokio runtime.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    bind(addr)?.listen(BACKLOG)
}

/// Binds a socket with `SO_REUSEADDR`, so that a reservation and a listener can share `addr`.
fn bind(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;

    let named = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot listen on {addr}: {error}"))
    };
    socket.bind(addr).map_err(named)?;
    Ok(socket)
}
