//! Carries requests from simulated clients to nodes, and responses and notifications back.
//!
//! A request goes through `send_request`, `request_arrives` and `response_arrives`, with a call of
//! `transmit` for each of its two trips. `link` decides how long a trip takes, and whether the
//! message is lost. Each step is recorded in the run's history.

use redlatch_core::Reply;
use redlatch_node::Nonce;
use redlatch_node::internal::reservation;

use crate::check::{Answer, Handled, Situation};
use crate::history::{ReplyKind, RequestKind, TokenName, What, answer_of};
use crate::sim::link::{Identity, Trip};
use crate::sim::restarts::Boot;
use crate::sim::stage::Stage;
use crate::sim::world::{Due, World};
use crate::system::{Client, Input, Request, System};

/// A request on its round trip from a client to a node and back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<R> {
    request: R,
    pub(super) asked: RequestKind,
    /// The node's response, once there is one.
    response: Option<Response>,
    /// The message's number in the history.
    number: u32,
    /// The source of the message's random choices, such as its delay.
    identity: Identity,
    client: u8,
    node: u8,
    /// 0 for the original, and 1 for its duplicate.
    copy: u8,
    duplicated_by: Option<Duplicator>,
    /// The sender's number of crashes so far, so that a restarted client does not get the reply.
    incarnation: u16,
    /// The time of sending, on the client's clock.
    sent: u64,
}

impl<R> Message<R> {
    const fn trip(&self) -> Trip {
        if self.response.is_some() { Trip::ToClient } else { Trip::ToNode }
    }

    fn is_lost_by_proxy(&self) -> bool {
        let is_first_response = self.trip() == Trip::ToClient && self.copy == 0;
        is_first_response && self.duplicated_by == Some(Duplicator::Proxy)
    }
}

/// The cause of a duplicated request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duplicator {
    /// The network, at random.
    Network,
    /// A proxy that loses the first response to every request, and therefore replays the request.
    Proxy,
}

/// A node's response to a request.
#[derive(Clone, Copy, Debug)]
enum Response {
    /// The reply, and the process that has sent it.
    Reply(Reply, Boot),
    AccessDenied,
    ConnectionRefused,
}

impl Response {
    /// In the lock's protocol, every error is `Reply::Unknown`.
    const fn to_reply(self) -> Reply {
        match self {
            Self::Reply(reply, _) => reply,
            Self::AccessDenied | Self::ConnectionRefused => Reply::Unknown,
        }
    }
}

impl<S: System> World<'_, S> {
    /// Sends a request, which the network may duplicate.
    pub(super) fn send_request(&mut self, client: usize, node: usize, request: &S::Request) {
        let asked = request.asked();
        let token = TokenName::of(&request.token());
        let sender = &mut self.clients[client];
        let incarnation = sender.incarnation;
        let sent = sender.latest_reading;

        let ordinal = &mut sender.request_counts[node][asked as usize];
        let identity = Identity::of_request(client, node, asked, *ordinal, token);
        *ordinal = ordinal.wrapping_add(1);

        let duplicated_by = self.duplicator(client, node, identity);
        let copies = if duplicated_by.is_some() { 2 } else { 1 };
        for copy in 0..copies {
            if copy > 0 {
                self.checker.cover(Situation::Duplicated);
            }

            let number = self.next_message;
            self.next_message += 1;
            let event = What::Sent { message: number, node: node as u8, asked, token, copy };
            self.note_client(client, event);

            self.transmit(&Message {
                request: *request,
                asked,
                response: None,
                number,
                identity,
                client: client as u8,
                node: node as u8,
                copy,
                duplicated_by,
                incarnation,
                sent,
            });
        }
    }

    fn duplicator(&self, client: usize, node: usize, identity: Identity) -> Option<Duplicator> {
        if self.stage.is_repeated_by_proxy() {
            Some(Duplicator::Proxy)
        } else if self.is_duplicated(client, node, identity) {
            Some(Duplicator::Network)
        } else {
            None
        }
    }

    /// Schedules the end of the message's current trip, or drops the message.
    fn transmit(&mut self, message: &Message<S::Request>) {
        if let Some(delay) = self.message_delay(message) {
            self.schedule.add(self.now() + delay, Due::Message(*message));
            return;
        }

        let dropped = What::Dropped { message: message.number, answer: message.response.is_some() };
        match message.trip() {
            Trip::ToNode => self.note_client(message.client.into(), dropped),
            Trip::ToClient => self.note_node(message.node.into(), dropped),
        }
    }

    /// Returns how long the current trip takes, or `None` if the message is lost.
    fn message_delay(&mut self, message: &Message<S::Request>) -> Option<u64> {
        let client = usize::from(message.client);
        let node = usize::from(message.node);
        let trip = message.trip();
        let random = message.identity.trip_bits(self.settings.seed, message.copy, trip);
        let delay = self.travel_time(client, node, trip, random)?;

        // The `Lockstep` stage has constant latencies, so its messages are already in order.
        if self.stage == Stage::Lockstep {
            return Some(delay);
        }
        if message.is_lost_by_proxy() {
            return None;
        }
        if self.may_reorder(client, node) {
            return Some(delay);
        }

        let now = self.now();
        let link = &mut self.links[client][node];
        let arrival = link.arrive_in_order(message.request.connection(), trip, now + delay);
        Some(arrival - now)
    }

    /// Handles the end of a trip.
    pub(super) fn message_arrives(&mut self, message: &mut Message<S::Request>) {
        match message.response {
            Some(response) => self.response_arrives(message, response),
            None => self.request_arrives(message),
        }
    }

    /// Adds the node's response to the message, and sends it back. The request is deferred while
    /// the node is paused.
    fn request_arrives(&mut self, message: &mut Message<S::Request>) {
        let node = usize::from(message.node);
        let server = &self.cluster.nodes[node];
        if server.paused_until > self.now() {
            self.schedule.add(server.paused_until, Due::Message(*message));
            return;
        }
        self.events += 1;

        let Message { number, asked, .. } = *message;
        let Some(response) = self.respond(node, message) else {
            self.note_node(node, What::Dropped { message: number, answer: false });
            return;
        };

        let (answered, fence) = answer_of(&response.to_reply());
        self.note_node(node, What::Executed { message: number, asked, answered, fence });
        message.response = Some(response);
        self.transmit(message);
    }

    /// Runs the request if the node is healthy. Returns `None` if the node does not reply.
    fn respond(&mut self, node: usize, message: &mut Message<S::Request>) -> Option<Response> {
        let server = &self.cluster.nodes[node];
        let random = message.identity.execution_bits(self.settings.seed);

        if server.hung {
            None
        } else if server.is_down() {
            // Half of the connections time out. The others are refused, which is an error.
            let times_out = random.as_u64().is_multiple_of(2);
            if times_out { None } else { Some(Response::ConnectionRefused) }
        } else if server.denies_access() {
            Some(Response::AccessDenied)
        } else {
            let reply = self.execute(message.client.into(), node, &mut message.request, random);
            Some(Response::Reply(reply, self.cluster.nodes[node].boot))
        }
    }

    /// Delivers a response. It is deferred while the client is paused, and lost if the client has
    /// crashed.
    fn response_arrives(&mut self, message: &Message<S::Request>, response: Response) {
        let client = usize::from(message.client);
        let receiver = &self.clients[client];
        let is_alive = receiver.is_alive(message.incarnation);
        if is_alive && receiver.paused_until > self.now() {
            self.schedule.add(receiver.paused_until, Due::Message(*message));
            return;
        }

        self.events += 1;
        if is_alive {
            self.deliver(client, message, response);
        }
    }

    /// Passes a response to the client's lock, and describes it to the checker as an `Answer`.
    fn deliver(&mut self, client: usize, message: &Message<S::Request>, response: Response) {
        let Message { request, asked, sent, .. } = *message;
        let node = usize::from(message.node);
        let token = request.token();
        let is_duplicated = message.duplicated_by.is_some();
        let (answered, _) = answer_of(&response.to_reply());
        if let Response::Reply(_, boot) = response {
            self.meet_server(client, node, boot);
        }
        self.note_client(client, What::Reply { message: message.number, answered });

        let is_denied = self.call_lock(client, |lock, now, out| match response {
            // The lock returns whether it recognizes the denial, as opposed to just any error.
            Response::AccessDenied => lock.handle_denial(now, node, request, out),
            Response::Reply(..) | Response::ConnectionRefused => {
                lock.input(now, Input::Reply { node, request, reply: response.to_reply() }, out);
                false
            }
        });
        // A client may discard a response, such as a duplicate or a response on a closed
        // connection.
        let is_taken = self.clients[client].lock.got_reply();

        let answer = Answer {
            node,
            token,
            asked,
            is_repair: request.is_repair(),
            answered,
            number: message.number,
            sent,
            is_duplicated,
            is_denied,
            is_refusal: matches!(response, Response::ConnectionRefused),
        };
        self.handle_lock_output(client, &Handled::Answer { answer, is_taken });
        if is_taken {
            self.check_delivered_reply(client, &answer);
        } else {
            self.excuse_unknown_key(client, &answer);
        }
    }

    /// Checks a reply after the lock has reacted to it.
    fn check_delivered_reply(&mut self, client: usize, answer: &Answer) {
        let reading = self.clients[client].latest_reading;
        self.checker.observe_reply(client, self.now(), reading, answer);

        let ttl = self.settings.config(client).ttl().as_duration().as_nanos() as u64;
        let has_stopped_waiting = reading >= answer.sent + ttl;
        if has_stopped_waiting {
            self.excuse_unknown_key(client, answer);
        }
    }

    /// Sets `abandoned_acquire`, which exempts a key from the check for leftover keys. Call this if
    /// the client has discarded the reply, or has stopped waiting for it. The client then cannot
    /// know that its acquire has set the key.
    fn excuse_unknown_key(&mut self, client: usize, answer: &Answer) {
        let may_have_key =
            answer.asked == RequestKind::Acquire && answer.answered != ReplyKind::Rejected;
        // Only a client with connections is excused, because closing a connection loses its
        // replies.
        if self.settings.environment.has_connections && may_have_key {
            self.links[client][answer.node].abandoned_acquire = Some(answer.token);
        }
    }

    // Notifications. A node identifies the waiter by its nonce.

    /// Sends a notification. It uses a separate connection, so it can overtake replies, or fall
    /// behind them.
    pub(super) fn notify(&mut self, node: usize, client: usize, nonce: Nonce) {
        let token = waiter_name(&nonce);
        self.note_node(node, What::Reserved { token });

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

    /// Delivers a notification. It is deferred while the client is paused, and lost if the client
    /// has crashed.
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

/// A notification in flight from a node to a waiter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Notification {
    node: u8,
    client: u8,
    /// The waiter's number of crashes so far, so that a restarted client is not notified.
    incarnation: u16,
    nonce: Nonce,
}

/// Returns a waiter's name in the history: the name of the token that reserves a key for it.
const fn waiter_name(nonce: &Nonce) -> TokenName {
    TokenName::of(&reservation(nonce))
}
