//! Carries requests from simulated clients to nodes, and the replies back.
//!
//! A request goes through `send_request`, `request_arrives` and `reply_arrives`, with a call of
//! `transmit` for each of its two trips. `link` decides how long a trip takes, and whether the
//! message is lost. Each step is noted in the run's history.
//!
//! The *checker* only watches the run, and `checker.cover` records that a situation was reached. A
//! *reading* is a time on the client's own clock.

use redlatch_core::Reply;

use crate::check::{Answer, Handled, Situation};
use crate::history::{Answered, Asked, TokenName, What, answer_of};
use crate::sim::identity::{Identity, Trip};
use crate::sim::stage::Stage;
use crate::sim::world::{Due, World};
use crate::system::{Client, Input, Request, System};

/// A request, or the reply to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<R> {
    request: R,
    /// The node's reply; `None` while the request travels to the node.
    reply: Option<Reply>,
    /// The message's number in the history.
    number: u32,
    /// The source of the message's random choices, such as its delay.
    identity: Identity,
    client: u8,
    node: u8,
    /// 0 for the original, and 1 for its duplicate.
    copy: u8,
    pub(super) kind: Asked,
    /// The sender's number of crashes so far, so that a restarted client does not get the reply.
    incarnation: u16,
    /// The time of sending, on the client's clock.
    sent_at: u64,
    /// Whether the request was duplicated. Both copies have this flag.
    is_duplicated: bool,
    /// Whether the reply is lost on purpose, to imitate a proxy that then repeats the request.
    loses_reply: bool,
    /// Whether the reply is an error, because the node denies access.
    is_denied: bool,
}

impl<R> Message<R> {
    const fn trip(&self) -> Trip {
        if self.reply.is_some() { Trip::ToClient } else { Trip::ToNode }
    }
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

        // One stage of a run imitates a proxy that loses each first reply, and repeats the request.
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
        let random = message.identity.trip_bits(self.settings.seed, message.copy, trip);
        let delay = self.travel_time(client, node, trip, random)?;

        // The `Lockstep` stage has constant latencies, so its messages are already in order.
        if self.stage == Stage::Lockstep {
            return Some(delay);
        }
        if trip == Trip::ToClient && message.loses_reply {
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

    /// Handles the end of a trip. A request becomes its own reply, so `message` is mutable.
    pub(super) fn message_arrives(&mut self, message: &mut Message<S::Request>) {
        match message.reply {
            Some(reply) => self.reply_arrives(message, reply),
            None => self.request_arrives(message),
        }
    }

    /// Runs a request if the node is able to, and sends the reply back.
    fn request_arrives(&mut self, message: &mut Message<S::Request>) {
        let node = usize::from(message.node);
        let server = &self.cluster.nodes[node];
        if server.paused_until > self.now() {
            self.schedule.add(server.paused_until, Due::Message(*message));
            return;
        }
        self.events += 1;

        let random = message.identity.execution_bits(self.settings.seed);
        // A node that is down refuses half of the connections, and ignores the others.
        let is_ignored = server.is_down() && random.as_u64().is_multiple_of(2);
        if server.hung || is_ignored {
            self.note_node(node, What::Dropped { message: message.number, answer: false });
            return;
        }

        message.is_denied = !server.is_down() && server.denies_access();
        // A refused connection and a denial both reach the client as an error, `Reply::Unknown`.
        let reply = if server.is_down() || message.is_denied {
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

        // The checker's view of the reply.
        let mut answer = Answer {
            node,
            token,
            asked: kind,
            answered,
            sent: sent_at,
            is_duplicated: message.is_duplicated,
            is_denied,
        };

        // `drive` runs the closure at once, and then handles the lock's output.
        let mut reached_lock = false;
        self.drive(client, |lock, now, out| {
            if is_denied {
                // The checker counts a denial only if the lock tells it from other errors.
                answer.is_denied = lock.handle_denial(now, node, request, out);
            } else {
                lock.input(now, Input::Reply { node, request, reply }, out);
            }
            // The client discards a reply if it has closed the connection meanwhile.
            reached_lock = lock.got_reply();
            Handled::Answer { answer, is_taken: reached_lock }
        });

        let reading = self.clients[client].latest_reading;
        if reached_lock {
            // `drive` has reported the answer before its effects. This check has to follow them.
            self.checker.observe_reply(client, self.now(), reading, &answer);
        }

        let client_ttl = self.settings.config(client).ttl().as_duration().as_nanos() as u64;
        let was_awaited = reached_lock && reading < sent_at + client_ttl;
        if !was_awaited {
            self.excuse_unknown_key(client, &answer);
        }
    }

    /// Handles an answer that came after the client had stopped waiting. The client cannot know
    /// about a key that its request has set, so the cleanup checks must excuse that key.
    fn excuse_unknown_key(&mut self, client: usize, answer: &Answer) {
        let may_have_key = answer.asked == Asked::Acquire && answer.answered != Answered::Rejected;
        // Only a client with connections is excused, because closing one loses its replies.
        if self.settings.environment.has_connections && may_have_key {
            self.links[client][answer.node].unanswered = Some(answer.token);
        }
    }
}
