//! In-memory nodes behind a network with latency, and a clock that follows a paused runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redlatch::Redlatch;
use redlatch::environment::{self, Environment};
use redlatch::transport::{self, Messages, Reply, Transport};
use redlatch_core::wire::all_scripts;
use redlatch_core::{Instant, Token};
use redlatch_node::internal::reservation;
use redlatch_node::{Key, Node, Notified, Value};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

const EPOCH: Duration = Duration::from_secs(1_790_000_000);
pub(crate) const FOREIGN: Token = Token::new([0xbb; 16], 1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Layout {
    One,
    Three,
    /// The last of three nodes is slow. It is also slow in `Foreign` and `Rival`.
    Slow,
    /// The first node has another program's key, so a majority needs the slow node's vote.
    Foreign,
    /// The slow node has another client's key for the first 120 ms.
    Rival,
    /// The last of three nodes never replies.
    Hung,
}

impl Layout {
    pub(crate) const ALL: [Self; 6] =
        [Self::One, Self::Three, Self::Slow, Self::Foreign, Self::Rival, Self::Hung];

    /// Returns the one-way latency to each node.
    const fn delays_ms(self) -> &'static [u64] {
        match self {
            Self::One => &[5],
            Self::Three => &[5, 5, 5],
            Self::Slow | Self::Foreign | Self::Rival => &[5, 5, 35],
            Self::Hung => &[5, 5, 3_600_000],
        }
    }
}

pub(crate) struct World {
    layout: Layout,
    began: tokio::time::Instant,
    seed: AtomicU64,
    servers: Vec<Mutex<Server>>,
    has_exited: AtomicBool,
    /// Signals that a node has run a command.
    pub(crate) has_executed: Notify,
}

struct Server {
    node: Node,
    /// The SHAs of the scripts that this node lacks until the program sends their source.
    missing: BTreeSet<&'static [u8]>,
    channels: BTreeMap<Vec<u8>, mpsc::UnboundedSender<Vec<u8>>>,
}

impl World {
    pub(crate) fn run<T>(layout: Layout, seed: u64, main: impl AsyncFnOnce(Arc<Self>) -> T) -> T {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
        let server = |run_id| Server {
            node: Node::new(run_id),
            missing: BTreeSet::new(),
            channels: BTreeMap::new(),
        };
        let world = Arc::new(Self {
            layout,
            began: runtime.block_on(async { tokio::time::Instant::now() }),
            seed: mix(seed).into(),
            servers: (1..).take(layout.delays_ms().len()).map(server).map(Mutex::new).collect(),
            has_exited: false.into(),
            has_executed: Notify::new(),
        });
        environment::enter(world.clone(), move || runtime.block_on(main(world)))
    }

    /// Creates a client. If `is_tested`, it belongs to the program under test. Otherwise it belongs
    /// to another program, which never exits.
    pub(crate) fn client(self: &Arc<Self>, is_tested: bool) -> Redlatch {
        let mut builder = Redlatch::builder().runtime(Handle::current()).accept_other_nodes();
        for node in 0..self.servers.len() {
            let link = Link { world: self.clone(), node, is_tested };
            builder = builder.transport(format!("node {node}"), link);
        }
        builder.build().expect("a client")
    }

    /// Ends the program. The commands that it has written still arrive.
    pub(crate) fn exit(&self) {
        self.has_exited.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.has_exited.load(Ordering::Relaxed)
    }

    pub(crate) fn flush_scripts(&self) {
        for node in 0..self.servers.len() {
            self.server(node).missing = all_scripts().map(|it| it.sha1.as_bytes()).collect();
        }
    }

    /// Sets another client's key on one node, for `Layout::Foreign` and `Layout::Rival`.
    pub(crate) fn obstruct(&self, name: &str) {
        let (node, ttl_ms) = match self.layout {
            Layout::Foreign => (0, 3_600_000),
            Layout::Rival => (2, 120),
            Layout::One | Layout::Three | Layout::Slow | Layout::Hung => return,
        };
        let key = Key { token: FOREIGN, expires_at: self.wall_ms() + ttl_ms };
        self.server(node).node.set_key(name.as_bytes(), Some(key));
    }

    /// Lets a majority of the nodes lose their data.
    pub(crate) fn flush_majority(&self) {
        for node in 0..self.majority() {
            self.server(node).node.flush();
        }
    }

    /// Returns the token in the key on each responsive node.
    pub(crate) fn tokens(&self, name: &str) -> Vec<Option<Token>> {
        let answering = self.servers.len() - usize::from(self.layout == Layout::Hung);
        let key = |node| self.server(node).node.key(self.wall_ms(), name.as_bytes());
        (0..answering).map(|node| key(node).map(|key| key.token)).collect()
    }

    pub(crate) const fn majority(&self) -> usize {
        self.servers.len() / 2 + 1
    }

    fn server(&self, node: usize) -> MutexGuard<'_, Server> {
        self.servers[node].lock().expect("no command has panicked")
    }

    fn wall_ms(&self) -> u64 {
        self.wall().as_millis() as u64
    }
}

impl Environment for World {
    fn now(&self) -> Instant {
        Instant::from_duration(Duration::from_secs(60) + self.began.elapsed())
    }

    fn wall(&self) -> Duration {
        EPOCH + self.began.elapsed()
    }

    fn random(&self) -> io::Result<u64> {
        Ok(mix(self.seed.fetch_add(1, Ordering::Relaxed)))
    }
}

pub(crate) fn mix(seed: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    hasher.finish()
}

#[derive(Clone)]
struct Link {
    world: Arc<World>,
    node: usize,
    is_tested: bool,
}

impl Link {
    async fn travel(&self) {
        sleep(Duration::from_millis(self.world.layout.delays_ms()[self.node])).await;
    }

    fn execute(&self, args: &[&[u8]]) -> Reply {
        let Server { node, missing, channels } = &mut *self.world.server(self.node);
        match args {
            [b"EVALSHA", sha1, ..] if self.is_tested && missing.contains(sha1) => {
                return Reply::Error("NOSCRIPT No matching script.".into());
            }
            [b"EVAL", text, ..] => {
                let script = all_scripts().find(|it| it.text.as_bytes() == *text);
                missing.remove(script.expect("a script of ours").sha1.as_bytes());
            }
            _ => {}
        }

        self.world.has_executed.notify_one();
        reply_of(node.execute(self.world.wall_ms(), args, &mut |nonce| {
            let digits = reservation(nonce).to_hex();
            let listener = channels.get(&[b"redlatch:notify:", &digits[..16]].concat());
            let is_heard = listener.is_some_and(|it| it.send(digits[..32].into()).is_ok());
            if is_heard { Notified::Delivered } else { Notified::NoListener }
        }))
    }
}

impl Transport for Link {
    async fn send(&self, command: &[&[u8]]) -> Result<Reply, transport::Error> {
        if self.is_tested && self.world.has_exited() {
            return pending().await;
        }

        // Deliver the command in a task, because a command that has been written arrives even if
        // this future is dropped.
        let link = self.clone();
        let command: Vec<_> = command.iter().map(|arg| arg.to_vec()).collect();
        let delivery = tokio::spawn(async move {
            link.travel().await;
            link.execute(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())
        });
        let reply = delivery.await?;
        self.travel().await;
        Ok(reply)
    }

    async fn subscribe(&self, channel: &str) -> Result<Option<Messages>, transport::Error> {
        let (sender, mut messages) = mpsc::unbounded_channel();
        self.travel().await;
        self.world.server(self.node).channels.insert(channel.into(), sender);
        self.travel().await;
        Ok(Some(Box::pin(futures_util::stream::poll_fn(move |it| messages.poll_recv(it)))))
    }
}

fn reply_of(value: Value) -> Reply {
    match value {
        Value::Nil => Reply::Nil,
        Value::Int(int) => Reply::Int(int),
        Value::Status(text) => Reply::Bytes(text.into()),
        Value::Bytes(bytes) => Reply::Bytes(bytes),
        Value::Array(items) => Reply::Array(items.into_iter().map(reply_of).collect()),
        Value::Error(text) => Reply::Error(text),
    }
}
