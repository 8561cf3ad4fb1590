//! Redlatch's lock with a planted bug, to test that the harness finds the bug.
//!
//! The lock itself has no switches for bugs. [`PlantedLock`] wraps the correct lock, and *distorts*
//! what goes in and comes out, so that it acts as if it had the bug. For example, to accept half of
//! the nodes as a majority, it passes one node's reply to the lock twice, as if from two nodes.
//!
//! [`LockBug`] describes each bug.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use redlatch_core::internal::Lock;
use redlatch_core::{
    Command, CommandId, Config, Drift, Event, Fence, Instant, Lease, MAX_NODES, NodeId, NodeSet,
    Op, Reply, Retry, Token, Ttl,
};

use super::LockBug;
use crate::history::RequestKind;
use crate::system::{Client, CoreClient, CoreRequest, Input, Outbox, Request};

/// A nonce that belongs to no client.
const UNKNOWN_NONCE: [u8; 16] = [u8::MAX; 16];

/// How long `LateMajority` uses a lease that had already expired when it was granted.
const LATE_GRANT_VALIDITY: Duration = Duration::from_millis(1);
/// How long `LongerLease` overstates a lease. The overstatement ends long before the keys expire,
/// so the checker can only find the bug at the moment of the grant.
const OVERSTATED_FOR: Duration = Duration::from_micros(1);
/// `LongerLease` adds a quarter of the ttl, to exceed the lock's margin for clock drift.
const OVERSTATEMENT_TTL_DIVISOR: u32 = 4;

/// A drift whose margin takes half of the ttl.
const HALF_TTL_PPM: u32 = 500_000;

/// The shipped lock, with a bug that alters its inputs or outputs.
// A bug sets only the fields that it needs, because every distinct value gives the model checker
// more states to explore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlantedLock {
    bug: LockBug,
    /// The correct lock.
    client: CoreClient,
    /// The kind of the latest command; `None` if the lock has sent none since its latest event.
    latest_command: Option<RequestKind>,

    /// The commands of the latest attempt, for bugs that forge replies to acquires.
    latest_attempt: Round,
    /// The commands of the latest extension, for bugs that forge replies to extensions.
    latest_extension: Round,
    /// `OneByOne`: the acquires that it sends one at a time.
    acquire_queue: AcquireQueue,
    /// `ShortFirstExtension`: the commands whose ttl it has halved.
    first_extension: Round,
    /// `SameToken`: the token of the first attempt, which replaces all later ones.
    first_token: Option<Token>,
    /// `NoUndo` and `NoUndoAtOneNode`: the token of the latest grant. Releases of this token are
    /// sent unchanged.
    granted_token: Option<Token>,
    /// `HeldInRelease`: the lease that it keeps reporting during a release.
    lingering_lease: Option<Lease>,
    /// `LateMajority`: the time that the lock sees until its attempt ends.
    clock_stopped_at: Option<Instant>,
    /// `LongerLease`: the time from which it reports the true lease again.
    overstates_until: Option<Instant>,
}

impl PlantedLock {
    pub(super) fn new(bug: LockBug, config: &Config) -> Self {
        Self {
            bug,
            client: CoreClient::new(distort_config(bug, *config)),
            latest_command: None,
            latest_attempt: Round::EMPTY,
            latest_extension: Round::EMPTY,
            acquire_queue: AcquireQueue::EMPTY,
            first_extension: Round::EMPTY,
            first_token: None,
            granted_token: None,
            lingering_lease: None,
            clock_stopped_at: None,
            overstates_until: None,
        }
    }

    fn config(&self) -> &Config {
        self.client.lock.config()
    }

    /// Returns `true` if an attempt is waiting for the replies to its acquires.
    fn is_acquiring(&self) -> bool {
        self.latest_command == Some(RequestKind::Acquire) && self.client.lock.lease().is_none()
    }

    /// Passes `input` to the lock. The bug may distort the time and the reply.
    fn handle_input(&mut self, now: Instant, input: Input<CoreRequest>) {
        self.end_overstatement_if_due(now);
        let lock_time = self.distort_clock(now);

        match input {
            Input::Reply { request: CoreRequest { id: Some(id), op, .. }, reply, .. } => {
                self.handle_reply(lock_time, id, &op, reply);
            }
            Input::Notification { node, .. } => {
                self.client.feed(lock_time, input);
                self.after_notification(lock_time, node);
            }
            Input::Acquire { .. }
            | Input::Extend
            | Input::Release
            | Input::Reply { .. }
            | Input::Timeout => self.client.feed(lock_time, input),
        }
    }

    /// Sends the lock's commands, unless the bug withholds them.
    fn send_commands(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) {
        while let Some(command) = self.client.lock.poll_command() {
            // `asked` is the kind of the command: acquire, extend and so on.
            let request = CoreRequest::new(Some(command.id), command.op);
            self.latest_command = Some(request.asked());

            if let Some(command) = self.distort_command(now, command) {
                out.command(&command);
            }
        }
    }

    fn report_events(&mut self, now: Instant, out: &mut Outbox<CoreRequest>) {
        while let Some(event) = self.client.lock.poll_event() {
            self.latest_command = None;
            let event = self.distort_event(now, event);
            out.tell(event);
        }
    }

    // Time. The lock reads no clock: it gets the time with each input, and requests a timer. To
    // make the lock miss a deadline, a bug passes it an earlier time and suppresses the timer.

    /// Returns the time that the lock sees instead of `now`.
    fn distort_clock(&self, now: Instant) -> Instant {
        match (self.bug, self.client.lock.lease()) {
            // The clock stands still during an attempt, so that no reply seems late.
            (LockBug::LateMajority, _) => self.clock_stopped_at.unwrap_or(now),
            // The clock never reaches the end of the lease, so that the lock can still extend it.
            (LockBug::Revived, Some(lease)) => {
                let last_valid = lease.valid_until.saturating_sub(Duration::from_nanos(1));
                now.min(last_valid)
            }
            _ => now,
        }
    }

    /// Returns the timer to set, when the correct lock asks for `timer`.
    fn distort_timer(&self, timer: Option<Instant>) -> Option<Instant> {
        let is_releasing = self.latest_command == Some(RequestKind::Release);

        match (self.bug, self.client.lock.lease()) {
            (LockBug::NeverWakes, _) => None,

            // An attempt never times out.
            (LockBug::LateMajority, _) if self.clock_stopped_at.is_some() => None,
            (LockBug::NoRefusals, _) if self.is_acquiring() => None,
            (LockBug::OneByOne, _) if self.acquire_queue.head().is_some() => None,

            // The lock sleeps through the end of its lease.
            (LockBug::Revived, Some(lease)) if timer == Some(lease.valid_until) => None,
            // Also wake up to stop overstating the lease.
            (LockBug::LongerLease, _) => [timer, self.overstates_until].into_iter().flatten().min(),
            (LockBug::LateRelease, _) if is_releasing => {
                let ttl = self.config().ttl().as_duration();
                timer.map(|at| at.saturating_add(ttl))
            }
            _ => timer,
        }
    }

    // Commands. A bug that forges replies later records the commands here, because forging a reply
    // takes the command's id.

    /// Returns the command to send instead of `command`, or `None` to send nothing now.
    fn distort_command(&mut self, now: Instant, mut command: Command) -> Option<Command> {
        self.note_command(now, command);
        let node = command.id.node();

        match (self.bug, &mut command.op) {
            (LockBug::NeverReleases, Op::Release { .. }) => return None,
            // Hold the command back. `acquire_queue` sends it once the previous node has replied.
            (LockBug::OneByOne, Op::Acquire { .. }) => {
                self.acquire_queue.push(command);
                return None;
            }

            // Shorten the ttl to the validity, which is how long the client relies on its keys.
            // This leaves no margin for drift.
            (LockBug::NoDriftMargin, Op::Acquire { ttl, .. } | Op::Extend { ttl, .. }) => {
                *ttl = Ttl::new(self.config().validity()).unwrap_or(*ttl);
            }
            (LockBug::ShortFirstExtension, Op::Extend { .. }) => {
                self.halve_ttl_if_first_extension(&mut command);
            }

            (LockBug::SameToken, op) => {
                let token = op.token_mut();
                let first_token = *self.first_token.get_or_insert(*token);
                *token = first_token;
            }

            (LockBug::NoUndo, op) => self.spoil_undo(op),
            (LockBug::NoUndoAtOneNode, op) if self.is_spare_node(node) => self.spoil_undo(op),
            _ => {}
        }

        Some(command)
    }

    /// Remembers an outgoing `command` if the bug needs it later, to tamper with the replies.
    ///
    /// Depending on the bug, this records the command as part of the latest attempt or extension,
    /// notes the fence of a seal, or stops the lock's clock.
    fn note_command(&mut self, now: Instant, command: Command) {
        match (self.bug, command.op) {
            (
                LockBug::HalfIsEnough
                | LockBug::AnyReply
                | LockBug::DuplicateYes
                | LockBug::LargestFence
                | LockBug::SmallestFence
                | LockBug::AnySealOfLatecomers
                | LockBug::NotifiedIsYes,
                Op::Acquire { .. },
            ) => self.latest_attempt.record(command),
            (
                LockBug::ExtendedFromReply | LockBug::OneExtendsAll | LockBug::AnyExtension,
                Op::Extend { .. },
            ) => self.latest_extension.record(command),
            (LockBug::AnySealOfLatecomers, Op::Seal { fence, .. }) => self.note_seal(fence),
            // Stop the lock's clock, so that no reply seems late.
            (LockBug::LateMajority, Op::Acquire { .. }) => {
                self.clock_stopped_at.get_or_insert(now);
            }
            _ => {}
        }
    }

    /// Makes `op` useless if it is an *undo*: the release of a key that a failed attempt has set.
    fn spoil_undo(&self, op: &mut Op) {
        let Op::Release { token, position } = op else { return };
        let was_granted = self.granted_token == Some(*token);
        if was_granted {
            return;
        }

        // Substitute an unknown token. The node rejects the release and keeps the key, while the
        // lock considers the key gone.
        *token = Token::new(UNKNOWN_NONCE, 0);
        // Clear the position, or the release would put the unknown client into the node's queue.
        *position = None;
    }

    /// Returns `true` if `node` is the first of three or more, so that the others are still a
    /// majority.
    fn is_spare_node(&self, node: NodeId) -> bool {
        node.index() == 0 && self.config().quorum().nodes().len() > 2
    }

    // Replies and notifications. A bug can change a reply's content, or attribute the reply to
    // other commands. The lock identifies the node and the command only by the `CommandId` that
    // comes with the reply.

    /// Passes the reply to the command `id` to the lock. The bug may change the reply, drop it, or
    /// deliver it with the ids of other commands.
    fn handle_reply(&mut self, now: Instant, id: CommandId, op: &Op, reply: Reply) {
        let reply = self.distort_reply(id, op, reply);
        let node = id.node();
        let is_for_latest_attempt = self.latest_attempt.contains(id);
        let is_for_latest_extension = self.latest_extension.contains(id);
        let is_extension = matches!(op, Op::Extend { .. });

        match (self.bug, reply) {
            // Deliver a reply to an old command as if it were the reply to the latest one.
            (LockBug::AnyReply, _) => {
                let latest_id = self.latest_attempt.id_for(node).unwrap_or(id);
                self.deliver(now, latest_id, reply);
            }
            (LockBug::AnyExtension, _) if is_extension => {
                let latest_id = self.latest_extension.id_for(node).unwrap_or(id);
                self.deliver(now, latest_id, reply);
            }

            // Deliver one node's acceptance as if other nodes had sent it too.
            (LockBug::HalfIsEnough, Reply::Accepted { .. }) if is_for_latest_attempt => {
                self.deliver_first_acceptance_twice(now, id, reply);
            }
            (LockBug::DuplicateYes, Reply::Accepted { .. }) if is_for_latest_attempt => {
                self.deliver_duplicate_from_other_node(now, id, reply);
            }
            (LockBug::OneExtendsAll, Reply::Accepted { .. }) if is_for_latest_extension => {
                self.deliver_extension_from_all_nodes(now, id, reply);
            }

            // The lease gets a wrong end, or a wrong fence.
            (LockBug::ExtendedFromReply, Reply::Accepted { .. }) if is_extension => {
                self.deliver_extension_as_if_sent_now(now, id, reply);
            }
            (
                LockBug::LargestFence | LockBug::SmallestFence,
                Reply::Accepted { fence: Some(fence) },
            ) if is_for_latest_attempt => self.deliver_with_equal_fences(now, node, fence),

            (LockBug::NoRefusals, Reply::Rejected { .. }) if self.is_acquiring() => {
                // The lock never learns of the rejection.
            }
            (LockBug::OneByOne, _) => {
                self.acquire_queue.remove(id);
                self.deliver(now, id, reply);
            }
            _ => self.deliver(now, id, reply),
        }
    }

    /// Returns the reply that the lock sees instead of `reply`.
    fn distort_reply(&self, id: CommandId, op: &Op, reply: Reply) -> Reply {
        match (self.bug, op, reply) {
            (LockBug::QuarantineIsYes, _, Reply::Quarantined { .. }) => {
                Reply::Accepted { fence: None }
            }
            (LockBug::RejectionIsSilence, Op::Extend { .. }, Reply::Rejected { .. }) => {
                Reply::Unknown
            }
            // Report a rejection, so that the lock does not rely on an extension whose ttl the bug
            // has halved.
            (LockBug::ShortFirstExtension, ..) if self.first_extension.contains(id) => {
                Reply::Rejected { remaining: None, fence: None }
            }
            // A seal asks a node to store a fence. The lock sees that same fence confirmed, even if
            // the node replied with a larger fence.
            (
                LockBug::AnySeal | LockBug::AnySealOfLatecomers,
                Op::Seal { fence, .. },
                Reply::Accepted { .. },
            ) => Reply::Accepted { fence: Some(*fence) },
            (LockBug::AnySealOfLatecomers, Op::Acquire { .. }, Reply::Accepted { fence }) => {
                Reply::Accepted { fence: fence.map(|fence| self.cap_fence_of_latecomer(fence)) }
            }
            _ => reply,
        }
    }

    /// Gives `reply` to the correct lock, as the reply to the command `id`.
    fn deliver(&mut self, now: Instant, id: CommandId, reply: Reply) {
        self.client.lock.handle_reply(now, id, reply);
    }

    /// Applies the bug after the lock has handled a notification from the node `node_index`.
    fn after_notification(&mut self, now: Instant, node_index: usize) {
        if self.bug == LockBug::NotifiedIsYes && self.is_acquiring() {
            let acquire_id =
                NodeId::new(node_index).and_then(|node| self.latest_attempt.id_for(node));
            if let Some(id) = acquire_id {
                self.deliver(now, id, Reply::Accepted { fence: None });
            }
        }

        if self.bug == LockBug::EndlessNotifications {
            // A lock makes an attempt whenever it has just subscribed to notifications. Trigger
            // that attempt by pretending to unsubscribe and subscribe again.
            self.client.lock.handle_listening(now, NodeSet::EMPTY);
            self.client.lock.handle_listening(now, NodeSet::first(MAX_NODES));
        }
    }

    // The events and leases that the application sees.

    /// Returns the event that the application gets instead of `event`.
    fn distort_event(&mut self, now: Instant, mut event: Event) -> Event {
        self.note_event(now, event);

        if let Event::Granted(lease) = &mut event
            && let Some(valid_until) = self.wrong_end_of_grant(now, lease)
        {
            // The lock has to believe the wrong end too, so replace it with a new lock that adopts
            // the altered lease.
            lease.valid_until = valid_until;
            self.client.lock = Lock::adopt(*self.config(), now, lease);
        }

        if let Event::Granted(lease)
        | Event::Extended(lease)
        | Event::AtRisk { lease, .. }
        | Event::Lost { lease, .. } = &mut event
        {
            *lease = self.distort_lease(*lease);
        }
        event
    }

    /// Records what the bug needs to know about `event` later.
    fn note_event(&mut self, now: Instant, event: Event) {
        match (self.bug, event) {
            // The attempt has ended, so the lock's clock runs again.
            (LockBug::LateMajority, _) => self.clock_stopped_at = None,
            (LockBug::LongerLease, Event::Granted(_)) => {
                self.overstates_until = Some(now.saturating_add(OVERSTATED_FOR));
            }
            (LockBug::NoUndo | LockBug::NoUndoAtOneNode, Event::Granted(lease)) => {
                self.granted_token = Some(lease.token);
            }
            (
                LockBug::HeldInRelease,
                Event::Granted(lease) | Event::Extended(lease) | Event::AtRisk { lease, .. },
            ) => self.lingering_lease = Some(lease),
            (
                LockBug::HeldInRelease,
                Event::Released(_) | Event::Lost { .. } | Event::Failed { .. },
            ) => self.lingering_lease = None,
            _ => {}
        }
    }

    /// Returns the wrong `valid_until` for a lease granted `now`, or `None` if the bug does not
    /// miscalculate it.
    fn wrong_end_of_grant(&self, now: Instant, lease: &Lease) -> Option<Instant> {
        if self.bug == LockBug::ValidFromReply {
            return Some(now.saturating_add(self.config().validity()));
        }
        if self.bug == LockBug::LateMajority {
            return Some(lease.valid_until.max(now.saturating_add(LATE_GRANT_VALIDITY)));
        }
        None
    }

    /// Lets `LongerLease` report the true lease again, once `OVERSTATED_FOR` has passed.
    fn end_overstatement_if_due(&mut self, now: Instant) {
        if self.overstates_until.is_some_and(|until| now >= until) {
            self.overstates_until = None;
        }
    }

    /// Returns the lease that the application sees instead of `lease`.
    fn distort_lease(&self, mut lease: Lease) -> Lease {
        if self.bug == LockBug::SameToken {
            lease.token = self.first_token.unwrap_or(lease.token);
        }
        if self.bug == LockBug::LongerLease && self.overstates_until.is_some() {
            let overstatement = self.config().ttl().as_duration() / OVERSTATEMENT_TTL_DIVISOR;
            lease.valid_until = lease.valid_until.saturating_add(overstatement);
        }
        if self.bug == LockBug::SwappedFences {
            lease.fence = lease.fence.map(swap_with_neighbour);
        }
        lease
    }

    // Extra votes. The correct lock counts each node once, however often it accepts. But it knows
    // the sender of a reply only from the `CommandId`. So these bugs deliver an acceptance with
    // another node's id.

    /// Delivers the first acceptance from a second node too, so that the lock needs one vote less.
    fn deliver_first_acceptance_twice(&mut self, now: Instant, id: CommandId, reply: Reply) {
        let is_first = self.latest_attempt.accepted.is_empty();
        self.latest_attempt.accepted.insert(id.node());

        self.deliver(now, id, reply);
        if is_first && let Some(other_id) = self.latest_attempt.first_unaccepted() {
            self.deliver(now, other_id, reply);
        }
    }

    /// Delivers an acceptance. A duplicate seems to come from a node that has not accepted.
    fn deliver_duplicate_from_other_node(&mut self, now: Instant, mut id: CommandId, reply: Reply) {
        let is_duplicate = self.latest_attempt.accepted.contains(id.node());
        if is_duplicate && let Some(other_id) = self.latest_attempt.first_unaccepted() {
            id = other_id;
        }

        self.latest_attempt.accepted.insert(id.node());
        self.deliver(now, id, reply);
    }

    /// Delivers one node's acceptance of the latest extension as if every node had sent it.
    fn deliver_extension_from_all_nodes(&mut self, now: Instant, id: CommandId, reply: Reply) {
        let all_nodes = self.config().quorum().nodes();
        for forged_id in self.latest_extension.ids_for(all_nodes) {
            self.deliver(now, forged_id, reply);
        }

        // Deliver the real reply again, so that it comes last. If the lock has moved on to a new
        // token, it releases the old token only on the node whose acceptance came last. That should
        // be the node that really accepted.
        self.deliver(now, id, reply);
    }

    // Fences that the nodes have not agreed on. The correct lock seals the largest fence, and
    // starts over if it then sees an even larger fence. These bugs hide the differences from the
    // lock.

    /// Holds acceptances back until they are a majority, and then delivers them all with the same
    /// fence, so that the lock sees no need for a seal.
    fn deliver_with_equal_fences(&mut self, now: Instant, node: NodeId, fence: Fence) {
        let chosen = match self.latest_attempt.fence_to_grant {
            None => fence,
            Some(earlier) if self.bug == LockBug::LargestFence => earlier.max(fence),
            Some(earlier) => earlier.min(fence),
        };
        self.latest_attempt.fence_to_grant = Some(chosen);

        self.latest_attempt.accepted.insert(node);
        let accepted = self.latest_attempt.accepted;
        if accepted.len() >= self.config().quorum().majority() {
            for id in self.latest_attempt.ids_for(accepted) {
                self.deliver(now, id, Reply::Accepted { fence: Some(chosen) });
            }
        }
    }

    /// Records that the lock is sealing `fence`.
    fn note_seal(&mut self, fence: Fence) {
        self.latest_attempt.fence_to_grant = self.latest_attempt.fence_to_grant.max(Some(fence));
    }

    /// Returns the fence that the lock sees when a node accepts an acquire with `answered`.
    ///
    /// A *latecomer* replies after the seal has begun. If the lock is sealing 7 and the latecomer
    /// returns 9, the lock sees 6. The node then seems to be behind, so the lock sends it the seal
    /// of 7, instead of starting over with 9.
    fn cap_fence_of_latecomer(&self, answered: Fence) -> Fence {
        if let Some(being_sealed) = self.latest_attempt.fence_to_grant
            && let Some(just_below) = Fence::new(being_sealed.get() - 1)
        {
            return answered.min(just_below);
        }
        answered
    }

    // Wrong durations of extensions. The correct lock asks each node for the full ttl. It counts
    // the new validity from when it sent the command, and reads that time from the `CommandId` that
    // comes back with the reply.

    /// Halves the ttl in `command` and records it, if it belongs to the lock's first extension.
    fn halve_ttl_if_first_extension(&mut self, command: &mut Command) {
        let round = command.id.round();
        let first_round = self.first_extension.number().unwrap_or(round);

        if round == first_round
            && let Op::Extend { ttl, .. } = &mut command.op
        {
            let half_ttl_ms = ttl.millis() / 2;
            *ttl = Ttl::from_millis(half_ttl_ms).unwrap_or(*ttl);
            self.first_extension.record(*command);
        }
    }

    /// Delivers the acceptance of an extension so that its validity counts from `now`.
    fn deliver_extension_as_if_sent_now(&mut self, now: Instant, id: CommandId, reply: Reply) {
        // Deliver the reply twice. The forged id makes the lease too long. The real id is needed
        // too, because only a reply with that id counts towards the extension's majority.
        if let Some(forged_id) = self.forge_id_of_new_extension(now, id.node()) {
            self.deliver(now, forged_id, reply);
        }
        self.deliver(now, id, reply);
    }

    /// Returns the id that an extension would have if the lock sent it to `node` right `now`.
    ///
    /// Only a `Lock` can create ids, so this function starts an extension on a copy of the lock.
    /// The real lock accepts any id that carries its token, and counts the validity from the time
    /// in that id.
    fn forge_id_of_new_extension(&self, now: Instant, node: NodeId) -> Option<CommandId> {
        // Fail the current extension first, because a lock runs only one at a time.
        let mut copy = self.client.lock;
        for id in self.latest_extension.ids() {
            copy.handle_reply(now, id, Reply::Unknown);
        }
        // Ignore the error: `extend` fails only if the lease is over, and then there is nothing to
        // prolong.
        let _ = copy.extend(now);

        std::iter::from_fn(|| copy.poll_command())
            .map(|command| command.id)
            .find(|id| id.node() == node)
    }
}

impl Client for PlantedLock {
    type Request = CoreRequest;

    fn input(&mut self, now: Instant, input: Input<CoreRequest>, out: &mut Outbox<CoreRequest>) {
        // Remember the head of the queue, so that a new head can be sent below. Only `OneByOne`
        // uses the queue.
        let in_flight = self.acquire_queue.head();
        self.handle_input(now, input);
        self.send_commands(now, out);
        self.acquire_queue.send_head_if_new(in_flight, out);
        self.report_events(now, out);
    }

    fn wake_at(&self) -> Option<Instant> {
        self.distort_timer(self.client.wake_at())
    }

    fn lease(&self) -> Option<Lease> {
        let lease = self.client.lease().or(self.lingering_lease)?;
        Some(self.distort_lease(lease))
    }

    fn is_idle(&self) -> bool {
        self.client.is_idle()
    }
}

// The model checker compares locks by their hashed fields. A lock has only one bug, and a bug uses
// at most one of the `Round` fields, one of the token fields and one of the time fields. Hash only
// the used field of each group, because the other fields stay empty.
impl Hash for PlantedLock {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Destructure without `..`, so that the compiler flags a new field that is missing here.
        let Self {
            bug,
            client,
            latest_command,
            latest_attempt,
            latest_extension,
            acquire_queue,
            first_extension,
            first_token,
            granted_token,
            lingering_lease,
            clock_stopped_at,
            overstates_until,
        } = self;

        let rounds = [latest_attempt, latest_extension, acquire_queue.as_round(), first_extension];
        let empty = Round::EMPTY;
        let used_round = rounds.into_iter().find(|round| **round != empty).unwrap_or(&empty);
        let used_token = first_token.or(*granted_token);
        let used_time = clock_stopped_at.or(*overstates_until);

        (bug, client, used_round, latest_command, used_token, lingering_lease, used_time)
            .hash(state);
    }
}

/// Swaps 2 with 3, 4 with 5, and so on. Fence 1 is unchanged, because 0 is not a valid fence.
fn swap_with_neighbour(fence: Fence) -> Fence {
    Fence::new(fence.get() ^ 1).unwrap_or(fence)
}

/// Returns `config` with the bug applied, or unchanged if the result would be invalid.
fn distort_config(bug: LockBug, config: Config) -> Config {
    if bug == LockBug::NoDriftMargin {
        with_full_validity(config).unwrap_or(config)
    } else if bug == LockBug::HalfValidity {
        with_half_validity(config).unwrap_or(config)
    } else if bug == LockBug::NoJitter {
        config.with_retry(config.retry().with_delays(Retry::MIN_DELAY, Retry::MIN_DELAY))
    } else {
        config
    }
}

/// Returns settings whose validity is the whole ttl of `config`.
fn with_full_validity(config: Config) -> Option<Config> {
    // Even with zero drift, the lock subtracts a fixed margin from the ttl. Add that margin to the
    // ttl to cancel it out. `distort_command` puts the original ttl back into the commands.
    let no_drift = Drift::from_ppm(0)?;
    let ttl = config.ttl().as_duration() + no_drift.margin(config.ttl());

    let mut longer = Config::new(config.quorum(), Ttl::new(ttl).ok()?).ok()?;
    longer = longer.with_drift(no_drift).ok()?;
    longer = longer.with_min_validity(config.min_validity()).ok()?;
    longer = longer.with_node_timeout(config.node_timeout()).ok()?;
    longer = longer.with_retry(config.retry());
    if let Some(renewal) = config.renewal() {
        longer = longer.with_renewal(renewal);
    }
    Some(longer)
}

fn with_half_validity(config: Config) -> Option<Config> {
    let drift = Drift::from_ppm(HALF_TTL_PPM)?;
    config.with_drift(drift).ok()
}

/// The pending acquires of the latest attempt.
///
/// The correct lock sends its acquires to all nodes concurrently. `OneByOne` puts them into a
/// queue, and sends only the head. A reply removes the head, so that the next node is queried. With
/// any other bug, the queue stays empty.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AcquireQueue(Round);

impl AcquireQueue {
    const EMPTY: Self = Self(Round::EMPTY);

    /// Adds an acquire, and discards any acquires of earlier attempts.
    fn push(&mut self, acquire: Command) {
        self.0.record(acquire);
    }

    fn remove(&mut self, id: CommandId) {
        self.0.commands.retain(|command| command.id != id);
    }

    fn head(&self) -> Option<Command> {
        self.0.commands.first().copied()
    }

    /// Sends the head, unless it is the acquire that is already `in_flight`.
    fn send_head_if_new(&self, in_flight: Option<Command>, out: &mut Outbox<CoreRequest>) {
        if let Some(head) = self.head()
            && Some(head) != in_flight
        {
            out.command(&head);
        }
    }

    const fn as_round(&self) -> &Round {
        &self.0
    }
}

/// The commands of one round, and what the bug has noted about their replies.
///
/// The lock matches replies to commands by id, so a bug needs these ids to forge a reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    commands: Vec<Command>,
    /// The nodes that have accepted their command.
    accepted: NodeSet,
    /// The fence with which the bug lets this attempt succeed; `None` until it has chosen one.
    fence_to_grant: Option<Fence>,
}

impl Round {
    const EMPTY: Self =
        Self { commands: Vec::new(), accepted: NodeSet::EMPTY, fence_to_grant: None };

    /// Adds `command`. If it belongs to a new round, the previous round is discarded first.
    fn record(&mut self, command: Command) {
        let begins_new_round = self.number().is_some_and(|number| number != command.id.round());
        if begins_new_round {
            *self = Self::EMPTY;
        }
        self.commands.push(command);
    }

    /// Returns the number that the lock has given to this round; `None` if it has no commands.
    fn number(&self) -> Option<u32> {
        self.commands.first().map(|command| command.id.round())
    }

    fn ids(&self) -> impl Iterator<Item = CommandId> {
        self.commands.iter().map(|command| command.id)
    }

    fn contains(&self, id: CommandId) -> bool {
        self.ids().any(|recorded| recorded == id)
    }

    /// Returns the id of the command that was sent to `node`.
    fn id_for(&self, node: NodeId) -> Option<CommandId> {
        self.ids().find(|id| id.node() == node)
    }

    /// Returns the ids of the commands that were sent to `nodes`.
    fn ids_for(&self, nodes: NodeSet) -> Vec<CommandId> {
        self.ids().filter(|id| nodes.contains(id.node())).collect()
    }

    /// Returns the id of the first command whose node has not accepted it.
    fn first_unaccepted(&self) -> Option<CommandId> {
        self.ids().find(|id| !self.accepted.contains(id.node()))
    }
}
