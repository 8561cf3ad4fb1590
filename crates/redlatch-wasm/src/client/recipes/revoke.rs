//! Takes locks away from their holders, for operators.

use futures_util::future::join_all;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::revoke::RELEASE_TTL;
use redlatch_core::internal::settings::ASK_TIMEOUT;
use redlatch_core::{Lease, NodeSet, Op, Response, Session, Token};
use redlatch_types::internal::revoke;
use redlatch_types::{Error, Options, Resources, Vote};

use crate::client::{Guard, Inner, Redlatch, host::Host};
use crate::driver::Driver;
use crate::nodes::NodeError;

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
    /// use redlatch_wasm::Error;
    ///
    /// let guard = redlatch.acquire("report", Duration::from_secs(30)).await?;
    ///
    /// assert!(redlatch.revoke("report").await?);
    /// assert!(matches!(guard.extend().await, Err(Error::Lost { .. })));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NotALock`] if the key holds something else, such as application data.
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
    /// also revokes another library's lock. Its format cannot be checked, so any string key with a
    /// ttl counts as such a lock.
    ///
    /// # Errors
    /// The same errors as those two methods.
    pub async fn revoke_foreign(
        &self,
        resources: impl Into<Resources>,
        now: bool,
    ) -> Result<bool, Error> {
        self.revoke_keys(resources.into(), true, now).await
    }

    /// Replaces the holder's token with a revocation token on all nodes that have a key. Each key
    /// keeps its ttl.
    async fn revoke_keys(
        &self,
        resources: Resources,
        is_foreign: bool,
        now: bool,
    ) -> Result<bool, Error> {
        self.inner.check_runtime()?;
        let inner = &self.inner;
        let target = inner.target(&resources)?;

        let token = Token::revoking(inner.nonce()?);
        let read = async |node| inner.read_keys(node, &resources).await.map_err(failure);
        let reads = join_all((0..inner.nodes.len()).map(read)).await;
        let reads = inner.nodes.iter().map(|node| node.name.clone()).zip(reads).collect();
        let replace = async |node, op| inner.replace(node, &resources, op).await.map_err(failure);
        let pass = |nodes: NodeSet, op| join_all(nodes.iter().map(|it| replace(it.index(), op)));
        let is_revoked =
            revoke(inner.quorum, resources.clone(), token, is_foreign, reads, pass).await?;

        if is_revoked && now {
            let config = Options::new(RELEASE_TTL).config(inner.quorum)?;
            let now = inner.now();
            let lease = Lease { token, fence: None, valid_until: now.saturating_add(RELEASE_TTL) };

            let host = Host::adopting(inner.clone(), resources, &lease);
            let session = Session::adopt(config, now, &lease);
            Guard::new(Driver::new(host, target, session)).release().await?;
        }
        Ok(is_revoked)
    }
}

impl Inner {
    /// Reads the keys of `resources` on one node.
    async fn read_keys(
        &self,
        node: usize,
        resources: &Resources,
    ) -> Result<Vec<Sighting>, NodeError> {
        let mut sightings = Vec::new();
        for name in resources.names() {
            sightings.push(self.inspect_node(ASK_TIMEOUT, node, &self.key(name)?).await?);
        }
        Ok(sightings)
    }

    /// On one node, applies `op` to each key of `resources` that it matches. Returns
    /// `false` if it matches no key.
    async fn replace(&self, node: usize, resources: &Resources, op: Op) -> Result<bool, NodeError> {
        let mut is_replaced = false;
        for name in resources.names() {
            is_replaced |= self.run(ASK_TIMEOUT, node, name, op).await?;
        }
        Ok(is_replaced)
    }
}

fn failure(error: NodeError) -> Vote {
    Vote::of(Response::Failed(error))
}
