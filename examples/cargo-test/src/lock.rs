//! A small Redlock client, which stands for yours.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisResult};
use tokio::time::{sleep, timeout};

const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const EXTEND: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then \
    return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end return 0";

#[derive(Clone)]
pub struct Client {
    nodes: Vec<Node>,
    node_timeout: Duration,
}

#[derive(Clone)]
pub struct Lock {
    key: String,
    token: String,
    pub valid_until: Instant,
}

impl Client {
    pub fn new(urls: &[String], node_timeout: Duration) -> RedisResult<Self> {
        let nodes = urls.iter().map(|url| Node::new(url)).collect::<Result<_, _>>()?;
        Ok(Self { nodes, node_timeout })
    }

    pub async fn acquire(&mut self, key: &str, ttl: Duration, wait: Duration) -> Option<Lock> {
        let deadline = Instant::now() + wait;
        loop {
            let lock = self.attempt(key, ttl).await;
            if lock.is_some() || Instant::now() >= deadline {
                return lock;
            }
            // Without jitter, clients would split the votes again.
            sleep(self.node_timeout.mul_f32(fastrand::f32())).await;
        }
    }

    /// Returns whether the lock is held for `ttl` again.
    pub async fn extend(&mut self, lock: &mut Lock, ttl: Duration) -> bool {
        let valid_until = end_of_validity(ttl);
        let mut extend = redis::cmd("EVAL");
        extend.arg(EXTEND).arg(1).arg(&lock.key).arg(&lock.token).arg(ttl.as_millis());

        let votes = self.ask_all(&extend).await;
        let is_extended = votes > self.nodes.len() / 2 && Instant::now() < lock.valid_until;
        if is_extended {
            lock.valid_until = valid_until;
        }
        is_extended
    }

    /// Extends the lock repeatedly. Returns when an extension fails.
    pub async fn renew(mut self, mut lock: Lock, ttl: Duration) {
        while self.extend(&mut lock, ttl).await {
            sleep(ttl / 3).await;
        }
    }

    pub async fn release(&mut self, lock: Lock) {
        self.ask_all(redis::cmd("EVAL").arg(RELEASE).arg(1).arg(lock.key).arg(lock.token)).await;
    }

    async fn attempt(&mut self, key: &str, ttl: Duration) -> Option<Lock> {
        let lock = Lock {
            key: key.to_owned(),
            token: format!("{}-{:032x}", std::process::id(), fastrand::u128(..)),
            valid_until: end_of_validity(ttl),
        };

        let mut set = redis::cmd("SET");
        set.arg(key).arg(&lock.token).arg("NX").arg("PX").arg(ttl.as_millis());
        let votes = self.ask_all(&set).await;
        if votes > self.nodes.len() / 2 && Instant::now() < lock.valid_until {
            return Some(lock);
        }

        self.release(lock).await;
        None
    }

    /// Returns how many nodes have accepted the command in time.
    async fn ask_all(&mut self, command: &Cmd) -> usize {
        let asking = self.nodes.iter_mut().map(|it| timeout(self.node_timeout, it.ask(command)));
        join_all(asking).await.into_iter().filter(|it| matches!(it, Ok(Ok(true)))).count()
    }
}

/// Returns the end of the validity, counted from before the request, minus a clock drift margin.
fn end_of_validity(ttl: Duration) -> Instant {
    Instant::now() + ttl.saturating_sub(ttl / 100 + Duration::from_millis(2))
}

#[derive(Clone)]
struct Node {
    client: redis::Client,
    connection: Option<MultiplexedConnection>,
}

impl Node {
    fn new(url: &str) -> RedisResult<Self> {
        Ok(Self { client: redis::Client::open(url)?, connection: None })
    }

    async fn ask(&mut self, command: &Cmd) -> RedisResult<bool> {
        // The connection is put back only after a reply, so an error or a timeout causes a
        // reconnect.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.client.get_multiplexed_async_connection().await?,
        };

        let is_accepted = command.query_async(&mut connection).await?;
        self.connection = Some(connection);
        Ok(is_accepted)
    }
}
