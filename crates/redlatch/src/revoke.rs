//! Takes locks away from their holders, for operators.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redlatch_core::Token;
use redlatch_types::{Error, Place, Resources, Vote, Votes};

use crate::client::Redlatch;
use crate::engine::LockContext;
use crate::lease::LeaseParts;
use crate::node::Node;
use crate::{clock, inspect};

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);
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
        let prefixed = resources.prefixed(&self.inner.key_prefix);
        prefixed.keys()?;
        let token = Token::revoking(self.nonce()?);
        let nodes = self.inner.nodes.clone();
        let keys: Vec<_> = prefixed.names().map(|name| self.context(name.into())).collect();
        let replace = async move {
            let places = join_all(nodes.iter().map(|node| look_at(&keys, node))).await;
            places.iter().flatten().try_for_each(|place| place.check(is_foreign))?;
            let answers = nodes.iter().zip(places);
            let answers = answers.map(|(node, place)| replace_on(node, place, &prefixed, &token));
            let votes = join_all(answers).await.into_iter().zip(&*nodes);
            Ok(Votes::new(votes.map(|(vote, node)| (node.name().clone(), vote)).collect()))
        };
        let is_revoked = match self.spawn(replace).await? {
            Ok(votes) => votes.revoked(&resources)?,
            Err(found) => return Err(Error::NotALock { resources, found }),
        };
        if is_revoked && now {
            // The lock is ours now, so it can be released as usual, which notifies the next waiter.
            let valid_until = clock::system_time() + RELEASE_TTL;
            let parts = LeaseParts { resources, token, fence: None, ttl: RELEASE_TTL, valid_until };
            // A minority may have had it.
            self.release(&parts).await.or_else(|error| error.loss().map(drop).ok_or(error))?;
        }
        Ok(is_revoked)
    }
}

/// What a node has at these keys: the worst, if it has several things.
async fn look_at(keys: &[Arc<LockContext>], node: &Arc<Node>) -> Result<Place, String> {
    let mut worst = Place::Free;
    for key in keys {
        worst = worst.max(inspect::look_at(key, node).await?);
    }
    Ok(worst)
}

async fn replace_on(
    node: &Arc<Node>,
    place: Result<Place, String>,
    resources: &Resources,
    token: &Token,
) -> Vote {
    match place {
        Ok(Place::Free) => Vote::Rejected { remaining: None },
        Ok(Place::Lock | Place::Other(_)) => replace_token(node, resources, token).await,
        // It may have anything.
        Err(error) => Vote::Failed(error),
    }
}

/// Replaces the value of the keys that exist. They live as long as before, so their holder
/// still excludes all others.
pub(crate) async fn replace_token(node: &Arc<Node>, resources: &Resources, token: &Token) -> Vote {
    let mut vote = Vote::Rejected { remaining: None };
    for name in resources.names() {
        let mut command = redis::cmd("SET");
        command.arg(name).arg(&token.to_hex()[..]).arg("XX").arg("KEEPTTL");
        let send = node.ask(clock::now().saturating_add(TIMEOUT), |connection| {
            let command = command.clone();
            async move { Ok(node.send(&connection, command).await?) }
        });
        match clock::timeout(TIMEOUT, send).await {
            Ok(Ok(redis::Value::Nil)) => {}
            Ok(Ok(_)) => vote = Vote::Accepted,
            Ok(Err(error)) => return Vote::Failed(error.to_string()),
            Err(_) => return Vote::Failed("no answer within 1 s".to_owned()),
        }
    }
    vote
}
