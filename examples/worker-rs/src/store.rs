//! Stands for the application's database. Reads must see the latest write, which Workers KV does
//! not promise.

use std::time::Duration;

use redlatch_wasm::{LeaseView, Node, Upstash, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Failure;

/// Upstash may serve a plain `HGET` from a replica, but not a script that may write.
const READ: &str = "
    if tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) < tonumber(ARGV[1]) then
        redis.call('HSET', KEYS[1], 'fence', ARGV[1])
    end
    return redis.call('HGET', KEYS[1], 'json')";
const WRITE: &str = "
    if tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) > tonumber(ARGV[1]) then return 0 end
    redis.call('HSET', KEYS[1], 'fence', ARGV[1], 'json', ARGV[2])
    return 1";
/// The timeout is long because a write that times out may still apply, and remove the refresh
/// token.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Stores values as JSON in Redis.
pub(crate) struct Store(pub(crate) Upstash);

impl Store {
    /// Stores the fence first, so that no earlier holder of the lock changes what was read.
    pub(crate) async fn read<T: DeserializeOwned + Default>(
        &self,
        key: &str,
        fence: Option<u64>,
    ) -> Result<T, Failure> {
        match self.send(&["EVAL", READ, "1", key, &fence.unwrap_or_default().to_string()]).await? {
            Value::Text(json) => Ok(serde_json::from_slice(&json)?),
            Value::Nil | Value::Int(_) | Value::Array(_) => Ok(T::default()),
        }
    }

    /// Writes the value, unless a later holder of the lock has read or written. A request can be
    /// delayed in flight until its lock has expired.
    pub(crate) async fn write(
        &self,
        key: &str,
        value: &impl Serialize,
        lock: &LeaseView,
    ) -> Result<(), Failure> {
        let fence = lock.fence().unwrap_or_default().to_string();
        match self.send(&["EVAL", WRITE, "1", key, &fence, &serde_json::to_string(value)?]).await? {
            Value::Int(1) => Ok(()),
            _ => Err("another request was faster".into()),
        }
    }

    async fn send(&self, command: &[&str]) -> Result<Value, Failure> {
        let command = command.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        Ok(self.0.send(command, TIMEOUT).await?)
    }
}
