//! Takes locks away from their holders, for operators.

use std::string::{String, ToString};
use std::time::Duration;
use std::vec::Vec;

use futures_util::future::join_all;
use redlatch_core::{Lease, Response, Session, Token};
use redlatch_types::{Error, Options, Place, Resources, Vote, Votes};

use crate::client::{Guard, Inner, Redlatch, host::Host};
use crate::driver::Driver;
use crate::nodes::Value;

/// Enough time to release the lock.
const RELEASE_TTL: Duration = Duration::from_secs(60);

impl Redlatch {
    /// Takes the lock on `resources` away from its holder. Returns `false` if the lock is free.
    ///
    /// The holder cannot renew the lock any more, and learns of the loss when it tries to. Other
    /// clients get the lock when the current lease ends, so there are never two holders. A holder
    /// that does not renew keeps the lock until then.
    ///
    /// # Errors
    /// [`Error::NotALock`] if there is something else, such as a record of an application.
    /// [`Error::NoQuorum`] if too few nodes answered; the holder may still have the lock.
    /// [`Error::Invalid`] if the resources cannot be locked.
    pub async fn revoke(&self, resources: impl Into<Resources>) -> Result<bool, Error> {
        self.take_away(resources.into(), false, false).await
    }

    /// Like [`revoke`](Self::revoke), but other clients can get the lock at once. The previous
    /// holder may not know yet that it has lost the lock, so **only the fence protects your data**
    /// until its lease ends.
    ///
    /// # Errors
    /// As [`revoke`](Self::revoke), and [`Error::Unconfirmed`] if too few nodes deleted the lock.
    pub async fn revoke_now(&self, resources: impl Into<Resources>) -> Result<bool, Error> {
        self.take_away(resources.into(), false, true).await
    }

    /// Like [`revoke`](Self::revoke), or like [`revoke_now`](Self::revoke_now) if `now` is set,
    /// also for the lock of another library. Its form cannot be checked: any text that expires is
    /// taken for one.
    ///
    /// # Errors
    /// As these.
    pub async fn revoke_foreign(
        &self,
        resources: impl Into<Resources>,
        now: bool,
    ) -> Result<bool, Error> {
        self.take_away(resources.into(), true, now).await
    }

    /// Replaces the token on all nodes that have one, and keeps its time to live.
    async fn take_away(
        &self,
        resources: Resources,
        is_foreign: bool,
        now: bool,
    ) -> Result<bool, Error> {
        let inner = &self.inner;
        let target = inner.target(&resources)?;
        let places = join_all((0..inner.nodes.len()).map(|node| inner.look_at(node, &resources)));
        let places = places.await;
        let protected = places.iter().flatten().try_for_each(|place| place.check(is_foreign));
        if let Err(found) = protected {
            return Err(Error::NotALock { resources, found });
        }
        let token = Token::revoking(inner.nonce()?);
        let answers = places.into_iter().enumerate();
        let answers =
            answers.map(|(node, place)| inner.replace_on(node, place, &target.names, &token));
        let names = inner.nodes.iter().map(|node| node.name.clone());
        let votes = names.zip(join_all(answers).await).collect();
        let is_revoked = Votes::new(votes).revoked(&resources)?;
        if is_revoked && now {
            // The lock is ours now, so it can be released as usual, which notifies the next waiter.
            let config = Options::new(RELEASE_TTL).config(inner.quorum)?;
            let now = inner.now();
            let lease = Lease { token, fence: None, valid_until: now.saturating_add(RELEASE_TTL) };
            let host = Host::adopting(inner.clone(), resources, &lease);
            let session = Session::adopt(config, now, &lease);
            let released = Guard::new(Driver::new(host, target, session)).release().await;
            // A minority may have had it.
            released.or_else(|error| error.loss().map(drop).ok_or(error))?;
        }
        Ok(is_revoked)
    }
}

impl Inner {
    /// What a node has at these names: the worst, if it has several things.
    async fn look_at(&self, node: usize, resources: &Resources) -> Result<Place, String> {
        let mut worst = Place::Free;
        for name in resources.names() {
            let target = self.target(&name.into()).map_err(|error| error.to_string())?;
            let sighting = self.sight(node, &target).await;
            let key = sighting.map(|sighting| (sighting.key, sighting.token.is_some()));
            worst = worst.max(Place::of(key.map_err(|error| error.to_string()))?);
        }
        Ok(worst)
    }

    async fn replace_on(
        &self,
        node: usize,
        place: Result<Place, String>,
        names: &[Vec<u8>],
        token: &Token,
    ) -> Vote {
        let mut vote = Vote::Rejected { remaining: None };
        match place {
            Ok(Place::Free) => return vote,
            Ok(Place::Lock | Place::Other(_)) => {}
            // It may have anything.
            Err(error) => return Vote::Failed(error),
        }
        for name in names {
            let command = [b"SET", &**name, &token.to_hex(), b"XX", b"KEEPTTL"];
            match self.ask(node, command.map(<[u8]>::to_vec).to_vec()).await {
                Ok(Value::Nil) => {}
                Ok(_) => vote = Vote::Accepted,
                Err(error) => return Vote::of(Response::Failed(error)),
            }
        }
        vote
    }
}
