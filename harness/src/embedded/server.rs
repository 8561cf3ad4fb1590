//! The TCP server of an in-memory node.
//!
//! Each node has a thread with its own runtime, so it replies even while the test blocks. A
//! connection is a pipeline of three loops: read commands, execute them, and write replies.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use redlatch_node::internal::resp;
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::shared::{Execution, Outbox, Shared};
use crate::frames::Frames;
use crate::port::listen;

/// The delay before a failed `accept` or `listen` is retried.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// How many times to retry listening on a port that is in use.
const LISTEN_RETRIES: u32 = 300;

/// Serves a node until it is dropped, which breaks every connection.
pub(super) struct Server {
    /// Stops the thread when it is dropped.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Listens on `address` before it returns, and accepts connections on a new thread.
    pub(super) fn start(address: SocketAddr, shared: Arc<Shared>) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            // Enter the new runtime, because a tokio listener registers with the current one.
            let _context = runtime.enter();
            listen_when_free(address)
        };
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => {
                // Shut the runtime down in the background. Dropping it would panic if the caller is
                // async.
                runtime.shutdown_background();
                return Err(error);
            }
        };

        let (stop, stopped) = oneshot::channel();
        let run_until_stopped = move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = accept(listener, shared) => {}
                }
            });
        };
        let thread = thread::Builder::new()
            .name(format!("node {}", address.port()))
            .spawn(run_until_stopped)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // Ignore the result: if the thread panicked, the panic was already printed.
            drop(thread.join());
        }
    }
}

/// Listens on `address`, and retries while it is in use.
///
/// After a restart, the old listener may still be open: a child process that another thread is
/// spawning holds a copy of it between fork and exec.
fn listen_when_free(address: SocketAddr) -> io::Result<TcpListener> {
    for _ in 0..LISTEN_RETRIES {
        match listen(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
    listen(address)
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(serve(stream, shared.clone()))),
            // The client has disconnected, or the system is out of sockets. Both are transient, so
            // retry.
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Serves one connection.
///
/// Commands are read and timestamped as they arrive, even while earlier ones wait to be executed. A
/// slow node's delay therefore starts at each command's arrival.
async fn serve(stream: TcpStream, shared: Arc<Shared>) {
    // `TCP_NODELAY` only reduces latency, so ignore a failure.
    drop(stream.set_nodelay(true));

    let (input, output) = stream.into_split();
    let (command_tx, command_rx) = mpsc::unbounded_channel();
    let (reply_tx, reply_rx) = mpsc::unbounded_channel();
    tokio::join!(
        read_commands(input, command_tx),
        execute_commands(command_rx, shared, reply_tx),
        write_replies(reply_rx, output)
    );
}

/// A command that waits to be executed.
struct Received {
    received_at: Instant,
    command: Vec<u8>,
}

async fn read_commands(input: OwnedReadHalf, commands: mpsc::UnboundedSender<Received>) {
    let mut input = Frames::new(input);
    while let Ok(Some(command)) = input.next().await {
        if commands.send(Received { received_at: Instant::now(), command }).is_err() {
            return;
        }
    }
}

/// Executes commands in order. Each waits for the node's delay, and for as long as the node hangs.
async fn execute_commands(
    mut commands: mpsc::UnboundedReceiver<Received>,
    shared: Arc<Shared>,
    replies: mpsc::UnboundedSender<Vec<u8>>,
) {
    while let Some(Received { received_at, command }) = commands.recv().await {
        let delay = shared.delay();
        if !delay.is_zero() {
            sleep_until(received_at + delay).await;
        }

        let Ok(args) = resp::arguments(&command) else { return };
        // Pass a weak sender for replies. `SUBSCRIBE` stores the sender in the node, where a strong
        // one would keep the connection open.
        let outbox = replies.downgrade();
        let Some(reply) = execute_when_resumed(&shared, &args, &outbox).await else { continue };
        if replies.send(reply).is_err() {
            return;
        }
    }
}

/// Executes a command as soon as the node does not hang. Returns `None` if a fault drops the
/// command or its reply.
async fn execute_when_resumed(shared: &Shared, args: &[&[u8]], outbox: &Outbox) -> Option<Vec<u8>> {
    loop {
        // Register for the wakeup before `execute`, or a resume right after it would be missed.
        let resumed = shared.resumed.notified();
        match shared.execute(args, outbox) {
            Execution::Finished { reply } => return reply,
            Execution::Blocked => resumed.await,
        }
    }
}

async fn write_replies(mut replies: mpsc::UnboundedReceiver<Vec<u8>>, mut output: OwnedWriteHalf) {
    while let Some(reply) = replies.recv().await {
        if output.write_all(&reply).await.is_err() {
            return;
        }
    }
}
