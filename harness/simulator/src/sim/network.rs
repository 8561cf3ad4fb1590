//! Sends, delays, drops and delivers messages.

use redlatch_core::{Reply, Token};
use redlatch_node::{Nonce, Notified, is_reservation, reservation};

use crate::check::{Answer, Handled, Situation};
use crate::clock::TrueTime;
use crate::dice::{fate, happens, mix, part};
use crate::history::{Answered, Asked, TokenName, What, answer_of};
use crate::sim::node::Script;
use crate::sim::recovery::Stage;
use crate::sim::world::{Due, World, topic};
use crate::system::{Client, Input, Node, Request, System};

/// The faults and the progress of messages between one client and one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub(super) impairment: Impairment,
    /// The arrival times of the latest request and the latest reply, for each connection modulo 4.
    last_arrivals: [[TrueTime; 2]; 4],
    /// The last token whose release the node carried out.
    released: Option<Token>,
    /// The token of the last acquire that the node may have accepted after the client stopped
    /// waiting for the answer.
    pub(super) unanswered: Option<Token>,
}

/// The effect of faults on the messages of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Impairment {
    /// Requests are cut off until then.
    pub(super) requests_cut: TrueTime,
    /// Replies are cut off until then.
    pub(super) replies_cut: TrueTime,
    pub(super) slow: u64,
    pub(super) reorder: u64,
    pub(super) loss_permille: u16,
    pub(super) duplicate_permille: u16,
}

/// A request, or the reply to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message<R> {
    request: R,
    /// `None` on the way to the node.
    reply: Option<Reply>,
    number: u32,
    /// The input to [`fate`] for this message. Unlike `number`, it does not depend on other
    /// clients.
    identity: (u64, u64),
    client: u8,
    node: u8,
    copy: u8,
    pub(super) asked: Asked,
    /// The run of the client's process that sent it.
    run: u16,
    /// The time of sending, on the client's clock.
    sent: u64,
    /// Whether it is one of two copies.
    is_twice: bool,
    /// Whether this is the first copy of a request that a proxy repeats in [`Stage::Lone`]. Its
    /// reply is lost.
    is_repeated: bool,
    /// Whether the reply is an error, because the node denies access.
    is_denied: bool,
}

/// A notification on its way from a node to a waiter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Notification {
    node: u8,
    client: u8,
    /// The run of the client's process that is subscribed.
    run: u16,
    nonce: Nonce,
}

impl<S: System> World<'_, S> {
    /// Sends a request, which the network may duplicate.
    pub(super) fn send(&mut self, client: usize, node: usize, request: &S::Request) {
        let asked = request.asked();
        let token = TokenName::of(&request.token());
        let sender = &mut self.clients[client];
        let ordinal = &mut sender.ordinals[node][asked as usize];
        let what = client as u64 | (node as u64) << 8 | (asked as u64) << 16;
        let identity = (
            what | u64::from(*ordinal) << 32,
            u64::from(token.acquire) << 32 | u64::from(token.attempt),
        );
        *ordinal = ordinal.wrapping_add(1);
        let (run, sent) = (sender.run, sender.seen);
        let is_repeated = self.stage.is_repeated_by_proxy();
        let is_twice = is_repeated || self.is_duplicated(client, node, identity);
        for copy in 0..=u8::from(is_twice) {
            if copy > 0 {
                self.checker.cover(Situation::Duplicated);
            }
            let number = self.next_message;
            self.next_message += 1;
            let sent_to = node as u8;
            self.note_client(
                client,
                What::Sent { message: number, node: sent_to, asked, token, copy },
            );
            self.carry(&Message {
                request: *request,
                reply: None,
                number,
                identity,
                client: client as u8,
                node: sent_to,
                copy,
                asked,
                run,
                sent,
                is_twice,
                is_repeated: is_repeated && copy == 0,
                is_denied: false,
            });
        }
    }

    /// Whether the message with this identity arrives twice.
    fn is_duplicated(&self, client: usize, node: usize, (what, which): (u64, u64)) -> bool {
        let permille = self.links[client][node].impairment.duplicate_permille;
        let permille = permille.max(self.settings.network.duplicate_permille);
        self.stage == Stage::Chaos
            && permille > 0
            && happens(fate(self.settings.seed, what, which), 3, permille)
    }

    /// Schedules the arrival of a request or a reply, or drops it.
    fn carry(&mut self, message: &Message<S::Request>) {
        let (client, node) = (usize::from(message.client), usize::from(message.node));
        let is_reply = message.reply.is_some();
        let (what, which) = message.identity;
        let what = what | u64::from(message.copy) << 24 | u64::from(is_reply) << 28;
        let luck = fate(self.settings.seed, what, which);
        let delay = if self.stage == Stage::Chaos {
            self.delay(client, node, is_reply, luck).map(|delay| {
                let reorder = self.links[client][node].impairment.reorder;
                let delay = delay + part(mix(luck), 1, reorder);
                let is_ordered = self.settings.network.ordered && reorder == 0;
                if is_ordered || self.settings.environment.has_connections {
                    self.in_order(message, delay)
                } else {
                    delay
                }
            })
        } else if self.stage == Stage::Lockstep {
            Some(self.lockstep_latency(client, node))
        } else if is_reply && message.is_repeated {
            None
        } else {
            Some(self.in_order(message, self.calm_latency(luck)))
        };
        if let Some(delay) = delay {
            self.schedule.add(self.now() + delay, Due::Message(*message));
        } else {
            let dropped = What::Dropped { message: message.number, answer: is_reply };
            match is_reply {
                true => self.note_node(node, dropped),
                false => self.note_client(client, dropped),
            }
        }
    }

    /// Returns the delay of a message during [`Stage::Chaos`], before any ordering, or `None` if
    /// the message is lost.
    pub(super) fn delay(
        &self,
        client: usize,
        node: usize,
        is_reply: bool,
        luck: u64,
    ) -> Option<u64> {
        let settings = &self.settings;
        let link = &self.links[client][node].impairment;
        let more = mix(luck);
        let mut delay = settings.latency / 2 + part(luck, 0, settings.latency) + link.slow;
        let sends_again = settings.environment.has_connections;
        if happens(luck, 2, settings.network.loss_permille.max(link.loss_permille)) {
            if !sends_again {
                return None;
            }
            delay += 2 * settings.latency + part(more, 2, settings.ttl);
        }
        if happens(luck, 1, settings.network.tail_permille) {
            delay += part(more, 0, settings.tail);
        }
        let cut_until = if is_reply { link.replies_cut } else { link.requests_cut };
        if cut_until > self.now() {
            if more >> 63 == 0 && !sends_again {
                return None;
            }
            delay += cut_until - self.now();
        }
        Some(delay)
    }

    /// Returns a one-way latency without faults. It is short enough for a client to connect and get
    /// an answer within its node timeout.
    fn calm_latency(&self, luck: u64) -> u64 {
        let latency = self.settings.latency.min(self.settings.node_timeout / 32);
        latency / 2 + part(luck, 0, latency)
    }

    /// Increases `delay` so that the message arrives after all earlier ones on its connection and
    /// in its direction.
    fn in_order(&mut self, message: &Message<S::Request>, delay: u64) -> u64 {
        let now = self.now();
        let link = &mut self.links[usize::from(message.client)][usize::from(message.node)];
        let connection = message.request.connection() as usize % link.last_arrivals.len();
        let last = &mut link.last_arrivals[connection][usize::from(message.reply.is_some())];
        *last = (now + delay).max(*last + 1);
        *last - now
    }

    pub(super) fn message_arrives(&mut self, message: &mut Message<S::Request>) {
        match message.reply {
            Some(reply) => self.reply_arrives(message, reply),
            None => self.request_arrives(message),
        }
    }

    fn request_arrives(&mut self, message: &mut Message<S::Request>) {
        let node = usize::from(message.node);
        let target = &self.cluster.nodes[node];
        if target.paused_until > self.now() {
            self.schedule.add(target.paused_until, Due::Message(*message));
            return;
        }
        self.events += 1;
        let (what, which) = message.identity;
        let luck = fate(self.settings.seed, topic::SCRIPT | what, which);
        if target.hung || target.down > 0 && luck & 1 == 0 {
            self.note_node(node, What::Dropped { message: message.number, answer: false });
            return;
        }
        message.is_denied = target.down == 0 && target.denying > 0;
        let reply = match target.down {
            0 if !message.is_denied => self.execute(node, message, luck),
            // The connection is refused, or the user has no permission.
            _ => Reply::Unknown,
        };
        let Message { number, asked, .. } = *message;
        let (answered, fence) = answer_of(&reply);
        self.note_node(node, What::Executed { message: number, asked, answered, fence });
        message.reply = Some(reply);
        self.carry(message);
    }

    fn execute(&mut self, node: usize, message: &mut Message<S::Request>, luck: u64) -> Reply {
        let now = self.now();
        let client = usize::from(message.client);
        let resource = self.checker.resource_of(client);
        let token = message.request.token();
        self.mark_overtaking_release(client, node, message.asked, token);
        let target = &mut self.cluster.nodes[node];
        let script = match happens(luck, 1, target.half_permille) {
            false => Script::Runs,
            true if part(luck, 2, 2) == 0 => Script::StopsBefore,
            true => Script::StopsWithin,
        };
        target.sync(now);
        let wall = target.wall(now);
        let (before, guard_before) = (target.data.cells[resource], target.data.guard);
        let owner = before.owner(wall);
        let mut notified = None;
        // On a lossy network, a client sometimes loses its subscription without knowing it yet.
        let is_lost = self.settings.network.loss_permille > 0 && part(luck, 3, 16) == 0;
        let clients = &self.clients;
        let mut notify = |nonce: &Nonce| {
            let name = TokenName::of(&reservation(nonce));
            let is_subscribed = clients.get(usize::from(name.client)).is_some_and(|client| {
                client.down == 0 && name.acquire > client.acquires_of_earlier_runs && !is_lost
            });
            if !is_subscribed {
                return Notified::NoListener;
            }
            notified = Some((usize::from(name.client), *nonce));
            Notified::Delivered
        };
        if self.settings.environment.corrects_times {
            message.request = message.request.with_correct_proposal(wall);
        }
        let quarantine = self.settings.quarantine_ms;
        let reply =
            target.execute(now, resource, &message.request, quarantine, script, &mut notify);
        let after = &target.data.cells[resource];
        if reply != Reply::Unknown {
            after.add_hints(wall, &mut message.request);
        }
        let (fence, is_changed) = (after.fence(), before != *after);
        let reserved = after.owner(wall).filter(is_reservation);
        let is_quarantine_new = target.data.guard != guard_before;
        if let Some((client, nonce)) = notified {
            self.checker.cover(Situation::Reserved);
            self.notify(node, client, nonce);
        }
        if script != Script::Runs {
            self.checker.cover(Situation::HalfScript);
        }
        if matches!(reply, Reply::Quarantined { .. }) {
            self.checker.cover(Situation::Quarantined);
            let until = self.cluster.nodes[node].quarantined_until();
            self.note_node(node, What::Quarantined { until });
        }
        let is_accepted = matches!(reply, Reply::Accepted { .. });
        if message.asked == Asked::Acquire && is_accepted && owner == Some(token) {
            self.checker.cover(Situation::OwnToken);
        }
        if self.settings.queues {
            let last_reserved = &mut self.cluster.nodes[node].reserved[resource];
            if std::mem::replace(last_reserved, reserved).is_some() && owner.is_none() {
                self.checker.cover(Situation::ReservationExpired);
            }
        }
        if is_changed {
            self.note_cell(node, resource);
            if fence < before.fence() {
                self.checker.check_fence_fall(&self.cluster, resource, now);
            }
            // A holder can lose its backing only if an existing key is deleted or shortened. A
            // quarantined node is rechecked when its quarantine ends.
            if owner.is_some() {
                self.recheck_all(resource);
            }
        }
        if is_quarantine_new {
            // Until now it was not known when the node would vote again.
            (0..self.settings.resources).for_each(|resource| self.recheck_all(resource));
        }
        reply
    }

    /// Notes the key and the fence number that a node has now.
    pub(super) fn note_cell(&mut self, node: usize, resource: usize) {
        let target = &self.cluster.nodes[node];
        let owner = target.data.cells[resource].owner(target.wall(self.now()));
        let until = match owner {
            Some(owner) if self.history.is_recording() => {
                target.key_expires_at(resource, &owner, self.now())
            }
            Some(_) | None => 0,
        };
        let fence = target.data.cells[resource].fence();
        let (resource, owner) = (resource as u8, owner.map(|token| TokenName::of(&token)));
        self.note_node(node, What::Key { resource, owner, until });
        self.note_node(node, What::Fence { resource, fence });
    }

    /// Records in the coverage when a release arrives before the acquire that it should undo.
    fn mark_overtaking_release(&mut self, client: usize, node: usize, asked: Asked, token: Token) {
        let link = &mut self.links[client][node];
        match asked {
            Asked::Release => link.released = Some(token),
            Asked::Acquire if link.released == Some(token) => {
                self.checker.cover(Situation::ReleaseOvertook);
            }
            Asked::Acquire | Asked::Seal | Asked::Extend | Asked::Connect => {}
        }
    }

    /// Sends a notification. It uses a separate connection, so it can overtake replies, or fall
    /// behind them.
    fn notify(&mut self, node: usize, client: usize, nonce: Nonce) {
        let token = TokenName::of(&reservation(&nonce));
        self.note_node(node, What::Calls { token });
        let waiter = &mut self.clients[client];
        let run = waiter.run;
        let ordinal = &mut waiter.notifications[node];
        *ordinal += 1;
        let which = u64::from(*ordinal);
        let what = topic::NOTIFICATION | client as u64 | (node as u64) << 8;
        let seed = self.settings.seed;
        for copy in 0..=u64::from(self.is_duplicated(client, node, (what, which))) {
            let luck = fate(seed, what | copy << 24 | 1 << 28, which);
            let delay = if self.stage == Stage::Chaos {
                let reorder = self.links[client][node].impairment.reorder;
                let delay = self.delay(client, node, true, luck);
                delay.map(|delay| delay + part(mix(luck), 1, reorder))
            } else if self.stage == Stage::Lockstep {
                Some(self.lockstep_latency(client, node))
            } else {
                Some(self.calm_latency(luck))
            };
            if let Some(delay) = delay {
                let (node, client) = (node as u8, client as u8);
                let notification = Notification { node, client, run, nonce };
                self.schedule.add(self.now() + delay, Due::Notification(notification));
            }
        }
    }

    pub(super) fn notification_arrives(&mut self, notification: Notification) {
        let Notification { node, client, run, nonce } = notification;
        let client = usize::from(client);
        let waiter = &self.clients[client];
        let is_gone = waiter.down > 0 || waiter.run != run;
        if !is_gone && waiter.paused_until > self.now() {
            self.schedule.add(waiter.paused_until, Due::Notification(notification));
            return;
        }
        self.events += 1;
        if !is_gone {
            let token = TokenName::of(&reservation(&nonce));
            self.note_client(client, What::Notified { node, token });
            self.input(client, Input::Notification { node: node.into(), nonce });
        }
    }

    fn reply_arrives(&mut self, message: &Message<S::Request>, reply: Reply) {
        let client = usize::from(message.client);
        let receiver = &self.clients[client];
        let is_gone = receiver.down > 0 || receiver.run != message.run;
        if !is_gone && receiver.paused_until > self.now() {
            self.schedule.add(receiver.paused_until, Due::Message(*message));
            return;
        }
        self.events += 1;
        if is_gone {
            return;
        }
        let Message { request, asked, sent, number, node, is_twice, is_denied, .. } = *message;
        let (answered, _) = answer_of(&reply);
        self.note_client(client, What::Answer { message: number, answered });
        let (node, token) = (usize::from(node), request.token());
        let mut is_answered = false;
        let mut answer = Answer { node, token, asked, answered, sent, is_twice, is_denied };
        self.drive(client, |lock, now, out| {
            if is_denied {
                answer.is_denied = lock.handle_denial(now, node, request, out);
            } else {
                lock.input(now, Input::Reply { node, request, reply }, out);
            }
            is_answered = lock.got_reply();
            Handled::Answer { answer, is_taken: is_answered }
        });
        let reading = self.clients[client].seen;
        if is_answered {
            self.checker.observe_reply(client, self.now(), reading, &answer);
        }
        // Older clients have another ttl.
        let ttl = self.settings.config(client).ttl().as_duration().as_nanos() as u64;
        let is_waiting = is_answered && reading < sent + ttl;
        let may_have_key = asked == Asked::Acquire && answered != Answered::Rejected;
        if self.settings.environment.has_connections && may_have_key && !is_waiting {
            self.links[client][node].unanswered = Some(token);
        }
    }
}
