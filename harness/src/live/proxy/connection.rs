//! One client's connection through the proxy.
//!
//! A connection consists of two tasks, joined by two queues. The *client side* owns the client's
//! socket: it reads commands, applies the rules and writes replies. The *server side* owns the
//! server's socket: it writes requests when they are due and reads replies. When the client
//! disconnects, the client side ends, but the server side first delivers the requests that are
//! still in flight. Each socket has one owner, so that ending the task closes it.
//!
//! ```text
//! client -> read_requests -- Request --> write_requests -> server
//!                                             | PendingReply
//! client <- write_replies <- Delivery -- read_replies   <- server
//! ```

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use redlatch_node::internal::resp;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{self, Instant};

use super::log::{Entry, Fate};
use super::reply;
use super::rule::{Command, Fault, RuleShared, Then};
use super::shared::{Connections, MessageKind, Shared};
use crate::frames::Frames;
use crate::live::PATIENCE;

/// The maximum number of queued frames per connection and direction. If the queue is full, further
/// frames stay in the socket, where rules and the log do not see them.
const MAX_FRAMES: usize = 1024;

/// Runs the client side of an accepted connection until it closes.
///
/// `modes` says whether new connections may pass. Any change of `resets` resets the connection.
pub(super) async fn serve(
    mut client: TcpStream,
    connection_number: usize,
    upstream: SocketAddr,
    shared: Arc<Shared>,
    mut modes: watch::Receiver<Connections>,
    mut resets: watch::Receiver<()>,
) {
    let _ = client.set_nodelay(true);

    let relaying = async {
        // Wait until the link lets new connections pass. In `Hang` mode, the connection hangs here.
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

/// A command that is in flight to the server.
struct Request {
    frame: Vec<u8>,
    due: Due,
    pending: PendingReply,
}

/// A reply that is still expected from the server. These are queued in request order.
struct PendingReply {
    log_entry: Entry,
    action: ReplyAction,
    /// The rule whose count of replies goes up when this reply arrives. Tests wait for that count
    /// with `Rule::wait_replied`. `None` if no rule has fired on the command, or if the rule
    /// counts the reply to its duplicate instead.
    rule: Option<Arc<RuleShared>>,
}

/// How the proxy handles a reply.
enum ReplyAction {
    Pass,
    Delay(Duration),
    /// Holds the reply back until this rule is released.
    Hold(Arc<RuleShared>),
    /// Discards the reply to a duplicate, which the client does not expect.
    Discard,
    /// Drops this reply and all later ones. `Then` says whether the connection hangs or is reset.
    Lose(Then),
}

/// An item in the ordered queue from the server side to the client.
enum Delivery {
    /// A reply with the log entry of its command, or a push, which has no log entry.
    Frame { frame: Vec<u8>, due: Due, log_entry: Option<Entry> },
    /// The reply belongs to a duplicated command, so the client gets nothing.
    Nothing,
    /// No more frames reach the client, and its connection hangs or is reset.
    Lost(Then),
}

/// When a frame may be forwarded.
enum Due {
    Now,
    At(Instant),
    /// When the test releases this rule.
    Released(Arc<RuleShared>),
}

impl Due {
    /// Returns the due time for a delay. Zero skips the timer, which would round up to 1 ms.
    fn after(delay: Duration) -> Self {
        match delay {
            Duration::ZERO => Self::Now,
            delay => Self::At(Instant::now() + delay),
        }
    }

    async fn wait(self) {
        match self {
            Self::Now => {}
            Self::At(instant) => time::sleep_until(instant).await,
            Self::Released(rule) => rule.wait_released().await,
        }
    }
}

/// How to close the client's socket.
enum Close {
    Graceful,
    Reset,
}

/// The next step for a connection once `write_replies` has returned.
enum AfterReplies {
    Close(Close),
    /// A fault has suppressed the replies, but the client's commands still reach the server.
    KeepReading,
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
    // Run the server side as a separate task. It outlives the client side, so delayed requests
    // arrive even after the client has left.
    tokio::spawn(run_server_side(upstream, Arc::clone(shared), requests, delivery_sender));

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
            // The client may have half-closed the connection, so keep writing replies.
            Close::Graceful => match writes.await {
                AfterReplies::Close(close) => close,
                // The client has stopped sending, so there are no more commands to read.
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
            // An earlier request was dropped, so drop this one too: TCP delivers nothing after lost
            // data.
            shared.log_command(command, Fate::Lost);
            continue;
        }

        // Ignore send errors below. Sending fails only if the server is gone, and in that case
        // `write_replies` closes the connection. The command is logged by `route`.
        match route(frame, command, shared) {
            Route::Once(request) => {
                let _ = requests.send(request).await;
            }
            Route::Twice { original, duplicate } => {
                let _ = requests.send(original).await;
                let _ = requests.send(duplicate).await;
            }
            Route::Lost(Then::Reset) => return Close::Reset,
            // Keep reading, so that the connection hangs. Returning would drop `requests`, which
            // ends the server side and closes the connection.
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

                // A pub/sub message is not a reply to a command, so it has no log entry.
                if let Some(log_entry) = log_entry {
                    shared.recorder.mark_delivered(log_entry);
                }
                if writer.write_all(&frame).await.is_err() {
                    return AfterReplies::Close(Close::Graceful);
                }
            }
            // Write nothing. This reply is for a duplicate that the proxy has added, so the client
            // does not expect it.
            Delivery::Nothing => {}
            Delivery::Lost(Then::Reset) => return AfterReplies::Close(Close::Reset),
            // Returning drops the queue, which makes the server side discard later replies.
            Delivery::Lost(Then::Hang) => return AfterReplies::KeepReading,
        }
    }
    AfterReplies::Close(Close::Graceful)
}

/// How many times the server receives a command.
enum Route {
    Once(Request),
    Twice {
        original: Request,
        duplicate: Request,
    },
    /// The server never receives the command. The connection hangs or is reset, as `Then` says.
    Lost(Then),
}

/// Logs `command`, and decides whether, when and how often the server gets it. `frame` has the
/// command's raw bytes.
///
/// Two things affect a command: the delay of its link, and at most one rule.
fn route(frame: Vec<u8>, command: Command, shared: &Shared) -> Route {
    let (log_entry, rule) = shared.apply_rules(command.clone());

    // Start with a request that no rule affects. A rule then changes one part of it.
    let link_delay = shared.request_delay();
    let pending = PendingReply { log_entry, action: ReplyAction::Pass, rule: None };
    let mut request = Request { frame, due: Due::after(link_delay), pending };
    let Some(rule) = rule else { return Route::Once(request) };

    match rule.fault {
        Fault::DelayRequest(delay) => request.due = Due::after(delay + link_delay),
        Fault::HoldRequest => request.due = Due::Released(Arc::clone(&rule)),
        Fault::DelayReply(delay) => request.pending.action = ReplyAction::Delay(delay),
        Fault::HoldReply => request.pending.action = ReplyAction::Hold(Arc::clone(&rule)),
        Fault::DropReply(then) => request.pending.action = ReplyAction::Lose(then),
        Fault::DropRequest(then) => return Route::Lost(then),
        Fault::Duplicate => {
            // Attach the rule to the duplicate, and not to the original. The duplicate's reply
            // comes second, so `Rule::wait_replied` returns only when both copies have run.
            let pending = PendingReply {
                log_entry: shared.log_command(command, Fate::Copied),
                action: ReplyAction::Discard,
                rule: Some(rule),
            };
            let frame = request.frame.clone();
            let duplicate = Request { frame, due: Due::after(link_delay), pending };
            return Route::Twice { original: request, duplicate };
        }
    }

    // Let the rule count the reply, so that a test can wait until the server has run the command.
    request.pending.rule = Some(rule);
    Route::Once(request)
}

/// Connects to the server. Runs until the server closes the connection, or has replied to the last
/// of `requests`.
///
/// Redis replies in order, so a queue of `PendingReply`s matches each reply with its command.
async fn run_server_side(
    upstream: SocketAddr,
    shared: Arc<Shared>,
    requests: mpsc::Receiver<Request>,
    deliveries: mpsc::Sender<Delivery>,
) {
    // Count this connection in `uses`, which tells the harness whether a client has tried to reach
    // a node. Do so before connecting, because the node may be down.
    shared.state().uses += 1;
    let Ok(Ok(mut server)) = time::timeout(PATIENCE, TcpStream::connect(upstream)).await else {
        // The server is unreachable, so reset the client's connection. The proxy has accepted it
        // already, and can no longer refuse it.
        let _ = deliveries.send(Delivery::Lost(Then::Reset)).await;
        return;
    };
    let _ = server.set_nodelay(true);

    let (reader, writer) = server.split();
    let (pending_sender, pending) = mpsc::unbounded_channel();
    let forwarding = write_requests(writer, &shared, requests, pending_sender);
    let replying = read_replies(Frames::new(reader), &shared, pending, deliveries);

    // If the requests end first, wait for their replies. If the replies end first, the server has
    // closed the connection, so no request can be written any more.
    tokio::pin!(forwarding, replying);
    tokio::select! {
        () = &mut forwarding => drop(replying.await),
        _ = &mut replying => {}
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
        // Queue the `PendingReply` before writing the command. If the reply arrived while that
        // queue is empty, `read_replies` would mistake it for a push.
        if pending_sender.send(pending).is_err() {
            return;
        }

        shared.recorder.mark_forwarded(log_entry);
        if writer.write_all(&frame).await.is_err() {
            return;
        }
    }
}

/// Forwards each reply, with its fault if any. Ends after the last reply, or when the server
/// closes.
async fn read_replies(
    mut frames: Frames<impl AsyncRead + Unpin>,
    shared: &Shared,
    mut pending_replies: mpsc::UnboundedReceiver<PendingReply>,
    deliveries: mpsc::Sender<Delivery>,
) -> io::Result<()> {
    loop {
        let delivery = tokio::select! {
            // Poll `pending_replies` first. Each command is queued there before it is written, so
            // the second branch never mistakes a reply for a push.
            biased;
            next = pending_replies.recv() => match next {
                // `write_requests` has ended, and all its commands have their replies.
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

        // Keep reading even if the client is gone, because the log needs the server's replies.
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
        shared.recorder.mark_replied(self.log_entry, reply::parse(&frame));
        // If a rule has injected a fault into the command, count the reply: a test may be waiting
        // for it.
        if let Some(rule) = &self.rule {
            rule.count_reply();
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
