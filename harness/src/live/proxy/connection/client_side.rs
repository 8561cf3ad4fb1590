//! The task that owns the client's socket of a proxied connection.
//!
//! It has two halves, which run concurrently. `read_requests` queues the client's commands for the
//! *server side*, the task that owns the server's socket. `write_replies` sends the client what
//! that task has queued in return. The parent module has a diagram.
//!
//! A *frame* is one message of the Redis protocol. `Shared` has the faults and the command log of
//! the *link*, the proxy between this client and this node.

use std::net::SocketAddr;
use std::sync::Arc;

use redlatch_node::resp;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

use super::routing::{Route, route};
use super::{Delivery, Request, server_side};
use crate::frames::Frames;
use crate::live::proxy::log::Fate;
use crate::live::proxy::rule::{Command, Then};
use crate::live::proxy::shared::{Connections, MessageKind, Shared};

/// The maximum number of queued frames per connection and direction. If the queue is full, further
/// frames stay in the socket, where rules and the log do not see them.
const MAX_FRAMES: usize = 1024;

/// How to close the client's socket.
enum Close {
    Graceful,
    Reset,
}

/// The next step for a connection once `write_replies` has returned.
enum AfterReplies {
    Close(Close),
    /// A fault has silenced the replies, but the client's commands still reach the server.
    KeepReading,
}

/// Runs the client side of an accepted connection until it closes.
///
/// `modes` says whether new connections may pass. Any change of `resets` resets the connection.
pub(in crate::live::proxy) async fn serve(
    mut client: TcpStream,
    connection_number: usize,
    upstream: SocketAddr,
    shared: Arc<Shared>,
    mut modes: watch::Receiver<Connections>,
    mut resets: watch::Receiver<()>,
) {
    let _ = client.set_nodelay(true);

    let relaying = async {
        // A connection that is meant to hang waits here.
        let is_link_dropped = modes.wait_for(|mode| *mode == Connections::Pass).await.is_err();
        if is_link_dropped {
            return Close::Graceful;
        }
        relay(&mut client, connection_number, upstream, &shared).await
    };
    let close = tokio::select! {
        biased;
        _ = resets.changed() => Close::Reset,
        close = relaying => close,
    };

    if matches!(close, Close::Reset) {
        // Closing a socket with a zero linger time sends RST instead of FIN.
        let _ = client.set_zero_linger();
    }
}

/// Starts the server side, and passes frames between it and the client.
async fn relay(
    client: &mut TcpStream,
    connection_number: usize,
    upstream: SocketAddr,
    shared: &Arc<Shared>,
) -> Close {
    let (reader, writer) = client.split();
    let (request_sender, requests) = mpsc::channel(MAX_FRAMES);
    let (delivery_sender, deliveries) = mpsc::channel(MAX_FRAMES);
    // A separate task outlives this one, so delayed requests arrive even after the client has left.
    tokio::spawn(server_side::run(upstream, Arc::clone(shared), requests, delivery_sender));

    let reads = read_requests(Frames::new(reader), connection_number, shared, request_sender);
    let writes = write_replies(writer, shared, deliveries);
    join_halves(reads, writes).await
}

/// Runs both halves until one ends, and then finishes the other if it still has work to do.
async fn join_halves(
    reads: impl Future<Output = Close>,
    writes: impl Future<Output = AfterReplies>,
) -> Close {
    tokio::pin!(reads, writes);
    tokio::select! {
        after_reads = &mut reads => match after_reads {
            // The client may have closed only its sending half: replies still go out.
            Close::Graceful => match writes.await {
                AfterReplies::Close(close) => close,
                // Nothing is left to read.
                AfterReplies::KeepReading => Close::Graceful,
            },
            Close::Reset => Close::Reset,
        },
        after_writes = &mut writes => match after_writes {
            AfterReplies::Close(close) => close,
            AfterReplies::KeepReading => reads.await,
        },
    }
}

/// Reads the client's commands, applies injected faults, and queues them for the server side.
async fn read_requests(
    mut frames: Frames<impl AsyncRead + Unpin>,
    connection_number: usize,
    shared: &Shared,
    requests: mpsc::Sender<Request>,
) -> Close {
    let mut has_lost_request = false;
    loop {
        let frame = match frames.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Close::Graceful,
            Err(_) => return Close::Reset,
        };

        let Ok(args) = resp::arguments(&frame) else { return Close::Reset };
        let args: Vec<_> = args.into_iter().map(<[u8]>::to_vec).collect();
        let command = Command::new(connection_number, args);
        if has_lost_request {
            // TCP delivers nothing after lost data.
            shared.log_command(command, Fate::Lost);
            continue;
        }

        // `route` also logs the command. Sending fails only if the server is gone, and then
        // `write_replies` closes the connection.
        match route(frame, command, shared) {
            Route::Once(request) => {
                let _ = requests.send(request).await;
            }
            Route::Twice { original, duplicate } => {
                let _ = requests.send(original).await;
                let _ = requests.send(duplicate).await;
            }
            Route::Lost(Then::Reset) => return Close::Reset,
            // Do not return: that would end the server side, and so close a connection that is
            // meant to hang.
            Route::Lost(Then::Hang) => has_lost_request = true,
        }
    }
}

/// Writes each queued reply to the client, when it is due and the link is not cut.
async fn write_replies(
    mut writer: impl AsyncWrite + Unpin,
    shared: &Shared,
    mut deliveries: mpsc::Receiver<Delivery>,
) -> AfterReplies {
    while let Some(delivery) = deliveries.recv().await {
        match delivery {
            Delivery::Frame { frame, due, log_entry } => {
                due.wait().await;
                shared.wait_until_open(MessageKind::Reply).await;

                // A pub/sub message answers no command, so it has no entry.
                if let Some(log_entry) = log_entry {
                    shared.recorder.mark_delivered(log_entry);
                }
                if writer.write_all(&frame).await.is_err() {
                    return AfterReplies::Close(Close::Graceful);
                }
            }
            // The server has answered a duplicate that the proxy made, not the client.
            Delivery::Nothing => {}
            Delivery::Lost(Then::Reset) => return AfterReplies::Close(Close::Reset),
            // Returning drops the queue, which makes the server side discard later replies.
            Delivery::Lost(Then::Hang) => return AfterReplies::KeepReading,
        }
    }
    AfterReplies::Close(Close::Graceful)
}
