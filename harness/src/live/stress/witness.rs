//! Checks that each held lock is backed by a majority of nodes that no other client can lock.
//!
//! During the stress test, this task reads the keys of held locks directly from the nodes. So it
//! detects an unsafe lock even if no second client happens to take it.
//!
//! A node *protects* the holder if its lock key contains the holder's token, or if it grants no
//! locks at all. A check has three steps:
//!
//! 1. Poll all nodes twice. One poll is not enough, because the nodes reply at different times. A
//!    token that a node has lost returns only if the holder writes it again (a *repair*), and that
//!    takes far longer than the two polls. So all nodes that lack the token in both replies lacked
//!    it at the same moment, between the polls.
//! 2. Find the holder's token, because the test knows only the holder's fence. If a node stores
//!    that fence, its lock key is the holder's, since another acquire would have raised the fence.
//!    The exception is an earlier holder's delayed repair, which writes a token without raising the
//!    fence. So if several tokens have that fence, take the one that the most nodes protect.
//! 3. Count the nodes that certainly do not protect the holder. The others must be a majority.

use std::time::Duration;

use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redlatch_core::internal::wire::{MARKER, QUARANTINE};
use redlatch_simulator::internal::judge::judge_backing;
use tokio::time::{sleep, timeout};

use super::judge::Judge;

/// The timeout for a node's reply. A node that times out is not counted as lacking the holder's
/// lock.
const REPLY_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay before each resource is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A script that reads the state of one lock on a node. It returns the token (empty if the lock is
/// free), the fence, and whether the restart guard keeps the node from granting any lock.
///
/// `KEYS[1]` is the lock key, and `KEYS[2]` the fence key.
///
/// `KEYS[3]` is the restart guard's marker, which stores the server's `run_id`. A client that finds
/// the marker missing or outdated sets `KEYS[4]`, the quarantine key. That key lasts until the
/// locks that the node may have lost have expired.
const READ_STATE: &str = "
    local marker = redis.call('GET', KEYS[3])
    local is_known = marker and string.find(redis.call('INFO', 'server'), 'run_id:' .. marker, 1, true)
    local is_withheld = not is_known or redis.call('EXISTS', KEYS[4]) == 1
    return {redis.call('GET', KEYS[1]) or '', redis.call('GET', KEYS[2]) or '0', is_withheld and 1 or 0}";

/// The state of a lock on one node, according to the node's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NodeState {
    /// The node is unresponsive, or grants no locks.
    Unavailable,
    /// There is no lock key, so the node would grant the lock to any client.
    Free,
    /// The token in the lock key, and the fence that the node stores.
    Locked { token: String, fence: u64 },
}

impl NodeState {
    /// Returns the token, if the node stores it along with the holder's fence.
    fn token_with_fence(&self, holder_fence: u64) -> Option<&str> {
        let Self::Locked { token, fence } = self else { return None };
        (*fence == holder_fence).then_some(token)
    }

    /// Returns `true` if it is certain that this node does not protect the holder from other
    /// clients.
    fn is_unprotected(&self, holder_token: Option<&str>) -> bool {
        match self {
            Self::Unavailable => false,
            Self::Free => true,
            // A different token shows that the node lacks the holder's lock. But if the holder's
            // token is unknown, the stored token may be the holder's, so nothing is certain.
            Self::Locked { token, .. } => holder_token.is_some_and(|expected| token != expected),
        }
    }
}

/// Counts the nodes on which both polls show that the holder is unprotected. `fence` is the
/// holder's fencing token.
///
/// Several tokens may be stored along with that fence. The one that gives the lowest count is
/// assumed to be the holder's.
fn count_unprotected(fence: u64, first_poll: &[NodeState], second_poll: &[NodeState]) -> usize {
    let count = |token| {
        let replies = first_poll.iter().zip(second_poll);
        replies
            .filter(|(first, second)| first.is_unprotected(token) && second.is_unprotected(token))
            .count()
    };

    let tokens = first_poll.iter().chain(second_poll).filter_map(|it| it.token_with_fence(fence));
    tokens.map(|token| count(Some(token))).min().unwrap_or_else(|| count(None))
}

/// Checks the resources' locks in turn, until the task is aborted.
///
/// Calls `on_check` for each completed check, and reports violations to `judge`.
pub(super) async fn watch(
    judge: &Judge,
    node_urls: &[String],
    lock_keys: &[String],
    on_check: impl Fn(),
) {
    let mut observers: Vec<Observer> = node_urls.iter().cloned().map(Observer::new).collect();
    for (resource, key) in lock_keys.iter().enumerate().cycle() {
        sleep(CHECK_INTERVAL).await;
        let Some(holder) = judge.holder(resource) else { continue };
        let Some(fence) = holder.fence else { continue };

        let first_poll = poll_all(&mut observers, key).await;
        let second_poll = poll_all(&mut observers, key).await;

        // Judge the replies only if the same client has held the lock throughout both polls.
        if judge.holder(resource) == Some(holder) {
            on_check();
            let unprotected = count_unprotected(fence, &first_poll, &second_poll);
            let violation = judge_backing(resource, holder.client, unprotected, observers.len());
            judge.report(violation);
        }
    }
}

/// Reads the state of a lock from all nodes concurrently.
async fn poll_all(observers: &mut [Observer], key: &str) -> Vec<NodeState> {
    join_all(observers.iter_mut().map(|observer| observer.poll(key))).await
}

/// A direct connection to a node.
struct Observer {
    url: String,
    connection: Option<MultiplexedConnection>,
}

impl Observer {
    const fn new(url: String) -> Self {
        Self { url, connection: None }
    }

    /// Reads the state of a lock. After an error or a timeout, the next poll reconnects.
    async fn poll(&mut self, key: &str) -> NodeState {
        match timeout(REPLY_TIMEOUT, self.read_state(key)).await {
            Ok(Ok(state)) => state,
            Ok(Err(_)) | Err(_) => {
                self.connection = None;
                NodeState::Unavailable
            }
        }
    }

    /// Runs the script on the node, and connects first if necessary.
    async fn read_state(&mut self, key: &str) -> redis::RedisResult<NodeState> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let client = redis::Client::open(&*self.url)?;
                client.get_multiplexed_async_connection().await?
            }
        };

        // Redlatch stores the fence of the lock `a` in `redlatch:fence:{a}`.
        let fence_key = format!("redlatch:fence:{{{key}}}");
        let keys = [key.as_bytes(), fence_key.as_bytes(), MARKER, QUARANTINE];
        let mut command = redis::cmd("EVAL");
        command.arg(READ_STATE).arg(keys.len()).arg(&keys[..]);

        let (token, fence, is_withheld): (String, u64, bool) =
            command.query_async(&mut connection).await?;
        self.connection = Some(connection);

        if is_withheld {
            Ok(NodeState::Unavailable)
        } else if token.is_empty() {
            Ok(NodeState::Free)
        } else {
            Ok(NodeState::Locked { token, fence })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(token: &str, fence: u64) -> NodeState {
        NodeState::Locked { token: token.to_owned(), fence }
    }

    #[test]
    fn only_a_node_that_surely_has_not_the_token_is_bare() {
        let twice = |seen: &[NodeState]| count_unprotected(7, seen, seen);
        let nothing = || NodeState::Free;
        assert_eq!(
            twice(&[token("a", 7), token("a", 7), nothing(), nothing(), NodeState::Unavailable]),
            2
        );
        // A node that stores the holder's token protects the holder, regardless of its fence.
        assert_eq!(twice(&[token("a", 7), token("a", 9), token("a", 3)]), 0);
        assert_eq!(twice(&[token("a", 7), token("b", 8), token("b", 8)]), 2);
        assert_eq!(twice(&[nothing(), nothing(), nothing()]), 3);
        // The key has expired on one node, and an earlier holder's delayed repair has then written
        // the old token there.
        assert_eq!(twice(&[token("old", 7), token("a", 7), token("a", 7)]), 1);
        // No node stores the holder's fence, so the holder's token is unknown. Only the node
        // without a key is certainly unprotected.
        assert_eq!(twice(&[token("b", 8), token("b", 8), nothing()]), 1);
        // A node that has the token in one of the two polls is not counted. If the token appears
        // only in the second poll, it may have been in flight during the first.
        assert_eq!(
            count_unprotected(7, &[nothing(), token("a", 7)], &[token("a", 7), nothing()]),
            0
        );
    }
}
