//! Notices the restart of a node's server, for the locks that it may have forgotten (R23).

use std::sync::{Arc, Weak};
use std::time::Duration;

use redlatch_core::internal::restarts::Reconnects;
use redlatch_core::{Instant, ServerStart};
use tokio::runtime::Handle;

use super::{Connection, Message, Node, State};
use crate::clock;
use crate::sync::lock;

/// The state of reconnecting for a lock's holder, who has no command to send.
#[derive(Default)]
pub(super) struct Reconnection {
    is_running: bool,
    backoff: Reconnects,
}

impl Node {
    /// Records the server behind a new connection, before that connection is used.
    pub(super) fn note_server(&self, read_at: Instant, start: ServerStart) {
        // A quarantine keeps the promises of a node that has lost its keys, so its leases go on.
        if self.client.has_restart_guard {
            return;
        }

        let start = if self.endpoint.has_sentinels() { start.behind_sentinels() } else { start };
        if lock(&self.client.list).note_server(read_at, self.id, start) {
            let _closed = self.client.inbox.send(Message::Restarted(self.id));
        }
    }

    /// Reads `INFO` again until the server has loaded its data, and shows its append-only file.
    /// Returns sooner if `connection` is no longer the current one.
    pub(super) async fn await_loading(node: Weak<Self>, connection: Connection) {
        const INTERVAL: Duration = Duration::from_millis(250);

        let current = || node.upgrade().filter(|it| it.generation() == Some(connection.generation));
        while let Some(timeout) = current().map(|it| it.query_timeout()) {
            let Ok(Ok(info)) = clock::timeout(timeout, connection.server_info()).await else {
                return;
            };
            if let Some((node, start)) = current().zip(info.start().filter(|it| !it.is_loading())) {
                return node.note_server(clock::now(), start);
            }
            clock::sleep(INTERVAL).await;
        }
    }

    /// Tries once to connect after a backoff, unless the node has a connection. The engine then
    /// gets [`Message::Disconnected`], and decides whether a lock needs another try.
    pub(crate) fn reconnect(self: &Arc<Self>, runtime: &Handle) {
        if !self.can_reconnect() || self.working_connection().is_some() {
            return;
        }
        let mut reconnection = lock(&self.reconnection);
        if std::mem::replace(&mut reconnection.is_running, true) {
            return;
        }

        let delay = reconnection.backoff.next_delay(clock::now());
        let node = Arc::downgrade(self);
        runtime.spawn(async move {
            clock::sleep(delay).await;
            let Some(node) = node.upgrade() else { return };
            let is_denied = node.connect_unasked().await;

            lock(&node.reconnection).is_running = false;
            // Also report a success: the new connection may have closed while this task ran.
            if !is_denied {
                let _closed = node.client.inbox.send(Message::Disconnected);
            }
        });
    }

    /// Connects outside the backoff of the application's calls. Returns `true` if access is denied.
    async fn connect_unasked(self: &Arc<Self>) -> bool {
        // End the backoff before the try, so that it takes place, and after it. A call would
        // otherwise fail because of this try, even if the server is back by then.
        let end_backoff = || {
            if let State::Down { retry_at, .. } = &mut *self.state() {
                *retry_at = Instant::ZERO;
            }
        };

        end_backoff();
        let result = self.connection().await;
        end_backoff();
        result.is_err_and(|error| error.is_denied)
    }
}
