//! A driver for a transport of your own, with renewal, loss and cancellation. Copy it and replace
//! [`ask`].
//!
//! `cargo run -p redlatch-core --example custom_transport IP:PORT …`
#![cfg_attr(not(test), expect(clippy::disallowed_types, reason = "drivers read clocks"))]

use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use redlatch_core::wire::{Answer, Dialect, Form, Keys, Value, Wire};
use redlatch_core::{
    Command, Config, Event, Hints, Instant, Lease, NodeList, Quorum, Renewal, Reply, Retry,
    Session, Ttl,
};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A lock that is renewed for up to an hour. Dropping the guard releases it.
#[derive(Debug)]
pub(crate) struct Guard {
    lease: watch::Receiver<Option<Lease>>,
    held: oneshot::Sender<()>,
}

impl Guard {
    /// Whether the lock is still held. Check this before each step that must not happen twice.
    pub(crate) fn is_valid(&self) -> bool {
        self.lease.borrow().is_some_and(|lease| now() < lease.valid_until)
    }

    /// Waits until the lock is lost. Stop working then.
    pub(crate) async fn lost(&self) {
        let _ = self.lease.clone().wait_for(Option::is_none).await;
    }

    /// Releases the lock, and waits until nothing of it is left on any node that answers.
    pub(crate) async fn release(self) {
        let Self { mut lease, held } = self;
        drop(held);
        while lease.changed().await.is_ok() {}
    }
}

/// Takes the lock on `resource`. Dropping the future gives up.
pub(crate) async fn acquire(nodes: &[SocketAddr], resource: &str) -> Result<Guard, Error> {
    let config = Config::new(Quorum::of(nodes.len())?, Ttl::from_millis(10_000)?)?
        .with_retry(Retry::within(Duration::from_secs(5)))
        .with_renewal(Renewal::up_to(Duration::from_secs(3_600)));
    let mut session = Session::new(config);
    let mut nonce = [0; 16];
    std::io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, &mut nonce)?;
    // A client that takes many locks keeps its list, which learns where other clients lock.
    let addresses: Vec<_> = nodes.iter().map(SocketAddr::to_string).collect();
    let list = NodeList::new(config.quorum(), addresses.iter().map(String::as_bytes));
    session.acquire_on(now(), &list, nonce, None)?;
    let (outcome, decided) = oneshot::channel();
    let (show, lease) = watch::channel(None);
    let (held, dropped) = oneshot::channel();
    tokio::spawn(drive(session, list, nodes.into(), resource.into(), outcome, show, dropped));
    decided.await??;
    Ok(Guard { lease, held })
}

/// Drives one lock. It reports the outcome at once, and goes on until nothing of the lock is left
/// on any node.
async fn drive(
    mut session: Session<Error>,
    mut list: NodeList,
    nodes: Arc<[SocketAddr]>,
    resource: Arc<str>,
    outcome: oneshot::Sender<Result<(), Error>>,
    lease: watch::Sender<Option<Lease>>,
    mut dropped: oneshot::Receiver<()>,
) {
    let (mut outcome, mut is_wanted) = (Some(outcome), true);
    let mut requests = JoinSet::new();
    while !session.is_over() {
        while let Some(command) = session.poll_command() {
            let node = nodes[command.id.node().index()];
            // A late reply is still useful, but not after the ttl.
            let reply =
                timeout(session.config().ttl().as_duration(), ask(node, resource.clone(), command));
            requests.spawn(async move { (command.id, reply.await) });
        }
        lease.send_replace(session.lease()); // its end can move without an event
        while let Some(event) = session.poll_event() {
            let decided = match event {
                Event::Granted(_) => Ok(()),
                Event::Failed { cause, .. } => {
                    let responses: Vec<_> = session.responses().collect();
                    Err(format!("{cause:?}: {responses:?}").into())
                }
                Event::Retrying { .. } | Event::Extended(_) | Event::AtRisk { .. } => continue,
                Event::Lost { .. } | Event::Released(_) => continue,
            };
            if let Some(outcome) = outcome.take() {
                let _ = outcome.send(decided);
            }
        }
        let wake = session.poll_timeout().map(|at| at.saturating_duration_since(now()));
        tokio::select! {
            _ = &mut dropped, if is_wanted => {
                is_wanted = false;
                session.release(now()).unwrap_or_default(); // it may have been lost already
            }
            Some(Ok((id, reply))) = requests.join_next() => match reply {
                Ok(Ok((reply, hints))) => session.handle_answer(now(), &mut list, id, reply, hints),
                Ok(Err(error)) => session.handle_failure(now(), id, error, false),
                Err(late) => session.handle_failure(now(), id, late.into(), false),
            },
            () = async { match wake { Some(wake) => sleep(wake).await, None => pending().await } } => {
                session.handle_timeout(now());
            }
        }
    }
}

/// Sends a command to a node. Fails if it cannot be known what the node did.
async fn ask(
    node: SocketAddr,
    resource: Arc<str>,
    command: Command,
) -> Result<(Reply, Hints), Error> {
    let wire = Wire::new(Keys::new(&[resource.as_bytes()])?, Dialect::SCRIPTS)?.with_hints();
    let mut buffer = vec![0; wire.buffer_len()];
    let args = wire.encode(&command.op, Form::Text, &mut buffer)?; // or try `Form::Sha1` first
    let mut request = format!("*{}\r\n", args.as_slice().len()).into_bytes();
    for arg in args.as_slice() {
        request.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    let mut stream = BufReader::new(TcpStream::connect(node).await?);
    stream.write_all(&request).await?;
    // Scripts answer with an array of integers, such as `*2\r\n:1\r\n:0\r\n`.
    let mut lines = stream.lines();
    let mut number = async |prefix| {
        let line = lines.next_line().await?.unwrap_or_default();
        let number = line.strip_prefix(prefix).and_then(|number| number.parse().ok());
        number.ok_or_else(|| Error::from(line))
    };
    let mut items = Vec::new();
    for _ in 0..number('*').await? {
        items.push(Value::Int(number(':').await?));
    }
    let value = Value::Array(&items);
    match wire.decode(&command.op, &value) {
        Answer::Reply(Reply::Unknown) | Answer::ScriptMissing => Err("unexpected answer".into()),
        Answer::Reply(reply) => Ok((reply, Dialect::SCRIPTS.hints(&command.op, &value))),
    }
}

/// On Linux, use `rustix::time::clock_gettime(ClockId::Boottime)` instead: this clock stops while
/// the machine sleeps.
fn now() -> Instant {
    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    Instant::from_duration(START.elapsed())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let nodes: Result<Vec<_>, _> = std::env::args().skip(1).map(|node| node.parse()).collect();
    let guard = acquire(&nodes?, "report").await?;
    let work = async {
        for step in 1..=10 {
            println!("step {step} of 10");
            sleep(Duration::from_secs(1)).await;
        }
        guard.is_valid()
    };
    let is_done = tokio::select! { is_done = work => is_done, () = guard.lost() => false };
    guard.release().await;
    if is_done { Ok(()) } else { Err("the lock was lost".into()) }
}
