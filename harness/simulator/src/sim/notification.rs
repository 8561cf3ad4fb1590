//! Carries notifications from simulated nodes to clients.
//!
//! When a lock is released, a node reserves the key for the next *waiter* in its queue, and sends
//! it a *notification*, so that it tries again at once. The node knows the waiter by its *nonce*,
//! the random bytes that identify one acquire.

use redlatch_node::{Nonce, reservation};

use crate::history::{TokenName, What};
use crate::sim::identity::{Identity, Trip};
use crate::sim::world::{Due, World};
use crate::system::{Input, System};

/// A notification on its way from a node to a waiter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Notification {
    node: u8,
    client: u8,
    /// The waiter's number of crashes so far, so that a restarted client is not notified.
    incarnation: u16,
    nonce: Nonce,
}

impl<S: System> World<'_, S> {
    /// Sends a notification. It uses a separate connection, so it can overtake replies, or fall
    /// behind them.
    pub(super) fn notify(&mut self, node: usize, client: usize, nonce: Nonce) {
        let token = waiter_name(&nonce);
        // `Calls` is the history's event for sending a notification.
        self.note_node(node, What::Calls { token });

        let waiter = &mut self.clients[client];
        waiter.notifications[node] += 1;
        let identity = Identity::of_notification(client, node, waiter.notifications[node]);
        let notification = Notification {
            node: node as u8,
            client: client as u8,
            incarnation: waiter.incarnation,
            nonce,
        };

        let copies = if self.is_duplicated(client, node, identity) { 2 } else { 1 };
        for copy in 0..copies {
            let random = identity.trip_bits(self.settings.seed, copy, Trip::ToClient);
            if let Some(delay) = self.travel_time(client, node, Trip::ToClient, random) {
                self.schedule.add(self.now() + delay, Due::Notification(notification));
            }
        }
    }

    /// Delivers a notification. It waits for a paused client, and is lost on a crashed one.
    pub(super) fn notification_arrives(&mut self, notification: Notification) {
        let Notification { node, client, incarnation, nonce } = notification;
        let client = usize::from(client);
        let waiter = &self.clients[client];
        let is_alive = waiter.is_alive(incarnation);
        if is_alive && waiter.paused_until > self.now() {
            self.schedule.add(waiter.paused_until, Due::Notification(notification));
            return;
        }

        self.events += 1;
        if is_alive {
            let token = waiter_name(&nonce);
            self.note_client(client, What::Notified { node, token });
            self.pass_to_lock(client, Input::Notification { node: node.into(), nonce });
        }
    }
}

/// Returns a waiter's name in the history: that of the token which reserves a key for it.
const fn waiter_name(nonce: &Nonce) -> TokenName {
    TokenName::of(&reservation(nonce))
}
