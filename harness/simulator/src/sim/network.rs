//! The simulated network: sends, delays, duplicates, drops and delivers messages.
//!
//! A request goes through `send_request`, `request_arrives` and `reply_arrives`, with a call of
//! `transmit` for each of its two trips. A node can also send a notification, which wakes a client
//! that waits for the lock. Each client has one `Link` to each node. Links are unreliable during
//! `Stage::Chaos`, the first stage of a run, and reliable afterwards.

use redlatch_core::{Reply, Token};
use redlatch_node::{Nonce, reservation};

use crate::check::{Answer, Handled, Situation};
use crate::clock::TrueTime;
use crate::dice::RandomBits;
use crate::history::{Answered, Asked, TokenName, What, answer_of};
use crate::sim::recovery::Stage;
use crate::sim::world::{Due, World, topic};
use crate::system::{Client, Input, Request, System};

/// Without faults, a node timeout lasts at least this many one-way latencies.
const CALM_TRIPS_PER_TIMEOUT: u64 = 32;
/// The number of connections on one link that are ordered independently of each other.
const CONNECTIONS_PER_LINK: usize = 4;

/// The direction of a message. The numbers are part of the input to its random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trip {
    ToNode = 0,
    ToClient = 1,
}

/// The faults and the progress of messages between one client and one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub(super) impairment: Impairment,
    /// The arrival time of the latest message, for each connection and each `Trip`.
    last_arrivals: [[TrueTime; 2]; CONNECTIONS_PER_LINK],
    /// The last token whose release the node carried out.
    pub(super) released: Option<Token>,
    /// The token of the last acquire that the node may have accepted after the client stopped
    /// waiting for the answer.
    pub(super) unanswered: Option<Token>,
}

/// The effect of faults on the messages of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Impairment {
    /// The time until which requests are blocked.
    pub(super) requests_cut_until: TrueTime,
    /// The time until which replies are blocked.
    pub(super) replies_cut_until: TrueTime,
    /// The delay that is added to each message, in nanoseconds.
    pub(super) extra_delay: u64,
    /// The limit of a further, random delay, by which messages overtake each other.
    pub(super) max_jitter: u64,
    pub(super) loss_permille: u16,
    pub(super) duplicate_permille: u16,
}

/// A request, or the reply to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<R> {
    request: R,
    /// The node's reply; `None` while the request travels to the node.
    reply: Option<Reply>,
    /// The message's number in the history.
    number: u32,
    identity: Identity,
    client: u8,
    node: u8,
    /// 0 for the original, and 1 for its duplicate.
    copy: u8,
    pub(super) kind: Asked,
    /// The sender's incarnation, so that a restarted client does not get the reply.
    incarnation: u16,
    /// The time of sending, on the client's clock.
    sent_at: u64,
    /// Whether the request was duplicated. Both copies have this flag.
    is_duplicated: bool,
    /// Whether the reply is lost, which makes the proxy of `Stage::Lone` repeat the request.
    loses_reply: bool,
    /// Whether the reply is an error, because the node denies access.
    is_denied: bool,
}

impl<R> Message<R> {
    const fn trip(&self) -> Trip {
        if self.reply.is_some() { Trip::ToClient } else { Trip::ToNode }
    }
}

/// The input to a message's random bits. Unlike the message's number, it does not depend on other
/// clients, so the message keeps its delay when a plan is shrunk.
#[derive(Clone, Copy, Debug)]
struct Identity {
    /// From the lowest bits up: the client, the node, the kind, the copy, the trip, the ordinal.
    stream: u64,
    index: u64,
}

impl Identity {
    /// `ordinal` counts this acquire's earlier requests of the same kind to the same node.
    fn of_request(client: usize, node: usize, kind: Asked, ordinal: u16, token: TokenName) -> Self {
        let link = client as u64 | (node as u64) << 8;
        Self {
            stream: link | (kind as u64) << 16 | u64::from(ordinal) << 32,
            index: u64::from(token.acquire) << 32 | u64::from(token.attempt),
        }
    }

    fn of_notification(client: usize, node: usize, ordinal: u32) -> Self {
        let link = client as u64 | (node as u64) << 8;
        Self { stream: topic::NOTIFICATION | link, index: ordinal.into() }
    }

    /// Returns the random bits for one trip of one copy.
    fn random_bits(self, seed: u64, copy: u8, trip: Trip) -> RandomBits {
        let stream = self.stream | u64::from(copy) << 24 | (trip as u64) << 28;
        RandomBits::new(seed, stream, self.index)
    }
}

/// A notification on its way from a node to a waiter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Notification {
    node: u8,
    client: u8,
    /// The waiter's incarnation, so that a restarted client does not get the notification.
    incarnation: u16,
    nonce: Nonce,
}

impl<S: System> World<'_, S> {
    /// Sends a request, which the network may duplicate.
    pub(super) fn send_request(&mut self, client: usize, node: usize, request: &S::Request) {
        let kind = request.asked();
        let token = TokenName::of(&request.token());
        let sender = &mut self.clients[client];
        let incarnation = sender.incarnation;
        let sent_at = sender.latest_reading;

        let ordinal = &mut sender.request_counts[node][kind as usize];
        let identity = Identity::of_request(client, node, kind, *ordinal, token);
        *ordinal = ordinal.wrapping_add(1);

        let is_repeated_by_proxy = self.stage.is_repeated_by_proxy();
        let is_duplicated = is_repeated_by_proxy || self.is_duplicated(client, node, identity);
        let copies = if is_duplicated { 2 } else { 1 };
        for copy in 0..copies {
            if copy > 0 {
                self.checker.cover(Situation::Duplicated);
            }

            let number = self.next_message;
            self.next_message += 1;
            let event = What::Sent { message: number, node: node as u8, asked: kind, token, copy };
            self.note_client(client, event);

            self.transmit(&Message {
                request: *request,
                reply: None,
                number,
                identity,
                client: client as u8,
                node: node as u8,
                copy,
                kind,
                incarnation,
                sent_at,
                is_duplicated,
                loses_reply: is_repeated_by_proxy && copy == 0,
                is_denied: false,
            });
        }
    }

    /// Whether the message with this identity arrives twice.
    fn is_duplicated(&self, client: usize, node: usize, identity: Identity) -> bool {
        let permille = self.links[client][node].impairment.duplicate_permille;
        let permille = permille.max(self.settings.network.duplicate_permille);
        if self.stage != Stage::Chaos || permille == 0 {
            return false;
        }

        let random = RandomBits::new(self.settings.seed, identity.stream, identity.index);
        random.part(3).chance(permille)
    }

    /// Schedules the arrival of a request or a reply, or drops it.
    fn transmit(&mut self, message: &Message<S::Request>) {
        if let Some(delay) = self.message_delay(message) {
            self.schedule.add(self.now() + delay, Due::Message(*message));
            return;
        }

        let dropped = What::Dropped { message: message.number, answer: message.reply.is_some() };
        match message.trip() {
            Trip::ToNode => self.note_client(message.client.into(), dropped),
            Trip::ToClient => self.note_node(message.node.into(), dropped),
        }
    }

    /// Returns how long a request or a reply takes to arrive, or `None` if it is lost.
    fn message_delay(&mut self, message: &Message<S::Request>) -> Option<u64> {
        let client = usize::from(message.client);
        let node = usize::from(message.node);
        let trip = message.trip();
        let random = message.identity.random_bits(self.settings.seed, message.copy, trip);
        let delay = self.travel_time(client, node, trip, random)?;

        // Latencies are constant in lockstep, so messages are already in order.
        if self.stage == Stage::Lockstep {
            return Some(delay);
        }
        if trip == Trip::ToClient && message.loses_reply {
            return None;
        }
        if self.may_reorder(client, node) {
            return Some(delay);
        }
        Some(self.queue_behind_earlier_messages(message, delay))
    }

    /// Whether messages can overtake each other on this link. Within a connection they never do.
    fn may_reorder(&self, client: usize, node: usize) -> bool {
        if self.stage != Stage::Chaos || self.settings.environment.has_connections {
            return false;
        }
        !self.settings.network.ordered || self.links[client][node].impairment.max_jitter > 0
    }

    /// Returns how long a trip takes in the current stage, without regard to other messages, or
    /// `None` if the message is lost.
    fn travel_time(
        &self,
        client: usize,
        node: usize,
        trip: Trip,
        random: RandomBits,
    ) -> Option<u64> {
        if self.stage == Stage::Chaos {
            let latency = self.chaos_latency(client, node, trip, random)?;
            let max_jitter = self.links[client][node].impairment.max_jitter;
            Some(latency + random.remix().part(1).below(max_jitter))
        } else if self.stage == Stage::Lockstep {
            Some(self.lockstep_latency(client, node))
        } else {
            Some(self.calm_latency(random))
        }
    }

    /// Returns a one-way latency during `Stage::Chaos`, or `None` if the message is lost.
    pub(super) fn chaos_latency(
        &self,
        client: usize,
        node: usize,
        trip: Trip,
        random: RandomBits,
    ) -> Option<u64> {
        let settings = &self.settings;
        let impairment = &self.links[client][node].impairment;
        let more_random = random.remix();
        let mut delay = random.part(0).around(settings.latency) + impairment.extra_delay;

        // As with TCP, a connection turns a loss into a delay.
        let retransmits = settings.environment.has_connections;
        let loss_permille = settings.network.loss_permille.max(impairment.loss_permille);
        if random.part(2).chance(loss_permille) {
            if !retransmits {
                return None;
            }
            delay += settings.round_trip() + more_random.part(2).below(settings.ttl);
        }

        if random.part(1).chance(settings.network.tail_permille) {
            delay += more_random.part(0).below(settings.max_tail_delay);
        }

        // A cut loses half of the messages, and holds the others back until it ends.
        let cut_until = match trip {
            Trip::ToNode => impairment.requests_cut_until,
            Trip::ToClient => impairment.replies_cut_until,
        };
        if cut_until > self.now() {
            if more_random.part(3).one_in(2) && !retransmits {
                return None;
            }
            delay += cut_until - self.now();
        }
        Some(delay)
    }

    /// Returns a one-way latency without faults. It is short enough for a client to connect and get
    /// an answer within its node timeout.
    fn calm_latency(&self, random: RandomBits) -> u64 {
        let max_average = self.settings.node_timeout / CALM_TRIPS_PER_TIMEOUT;
        random.part(0).around(self.settings.latency.min(max_average))
    }

    /// Increases `delay` so that the message arrives after all earlier ones on its connection and
    /// in its direction.
    fn queue_behind_earlier_messages(&mut self, message: &Message<S::Request>, delay: u64) -> u64 {
        let now = self.now();
        let link = &mut self.links[usize::from(message.client)][usize::from(message.node)];
        let connection = message.request.connection() as usize % CONNECTIONS_PER_LINK;

        let last_arrival = &mut link.last_arrivals[connection][message.trip() as usize];
        *last_arrival = (now + delay).max(*last_arrival + 1);
        *last_arrival - now
    }

    pub(super) fn message_arrives(&mut self, message: &mut Message<S::Request>) {
        match message.reply {
            Some(reply) => self.reply_arrives(message, reply),
            None => self.request_arrives(message),
        }
    }

    /// Runs a request if the node is able to, and sends the reply back.
    fn request_arrives(&mut self, message: &mut Message<S::Request>) {
        let node = usize::from(message.node);
        let target = &self.cluster.nodes[node];
        if target.paused_until > self.now() {
            self.schedule.add(target.paused_until, Due::Message(*message));
            return;
        }
        self.events += 1;

        let Identity { stream, index } = message.identity;
        let random = RandomBits::new(self.settings.seed, topic::SCRIPT | stream, index);
        // A node that is down refuses half of the connections, and ignores the others.
        let is_ignored = target.is_down() && random.as_u64().is_multiple_of(2);
        if target.hung || is_ignored {
            self.note_node(node, What::Dropped { message: message.number, answer: false });
            return;
        }

        message.is_denied = !target.is_down() && target.denies_access();
        let reply = if target.is_down() || message.is_denied {
            Reply::Unknown
        } else {
            self.execute(message.client.into(), node, &mut message.request, random)
        };

        let Message { number, kind, .. } = *message;
        let (answered, fence) = answer_of(&reply);
        self.note_node(node, What::Executed { message: number, asked: kind, answered, fence });

        message.reply = Some(reply);
        self.transmit(message);
    }

    /// Sends a notification. It uses a separate connection, so it can overtake replies, or fall
    /// behind them.
    pub(super) fn notify(&mut self, node: usize, client: usize, nonce: Nonce) {
        let token = TokenName::of(&reservation(&nonce));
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
            let random = identity.random_bits(self.settings.seed, copy, Trip::ToClient);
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
            let token = TokenName::of(&reservation(&nonce));
            self.note_client(client, What::Notified { node, token });
            self.pass_to_lock(client, Input::Notification { node: node.into(), nonce });
        }
    }

    /// Delivers a reply. It waits for a paused client, and is lost on a crashed one.
    fn reply_arrives(&mut self, message: &Message<S::Request>, reply: Reply) {
        let client = usize::from(message.client);
        let receiver = &self.clients[client];
        let is_alive = receiver.is_alive(message.incarnation);
        if is_alive && receiver.paused_until > self.now() {
            self.schedule.add(receiver.paused_until, Due::Message(*message));
            return;
        }

        self.events += 1;
        if is_alive {
            self.deliver_reply(client, message, reply);
        }
    }

    /// Passes a reply to the client's lock, and to the checker.
    fn deliver_reply(&mut self, client: usize, message: &Message<S::Request>, reply: Reply) {
        let Message { request, kind, sent_at, is_denied, .. } = *message;
        let node = usize::from(message.node);
        let token = request.token();
        let (answered, _) = answer_of(&reply);
        self.note_client(client, What::Answer { message: message.number, answered });

        // A reply does not reach the lock if the client has closed the connection meanwhile.
        let mut reached_lock = false;
        let mut answer = Answer {
            node,
            token,
            asked: kind,
            answered,
            sent: sent_at,
            is_duplicated: message.is_duplicated,
            is_denied,
        };
        self.drive(client, |lock, now, out| {
            if is_denied {
                answer.is_denied = lock.handle_denial(now, node, request, out);
            } else {
                lock.input(now, Input::Reply { node, request, reply }, out);
            }
            reached_lock = lock.got_reply();
            Handled::Answer { answer, is_taken: reached_lock }
        });

        let reading = self.clients[client].latest_reading;
        if reached_lock {
            self.checker.observe_reply(client, self.now(), reading, &answer);
        }

        // Remember a key that the client cannot know about, so that the cleanup checks excuse it.
        let client_ttl = self.settings.config(client).ttl().as_duration().as_nanos() as u64;
        let was_awaited = reached_lock && reading < sent_at + client_ttl;
        let may_have_key = kind == Asked::Acquire && answered != Answered::Rejected;
        if self.settings.environment.has_connections && may_have_key && !was_awaited {
            self.links[client][node].unanswered = Some(token);
        }
    }
}
