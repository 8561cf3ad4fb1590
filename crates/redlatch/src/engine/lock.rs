//! One lock in the engine: its session, its pending requests, and the callers that wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redlatch_core::wire::{Answer, Dialect, Form};
use redlatch_core::{
    Cause, Command, CommandId, Event, Instant, Lease, Loss, NodeId, Op, Released, Reply, Session,
};
use redlatch_types::{Error, Resources, Vote, Votes};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use super::renewal;
use super::request::{self, FirstAnswer, LockContext};
use crate::clock;
use crate::node::inbox::{Inbox, LockId, Message};
use crate::node::{Connection, Node, NodeError, Recipient};
use crate::notify::Waiter;
use crate::recorder::{End, LockMetrics};
use crate::trace;

/// What a guard sees of its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Held {
        lease: Lease,
        /// Too few nodes accepted the last extension.
        is_at_risk: bool,
    },
    Lost(Loss),
    /// Not granted yet, released, or handed over.
    NotHeld,
}

impl Status {
    pub(crate) fn of(session: &LockSession) -> Self {
        match (session.lease(), session.loss()) {
            (Some(lease), _) => Self::Held { lease, is_at_risk: session.is_at_risk() },
            (None, Some(loss)) => Self::Lost(loss),
            (None, None) => Self::NotHeld,
        }
    }

    /// Why the lock is not held, for a caller that expects it to be.
    pub(crate) const fn loss(&self) -> Loss {
        match self {
            Self::Lost(loss) => *loss,
            Self::Held { .. } | Self::NotHeld => Loss::Expired,
        }
    }
}

/// Decides everything about a lock. It keeps the errors of nodes as text.
pub(crate) type LockSession = Session<Arc<str>>;

/// Gets the result of a call.
pub(crate) type Caller<T> = oneshot::Sender<Result<T, Error>>;

pub(crate) struct ManagedLock {
    pub(crate) id: LockId,
    context: Arc<LockContext>,
    pub(crate) session: LockSession,
    acquirer: Option<Caller<Lease>>,
    extenders: Vec<Caller<()>>,
    releaser: Option<Caller<()>>,
    /// Receives notifications while the lock is being acquired, if it may wait.
    waiter: Option<Waiter>,
    status: watch::Sender<Status>,
    /// Set when a guard has returned that its lease is over.
    was_seen_over: Arc<AtomicBool>,
    pending: Vec<PendingRequest>,
    /// For each node with pending requests, the deadline of the first.
    answer_due: Vec<Option<Instant>>,
    /// When to renew for the first time, if that is before the session would do it.
    renew_at: Option<Instant>,
    /// Only late replies are missing. The engine does not count such a lock.
    pub(crate) is_lingering: bool,
    /// When the engine handles the next timeout of this lock.
    pub(crate) timer: Option<Instant>,
    /// The number of pending requests that the engine knows of.
    pub(crate) counted: usize,
    metrics: LockMetrics,
    span: trace::Span,
}

/// A command without an answer.
struct PendingRequest {
    id: CommandId,
    op: Op,
    deadline: Instant,
    delivery: Delivery,
}

enum Delivery {
    /// Written to a socket, which stays open until the answer is there.
    Socket { connection: Connection, dialect: Dialect },
    /// Delivered by a task.
    Task { _task: Task },
}

/// Aborts the task when it is dropped.
struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends the commands of all locks.
pub(crate) struct Outbox {
    pub(crate) handle: Handle,
    pub(crate) inbox: Inbox,
    /// Connections with commands that were not written yet.
    pub(crate) unsent: Vec<Connection>,
}

impl Outbox {
    /// Starts a task that delivers `command`.
    fn deliver(
        &self,
        lock: LockId,
        context: Arc<LockContext>,
        command: Command,
        first: Option<FirstAnswer>,
    ) -> Delivery {
        let (inbox, id) = (self.inbox.clone(), command.id);
        let task = self.handle.spawn(async move {
            let result = request::deliver(context, command, first).await;
            let _closed = inbox.send(Message::Delivered { lock, id, result });
        });
        Delivery::Task { _task: Task(task.abort_handle()) }
    }
}

/// The latest command in its encoded form, which is the same for all nodes of one dialect.
type Encoded = Option<(Op, Dialect, Vec<u8>)>;

impl ManagedLock {
    pub(crate) fn new(
        context: Arc<LockContext>,
        session: LockSession,
        status: watch::Sender<Status>,
        was_seen_over: Arc<AtomicBool>,
        metrics: LockMetrics,
    ) -> Self {
        let nodes = context.nodes.len();
        Self {
            id: 0,
            span: trace::Span::of_lock(&context.resources),
            context,
            session,
            acquirer: None,
            extenders: Vec::new(),
            releaser: None,
            waiter: None,
            status,
            was_seen_over,
            pending: Vec::with_capacity(nodes),
            answer_due: vec![None; nodes],
            renew_at: None,
            is_lingering: false,
            timer: None,
            counted: 0,
            metrics,
        }
    }

    pub(crate) fn with_acquirer(self, acquirer: Caller<Lease>, waiter: Option<Waiter>) -> Self {
        Self { acquirer: Some(acquirer), waiter, ..self }
    }

    pub(crate) fn resources(&self) -> &Resources {
        &self.context.resources
    }

    /// Whether the lock is held, on this resource among others.
    pub(crate) fn holds(&self, resource: &[u8]) -> bool {
        self.session.lease().is_some() && self.resources().names().any(|name| name == resource)
    }

    pub(crate) const fn pending(&self) -> usize {
        self.pending.len()
    }

    // Calls of the owner.

    pub(crate) fn extend(&mut self, now: Instant, caller: Caller<()>) {
        match self.session.extend(now) {
            Ok(()) => self.extenders.push(caller),
            Err(_) => {
                let error = self.lost_error();
                respond(caller, Err(error));
            }
        }
    }

    pub(crate) fn release(&mut self, now: Instant, caller: Caller<()>) {
        if self.give_up(now) {
            self.releaser = Some(caller);
        } else {
            let error = self.lost_error();
            respond(caller, Err(error));
        }
    }

    /// Releases the lock in the background, because its guard, or the future that would have
    /// returned one, was dropped. Returns `false` if it was neither held nor being acquired.
    pub(crate) fn abandon(&mut self, now: Instant) -> bool {
        #[cfg(feature = "clock-faults")]
        if crate::simulation::Bug::ForgottenRelease.is_planted() {
            return false;
        }
        self.give_up(now)
    }

    fn give_up(&mut self, now: Instant) -> bool {
        let is_given_up = self.session.release(now).is_ok();
        if is_given_up {
            self.update_status();
            self.metrics.ended(End::Released);
            self.end_wait();
        }
        is_given_up
    }

    /// Takes the lease out of the engine. Its next owner extends and releases it.
    pub(crate) fn hand_over(&mut self, now: Instant) -> Option<Lease> {
        let lease = self.session.hand_over(now);
        self.handle_events(0);
        if lease.is_some() {
            self.metrics.ended(End::HandedOver);
        }
        lease
    }

    fn lost_error(&mut self) -> Error {
        // The call may be what revealed the loss.
        self.handle_events(0);
        let loss = self.status.borrow().loss();
        self.lost(loss)
    }

    // Messages from nodes.

    /// Handles the answer to a command that was written to a socket.
    pub(crate) fn handle_answer(
        &mut self,
        id: &CommandId,
        result: redis::RedisResult<redis::Value>,
        outbox: &Outbox,
    ) {
        let Some(PendingRequest { op, deadline, delivery, .. }) = self.take_pending(id) else {
            return;
        };
        let (Delivery::Socket { connection, dialect }, Some(node)) = (delivery, self.node(id))
        else {
            return;
        };
        let result = node.note_answer(&connection, result);
        match self.context.decode(dialect, id, &op, result) {
            Ok(Answer::Reply(reply)) if reply != Reply::Unknown => {
                self.handle_result(id, &op, Ok(reply));
            }
            answer => {
                let first = Some(FirstAnswer { connection, answer });
                let command = Command { id: *id, op, deadline };
                let delivery = outbox.deliver(self.id, self.context.clone(), command, first);
                self.pending.push(PendingRequest { id: *id, op, deadline, delivery });
            }
        }
    }

    /// Handles the result of a command that a task delivered.
    pub(crate) fn handle_delivered(&mut self, id: &CommandId, result: Result<Reply, NodeError>) {
        if let Some(PendingRequest { op, .. }) = self.take_pending(id) {
            self.handle_result(id, &op, result);
        }
    }

    fn take_pending(&mut self, id: &CommandId) -> Option<PendingRequest> {
        let index = self.pending.iter().position(|request| request.id == *id)?;
        Some(self.pending.swap_remove(index))
    }

    fn handle_result(&mut self, id: &CommandId, op: &Op, result: Result<Reply, NodeError>) {
        let now = clock::now();
        if let Some(due) = self.answer_due.get_mut(id.node().index()) {
            *due = None;
        }
        self.metrics.answered(now, id, op, result.as_ref().unwrap_or(&Reply::Unknown));
        if self.waiter.is_some() {
            let nodes = (0..).map_while(NodeId::new).zip(&*self.context.nodes);
            let silent = nodes.filter(|(_, node)| node.is_silent()).map(|(id, _)| id);
            self.session.set_silent(silent.collect());
        }
        match result {
            Ok(reply) => self.session.handle_reply(now, *id, reply),
            Err(NodeError { text, is_denied, .. }) => {
                self.session.handle_failure(now, *id, text, is_denied);
            }
        }
    }

    pub(crate) fn handle_notified(&mut self, node: NodeId) {
        if let Some(waiter) = &self.waiter {
            waiter.handled(node);
            self.session.handle_notification(clock::now(), node);
        }
    }

    pub(crate) fn handle_subscribed(&mut self) {
        if let Some(waiter) = self.waiter.as_ref().filter(|waiter| waiter.is_waiting()) {
            self.session.handle_listening(clock::now(), waiter.subscribed());
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        for (node, due) in self.context.nodes.iter().zip(&mut self.answer_due) {
            if due.take_if(|due| now >= *due).is_some() {
                node.note_silence();
            }
        }
        self.session.handle_timeout(now);
        if self.renew_at.take_if(|at| now >= *at).is_some() {
            // If the lock is not held any more, there is nothing to renew.
            let _not_held = self.session.extend(now);
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout).
    pub(crate) fn timeout(&self) -> Option<Instant> {
        let first_answer = self.answer_due.iter().flatten().min().copied();
        [self.renew_at, first_answer, self.session.poll_timeout()].into_iter().flatten().min()
    }

    // Output.

    /// Reports the events of the session and sends its commands. `active` is the number of locks
    /// that are not lingering.
    pub(crate) fn settle(&mut self, active: usize, outbox: &mut Outbox) {
        // R12: the guard shows the end of the lease before the first node is asked to release it.
        self.handle_events(active);
        self.send_commands(outbox);
    }

    fn send_commands(&mut self, outbox: &mut Outbox) {
        let mut encoded = None;
        while let Some(command) = self.session.poll_command() {
            let Command { id, op, deadline } = command;
            if let Some(due) = self.answer_due.get_mut(id.node().index()) {
                due.get_or_insert(deadline);
            }
            self.metrics.sent(&command);
            let delivery = self.write(&id, &op, &mut encoded, outbox);
            let delivery = delivery
                .unwrap_or_else(|| outbox.deliver(self.id, self.context.clone(), command, None));
            self.pending.push(PendingRequest { id, op, deadline, delivery });
        }
    }

    /// Writes the command to the socket of its node, if there is one that works.
    fn write(
        &self,
        id: &CommandId,
        op: &Op,
        encoded: &mut Encoded,
        outbox: &mut Outbox,
    ) -> Option<Delivery> {
        let connection = self.node(id)?.connection_if_up()?;
        let socket = connection.socket()?;
        let dialect = self.context.dialect.with(connection.compare);
        if encoded.as_ref().is_none_or(|(last, of, _)| last != op || *of != dialect) {
            let command = self.context.encode(dialect, op, Form::Sha1).ok()?;
            *encoded = Some((*op, dialect, command.get_packed_command()));
        }
        let (_, _, bytes) = encoded.as_ref()?;
        if !socket.queue(bytes, Recipient::Lock(self.id, *id)) {
            return None;
        }
        outbox.unsent.push(connection.clone());
        Some(Delivery::Socket { connection, dialect })
    }

    fn node(&self, id: &CommandId) -> Option<&Arc<Node>> {
        self.context.nodes.get(id.node().index())
    }

    fn handle_events(&mut self, active: usize) {
        // Late answers move the end of the lease without an event (R1).
        self.update_status();
        while let Some(event) = self.session.poll_event() {
            self.update_status();
            self.span.in_scope(|| trace::event(&self.context.resources, &event));
            self.metrics.event(&event);
            self.report(event, active);
        }
    }

    /// Shows the guard what the session says.
    fn update_status(&mut self) {
        let current = Status::of(&self.session);
        let is_held = matches!(current, Status::Held { .. });
        let mut is_over = false;
        self.status.send_if_modified(|status| {
            // No guard reads the status while this runs.
            is_over = is_held && self.was_seen_over.load(Ordering::SeqCst);
            if is_over {
                return false;
            }
            let earlier = std::mem::replace(status, current);
            let has_changed = earlier != current;
            #[cfg(feature = "clock-faults")]
            if has_changed
                && let (Status::Held { .. }, Status::Held { lease, .. }) = (earlier, status)
                && crate::simulation::Bug::LateRenewal.is_planted()
            {
                lease.valid_until = clock::now().saturating_add(self.session.config().validity());
            }
            has_changed
        });
        if is_over {
            // R11: the lease was extended after a guard had seen its end.
            self.session.lose(clock::now(), Loss::Expired);
        }
    }

    fn report(&mut self, event: Event, active: usize) {
        match event {
            Event::Granted(lease) => {
                if active >= renewal::MIN_LOCKS {
                    let config = self.session.config();
                    self.renew_at = renewal::first_renewal(config, clock::now(), &lease);
                }
                self.end_acquire(Ok(lease));
            }
            Event::Retrying { cause: Cause::Contended { .. }, .. } => self.wait(),
            Event::Retrying { .. } => {}
            Event::Failed { cause, .. } => {
                self.end_acquire(Err(Error::of(cause, self.resource_names(), self.votes())));
            }
            Event::Extended(_) => {
                for caller in self.extenders.drain(..) {
                    respond(caller, Ok(()));
                }
            }
            Event::AtRisk { lease, .. } => self.report_risk(&lease),
            Event::Lost { loss, .. } => {
                self.metrics.ended(End::Lost);
                for caller in std::mem::take(&mut self.extenders) {
                    respond(caller, Err(self.lost(loss)));
                }
                // The lease may have ended before its grant was reported.
                self.end_acquire(Err(self.lost(loss)));
            }
            Event::Released(released) => self.report_release(released),
        }
    }

    /// Waits in the queues of the nodes.
    fn wait(&mut self) {
        let Some(waiter) = &mut self.waiter else { return };
        if !waiter.is_waiting() {
            // The nodes have told their time by now. Later the position stays as it is: if it
            // differed among the nodes, each could notify another waiter.
            let position = self.context.queue_position(waiter.since);
            self.session.set_queue_position(Some(position));
        }
        let subscribed = waiter.wait(self.id);
        self.session.handle_listening(clock::now(), subscribed);
    }

    fn end_acquire(&mut self, result: Result<Lease, Error>) {
        self.end_wait();
        if let Some(caller) = self.acquirer.take() {
            // A caller that is gone has abandoned the lock as well.
            respond(caller, result);
        }
    }

    fn end_wait(&mut self) {
        self.context.is_wait_over.store(true, Ordering::Relaxed);
        self.waiter = None;
    }

    fn report_risk(&mut self, lease: &Lease) {
        let (remaining, votes) = (clock::until(lease.valid_until), self.votes());
        let resources = &self.context.resources;
        self.span.in_scope(|| trace::not_renewed(resources, &votes, remaining));
        let error = Error::AtRisk { resources: self.resource_names(), remaining, votes };
        for caller in self.extenders.drain(..) {
            respond(caller, Err(error.clone()));
        }
    }

    fn report_release(&mut self, released: Released) {
        if let Some(caller) = self.releaser.take() {
            let result = match released {
                _ if self.session.was_lost_before_release() => Err(self.lost(Loss::Rejected)),
                Released::Confirmed => Ok(()),
                Released::Unconfirmed { expires_at } => Err(Error::Unconfirmed {
                    resources: self.resource_names(),
                    expires_in: clock::until(expires_at),
                    votes: self.votes(),
                }),
            };
            respond(caller, result);
        }
    }

    fn lost(&self, loss: Loss) -> Error {
        Error::Lost { resources: self.resource_names(), loss }
    }

    /// The locked resources, as the application names them.
    fn resource_names(&self) -> Resources {
        self.context.resources.without_prefix(&self.context.key_prefix)
    }

    fn votes(&self) -> Votes {
        let names = self.context.nodes.iter().map(|node| node.name().clone());
        Votes::new(names.zip(self.session.responses().map(Vote::of)).collect())
    }

    /// Moves the lock's clock ahead by its ttl, as if the machine had been suspended.
    #[cfg(feature = "test-util")]
    pub(crate) fn wake_late(&mut self) {
        let ttl = self.session.config().ttl().as_duration();
        self.handle_timeout(clock::now().saturating_add(ttl));
    }
}

/// Sends the result to a caller, which may be gone.
fn respond<T>(caller: Caller<T>, result: Result<T, Error>) {
    let _gone = caller.send(result);
}
