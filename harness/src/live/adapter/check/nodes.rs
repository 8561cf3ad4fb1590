//! Reads and deletes keys directly on the Redis nodes, bypassing the client under test.
//!
//! The tests of `adapter check` use this to compare a client's replies with what it really stored.

use std::time::Duration;

use redis::{FromRedisValue, RedisError};

use crate::live::node::ask;

/// How long a server may take, to connect or to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The answers of `PTTL` that are not a time.
const PTTL_NO_KEY: i64 = -2;
const PTTL_NO_EXPIRY: i64 = -1;

/// The index of a node that failed, and its error.
type NodeError = (usize, RedisError);

/// The nodes on which the client stores its locks.
#[derive(Clone)]
pub(super) struct Nodes {
    urls: Vec<String>,
}

/// The state of a key on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    Absent,
    NoExpiry,
    ExpiresIn(Duration),
}

impl Nodes {
    /// Checks that each node answers.
    pub(super) fn connect(urls: &[String]) -> Result<Self, NodeError> {
        let nodes = Self { urls: urls.to_vec() };
        nodes.ask_all::<()>(&["PING"])?;
        Ok(nodes)
    }

    /// Ignores all nodes but the first, for a client that uses a single server.
    pub(super) fn keep_first(&mut self) {
        self.urls.truncate(1);
    }

    pub(super) fn majority(&self) -> usize {
        self.urls.len() / 2 + 1
    }

    /// Deletes `key` everywhere, and returns how many nodes had it.
    pub(super) fn delete(&self, key: &str) -> Result<usize, NodeError> {
        Ok(self.ask_all::<usize>(&["DEL", key])?.iter().sum())
    }

    /// Deletes `key` on just enough nodes that the rest are not a majority.
    pub(super) fn leave_minority(&self, key: &str) -> Result<(), NodeError> {
        let half = self.urls.len().div_ceil(2);
        let first_half = Self { urls: self.urls[..half].to_vec() };
        first_half.delete(key)?;
        Ok(())
    }

    /// Reads `key` from each node.
    pub(super) fn read(&self, key: &str) -> Result<Vec<KeyState>, NodeError> {
        let state = |remaining_ms: i64| match remaining_ms {
            PTTL_NO_KEY => KeyState::Absent,
            PTTL_NO_EXPIRY => KeyState::NoExpiry,
            ms => KeyState::ExpiresIn(Duration::from_millis(u64::try_from(ms).unwrap_or(0))),
        };
        Ok(self.ask_all(&["PTTL", key])?.into_iter().map(state).collect())
    }

    /// Whether some node has a key whose name contains `part`.
    pub(super) fn has_key_with(&self, part: &str) -> Result<bool, NodeError> {
        let pattern = format!("*{part}*");
        for (index, url) in self.urls.iter().enumerate() {
            let mut cursor = "0".to_owned();
            loop {
                // `KEYS` would block a server that has other data.
                let scan = ["SCAN", &cursor, "MATCH", &pattern, "COUNT", "10000"];
                let (next, keys): (String, Vec<Vec<u8>>) =
                    ask(url.as_str(), &scan, PATIENCE).map_err(|error| (index, error))?;
                if !keys.is_empty() {
                    return Ok(true);
                }
                if next == "0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(false)
    }

    /// Returns the answer of each node, or the index and the error of the first that fails.
    fn ask_all<T: FromRedisValue>(&self, args: &[&str]) -> Result<Vec<T>, NodeError> {
        let mut answers = Vec::new();
        for (index, url) in self.urls.iter().enumerate() {
            let answer = ask(url.as_str(), args, PATIENCE).map_err(|error| (index, error))?;
            answers.push(answer);
        }
        Ok(answers)
    }
}
