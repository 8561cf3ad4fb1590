//! Who holds a lock, as seen from outside.

use std::boxed::Box;
use std::rc::Rc;
use std::string::{String, ToString as _};
use std::sync::Arc;
use std::time::Duration;
use std::vec::Vec;

use futures_channel::mpsc;
use futures_util::StreamExt as _;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::FuturesUnordered;
use redlatch_core::wire::KeyState;
use redlatch_core::{Agreement, Token};
use redlatch_types::{Error, Holder, Inspection, LockState, NodeInspection, NodeState, Resources};

use super::host::Host;
use super::{Inner, Redlatch};
use crate::driver::{Driver, Target};
use crate::nodes::{NodeError, Value};

/// How long a node may take to answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// A node's answer.
pub(super) struct Sighting {
    pub(super) key: KeyState,
    /// The token of the holder, if it is one of ours.
    pub(super) token: Option<Token>,
}

impl Redlatch {
    /// Asks all nodes who holds the lock on `resources`. The answer may be outdated when it
    /// arrives, so it is for people and monitoring. It does not list the clients that wait.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the resources cannot be locked.
    pub async fn inspect(&self, resources: impl Into<Resources>) -> Result<Inspection, Error> {
        let inner = &self.inner;
        let target = inner.target(&resources.into())?;
        let nodes = 0..inner.nodes.len();
        let sightings = join_all(nodes.map(|node| inner.sight(node, &target))).await;
        let keys: Vec<_> = sightings.iter().map(|it| Some(it.as_ref().ok()?.key)).collect();
        let (state, holder) = match Agreement::of(inner.quorum, &keys) {
            Agreement::Free => (LockState::Free, None),
            Agreement::Undecided => (LockState::Undecided, None),
            Agreement::Held { remaining, node } => {
                let sighting = sightings.get(node.index()).and_then(|it| it.as_ref().ok());
                let token = sighting.and_then(|sighting| sighting.token);
                let state = LockState::of(token, remaining);
                let name = match (state, token) {
                    (LockState::Held { .. }, Some(token)) => inner.client_name(&token).await,
                    (_, _) => None,
                };
                let fence = sighting.and_then(|sighting| sighting.key.fence);
                (state, name.map(|name| Holder::new(name, fence)))
            }
        };
        let nodes = inner.nodes.iter().zip(&sightings).map(|(node, sighting)| NodeInspection {
            node: node.name.clone(),
            state: match sighting {
                Ok(sighting) => Ok(NodeState::of(&sighting.key)),
                Err(error) => Err(error.to_string()),
            },
        });
        Ok(Inspection { state, holder, waiters: Vec::new(), nodes: nodes.collect() })
    }
}

/// Whether most nodes do not have the lock any more.
pub(super) async fn is_gone(driver: &Rc<Driver<Host>>) -> bool {
    let Some(lease) = driver.session().lease() else { return false };
    let inner = driver.host.client();
    let (nodes, majority) = (inner.nodes.len(), inner.quorum.majority());
    let asked = (0..nodes).map(|node| inner.sight(node, &driver.target));
    let mut sightings: FuturesUnordered<_> = asked.collect();
    let (mut ours, mut others) = (0, 0);
    while let Some(sighting) = sightings.next().await {
        match sighting {
            Ok(Sighting { token, .. }) if token == Some(lease.token.in_key()) => ours += 1,
            Ok(_) => others += 1,
            Err(_) => {}
        }
        if ours >= majority || others > nodes - majority {
            break;
        }
    }
    others > nodes - majority
}

impl Inner {
    /// Asks one node who holds the lock.
    pub(super) async fn sight(&self, node: usize, target: &Target) -> Result<Sighting, NodeError> {
        let mut command = Vec::new();
        target.encode(None, |args| command = args.iter().map(|arg| arg.to_vec()).collect());
        let answer = self.ask(node, command).await?;
        let token = match &answer {
            Value::Array(items) => match items.first() {
                Some(Value::Text(token)) => Token::from_hex(token).ok(),
                _ => None,
            },
            Value::Nil | Value::Int(_) | Value::Text(_) => None,
        };
        let key = answer.lend(KeyState::of);
        Ok(Sighting { key: key.ok_or_else(|| NodeError::new("unexpected answer"))?, token })
    }

    /// Asks one node something that no lock depends on.
    pub(super) async fn ask(&self, node: usize, command: Vec<Vec<u8>>) -> Result<Value, NodeError> {
        let Some(node) = self.nodes.get(node) else {
            return Err(NodeError::new("there is no such node"));
        };
        let answer = std::pin::pin!(node.send(command, TIMEOUT));
        match select(answer, self.runtime.sleep(TIMEOUT)).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => Err(NodeError::new("no answer within 1 s")),
        }
    }

    /// Asks all nodes the same, and returns the texts that they answer.
    pub(super) async fn ask_all(
        &self,
        command: &[&[u8]],
    ) -> Vec<Result<Option<String>, NodeError>> {
        let command: Vec<_> = command.iter().map(|arg| arg.to_vec()).collect();
        let answers = (0..self.nodes.len()).map(|node| self.ask(node, command.clone()));
        let text = |value| match value {
            Value::Text(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            Value::Nil | Value::Int(_) | Value::Array(_) => None,
        };
        join_all(answers).await.into_iter().map(|answer| answer.map(text)).collect()
    }

    /// Sends all nodes the same, and waits until a majority has said `OK` or the time is over.
    pub(super) async fn tell_majority(self: &Rc<Self>, command: &[&[u8]]) {
        let command: Vec<_> = command.iter().map(|arg| arg.to_vec()).collect();
        let (sender, answers) = mpsc::unbounded();
        for node in 0..self.nodes.len() {
            let (this, command, sender) = (self.clone(), command.clone(), sender.clone());
            self.runtime.spawn(Box::pin(async move {
                if let Ok(Value::Text(_)) = this.ask(node, command).await {
                    // The majority may have answered already.
                    let _gone = sender.unbounded_send(());
                }
            }));
        }
        drop(sender);
        answers.take(self.quorum.majority()).count().await;
    }

    async fn client_name(&self, token: &Token) -> Option<Arc<str>> {
        let names = self.ask_all(&[b"GET", &self.name_key(token)]).await;
        let name = names.into_iter().find_map(|name| name.ok().flatten())?;
        Some(redlatch_types::redact(&name).into())
    }

    /// The key for the name of the client with this token.
    pub(super) fn name_key(&self, token: &Token) -> Vec<u8> {
        [b"redlatch:client:", &*self.key_prefix, &token.to_hex()[..16]].concat()
    }
}
