//! One client of the model: the lock under test, the application that calls it, and its messages.
//!
//! The model has no separate network. A request stays in its client's `messages` until a node
//! executes it, and the reply then stays there until the client receives it.

use std::collections::VecDeque;
use std::hash::Hash;

use redlatch_core::{
    Cause, CommandId, Event, Instant, Lease, NodeId, NodeSet, Op, Proposal, Quorum, Reply, Token,
};

use super::bounds::{Bounds, BoundsError, MARGIN_MS, MAX_CLIENTS, Reductions, TICK_NANOS, Time};
use super::dissect::{CLIENT_EPOCH, Dissector, TimeFrame};
use super::node::{LISTENER_POSITION, POLLER_POSITION};
use crate::check::{Coverage, Situation};
use crate::system::{CoreRequest, Input, ModelClient, Outbox, System};

/// The positions in a nonce of the client's number, and of the number of its acquire.
const CLIENT_BYTE: usize = 0;
const ACQUIRE_BYTE: usize = 4;

/// Renames every client to 0, so that a client's canonical form does not depend on its number.
const ANONYMOUS: [u8; MAX_CLIENTS] = [0; MAX_CLIENTS];

/// Parameters that the clients of a model share.
#[derive(Clone, Debug)]
pub(crate) struct Setup<Client> {
    /// Each client's lock as it is when its process starts.
    locks: Vec<Client>,
    nodes: NodeSet,
    /// The fence that each client proposes. `None` if the model has no fences.
    proposals: Option<[Proposal; MAX_CLIENTS]>,
    pub(crate) time: Time,
    /// Whether a client may cancel a running acquire.
    cancels: bool,
    /// Whether waiters queue on the nodes.
    queues: bool,
    /// Whether each client may poll for its turn instead of listening for a notification. Only a
    /// client that retries has that choice.
    may_poll: [bool; MAX_CLIENTS],
    /// The maximum age of an instant, in nanoseconds. When states are compared, all older instants
    /// are treated as having this age, so that more states merge.
    max_age: u64,
    pub(crate) reductions: Reductions,
}

/// A client's lock, its application, and its messages.
///
/// The model has no global clock. Each state has its own clock, so that the search can replace the
/// state with an equivalent state from an earlier or later time.
#[derive(Clone, Debug)]
pub(crate) struct ClientState<Client> {
    /// The client's number.
    pub(crate) client: u8,
    /// The time on the client's clock, in nanoseconds.
    pub(crate) now: u64,
    pub(crate) lock: Client,
    pub(crate) app: App,
    pub(crate) messages: Vec<Message>,
}

/// The application, which calls the lock in every order that the lock permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct App {
    acquires_left: u8,
    pub(crate) acquires_begun: u32,
    extensions_left: u8,
    pub(crate) stage: Stage,
}

/// The stage of the application's current operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// No operation is running.
    Ready,
    Acquiring,
    BetweenAttempts,
    Held,
    /// The operation is over; the lock may still be cleaning up.
    CleaningUp,
    /// The client has finished its last operation.
    Retired,
}

/// A message between the client and a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Message {
    pub(crate) node: u8,
    pub(crate) op: Op,
    /// The id that correlates the reply; `None` if the client does not wait for a reply.
    pub(crate) id: Option<CommandId>,
    /// The reply, once the node has executed the request. Only a message with an id gets a reply.
    pub(crate) reply: Option<Reply>,
}

impl Message {
    pub(crate) const fn request(&self) -> CoreRequest {
        CoreRequest::new(self.id, self.op)
    }

    /// Returns the client's input for `reply`.
    fn reply_input(&self, reply: Reply) -> Input<CoreRequest> {
        Input::Reply { node: self.node.into(), request: self.request(), reply }
    }
}

/// How the network delivers a request and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Delivery {
    Once,
    /// The request arrives again later.
    RequestTwice,
    /// The reply arrives twice.
    ReplyTwice,
    /// The client gets an error, and the request stays pending, so it may still arrive.
    ErrorWhilePending,
}

/// A local action of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Acquire,
    Extend,
    Release,
    Timer,
    /// Gets a notification from a node.
    Notified {
        node: u8,
    },
    /// Receives the `silent` replies, which have no visible effect, and then the reply at index
    /// `last`.
    ReceiveReplies {
        silent: MessageSet,
        last: u8,
    },
}

/// A set of indices into a client's messages, with one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageSet(u32);

impl MessageSet {
    const EMPTY: Self = Self(0);

    const fn with(self, index: usize) -> Self {
        Self(self.0 | (1 << index))
    }

    const fn contains(self, index: usize) -> bool {
        (self.0 >> index) & 1 == 1
    }

    /// Returns `true` if all members are less than `index`.
    const fn are_all_below(self, index: usize) -> bool {
        self.0 >> index == 0
    }

    pub(crate) fn indices(self) -> impl DoubleEndedIterator<Item = usize> {
        (0..u32::BITS as usize).filter(move |&index| self.contains(index))
    }
}

/// The observable effects of an input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    pub(crate) granted: Option<Lease>,
    /// The situations that occurred, such as a retry.
    pub(crate) coverage: Coverage,
    /// Whether there was a command or an event.
    has_output: bool,
}

impl<Client: ModelClient> Setup<Client> {
    pub(crate) fn new(
        system: &impl System<Client = Client>,
        bounds: &Bounds,
    ) -> Result<Self, BoundsError> {
        if !bounds.has_valid_size() {
            return Err(BoundsError::Size);
        }

        let mut locks = Vec::new();
        for client in 0..bounds.clients {
            let config = system.configure(client, bounds.config(client)?);
            locks.push(system.client(&config));
        }

        let proposals = match &bounds.fences {
            None => None,
            Some(fences) => {
                let proposals = fences.proposals.map(Proposal::from_unix_micros);
                let [Ok(a), Ok(b), Ok(c)] = proposals else { return Err(BoundsError::Empty) };
                Some([a, b, c])
            }
        };

        Ok(Self {
            locks,
            nodes: Quorum::of(bounds.nodes)?.nodes(),
            proposals,
            time: bounds.time,
            cancels: bounds.cancels,
            queues: bounds.queues,
            may_poll: bounds.tries.map(|tries| bounds.queues && tries > 1),
            // Merge all instants that are older than the ttl, since everything that old has
            // expired. Their exact age only affects the elapsed time that the lock adds to a later
            // proposal.
            max_age: (u64::from(bounds.validity_ticks) + MARGIN_MS + 1) * TICK_NANOS,
            reductions: bounds.reductions,
        })
    }
}

/// Returns the nonce of an acquire. Real nonces are random, but the model's nonces encode `client`
/// and `acquire`, so that a token can be traced to its client.
pub(crate) const fn nonce(client: u8, acquire: u32) -> [u8; 16] {
    let mut nonce = [0; 16];
    nonce[CLIENT_BYTE] = client;
    nonce[ACQUIRE_BYTE] = acquire as u8;
    nonce
}

/// Returns the client that owns a token.
pub(crate) const fn client_of(token: &Token) -> u8 {
    token.nonce()[CLIENT_BYTE]
}

impl<Client: ModelClient> ClientState<Client> {
    pub(crate) fn new(setup: &Setup<Client>, client: u8, bounds: &Bounds) -> Self {
        let index = usize::from(client);
        Self {
            client,
            now: CLIENT_EPOCH,
            lock: setup.locks[index].clone(),
            app: App {
                acquires_left: bounds.acquires[index],
                acquires_begun: 0,
                extensions_left: bounds.extensions,
                stage: Stage::Ready,
            },
            messages: Vec::new(),
        }
    }

    /// Returns the lease that the client believes it holds, by its clock.
    pub(crate) fn belief(&self) -> Option<Lease> {
        self.lock.lease().filter(|lease| self.now < lease.valid_until.as_nanos())
    }

    /// Returns `true` if the lock is busy, but has neither a lease nor a timer to end the
    /// operation.
    pub(crate) fn is_stuck(&self) -> bool {
        !self.lock.is_idle() && self.lock.lease().is_none() && self.lock.wake_at().is_none()
    }

    /// Returns `true` if an `acquire` is running.
    pub(crate) const fn is_acquiring(&self) -> bool {
        match self.app.stage {
            Stage::Acquiring | Stage::BetweenAttempts => true,
            Stage::Ready | Stage::Held | Stage::CleaningUp | Stage::Retired => false,
        }
    }

    /// Returns `true` if the lock is idle and no message is pending.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.lock.is_idle() && self.messages.is_empty()
    }

    /// Returns the requests that no node has run yet, with their indices in `messages`.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (usize, &Message)> {
        self.messages.iter().enumerate().filter(|(_, message)| message.reply.is_none())
    }

    /// Passes one input to the lock, queues its requests, and handles its events.
    fn handle_input(&mut self, input: Input<CoreRequest>) -> Effects {
        let mut out = Outbox::new();
        self.lock.input(Instant::from_nanos(self.now), input, &mut out);
        let mut effects = Effects { has_output: !out.is_empty(), ..Effects::default() };

        for (node, CoreRequest { id, op, .. }) in out.requests {
            match op {
                // No event marks the start of a retry, so detect it by its first request.
                Op::Acquire { .. } if self.app.stage == Stage::BetweenAttempts => {
                    self.app.stage = Stage::Acquiring;
                }
                // A *seal* raises a node's fence number before a grant.
                Op::Seal { .. } => effects.coverage.insert(Situation::Sealed),
                Op::Acquire { .. }
                | Op::Extend { .. }
                | Op::Repair { .. }
                | Op::Release { .. }
                | Op::Peek { .. }
                | Op::Mark { .. }
                | Op::Replace { .. } => {}
            }
            self.messages.push(Message { node, op, id, reply: None });
        }

        for event in &out.events {
            self.handle_event(event, &mut effects);
        }
        if self.app.stage == Stage::CleaningUp && self.lock.is_idle() {
            self.app.stage = Stage::Ready;
        }
        effects
    }

    /// Advances the application's stage, and records the event in `effects`.
    fn handle_event(&mut self, event: &Event, effects: &mut Effects) {
        if let Event::Retrying { cause: Cause::Contended { .. }, .. }
        | Event::Failed { cause: Cause::Contended { .. }, .. } = event
        {
            effects.coverage.insert(Situation::Contended);
        }

        match event {
            Event::Granted(lease) => {
                self.app.stage = Stage::Held;
                effects.granted = Some(*lease);
                effects.coverage.insert(Situation::Granted);
            }
            Event::Retrying { .. } => {
                self.app.stage = Stage::BetweenAttempts;
                effects.coverage.insert(Situation::Retried);
            }
            Event::Failed { .. } => {
                self.app.stage = Stage::CleaningUp;
                effects.coverage.insert(Situation::Failed);
            }
            Event::Lost { .. } => {
                self.app.stage = Stage::CleaningUp;
                effects.coverage.insert(Situation::Expired);
            }
            Event::Released(_) => self.app.stage = Stage::CleaningUp,
            Event::Extended(_) => effects.coverage.insert(Situation::Extended),
            Event::AtRisk { .. } => effects.coverage.insert(Situation::AtRisk),
        }
    }

    /// Returns the client's state once the request at `index` has a `reply` in flight.
    pub(crate) fn with_reply(
        &self,
        setup: &Setup<Client>,
        index: usize,
        reply: Reply,
        delivery: Delivery,
    ) -> Self {
        let mut next = self.clone();
        let message = next.messages[index];
        match delivery {
            Delivery::Once | Delivery::ReplyTwice => {
                next.messages.remove(index);
            }
            // The request stays pending.
            Delivery::RequestTwice | Delivery::ErrorWhilePending => {}
        }

        let expects_reply = message.id.is_some();
        if expects_reply {
            let answer = Message { reply: Some(reply), ..message };
            next.messages.push(answer);
            if delivery == Delivery::ReplyTwice {
                next.messages.push(answer);
            }
        }

        next.normalize(setup);
        next
    }

    // Actions: the local steps that the client can take next. The application may call the lock, a
    // timer may fire, or a notification or replies may arrive. Each possibility is tried on a copy
    // of the client.
    //
    // `handle_input` passes an input to that copy's lock. `normalize` then discards the details
    // that would keep equivalent states apart.

    /// Returns each local action that the client can take next, with its result.
    pub(crate) fn actions(&self, setup: &Setup<Client>) -> Vec<ActionResult<Client>> {
        let mut results = Vec::new();
        if self.app.stage == Stage::Retired {
            return results;
        }

        self.add_acquires(setup, &mut results);

        if self.app.stage == Stage::Held && self.app.extensions_left > 0 {
            let mut next = self.clone();
            next.app.extensions_left -= 1;
            let effects = next.handle_input(Input::Extend);
            results.push(ActionResult { action: Action::Extend, next, effects });
        }

        if self.may_release(setup) {
            let mut next = self.clone();
            let effects = next.handle_input(Input::Release);
            // A release ends the operation immediately, even if the lock reports that only later.
            next.app.stage = Stage::CleaningUp;
            results.push(ActionResult { action: Action::Release, next, effects });
        }

        if let Some(deadline) = self.ready_timer(setup) {
            let mut next = self.clone();
            // An untimed model has no ticks, so the clock jumps to the deadline.
            next.now = next.now.max(deadline);
            let effects = next.handle_input(Input::Timeout);
            results.push(ActionResult { action: Action::Timer, next, effects });
        }

        self.add_notifications(setup, &mut results);
        self.add_replies(setup, &mut results);

        for result in &mut results {
            result.next.normalize(setup);
        }
        results
    }

    /// Adds an action for each way in which the client can begin an acquire.
    fn add_acquires(&self, setup: &Setup<Client>, results: &mut Vec<ActionResult<Client>>) {
        let may_acquire =
            self.app.stage == Stage::Ready && self.app.acquires_left > 0 && self.lock.is_idle();
        if !may_acquire {
            return;
        }

        let mut next = self.clone();
        next.app.acquires_left -= 1;
        next.app.acquires_begun += 1;
        next.app.stage = Stage::Acquiring;
        let nonce = nonce(self.client, next.app.acquires_begun);
        let proposal = setup.proposals.map(|proposals| proposals[usize::from(self.client)]);

        // A waiter either polls or listens for notifications. Both are explored.
        if setup.may_poll[usize::from(self.client)] {
            let mut poller = next.clone();
            let effects = poller.handle_input(Input::Acquire {
                nonce,
                proposal,
                position: Some(POLLER_POSITION),
            });
            results.push(ActionResult { action: Action::Acquire, next: poller, effects });
        }

        let position = if setup.queues { Some(LISTENER_POSITION) } else { None };
        let effects = next.handle_input(Input::Acquire { nonce, proposal, position });
        results.push(ActionResult { action: Action::Acquire, next, effects });
    }

    /// Adds an action for each node whose notification would change the lock.
    fn add_notifications(&self, setup: &Setup<Client>, results: &mut Vec<ActionResult<Client>>) {
        if !setup.queues || !self.is_acquiring() {
            return;
        }

        let nonce = nonce(self.client, self.app.acquires_begun);
        for node in setup.nodes {
            let mut next = self.clone();
            let effects = next.handle_input(Input::Notification { node: node.index(), nonce });
            if next.lock != self.lock {
                results.push(ActionResult {
                    action: Action::Notified { node: node.index() as u8 },
                    next,
                    effects,
                });
            }
        }
    }

    /// Returns `true` if the application may call `release`, which also cancels an acquire.
    fn may_release(&self, setup: &Setup<Client>) -> bool {
        match self.app.stage {
            Stage::Held => true,
            Stage::Acquiring | Stage::BetweenAttempts => setup.cancels,
            Stage::Ready | Stage::CleaningUp | Stage::Retired => false,
        }
    }

    /// Returns the deadline of the lock's timer, if that timer may fire now.
    fn ready_timer(&self, setup: &Setup<Client>) -> Option<u64> {
        let deadline = self.lock.wake_at()?.as_nanos();
        let may_fire = match setup.time {
            Time::Timed | Time::TimedLate => deadline <= self.now,
            Time::Untimed => true,
        };
        may_fire.then_some(deadline)
    }

    /// Returns the client one tick later. Timers that are due fire, unless they may be late.
    pub(crate) fn tick(&self, setup: &Setup<Client>) -> (Self, Effects) {
        let mut next = self.clone();
        if self.app.stage == Stage::Retired {
            return (next, Effects::default());
        }

        next.now += TICK_NANOS;
        let is_due = self.lock.wake_at().is_some_and(|deadline| deadline.as_nanos() <= next.now);

        // Between attempts, always let the timer be late. The retry can then begin at any later
        // step, and the search tries each of them.
        let may_be_late = setup.time == Time::TimedLate || self.app.stage == Stage::BetweenAttempts;
        let effects = if is_due && may_be_late {
            // The timer stays due, and `Action::Timer` can fire it at any later step.
            Effects::default()
        } else {
            // Pass `Input::Timeout` to the lock, as if its timer had fired, even if no timer is
            // due. A lock tolerates this. The purpose is to merge states: a lock stores the time of
            // its last input, so otherwise equal locks would differ in that time. This input sets
            // it to now.
            next.handle_input(Input::Timeout)
        };

        next.normalize(setup);
        (next, effects)
    }

    /// Adds an action for each way in which the client can receive pending replies.
    fn add_replies(&self, setup: &Setup<Client>, results: &mut Vec<ActionResult<Client>>) {
        let pending: Vec<usize> = (0..self.messages.len())
            .filter(|&index| self.messages[index].reply.is_some())
            .collect();

        if setup.reductions.lazy {
            self.add_reply_batches(&pending, results);
            return;
        }

        for index in pending {
            results.push(self.receive_batch(MessageSet::EMPTY, index));
        }
    }

    /// Adds an action for each batch of `pending` replies in which only the last has a visible
    /// effect.
    ///
    /// No other process can observe the earlier, *silent* replies, so they need no steps. For
    /// example, if a grant needs two of the acceptances A, B and C, then A alone is silent, and the
    /// batches that begin with it are "A, B" and "A, C".
    fn add_reply_batches(&self, pending: &[usize], results: &mut Vec<ActionResult<Client>>) {
        let mut silent_sets = VecDeque::from([MessageSet::EMPTY]);

        while let Some(silent) = silent_sets.pop_front() {
            for &last in pending {
                if silent.contains(last) {
                    continue;
                }

                let result = self.receive_batch(silent, last);
                if self.has_visible_effect(&result) {
                    results.push(result);
                } else if silent.are_all_below(last) {
                    // `last` is silent too, so the batch continues. The order of silent replies
                    // does not matter, so each set is built only once, in ascending order.
                    silent_sets.push_back(silent.with(last));
                }
            }
        }
    }

    /// Receives the `silent` replies, and then the reply at index `last`.
    fn receive_batch(&self, silent: MessageSet, last: usize) -> ActionResult<Client> {
        let mut next = self.clone();
        for index in silent.with(last).indices().rev() {
            next.messages.remove(index);
        }

        for index in silent.indices() {
            next.receive_reply(&self.messages[index]);
        }
        let effects = next.receive_reply(&self.messages[last]);
        ActionResult { action: Action::ReceiveReplies { silent, last: last as u8 }, next, effects }
    }

    fn receive_reply(&mut self, message: &Message) -> Effects {
        let Some(reply) = message.reply else { return Effects::default() };
        self.handle_input(message.reply_input(reply))
    }

    /// Returns `true` if a node or the application can observe the action.
    fn has_visible_effect(&self, result: &ActionResult<Client>) -> bool {
        result.effects.has_output
            || result.next.lock.lease() != self.lock.lease()
            || result.next.lock.is_idle() != self.lock.is_idle()
    }

    // The *canonical form*: a representation in which equivalent client states are equal, so that
    // the search explores only one of them. Two optional reductions merge further states. `retire`
    // resets a client that has finished its last operation, and `dead` drops messages that can have
    // no effect.

    /// Discards state that can no longer affect the search, and sorts the messages.
    fn normalize(&mut self, setup: &Setup<Client>) {
        if setup.reductions.retire && self.has_finished() {
            self.retire(setup);
        } else if setup.reductions.dead {
            self.drop_release_replies();
            self.drop_ignored_replies();
        }

        let frame = self.frame(setup);
        // Messages may arrive in any order, so their order in the list must not distinguish states.
        self.messages.sort_by_cached_key(|message| {
            (message.node, Dissector::without_node_id(frame, ANONYMOUS, message))
        });
    }

    /// Returns `true` if the client's last operation is over.
    fn has_finished(&self) -> bool {
        matches!(self.app.stage, Stage::CleaningUp | Stage::Ready | Stage::Retired)
            && self.app.acquires_left == 0
            && self.lock.lease().is_none()
    }

    /// Resets the client. Only its pending requests remain, because they can still change nodes.
    fn retire(&mut self, setup: &Setup<Client>) {
        self.now = CLIENT_EPOCH;
        self.lock = setup.locks[usize::from(self.client)].clone();
        self.app =
            App { acquires_left: 0, acquires_begun: 0, extensions_left: 0, stage: Stage::Retired };

        self.drop_replies_to(|_| true);
    }

    /// Drops the replies to releases, unless they matter. They matter if the client will acquire
    /// again, or if the release has a `position` and therefore also joins a queue.
    fn drop_release_replies(&mut self) {
        if self.app.acquires_left == 0 {
            self.drop_replies_to(|op| matches!(op, Op::Release { position: None, .. }));
        }
    }

    /// Drops the replies to the selected operations: the replies in flight, and all future replies.
    fn drop_replies_to(&mut self, is_selected: impl Fn(&Op) -> bool) {
        self.drop_messages(|message| message.reply.is_some() && is_selected(&message.op));

        // A node still executes a request without an id, but sends no reply.
        for message in &mut self.messages {
            if is_selected(&message.op) {
                message.id = None;
            }
        }
    }

    /// Drops the rejections and errors that the lock would ignore now. The lock would also ignore
    /// them at any later time.
    fn drop_ignored_replies(&mut self) {
        let now = Instant::from_nanos(self.now);
        // Skip this if a timer is due: it would fire in the trials below, and could hide a reply's
        // effect.
        if self.lock.wake_at().is_some_and(|at| at <= now) {
            return;
        }

        // Any input advances the lock's clock. Advance it first, so that the change is not mistaken
        // for a reply's effect.
        let mut out = Outbox::new();
        let mut baseline = self.lock.clone();
        baseline.input(now, Input::Timeout, &mut out);

        self.drop_messages(|message| match message.reply {
            // This is still a request.
            None => false,
            // Keep acceptances: the lock may later have to react to one by releasing the key.
            Some(Reply::Accepted { .. }) => false,
            // Try the reply on a copy of the lock, and drop it if nothing happens.
            Some(reply) => {
                let mut trial = baseline.clone();
                out.clear();
                trial.input(now, message.reply_input(reply), &mut out);
                trial == baseline && out.is_empty()
            }
        });
    }

    fn drop_messages(&mut self, mut should_drop: impl FnMut(&Message) -> bool) {
        self.messages.retain(|message| !should_drop(message));
    }

    /// Returns the nodes to which the client has requests that satisfy `is_prunable`, but no
    /// pending acquire.
    ///
    /// Without a pending acquire, the client's key cannot appear on such a node. So the caller may
    /// drop the requests if the node has no waiters and does not already have the client's key.
    pub(crate) fn prunable_nodes(&self) -> NodeSet {
        let is_acquire = |message: &Message| matches!(message.op, Op::Acquire { .. });
        self.nodes_with_request(is_prunable).minus(self.nodes_with_request(is_acquire))
    }

    fn nodes_with_request(&self, is_selected: impl Fn(&Message) -> bool) -> NodeSet {
        let mut nodes = NodeSet::EMPTY;
        for (_, message) in self.requests() {
            if is_selected(message)
                && let Some(node) = NodeId::new(message.node.into())
            {
                nodes.insert(node);
            }
        }
        nodes
    }

    /// Returns a copy of the client without those requests to `node` that satisfy `is_prunable`.
    pub(crate) fn pruned(&self, setup: &Setup<Client>, node: usize) -> Self {
        let mut next = self.clone();
        next.drop_messages(|message| usize::from(message.node) == node && is_prunable(message));
        next.normalize(setup);
        next
    }

    /// Returns the parameters with which a `Dissector` makes instants relative to now.
    const fn frame(&self, setup: &Setup<Client>) -> TimeFrame {
        TimeFrame { epoch: CLIENT_EPOCH, now: self.now, max_age: setup.max_age }
    }

    /// Returns a canonical form of the state, which omits the client's number.
    pub(crate) fn canonical_form(&self, setup: &Setup<Client>) -> Dissector {
        let frame = self.frame(setup);
        let mut canonical = Dissector::new(frame, ANONYMOUS);

        self.app.hash(&mut canonical);
        self.lock.hash(&mut canonical);
        // Include the proposal: clients with different proposals are not interchangeable until they
        // have retired.
        if let Some(proposals) = setup.proposals
            && self.app.stage != Stage::Retired
        {
            canonical.scalars.push(proposals[usize::from(self.client)].fence().get());
        }

        for message in &self.messages {
            let fields = Dissector::without_node_id(
                frame,
                ANONYMOUS,
                &(message.op, message.id, message.reply),
            );
            canonical.nodes[usize::from(message.node)].extend(fields);
        }
        canonical
    }
}

/// An action of a client, with its result.
#[derive(Debug)]
pub(crate) struct ActionResult<Client> {
    pub(crate) action: Action,
    pub(crate) next: ClientState<Client>,
    pub(crate) effects: Effects,
}

/// Returns `true` if the search may drop (*prune*) `message`, provided that executing it would not
/// change its node. The caller has to check that condition.
const fn is_prunable(message: &Message) -> bool {
    // A release with a position joins a queue, which changes even an empty node.
    if matches!(message.op, Op::Release { position: Some(_), .. }) {
        return false;
    }
    // Without an id there is no reply, so the client cannot observe that the message was dropped.
    message.id.is_none()
}
