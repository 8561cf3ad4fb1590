//! Interoperation with other Redlock clients on the same servers.
//!
//! Those clients and Redlatch exclude each other, in both directions and both dialects, so that a
//! fleet can migrate one client at a time.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use redlatch::{Error, LockState, Loss, Redlatch};
use redlatch_tests::{Cluster, PATIENCE, eventually, unique_resource, without_timeouts};

use crate::support::{FOREVER, assert_granted, block_on, builder, eager, options};

/// Creates a Redlatch client for each dialect.
fn ours(cluster: &Cluster) -> [Redlatch; 2] {
    [builder(cluster), builder(cluster).plain()].map(|builder| builder.build().expect("a client"))
}

/// Creates a client of each other library.
fn theirs(cluster: &Cluster) -> [Peer; 2] {
    [
        Peer::Rslock(rslock::LockManager::new(cluster.urls())),
        Peer::RedlockPy(Python::start(cluster)),
    ]
}

/// A client of another library.
enum Peer {
    Rslock(rslock::LockManager),
    RedlockPy(Python),
}

/// A lock that a peer holds.
enum PeerLock {
    Rslock(Box<rslock::Lock>),
    RedlockPy { resource: String, token: String },
}

impl Peer {
    /// Makes one attempt. Returns `None` if another client holds the lock.
    async fn try_lock(&mut self, resource: &str, ttl: Duration) -> Option<PeerLock> {
        match self {
            Self::Rslock(manager) => {
                manager.set_retry(1, Duration::from_millis(1));
                let lock = without_timeouts(manager.lock(resource, ttl)).await;
                lock.ok().map(|lock| PeerLock::Rslock(Box::new(lock)))
            }
            Self::RedlockPy(python) => {
                let answer = python.query(&format!("lock {resource} {}", ttl.as_millis()));
                let token = answer.strip_prefix("LOCKED ").map(str::to_owned)?;
                Some(PeerLock::RedlockPy { resource: resource.to_owned(), token })
            }
        }
    }

    /// Retries until the peer gets the lock.
    async fn lock(&mut self, resource: &str) -> PeerLock {
        let deadline = Instant::now() + 6 * PATIENCE;
        loop {
            if let Some(lock) = self.try_lock(resource, FOREVER).await {
                return lock;
            }
            assert!(Instant::now() < deadline, "the peer never got the lock");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn unlock(&mut self, cluster: &Cluster, lock: &PeerLock) {
        match (self, lock) {
            (Self::Rslock(manager), PeerLock::Rslock(lock)) => {
                without_timeouts(manager.unlock(lock)).await;
            }
            (Self::RedlockPy(python), PeerLock::RedlockPy { resource, token }) => {
                assert_eq!(python.query(&format!("unlock {resource} {token}")), "RELEASED");
            }
            (Self::Rslock(_) | Self::RedlockPy(_), _) => panic!("another peer's lock"),
        }
        assert_eq!(cluster.holds(&lock.resource(), &lock.token()), 0, "the peer has released");
    }
}

impl PeerLock {
    fn resource(&self) -> String {
        match self {
            Self::Rslock(lock) => String::from_utf8(lock.resource.clone()).expect("text"),
            Self::RedlockPy { resource, .. } => resource.clone(),
        }
    }

    /// Returns the token as `owner_of` shows it: escaped unless it is UTF-8.
    fn token(&self) -> String {
        match self {
            Self::Rslock(lock) => match str::from_utf8(&lock.val) {
                Ok(text) => text.to_owned(),
                Err(_) => lock.val.escape_ascii().to_string(),
            },
            Self::RedlockPy { token, .. } => token.clone(),
        }
    }
}

/// A Python process that runs redlock-py, driven by a line protocol.
struct Python {
    process: Child,
    questions: ChildStdin,
    answers: BufReader<ChildStdout>,
}

const PROGRAM: &str = r"
import sys
from redlock import Lock, Redlock
manager = Redlock(sys.argv[1:], retry_count=1, retry_delay=0.001)
for line in sys.stdin:
    what, resource, argument = line.split()
    if what == 'lock':
        lock = manager.lock(resource, int(argument))
        print('LOCKED ' + lock.key.decode() if lock else 'BUSY', flush=True)
    else:
        manager.unlock(Lock(0, resource, argument.encode()))
        print('RELEASED', flush=True)
";

impl Python {
    fn start(cluster: &Cluster) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let python = root.join("target/tools/python/bin/python");
        let mut command = Command::new(&python);
        let seconds = PATIENCE.as_secs();
        let timeouts = format!("socket_timeout={seconds}&socket_connect_timeout={seconds}");
        let urls = cluster.iter().map(|node| format!("{}?{timeouts}", node.url()));
        command.arg("-c").arg(PROGRAM).args(urls);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap_or_else(|error| {
            panic!("cannot run {} ({error}); run `just setup`", python.display())
        });
        let questions = process.stdin.take().expect("its input");
        let answers = BufReader::new(process.stdout.take().expect("its output"));
        Self { process, questions, answers }
    }

    fn query(&mut self, question: &str) -> String {
        let sent = writeln!(self.questions, "{question}");
        let mut answer = String::new();
        let read = self.answers.read_line(&mut answer);
        let here = sent.is_ok() && read.is_ok() && !answer.is_empty();
        assert!(here, "redlock-py has ended (see its output above); run `just setup`");
        answer.trim_end().to_owned()
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[tokio::test]
async fn a_lock_of_theirs_keeps_us_out_until_they_release_it() {
    let cluster = Cluster::start(3);
    for (redlatch, has_scripts) in ours(&cluster).into_iter().zip([true, false]) {
        for mut peer in theirs(&cluster) {
            let resource = unique_resource("theirs");
            let lock = peer.lock(&resource).await;
            let error = redlatch.try_acquire(&resource, options()).await.expect_err("theirs");
            let Error::Contended { retry_after, .. } = error else { panic!("{error:?}") };
            // R13: `retry_after` comes from the ttl of the peer's key.
            let is_known = retry_after.is_some_and(|it| it > Duration::ZERO && it <= FOREVER);
            assert!(is_known || !has_scripts, "{retry_after:?}");
            let inspection = redlatch.inspect(&resource).await.expect("a name");
            assert!(matches!(inspection.state, LockState::Held { .. } | LockState::Undecided));
            assert!(cluster.holds(&resource, &lock.token()) >= 2, "it is still theirs");
            peer.unlock(&cluster, &lock).await;
            assert_granted(redlatch.try_acquire(&resource, options())).await;
        }
    }
}

#[tokio::test]
async fn a_lock_of_ours_keeps_them_out_until_we_release_it() {
    let cluster = Cluster::start(3);
    for redlatch in ours(&cluster) {
        for mut peer in theirs(&cluster) {
            let resource = unique_resource("ours");
            let guard = redlatch.acquire(&resource, options()).await.expect("a free lock");
            let token = cluster.token(&resource).await;
            for _ in 0..3 {
                assert!(peer.try_lock(&resource, FOREVER).await.is_none());
            }
            assert_eq!(cluster.holds(&resource, &token), 3, "their try changed nothing");
            guard.extend().await.expect("an extension");
            guard.release().await.expect("a release");
            let lock = peer.lock(&resource).await;
            peer.unlock(&cluster, &lock).await;
        }
    }
}

/// R10, R12.
#[tokio::test]
async fn our_late_release_and_extension_leave_their_lock_alone() {
    let cluster = Cluster::start(3);
    for redlatch in ours(&cluster) {
        for mut peer in theirs(&cluster) {
            let resource = unique_resource("late");
            let guard = cluster.granted(redlatch.acquire(&resource, options())).await;
            // As if our keys had expired early.
            cluster.command(&["DEL", &resource]);
            let brief = Duration::from_secs(60);
            let locked = async || peer.try_lock(&resource, brief).await.is_some();
            eventually("the peer gets the lock", locked).await;
            let before = cluster.owner_of(&resource);
            assert!(guard.extend().await.is_err(), "the key is theirs");
            let lived = cluster.pttl_ms(&resource);
            assert!(lived.iter().all(|left| *left <= Some(60_000)), "{lived:?}");
            assert_eq!(guard.release().await.unwrap_err().loss(), Some(Loss::Rejected));
            assert_eq!(cluster.owner_of(&resource), before);
        }
    }
}

#[tokio::test]
async fn their_late_release_leaves_our_lock_alone() {
    let cluster = Cluster::start(3);
    for redlatch in ours(&cluster) {
        for mut peer in theirs(&cluster) {
            let resource = unique_resource("late");
            let lock = peer.lock(&resource).await;
            cluster.command(&["DEL", &resource]);
            let guard = cluster.granted(redlatch.acquire(&resource, options())).await;
            let before = cluster.owner_of(&resource);
            peer.unlock(&cluster, &lock).await;
            assert_eq!(cluster.owner_of(&resource), before);
            assert!(guard.is_valid());
            guard.extend().await.expect("an extension");
            guard.release().await.expect("a release");
        }
    }
}

#[tokio::test]
async fn a_lock_of_a_peer_that_is_gone_is_ours_when_it_expires() {
    let cluster = Cluster::start(3);
    for redlatch in ours(&cluster) {
        for mut peer in theirs(&cluster) {
            let resource = unique_resource("gone");
            let brief = Duration::from_millis(500);
            let locked = async || peer.try_lock(&resource, brief).await.is_some();
            eventually("the peer gets the lock", locked).await;
            drop(peer);
            assert_granted(redlatch.acquire(&resource, options())).await;
        }
    }
}

/// R15: a peer's lock has no fence, and does not reset ours.
#[tokio::test]
async fn our_fences_rise_across_their_locks() {
    let cluster = Cluster::start(3);
    let [scripts, _] = ours(&cluster);
    let mut last = None;
    for mut peer in theirs(&cluster) {
        for _ in 0..2 {
            let guard = scripts.acquire("job", options()).await.expect("a free lock");
            assert!(guard.fence() > last);
            last = guard.fence();
            guard.release().await.expect("a release");
            let lock = peer.lock("job").await;
            peer.unlock(&cluster, &lock).await;
        }
    }
}

/// Runs Redlatch in both dialects, and both peers.
#[test]
fn a_mixed_fleet_never_meets() {
    const TURNS: usize = 5;
    let cluster = Cluster::start(3);
    let inside = AtomicUsize::new(0);
    thread::scope(|scope| {
        for redlatch in ours(&cluster) {
            let inside = &inside;
            let turns = async move || {
                for _ in 0..TURNS {
                    let guard = redlatch.acquire("job", eager()).await.expect("a turn");
                    work(inside);
                    guard.release().await.expect("a release");
                }
            };
            scope.spawn(move || block_on(turns()));
        }
        for mut peer in theirs(&cluster) {
            let (inside, cluster) = (&inside, &cluster);
            let mut turns = async move || {
                for _ in 0..TURNS {
                    let lock = peer.lock("job").await;
                    work(inside);
                    peer.unlock(cluster, &lock).await;
                }
            };
            scope.spawn(move || block_on(turns()));
        }
    });
}

fn work(inside: &AtomicUsize) {
    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "somebody is inside");
    thread::yield_now();
    assert_eq!(inside.fetch_sub(1, Ordering::SeqCst), 1);
}
