//! The state that a link shares with its connections.
//!
//! A test sets a link's faults from any thread, and the connections' tasks look them up here for
//! each command and each reply.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::log::{Entry, Fate, Recorder};
use super::rule::{Command, RuleShared, Rules};
use crate::plan::Direction;

/// How a [`Link`](super::Link) handles new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// New connections are forwarded to the server.
    Pass,
    /// New connections are accepted but get no reply, as with a paused server. After a switch to
    /// `Pass`, they are forwarded with everything that they have sent.
    Hang,
    /// New connections are refused, as if no server were listening.
    Refuse,
}

/// The indices of the client and the node that a link connects.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkId {
    pub(crate) client: usize,
    pub(crate) node: usize,
}

/// State that a `Link`, which any thread may use, shares with its tasks on the network's thread.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) id: LinkId,
    pub(super) recorder: Recorder,
    pub(super) state: Mutex<State>,
    /// The directions in which all traffic is held back. `None` if the link is not cut.
    pub(super) cut: watch::Sender<Option<Direction>>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) rules: Rules,
    /// The server for new connections, set by `lead_to`. `None` means the original server.
    pub(super) failover_upstream: Option<SocketAddr>,
    pub(super) request_delay: Duration,
    pub(super) reply_delay: Duration,
    /// The number of connections plus the number of commands so far. If the count grows during a
    /// fault, the client has tried to reach the node.
    pub(super) uses: u64,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Appends a command to the log. `fate` says which fault affects it.
    pub(super) fn log_command(&self, command: Command, fate: Fate) -> Entry {
        self.state().uses += 1;
        self.recorder.append(self.id.client, self.id.node, command, fate)
    }

    /// Logs a command. Returns its entry, and the rule whose fault applies to it, if any.
    pub(super) fn apply_rules(&self, command: Command) -> (Entry, Option<Arc<RuleShared>>) {
        let rule = self.state().rules.fire(&command);
        let fate = rule.as_ref().map_or(Fate::Passed, |rule| Fate::Hit(rule.fault));
        let entry = self.log_command(command, fate);

        // Call `note_fired` only now that the command is logged. It wakes a test that waits in
        // `Rule::wait_hits`, and that test may read the log immediately.
        if let Some(rule) = &rule {
            rule.note_fired();
        }
        (entry, rule)
    }

    pub(super) fn failover_upstream(&self) -> Option<SocketAddr> {
        self.state().failover_upstream
    }

    pub(super) fn request_delay(&self) -> Duration {
        self.state().request_delay
    }

    pub(super) fn reply_delay(&self) -> Duration {
        self.state().reply_delay
    }

    /// Waits until no cut holds back messages of this kind.
    pub(super) async fn wait_until_open(&self, kind: MessageKind) {
        let is_open = |cut: &Option<Direction>| match cut {
            None => true,
            Some(Direction::Requests) => kind != MessageKind::Request,
            Some(Direction::Replies) => kind != MessageKind::Reply,
            Some(Direction::Both) => false,
        };

        // Ignore the result. Waiting fails only if the sender is dropped, and `self` owns the
        // sender.
        let _ = self.cut.subscribe().wait_for(is_open).await;
    }
}

/// The direction of a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageKind {
    Request,
    Reply,
}
