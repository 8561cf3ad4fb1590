//! Byte streams to servers: TCP, Unix sockets, and TLS.

use std::io;
use std::task::{Context, Poll};

use tokio::net::TcpStream;
#[cfg(unix)]
use tokio::net::UnixStream;

/// A byte stream to a server. Reads and writes never block, and can be made from any thread.
pub trait Stream: Send + Sync + 'static {
    /// Returns the number of bytes read, or 0 at the end of the stream.
    ///
    /// # Errors
    /// `WouldBlock` if no bytes are available yet.
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Returns the number of bytes accepted. See [`has_unsent`](Self::has_unsent).
    ///
    /// # Errors
    /// `WouldBlock` if the send buffer is full.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
    /// Polls for read readiness.
    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Polls for write readiness.
    fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Returns `true` if the stream has buffered bytes that the OS has not accepted yet. The next
    /// write sends them first.
    fn has_unsent(&self) -> bool {
        false
    }
}

macro_rules! stream {
    ($stream:ty) => {
        impl Stream for $stream {
            #[cfg(unix)]
            fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
                let mut read = 0;
                let result = self.try_io(tokio::io::Interest::READABLE, || {
                    read = rustix::io::read(self, &mut *buffer)?;
                    // After a short read, the socket is empty, so report `WouldBlock` to `try_io`.
                    // In tokio 1.54, `try_io` clears the readiness flag only on `WouldBlock`
                    // (`runtime/io/registration.rs`). With `Ok`, each reply would cost a second,
                    // empty read. tokio's own `poll_read` saves that system call in the same way
                    // (`io/poll_evented.rs`).
                    let is_all = 0 < read && read < buffer.len();
                    if is_all { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
                });
                if read > 0 { Ok(read) } else { result.map(|()| 0) }
            }

            #[cfg(not(unix))]
            fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
                self.try_read(buffer)
            }

            fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
                self.try_write(bytes)
            }

            fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_read_ready(cx)
            }

            fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_write_ready(cx)
            }
        }
    };
}

stream!(TcpStream);
#[cfg(unix)]
stream!(UnixStream);
