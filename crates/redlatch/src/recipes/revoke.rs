//! Takes locks away from their holders, for operators.

use std::sync::Arc;

use futures_util::future::join_all;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::revoke::RELEASE_TTL;
use redlatch_core::{NodeSet, Op, Token};
use redlatch_types::internal::revoke;
use redlatch_types::{Error, Resources, Vote};

use crate::client::Redlatch;
use crate::clock;
use crate::engine::keys;
use crate::engine::{LockContext, command};
use crate::lease::LeaseParts;
use crate::node::{Connection, Node, NodeError, Query, resp};

impl Redlatch {
    /// Takes the lock on `resources` away from its holder. Returns `false` if the lock is free.
    ///
    /// The holder cannot renew the lock any more, and learns of the loss when it tries to. Other
    /// clients get the lock when the current lease ends, so there are never two holders. A holder
    /// that does not renew keeps the lock until then.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// use redlatch::Error;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// assert!(redlatch.revoke("report").await?);
    /// assert!(matches!(guard.extend().await, Err(Error::Lost { .. })));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NotALock`] if the key holds something else, such as a record of an application.
    /// [`Error::NoQuorum`] if too few nodes replied; the holder may still have the lock.
    /// [`Error::Invalid`] if the resources cannot be locked.
    pub async fn revoke(&self, resources: impl Into<Resources>) -> Result<bool, Error> {
        self.revoke_keys(resources.into(), false, false).await
    }

    /// Like [`revoke`](Self::revoke), but other clients can get the lock immediately.
    ///
    /// The previous holder may not know yet that it has lost the lock, so **only the fence protects
    /// your data** until its lease ends.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// assert!(redlatch.revoke_now("report").await?);
    /// let next = redlatch.try_acquire("report", Duration::from_secs(30)).await?;
    /// assert!(next.fence() > guard.fence());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`revoke`](Self::revoke), and [`Error::Unconfirmed`] if too few nodes deleted the lock.
    pub async fn revoke_now(&self, resources: impl Into<Resources>) -> Result<bool, Error> {
        self.revoke_keys(resources.into(), false, true).await
    }

    /// Like [`revoke`](Self::revoke), or like [`revoke_now`](Self::revoke_now) if `now` is set, but
    /// also revokes locks of other libraries. Their format cannot be checked, so any string key
    /// with a ttl counts as such a lock.
    ///
    /// # Errors
    /// The same as for `revoke` and `revoke_now`.
    pub async fn revoke_foreign(
        &self,
        resources: impl Into<Resources>,
        now: bool,
    ) -> Result<bool, Error> {
        self.revoke_keys(resources.into(), true, now).await
    }

    /// Replaces the holder's token with a revocation token on each node that has the key. The key
    /// keeps its ttl. If `now` is set, also releases the lock afterwards.
    async fn revoke_keys(
        &self,
        resources: Resources,
        is_foreign: bool,
        now: bool,
    ) -> Result<bool, Error> {
        resources.prefixed(&self.inner.key_prefix).keys()?;
        let token = Token::revoking(self.nonce()?);

        let (nodes, quorum) = (self.inner.nodes.clone(), self.inner.quorum);
        let keys = self.keys(&resources);
        let revoked = resources.clone();
        let task = async move {
            let reads = join_all(nodes.iter().map(|node| read(&keys, node))).await;
            let reads = nodes.iter().map(|node| node.name().clone()).zip(reads).collect();
            let pass = |ids: NodeSet, op| {
                join_all(ids.iter().map(|id| replace(&nodes[id.index()], &keys, op)))
            };
            revoke(quorum, revoked, token, is_foreign, reads, pass).await
        };
        let is_revoked = self.spawn(task).await??;

        if is_revoked && now {
            let valid_until = clock::system_time() + RELEASE_TTL;
            let parts = LeaseParts {
                resources,
                token,
                fence: None,
                ttl: RELEASE_TTL,
                valid_until,
                probation: 0,
            };
            self.release(&parts).await?;
        }
        Ok(is_revoked)
    }
}

/// Reads these keys on a node.
async fn read(keys: &[Arc<LockContext>], node: &Arc<Node>) -> Result<Vec<Sighting>, Vote> {
    let (query, mut sightings) = (Query::administrative(), Vec::new());
    for key in keys {
        sightings.push(keys::inspect_node(key, &query, node).await.map_err(|it| failure(&it))?);
    }
    Ok(sightings)
}

/// Applies `op` to these keys on one node. Returns `false` if it matches no key.
async fn replace(node: &Arc<Node>, keys: &[Arc<LockContext>], op: Op) -> Result<bool, Vote> {
    let mut is_replaced = false;
    for key in keys {
        let replace = |connection| replace_key(node, connection, key, op);
        is_replaced |=
            Query::administrative().run(node, replace).await.map_err(|it| failure(&it))?;
    }
    Ok(is_replaced)
}

fn failure(error: &NodeError) -> Vote {
    Vote::Failed(error.to_string())
}

async fn replace_key(
    node: &Arc<Node>,
    connection: Connection,
    key: &LockContext,
    op: Op,
) -> Result<bool, NodeError> {
    if key.dialect.has_scripts(connection.compare) {
        return keys::run(key, node, &connection, op).await;
    }

    let seen = keys::read_key(key, node, &connection, false).await?;
    let wire = key.wire(key.dialect.with(connection.compare)).map_err(NodeError::new)?;
    let replace = resp::with_value(&seen, |seen| {
        let mut buffer = vec![0; wire.buffer_len()];
        wire.encode_replace_seen(&op, seen, &mut buffer).map(|args| args.as_ref().map(command))
    });
    match replace.map_err(NodeError::new)? {
        Some(replace) => Ok(node.send(&connection, replace).await? != redis::Value::Nil),
        None => Ok(false),
    }
}
