//! The task that owns the server's socket of a proxied connection.
//!
//! `write_requests` forwards the client's commands, and `read_replies` queues the server's replies
//! for the client. Redis answers in order, so a queue of `PendingReply`s between the two matches
//! each reply with its command. The parent module has a diagram.
//!
//! A *frame* is one message of the Redis protocol. A *push* is a frame that answers no command.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time;

use super::{Delivery, Due, PendingReply, ReplyAction, Request};
use crate::frames::Frames;
use crate::live::PATIENCE;
use crate::live::proxy::reply;
use crate::live::proxy::rule::Then;
use crate::live::proxy::shared::{MessageKind, Shared};

/// Connects to the server. Runs until it closes, or has answered the last of `requests`.
pub(super) async fn run(
    upstream: SocketAddr,
    shared: Arc<Shared>,
    requests: mpsc::Receiver<Request>,
    deliveries: mpsc::Sender<Delivery>,
) {
    // The harness reads `uses` to learn whether a client has tried a node. Count before connecting,
    // because the node may be down.
    shared.state().uses += 1;
    let Ok(Ok(mut server)) = time::timeout(PATIENCE, TcpStream::connect(upstream)).await else {
        // The proxy has accepted the client already, so a reset is the closest thing to a refusal.
        let _ = deliveries.send(Delivery::Lost(Then::Reset)).await;
        return;
    };
    let _ = server.set_nodelay(true);

    let (reader, writer) = server.split();
    let (pending_sender, pending) = mpsc::unbounded_channel();
    let forwarding = write_requests(writer, &shared, requests, pending_sender);
    let answering = read_replies(Frames::new(reader), &shared, pending, deliveries);

    // If the requests end first, wait for their replies. If the replies end first, the server has
    // closed the connection, so no request can be written any more.
    tokio::pin!(forwarding, answering);
    tokio::select! {
        () = &mut forwarding => drop(answering.await),
        _ = &mut answering => {}
    }
}

/// Writes each queued command to the server, when it is due and the link is not cut.
async fn write_requests(
    mut writer: impl AsyncWrite + Unpin,
    shared: &Shared,
    mut requests: mpsc::Receiver<Request>,
    pending_sender: mpsc::UnboundedSender<PendingReply>,
) {
    while let Some(Request { frame, due, pending }) = requests.recv().await {
        due.wait().await;
        shared.wait_until_open(MessageKind::Request).await;

        let log_entry = pending.log_entry;
        // Register the expected reply before writing, or it could be mistaken for a push.
        if pending_sender.send(pending).is_err() {
            return;
        }

        shared.recorder.mark_forwarded(log_entry);
        if writer.write_all(&frame).await.is_err() {
            return;
        }
    }
}

/// Forwards each reply, with its fault if any. Ends after the last one, or when the server closes.
async fn read_replies(
    mut frames: Frames<impl AsyncRead + Unpin>,
    shared: &Shared,
    mut pending_replies: mpsc::UnboundedReceiver<PendingReply>,
    deliveries: mpsc::Sender<Delivery>,
) -> io::Result<()> {
    loop {
        let delivery = tokio::select! {
            // Check the queue first. A command is queued before it is written, so its reply cannot
            // end up in the second branch.
            biased;
            next = pending_replies.recv() => match next {
                // `write_requests` has ended, and all its commands are answered.
                None => return Ok(()),
                Some(pending) => {
                    let Some(frame) = next_reply(&mut frames, &deliveries).await? else {
                        return Ok(());
                    };
                    pending.into_delivery(frame, shared)
                }
            },
            // No reply is expected, so this is a push, such as a pub/sub message.
            frame = frames.next() => match frame? {
                // The server has closed the connection.
                None => return Ok(()),
                Some(frame) => Delivery::from_push(frame),
            },
        };

        // Even if the client is gone, the log needs the server's answers.
        let _ = deliveries.send(delivery).await;
    }
}

/// Returns the next reply, and forwards any pushes before it. `None` if the server has closed.
async fn next_reply(
    frames: &mut Frames<impl AsyncRead + Unpin>,
    deliveries: &mpsc::Sender<Delivery>,
) -> io::Result<Option<Vec<u8>>> {
    while let Some(frame) = frames.next().await? {
        if !reply::is_push(&frame) {
            return Ok(Some(frame));
        }
        let _ = deliveries.send(Delivery::from_push(frame)).await;
    }
    Ok(None)
}

impl Delivery {
    /// Wraps a push. It belongs to no command, so it has no delay and no log entry.
    fn from_push(frame: Vec<u8>) -> Self {
        Self::Frame { frame, due: Due::Now, log_entry: None }
    }
}

impl PendingReply {
    /// Logs the reply that has arrived, and decides whether and when the client gets it.
    fn into_delivery(self, frame: Vec<u8>, shared: &Shared) -> Delivery {
        shared.recorder.mark_answered(self.log_entry, reply::answer(&frame));
        // If a rule has injected a fault into the command, a test may be waiting for this answer.
        if let Some(rule) = &self.rule {
            rule.note_answer();
        }

        let link_delay = shared.reply_delay();
        let due = match self.action {
            ReplyAction::Pass => Due::after(link_delay),
            ReplyAction::Delay(delay) => Due::after(delay + link_delay),
            ReplyAction::Hold(rule) => Due::Released(rule),
            ReplyAction::Discard => return Delivery::Nothing,
            ReplyAction::Lose(then) => return Delivery::Lost(then),
        };
        Delivery::Frame { frame, due, log_entry: Some(self.log_entry) }
    }
}
