//! The proxy between one client and one node.
//!
//! `Link` is the handle that a test uses, from any thread. The sockets belong to its `Acceptor`, a
//! task on the network's background thread. Most faults only change state that the two share. For
//! those that open or close sockets, the handle sends the task a `Control` and waits for it.

use std::fmt;
use std::future;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::net::Shutdown;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinSet};
use tokio::time;

use super::connection;
use super::log::{Log, Recorder};
use super::rule::{Fault, Match, Rule};
use super::shared::{Connections, LinkId, Shared};
use crate::live::PATIENCE;
use crate::live::host::Host;
use crate::plan::Direction;
use crate::port::{self, Port};

/// How long to wait after `accept` has failed, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A TCP proxy between one client and one node that injects network faults into single commands.
///
/// It parses the client's bytes as commands, so that a test can say "hold the second `SET`" (see
/// [`inject`](Self::inject), [`Match`] and [`Fault`]). Without a fault it forwards all bytes
/// unchanged.
///
/// If the server is killed, the client's connection closes. While the server is down, connections
/// are accepted and reset. A delayed or held request is lost if the server exits before the request
/// is due, but not if only the client disconnects.
///
/// TLS and commands without exactly one reply (`CLIENT REPLY`, `MONITOR`) are not supported.
/// Subscriptions work as long as their connection sends nothing else.
///
/// Dropping the link closes all its sockets. Frames that are still held are never delivered.
pub struct Link {
    port: Port,
    url: String,
    shared: Arc<Shared>,
    controls: mpsc::UnboundedSender<ControlMessage>,
    /// Keeps the thread that runs the proxies alive. That thread ends when the last link that uses
    /// it is dropped. This field is declared last, so that it is dropped last.
    _host: Arc<Host>,
}

/// Omits the URL, which may contain credentials.
impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LinkId { client, node } = self.shared.id;
        write!(f, "Link(c{client}–n{node} by {})", self.addr())
    }
}

/// A message from a `Link` to its `Acceptor`, which sends the result to `done`.
struct ControlMessage {
    control: Control,
    done: SyncSender<io::Result<()>>,
}

#[derive(Clone, Copy)]
enum Control {
    /// Sets how new connections are treated.
    SetMode(Connections),
    /// Resets all open connections, and waits until they have closed.
    ResetAll,
    /// Does nothing. The reply shows that the network's thread is running.
    Ping,
}

impl Link {
    /// Starts a standalone link to the server with this `redis://` URL, on a separate thread.
    ///
    /// # Errors
    ///
    /// If no port is free, or the thread cannot be started.
    pub fn alone(url: &str, upstream: SocketAddr) -> io::Result<Self> {
        let recorder = Recorder::new(std::time::Instant::now());
        Self::start(Host::start("link")?, LinkId::default(), url, upstream, recorder)
    }

    /// Starts a link on the thread `host`. Its URL is the node's `url` with the proxy's address.
    pub(crate) fn start(
        host: Arc<Host>,
        id: LinkId,
        url: &str,
        upstream: SocketAddr,
        recorder: Recorder,
    ) -> io::Result<Self> {
        let port = Port::reserve()?;
        let url = with_address(url, port.addr());
        let state = Mutex::default();
        let shared = Arc::new(Shared { id, recorder, state, cut: watch::Sender::new(None) });

        let (controls, control_receiver) = mpsc::unbounded_channel();
        let acceptor = Acceptor {
            connection_tasks: JoinSet::new(),
            listener: None,
            accepted: 0,
            addr: port.addr(),
            upstream,
            shared: Arc::clone(&shared),
            modes: watch::Sender::new(Connections::Refuse),
            resets: watch::Sender::default(),
        };
        host.spawn(acceptor.run(control_receiver));

        let link = Self { port, url, shared, controls, _host: host };
        // Open the listener, because the acceptor starts without one.
        link.connections(Connections::Pass)?;
        Ok(link)
    }

    /// Returns the `redis://` URL that reaches the node through this link, with credentials.
    #[must_use]
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// Returns the address that the link listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Injects a fault: from now on, `fault` applies to the commands that `matcher` selects.
    ///
    /// If several rules match a command, the first injected one fires. Later rules neither fire nor
    /// count the command.
    pub fn inject(&self, matcher: Match, fault: Fault) -> Rule {
        self.shared.state().rules.add(matcher, fault)
    }

    /// Sets the latency that is added to each request and each reply. Delays do not accumulate:
    /// many messages can be in flight concurrently.
    pub fn set_delay(&self, request: Duration, reply: Duration) {
        let mut state = self.shared.state();
        state.request_delay = request;
        state.reply_delay = reply;
    }

    /// Holds all traffic in `direction`, on all connections. `None` ends the cut.
    ///
    /// When the cut ends, the held data arrives, as after a TCP retransmission. Cutting only one
    /// direction emulates a half-open connection.
    pub fn cut(&self, direction: Option<Direction>) {
        self.shared.cut.send_replace(direction);
    }

    /// Routes new connections to another server, as after a failover. Open connections are
    /// unaffected.
    pub fn lead_to(&self, upstream: SocketAddr) {
        self.shared.state().failover_upstream = Some(upstream);
    }

    /// Sets how new connections are treated, with immediate effect. Open connections are
    /// unaffected.
    ///
    /// # Errors
    ///
    /// If the port cannot be listened on, or the network's thread is unresponsive.
    pub fn connections(&self, mode: Connections) -> io::Result<()> {
        self.send_control(Control::SetMode(mode))
    }

    /// Resets (RST) all connections of the client, including hung ones, and waits until they close.
    ///
    /// In-flight requests still reach the server. Held requests reach it when they are released.
    ///
    /// # Errors
    ///
    /// If the network's thread is unresponsive.
    pub fn reset_all(&self) -> io::Result<()> {
        self.send_control(Control::ResetAll)
    }

    /// Ends all faults: rules are released, delays and cuts are gone, and new and hanging
    /// connections pass.
    ///
    /// Lost data stays lost: a connection that silently dropped a frame stays unresponsive.
    ///
    /// # Errors
    ///
    /// As [`connections`](Self::connections).
    pub fn heal(&self) -> io::Result<()> {
        self.shared.state().rules.release_all();
        self.set_delay(Duration::ZERO, Duration::ZERO);
        self.cut(None);
        self.connections(Connections::Pass)
    }

    /// Returns the commands that the client sent over this link.
    ///
    /// The handshakes of clients (`CLIENT SETINFO`, `AUTH`, `HELLO`) are commands too. A duplicated
    /// command appears twice.
    #[must_use]
    pub fn log(&self) -> Log {
        let LinkId { client, node } = self.shared.id;
        self.shared.recorder.of_link(client, node)
    }

    /// Returns the number of connections plus the number of commands so far.
    ///
    /// If the count grows, the client has tried this node. The log may not show that for a node
    /// that is down, because the connection can end before its first command is read.
    pub(in crate::live) fn uses(&self) -> u64 {
        self.shared.state().uses
    }

    /// Clears the log for all links of the same network.
    pub fn clear_log(&self) {
        self.shared.recorder.clear();
    }

    /// Blocks until the network's thread has polled its connections.
    ///
    /// # Errors
    ///
    /// If the thread is unresponsive.
    pub fn ping(&self) -> io::Result<()> {
        self.send_control(Control::Ping)
    }

    /// Sends `control` to the network's thread, and waits for the result.
    fn send_control(&self, control: Control) -> io::Result<()> {
        let (done, result) = std::sync::mpsc::sync_channel(1);
        if self.controls.send(ControlMessage { control, done }).is_err() {
            return Err(io::Error::other("the network's thread ended"));
        }

        result.recv_timeout(PATIENCE).unwrap_or_else(|_| {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the network's thread does not answer"))
        })
    }
}

/// Replaces the host and the port in `url` with `addr`.
pub(crate) fn with_address(url: &str, addr: SocketAddr) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("redis", url));
    let path_at = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(path_at);
    match authority.rsplit_once('@') {
        Some((credentials, _)) => format!("{scheme}://{credentials}@{addr}{path}"),
        None => format!("{scheme}://{addr}{path}"),
    }
}

/// The task of a link on the network's thread. It accepts connections and handles `Control`s.
struct Acceptor {
    connection_tasks: JoinSet<()>,
    /// `None` while connections are refused.
    listener: Option<Listener>,
    /// How many connections have been accepted, which is also the number of the newest.
    accepted: usize,
    /// The address to listen on.
    addr: SocketAddr,
    /// The address of the original server.
    upstream: SocketAddr,
    shared: Arc<Shared>,
    /// Notifies hanging connections when they may pass.
    modes: watch::Sender<Connections>,
    /// Makes all connections reset themselves.
    resets: watch::Sender<()>,
}

impl Acceptor {
    /// Runs until the link is dropped.
    async fn run(mut self, mut controls: mpsc::UnboundedReceiver<ControlMessage>) {
        loop {
            tokio::select! {
                biased;
                message = controls.recv() => {
                    let Some(ControlMessage { control, done }) = message else { return };
                    task::spawn(reply_after_yield(done, self.handle(control).await));
                }
                // Free the tasks of closed connections.
                Some(_) = self.connection_tasks.join_next() => {}
                client = accept(self.listener.as_ref()) => self.spawn_connection(client),
            }
        }
    }

    /// Starts the task that relays a new connection to the server, or to its failover replacement.
    fn spawn_connection(&mut self, client: TcpStream) {
        self.accepted += 1;
        self.connection_tasks.spawn(connection::serve(
            client,
            self.accepted,
            self.shared.failover_upstream().unwrap_or(self.upstream),
            Arc::clone(&self.shared),
            self.modes.subscribe(),
            self.resets.subscribe(),
        ));
    }

    /// Carries out a `Control`. No connection is accepted meanwhile.
    async fn handle(&mut self, control: Control) -> io::Result<()> {
        match control {
            Control::SetMode(mode) => {
                let result = self.update_listener(mode);
                self.modes.send_replace(mode);
                result
            }
            Control::ResetAll => {
                // Each connection's task watches this channel, and ends with a reset when it
                // changes.
                self.resets.send_replace(());
                while self.connection_tasks.join_next().await.is_some() {}
                Ok(())
            }
            Control::Ping => Ok(()),
        }
    }

    /// Opens or closes the listener. Without a listener, the kernel refuses connections.
    fn update_listener(&mut self, mode: Connections) -> io::Result<()> {
        if mode == Connections::Refuse {
            self.listener = None;
        } else if self.listener.is_none() {
            self.listener = Some(Listener(port::listen(self.addr)?));
        }
        Ok(())
    }
}

/// Sends the result of a `Control` to the `Link`, after letting the connections relay the data that
/// has arrived.
///
/// Without that step, a caller that sends one `Control` right after another would starve the
/// connections.
async fn reply_after_yield(done: SyncSender<io::Result<()>>, result: io::Result<()>) {
    // Yield twice. The first yield lets the runtime poll the sockets, and the second lets it run
    // the tasks that the poll has woken.
    task::yield_now().await;
    task::yield_now().await;
    let _ = done.send(result);
}

/// Accepts the next connection. Never completes if there is no listener.
async fn accept(listener: Option<&Listener>) -> TcpStream {
    let Some(listener) = listener else { return future::pending().await };
    loop {
        match listener.0.accept().await {
            Ok((client, _)) => return client,
            // The client closed the connection before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(_) => time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

/// A listener that stops listening immediately when it is dropped.
///
/// Closing the socket is not enough. When any thread spawns a process, the child holds a copy of
/// every socket between its fork and its exec. The port keeps listening for as long as that copy
/// exists.
struct Listener(TcpListener);

impl Drop for Listener {
    fn drop(&mut self) {
        // Ignore errors: only Linux can shut down a listener. Other systems just close it.
        let _ = rustix::net::shutdown(&self.0, Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::with_address;

    #[test]
    fn a_url_keeps_all_but_its_address() {
        let addr = "127.0.0.1:7".parse().expect("an address");
        for (url, expected) in [
            ("redis://there:6379", "redis://127.0.0.1:7"),
            ("redis://:p%40ss@there:6379/2", "redis://:p%40ss@127.0.0.1:7/2"),
            ("redis://me:p@[::1]:6379/?protocol=resp3", "redis://me:p@127.0.0.1:7/?protocol=resp3"),
        ] {
            assert_eq!(with_address(url, addr), expected);
        }
    }
}
