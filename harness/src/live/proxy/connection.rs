//! One client's connection through the proxy.
//!
//! Two tasks, joined by two queues. The *client side* owns the client's socket: it reads commands,
//! asks the rules and writes replies. The *server side* owns the server's socket: it writes
//! requests when they are due and reads replies. When the client is gone the client side ends, and
//! the server side first delivers what is still on its way. Each socket has one owner, so that
//! ending the task closes it.
//!
//! ```text
//! client -> read_requests -- Request --> write_requests -> server
//!                                             | PendingReply
//! client <- write_replies <- Delivery -- read_replies   <- server
//! ```
//!
//! A *frame* is one complete message of the Redis protocol. A *rule* is a fault that a test has
//! injected for certain commands.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use redlatch_node::resp;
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

/// A command on its way to the server.
struct Request {
    frame: Vec<u8>,
    due: Due,
    pending: PendingReply,
}

/// A reply that is still expected from the server. These are queued in request order.
struct PendingReply {
    entry: Entry,
    action: ReplyAction,
    /// The rule that counts the reply when it arrives.
    rule: Option<Arc<RuleShared>>,
}

/// The treatment of a reply.
enum ReplyAction {
    Pass,
    Delay(Duration),
    /// Holds the reply back until this rule is released.
    Hold(Arc<RuleShared>),
    /// Discards the reply to a duplicate, which the client does not expect.
    Discard,
    /// Drops this reply and all later ones.
    Lose(Then),
}

/// An item in the ordered queue from the server side to the client.
enum Delivery {
    /// A reply with the log entry of its command, or a push, which has none.
    Frame { frame: Vec<u8>, due: Due, entry: Option<Entry> },
    /// The reply was discarded.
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

/// How one half of the client side, `read_requests` or `write_replies`, has ended.
enum End {
    /// This half has closed. The other half may continue.
    Closed,
    /// All further data in this direction is dropped, but the connection stays open.
    Silent,
    /// The client's connection must be reset.
    Reset,
}

/// Runs the client side of an accepted connection until it closes.
pub(super) async fn serve(
    mut client: TcpStream,
    connection: usize,
    upstream: SocketAddr,
    shared: Arc<Shared>,
    mut modes: watch::Receiver<Connections>,
    mut resets: watch::Receiver<()>,
) {
    let _ = client.set_nodelay(true);

    let relaying = async {
        // A connection that is meant to hang waits here.
        if modes.wait_for(|mode| *mode == Connections::Pass).await.is_err() {
            return End::Closed;
        }
        relay(&mut client, connection, upstream, &shared).await
    };
    let end = tokio::select! {
        biased;
        _ = resets.changed() => End::Reset,
        end = relaying => end,
    };

    if matches!(end, End::Reset) {
        // Closing a socket with a zero linger time sends RST instead of FIN.
        let _ = client.set_zero_linger();
    }
}

/// Starts the server side, and passes frames between it and the client.
async fn relay(
    client: &mut TcpStream,
    connection: usize,
    upstream: SocketAddr,
    shared: &Arc<Shared>,
) -> End {
    let (reader, writer) = client.split();
    let (requests, to_server) = mpsc::channel(MAX_FRAMES);
    let (from_server, replies) = mpsc::channel(MAX_FRAMES);
    tokio::spawn(run_server_side(upstream, Arc::clone(shared), to_server, from_server));

    let reads = read_requests(Frames::new(reader), connection, shared, requests);
    let writes = write_replies(writer, shared, replies);
    join_halves(reads, writes).await
}

/// Runs both halves until the connection is over.
async fn join_halves(reads: impl Future<Output = End>, writes: impl Future<Output = End>) -> End {
    tokio::pin!(reads, writes);
    tokio::select! {
        end = &mut reads => match end {
            // The client may have closed only its sending half: replies still go out.
            End::Closed => writes.await,
            End::Silent | End::Reset => end,
        },
        end = &mut writes => match end {
            End::Silent => reads.await,
            End::Closed | End::Reset => end,
        },
    }
}

/// Reads the client's commands, applies the rules, and queues the commands for the server side.
async fn read_requests(
    mut frames: Frames<impl AsyncRead + Unpin>,
    connection: usize,
    shared: &Shared,
    requests: mpsc::Sender<Request>,
) -> End {
    let mut has_lost_request = false;
    loop {
        let frame = match frames.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return End::Closed,
            Err(_) => return End::Reset,
        };

        let Ok(args) = resp::arguments(&frame) else { return End::Reset };
        let args: Vec<_> = args.into_iter().map(<[u8]>::to_vec).collect();
        let command = Command::new(connection, args);
        if has_lost_request {
            // TCP delivers nothing after lost data.
            shared.log_command(command, Fate::Lost);
            continue;
        }

        // A closed queue means that the server is gone, which the other half tells the client.
        match route(frame, command, shared) {
            Route::Once(request) => drop(requests.send(request).await),
            Route::Twice(first, second) => {
                let _ = requests.send(first).await;
                let _ = requests.send(second).await;
            }
            Route::Lost(Then::Reset) => return End::Reset,
            // Keep the queue open: dropping it would close the client's connection.
            Route::Lost(Then::Hang) => has_lost_request = true,
        }
    }
}

/// How often the server receives a command.
enum Route {
    Once(Request),
    Twice(Request, Request),
    Lost(Then),
}

/// Routes a command's frame by the rule that matches it.
fn route(frame: Vec<u8>, command: Command, shared: &Shared) -> Route {
    let copy = command.clone();
    let (entry, rule) = shared.apply_rules(command);

    let link_delay = shared.request_delay();
    let due = Due::after(link_delay);
    let Some(rule) = rule else {
        let pending = PendingReply { entry, action: ReplyAction::Pass, rule: None };
        return Route::Once(Request { frame, due, pending });
    };

    let (due, action) = match rule.fault {
        Fault::DelayRequest(delay) => (Due::after(delay + link_delay), ReplyAction::Pass),
        Fault::HoldRequest => (Due::Released(Arc::clone(&rule)), ReplyAction::Pass),
        Fault::DelayReply(delay) => (due, ReplyAction::Delay(delay)),
        Fault::HoldReply => (due, ReplyAction::Hold(Arc::clone(&rule))),
        Fault::DropReply(then) => (due, ReplyAction::Lose(then)),
        Fault::DropRequest(then) => return Route::Lost(then),
        Fault::Duplicate => {
            let first = PendingReply { entry, action: ReplyAction::Pass, rule: None };
            let entry = shared.log_command(copy, Fate::Copied);
            let second = PendingReply { entry, action: ReplyAction::Discard, rule: Some(rule) };
            return Route::Twice(
                Request { frame: frame.clone(), due, pending: first },
                Request { frame, due: Due::after(link_delay), pending: second },
            );
        }
    };

    let pending = PendingReply { entry, action, rule: Some(rule) };
    Route::Once(Request { frame, due, pending })
}

/// Writes each queued reply to the client, when it is due and the link is not cut.
async fn write_replies(
    mut writer: impl AsyncWrite + Unpin,
    shared: &Shared,
    mut deliveries: mpsc::Receiver<Delivery>,
) -> End {
    while let Some(delivery) = deliveries.recv().await {
        match delivery {
            Delivery::Frame { frame, due, entry } => {
                due.wait().await;
                shared.wait_until_open(MessageKind::Reply).await;

                if let Some(entry) = entry {
                    shared.recorder.mark_delivered(entry);
                }
                if writer.write_all(&frame).await.is_err() {
                    return End::Closed;
                }
            }
            Delivery::Nothing => {}
            Delivery::Lost(Then::Reset) => return End::Reset,
            // Dropping the queue makes the server side throw later replies away.
            Delivery::Lost(Then::Hang) => return End::Silent,
        }
    }
    End::Closed
}

/// The server side: ends when the server does, or when all requests are delivered and answered.
async fn run_server_side(
    upstream: SocketAddr,
    shared: Arc<Shared>,
    requests: mpsc::Receiver<Request>,
    deliveries: mpsc::Sender<Delivery>,
) {
    shared.state().uses += 1;
    let Ok(Ok(mut server)) = time::timeout(PATIENCE, TcpStream::connect(upstream)).await else {
        let _ = deliveries.send(Delivery::Lost(Then::Reset)).await;
        return;
    };
    let _ = server.set_nodelay(true);

    let (reader, writer) = server.split();
    let (pending_sender, pending) = mpsc::unbounded_channel();
    let forwarding = write_requests(writer, &shared, requests, pending_sender);
    let answering = read_replies(Frames::new(reader), &shared, pending, deliveries);

    // After the last request, its reply is still to come. After the last reply, nothing is left.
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

        let entry = pending.entry;
        // Register the expected reply before writing, or it could be mistaken for a push.
        if pending_sender.send(pending).is_err() {
            return;
        }

        shared.recorder.mark_forwarded(entry);
        if writer.write_all(&frame).await.is_err() {
            return;
        }
    }
}

/// Forwards each reply, with its fault if any. Ends after the last one, or when the server closes.
async fn read_replies(
    mut frames: Frames<impl AsyncRead + Unpin>,
    shared: &Shared,
    mut pending: mpsc::UnboundedReceiver<PendingReply>,
    deliveries: mpsc::Sender<Delivery>,
) -> io::Result<()> {
    loop {
        let delivery = tokio::select! {
            biased;
            next = pending.recv() => match next {
                None => return Ok(()),
                Some(pending) => {
                    let Some(frame) = next_reply(&mut frames, &deliveries).await? else {
                        return Ok(());
                    };
                    pending.into_delivery(frame, shared)
                }
            },
            // No reply is expected, so this is a push or a pub/sub message.
            frame = frames.next() => match frame? {
                None => return Ok(()),
                Some(frame) => Delivery::push(frame),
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
        let _ = deliveries.send(Delivery::push(frame)).await;
    }
    Ok(None)
}

impl Delivery {
    fn push(frame: Vec<u8>) -> Self {
        Self::Frame { frame, due: Due::Now, entry: None }
    }
}

impl PendingReply {
    /// Logs the reply that has arrived, and decides whether and when the client gets it.
    fn into_delivery(self, frame: Vec<u8>, shared: &Shared) -> Delivery {
        shared.recorder.mark_answered(self.entry, reply::answer(&frame));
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
        Delivery::Frame { frame, due, entry: Some(self.entry) }
    }
}
