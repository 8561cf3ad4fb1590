//! Turns a violation that the model checker has found into a counterexample for people: a *story*.
//!
//! The search yields only the fingerprints of the states on the path. This module replays the steps
//! between the states, and the `Narrator` describes each step as a sentence and as events for a
//! timeline.

use std::fmt;

use redlatch_core::{Lease, Op, Reply, Token};
use redlatch_node::internal::is_reservation;

use super::bounds::TICK_MS;
use super::client::{Action, Delivery, Message, client_of};
use super::node::FOREIGN_CLIENT;
use super::space::{Cache, ClientEntry, InternedAction, Space, State, Step};
use crate::check::Invariant;
use crate::clock::TrueTime;
use crate::history::{History, Process, ReplyKind, RequestKind, TokenName, What, answer_of};
use crate::system::{ModelClient, ModelNode, Request as _};

/// The time between two steps in the history of a [`Story`].
pub const STEP: TrueTime = 1_000_000;

/// A placeholder for an unknown end time, later than any story. An event has to say when its key,
/// lease or quarantine ends, but in the model only a later step decides that.
const AFTER_THE_STORY: TrueTime = STEP * 1_000;
/// The number of a model's only resource.
const RESOURCE: u8 = 0;

/// The request number for an event that has no matching entry in the `RequestLog`. An example is an
/// error that a client receives before the node has executed the request.
const UNLINKED: u32 = u32::MAX;

/// A shortest counterexample: the steps that lead to the violation of an invariant.
#[derive(Clone, Debug)]
pub struct Story {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The violation, in a sentence.
    pub end: String,
    /// The steps, one sentence each.
    pub steps: Vec<String>,
    /// The steps as events, one millisecond apart.
    pub history: History,
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in (1..).zip(&self.steps) {
            writeln!(f, "{number:3}. {step}")?;
        }
        write!(f, "     {}: {}", self.invariant, self.end)
    }
}

/// A step that violates an invariant, with the fingerprints of the states before and after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ViolatingStep {
    pub(crate) invariant: Invariant,
    pub(crate) to: u64,
    pub(crate) from: u64,
}

/// A lease that a client was granted.
#[derive(Clone, Copy, Debug)]
struct Grant {
    client: u8,
    token: Token,
    /// The fencing token; 0 if the lease has none.
    fence: u64,
}

/// Builds the story that follows `path` and ends with `violating_step`. `path` has the fingerprints
/// of the states before that step, beginning with the initial state.
pub(crate) fn build<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    path: &[u64],
    violating_step: &ViolatingStep,
) -> Story {
    let invariant = violating_step.invariant;
    let mut state = space.initial();
    let mut cache = Cache::default();
    let mut narrator = Narrator::new(space);

    // The search keeps only fingerprints, so the steps between them have to be found again.
    for &to in path.iter().skip(1) {
        let found = find_step(space, &state, &mut cache, |next, violated| {
            violated.is_none() && space.fingerprint(next) == to
        });
        let Some((step, next)) = found else { break };
        narrator.describe_step(&state, &next, step);
        state = next;
    }

    // `path` ends just before the violation, so find the last step. Either that step or the state
    // after it violates the invariant.
    let last = find_step(space, &state, &mut cache, |next, violated| {
        let violated = violated.or_else(|| space.check_state(next));
        violated == Some(invariant) && space.fingerprint(next) == violating_step.to
    });
    let mut granted = None;
    if let Some((step, next)) = last {
        narrator.describe_step(&state, &next, step);
        granted = granted_by(space, &state, step);
        state = next;
    }

    let Narrator { mut history, steps, .. } = narrator;
    history.note(steps.len() as u64 * STEP, Process::Harness, What::Violated { invariant });
    let end = describe_violation(space, &state, invariant, granted);
    Story { invariant, end, steps, history }
}

/// Returns the first step from `state` that satisfies `is_wanted`, and the next state. `is_wanted`
/// gets that state, and the invariant that the step itself violates, if any.
fn find_step<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    cache: &mut Cache,
    is_wanted: impl Fn(&State, Option<Invariant>) -> bool,
) -> Option<(Step, State)> {
    let mut found = None;
    space.successors(state, cache, |step, next, violated| {
        if found.is_none() && is_wanted(&next, violated) {
            found = Some((step, next));
        }
    });
    found
}

/// Returns the lease that `step` grants, if any.
fn granted_by<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    step: Step,
) -> Option<Grant> {
    let Step::Action { client, index } = step else { return None };
    let entry = space.client(state.clients[usize::from(client)]);
    let lease = space.actions(entry).get(usize::from(index))?.effects.granted?;
    let fence = lease.fence.map_or(0, |fence| fence.get());
    Some(Grant { client, token: lease.token, fence })
}

/// Describes the violation in a sentence. `granted` is the lease that the last step has granted.
fn describe_violation<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    violated: Invariant,
    granted: Option<Grant>,
) -> String {
    let holders = holders(space, state);
    let largest = state.largest_fence();

    match (violated, granted) {
        (Invariant::Witness, _) => {
            // Include `granted`: the last step may have granted a lease that has already expired,
            // and is therefore missing from `holders`.
            let mut grants = holders.into_iter().chain(granted);
            let description = grants.find_map(|grant| describe_if_unbacked(space, state, grant));
            description.unwrap_or_else(|| violated.rule().to_owned())
        }
        (Invariant::Mutex, _) => {
            let names: Vec<_> =
                holders.iter().map(|Grant { client, .. }| format!("c{client}")).collect();
            format!("{} believe at once that they hold the lock", names.join(" and "))
        }
        (Invariant::FenceUnique, Some(Grant { client, fence, .. })) => {
            format!("c{client} is granted fence {fence}, which was granted before")
        }
        (Invariant::FenceOrder, Some(Grant { client, fence, .. })) => format!(
            "c{client} is granted fence {fence}, but fence {largest} was granted before it asked"
        ),
        (Invariant::HoldOrder, _) if holders.iter().all(|grant| grant.token.is_shared()) => {
            format!("a client reads with another fence than {largest}, which was granted")
        }
        (Invariant::HoldOrder, _) => {
            format!("a client holds the lock with a lower fence than {largest}, which was granted")
        }
        (Invariant::NoGhost, _) => {
            "nothing is under way, but a node still has a key that no client uses".to_owned()
        }
        (Invariant::Progress, _) => "a client is rejected, though it is the only one".to_owned(),
        (Invariant::Termination, _) => {
            "an operation is under way that no timer will ever end".to_owned()
        }
        _ => violated.rule().to_owned(),
    }
}

/// Returns the leases that clients believe they hold.
fn holders<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
) -> Vec<Grant> {
    let mut holders = Vec::new();
    for (client, &id) in (0..).zip(&state.clients[..space.bounds.clients]) {
        if let Some(belief) = space.client(id).belief {
            holders.push(Grant { client, token: belief.token, fence: belief.fence.into() });
        }
    }
    holders
}

/// Describes a lease that too few nodes back. Returns `None` if a majority backs it.
fn describe_if_unbacked<Client: ModelClient, Node: ModelNode>(
    space: &Space<Client, Node>,
    state: &State,
    grant: Grant,
) -> Option<String> {
    let backers = space.count_backers(state, &grant.token);
    let majority = space.bounds.majority();
    if backers >= majority {
        return None;
    }

    let client = grant.client;
    let count = space.bounds.nodes;
    Some(format!(
        "c{client} believes that it holds the lock, but only {backers} of {count} nodes back it \
         ({majority} needed)"
    ))
}

/// Whether a lease has any time left when it is granted.
#[derive(Clone, Copy, Debug)]
enum Validity {
    Valid,
    AlreadyExpired,
}

/// Describes each step as events and as a sentence.
///
/// A sentence begins with a cause, and continues with its consequences: "c0 asks for the lock,
/// sends acquire to n0". The model does not record consequences, so the narrator finds them by
/// comparing each client and node before and after the step. The events feed the timeline of a
/// report.
#[derive(Debug)]
struct Narrator<'a, Client, Node> {
    space: &'a Space<Client, Node>,
    history: History,
    /// The sentences of the finished steps.
    steps: Vec<String>,
    /// The sentence for the current step.
    sentence: String,
    /// The subject of the sentence's last clause.
    subject: Option<Process>,
    request_log: RequestLog,
}

impl<'a, Client: ModelClient, Node: ModelNode> Narrator<'a, Client, Node> {
    const fn new(space: &'a Space<Client, Node>) -> Self {
        Self {
            space,
            history: History::recording(),
            steps: Vec::new(),
            sentence: String::new(),
            subject: None,
            request_log: RequestLog::new(),
        }
    }

    /// Returns the position of the current step on the timeline. Each step advances it by `STEP`,
    /// regardless of how many ticks have passed in the model.
    fn now(&self) -> TrueTime {
        (self.steps.len() as u64 + 1) * STEP
    }

    /// Adds `event` to the timeline, and `clause` to the sentence, with `process` as its subject.
    fn record(&mut self, process: Process, event: What, clause: fmt::Arguments<'_>) {
        self.history.note(self.now(), process, event);

        let sentence = &self.sentence;
        self.sentence = if sentence.is_empty() {
            format!("{process} {clause}")
        } else if self.subject == Some(process) {
            format!("{sentence}, {clause}")
        } else {
            format!("{sentence}; {process} {clause}")
        };
        self.subject = Some(process);
    }

    /// Describes the step from `before` to `after`.
    fn describe_step(&mut self, before: &State, after: &State, step: Step) {
        self.describe_cause(before, after, step);

        for client in 0..self.space.bounds.clients as u8 {
            let old = self.client_in(before, client);
            let new = self.client_in(after, client);
            self.describe_lease_change(client, old, new, self.action_of(client, before, step));
            self.describe_new_requests(client, old, new);
        }
        for node in 0..self.space.bounds.nodes {
            self.describe_node(before, after, node);
        }

        self.steps.push(std::mem::take(&mut self.sentence));
        self.subject = None;
    }

    /// Describes the step itself, without its consequences.
    fn describe_cause(&mut self, before: &State, after: &State, step: Step) {
        match step {
            Step::Action { client, .. } => {
                if let Some(taken) = self.action_of(client, before, step) {
                    self.describe_action(client, self.client_in(before, client), taken.action);
                }
            }
            Step::Execute { client, index, delivery, subscriber } => {
                let messages = &self.client_in(before, client).state.messages;
                let Some(message) = messages.get(usize::from(index)) else { return };

                // A step does not store its reply, so execute the request again.
                let node = self.space.node(before.nodes[usize::from(message.node)]);
                if let Some((_, reply)) = node.state.apply(&message.op, subscriber) {
                    self.describe_delivery(client, message, delivery, &reply);
                }
            }
            Step::Crash { node } => self.describe_crash(after, node),
            // `describe_node` reports that the key is gone.
            Step::Expire { .. } => {}
            // A tick has no process and no event, so it begins the sentence without `record`.
            Step::Tick => self.sentence = format!("{TICK_MS} ms passes"),
        }
    }

    fn client_in(&self, state: &State, client: u8) -> &'a ClientEntry<Client> {
        self.space.client(state.clients[usize::from(client)])
    }

    /// Returns the action that `client` takes in `step`, if any.
    fn action_of(&self, client: u8, before: &State, step: Step) -> Option<&'a InternedAction> {
        let Step::Action { client: actor, index } = step else { return None };
        if actor != client {
            return None;
        }
        self.space.actions(self.client_in(before, client)).get(usize::from(index))
    }

    /// Describes a crash and the restart, which are one step in the model.
    fn describe_crash(&mut self, after: &State, node: u8) {
        let process = Process::Node(node);
        self.record(process, What::Crashed, format_args!("crashes"));
        self.record(process, What::Restarted, format_args!("is back"));

        if self.space.node(after.nodes[usize::from(node)]).state.is_quarantined() {
            let quarantined = What::Quarantined { until: AFTER_THE_STORY };
            self.record(process, quarantined, format_args!("does not vote for a while"));
        }
    }

    /// Describes a client's action. `entry` is the client before that action.
    fn describe_action(&mut self, client: u8, entry: &ClientEntry<Client>, action: Action) {
        let process = Process::Client(client);
        match action {
            Action::Acquire => {
                let acquire = What::Acquire {
                    resource: RESOURCE,
                    acquire: entry.state.app.acquires_begun + 1,
                };
                self.record(process, acquire, format_args!("asks for the lock"));
            }
            Action::Extend => {
                self.record(process, What::Extend, format_args!("asks for more time"))
            }
            Action::Release => {
                self.record(process, What::Release, format_args!("gives up the lock"))
            }
            // The timeline has no event for a timer, so it begins the sentence without `record`.
            Action::Timer => self.sentence = format!("a timer of c{client} fires"),
            Action::Notified { node } => {
                // A notification applies to a whole acquire, not to one attempt, so use the attempt
                // number 0.
                let token =
                    TokenName { client, acquire: entry.state.app.acquires_begun, attempt: 0 };
                let notified = What::Notified { node, token };
                self.record(process, notified, format_args!("is notified by n{node}"));
            }
            Action::ReceiveReplies { silent, last } => {
                // One step delivers several replies, of which only the last has a visible effect.
                for index in silent.indices().chain([usize::from(last)]) {
                    if let Some(message) = entry.state.messages.get(index) {
                        self.describe_reply(client, message);
                    }
                }
            }
        }
    }

    /// Describes a lease that was granted, extended or lost. `taken` is the client's action in this
    /// step, if any.
    fn describe_lease_change(
        &mut self,
        client: u8,
        before: &ClientEntry<Client>,
        after: &ClientEntry<Client>,
        taken: Option<&InternedAction>,
    ) {
        let process = Process::Client(client);
        let is_release = taken.is_some_and(|taken| taken.action == Action::Release);

        match (before.state.belief(), after.state.belief()) {
            (None, Some(lease)) => self.describe_granted(client, &lease, Validity::Valid),
            (Some(old), Some(new)) if old.valid_until < new.valid_until => {
                let extended =
                    What::Extended { token: TokenName::of(&new.token), until: AFTER_THE_STORY };
                self.record(process, extended, format_args!("may keep the lock for longer"));
            }
            // The lease continues.
            (Some(_), Some(_)) => {}
            // `describe_action` has already reported the release.
            (Some(_), None) if is_release => {}
            (Some(old), None) => {
                let lost = What::Lost { token: TokenName::of(&old.token) };
                self.record(
                    process,
                    lost,
                    format_args!("believes no longer that it holds the lock"),
                );
            }
            // The step may have granted a lease that has already expired.
            (None, None) => {
                if let Some(lease) = taken.and_then(|taken| taken.effects.granted) {
                    self.describe_granted(client, &lease, Validity::AlreadyExpired);
                }
            }
        }
    }

    /// Describes the changes to a node's key, fence number and quarantine.
    fn describe_node(&mut self, before: &State, after: &State, node: usize) {
        let process = Process::Node(node as u8);
        let old = self.space.node(before.nodes[node]);
        let new = self.space.node(after.nodes[node]);

        if old.owner != new.owner {
            self.describe_key(process, new.owner);
        }

        let fence = new.state.fence();
        if old.state.fence() != fence {
            let changed = What::Fence { resource: RESOURCE, fence };
            self.record(process, changed, format_args!("has fence number {fence}"));
        }

        if old.state.is_quarantined() && !new.state.is_quarantined() {
            let over = What::Quarantined { until: self.now() };
            self.record(process, over, format_args!("votes again"));
        }
    }

    /// Describes the new value of a node's lock key: a token, or `None` if the key is gone.
    fn describe_key(&mut self, node: Process, value: Option<Token>) {
        let Some(token) = value else {
            let event = What::Key { resource: RESOURCE, owner: None, until: 0 };
            self.record(node, event, format_args!("has no key any more"));
            return;
        };

        let owner = Some(TokenName::of(&token));
        let event = What::Key { resource: RESOURCE, owner, until: AFTER_THE_STORY };
        if is_reservation(&token) {
            self.record(node, event, format_args!("reserves the key for c{}", client_of(&token)));
        } else {
            self.record(node, event, format_args!("has the key of {}", token_name(&token)));
        }
    }

    /// Describes a grant. For a shared lease, it also marks the client as a reader on the timeline.
    fn describe_granted(&mut self, client: u8, lease: &Lease, validity: Validity) {
        let fence = lease.fence.map_or(0, |fence| fence.get());
        if lease.token.is_shared() {
            self.history.note_state(self.now(), Process::Client(client), What::Reader);
        }

        let mut clause = match fence {
            0 => "is granted the lock".to_owned(),
            _ => format!("is granted the lock with fence {fence}"),
        };
        let until = match validity {
            Validity::Valid => AFTER_THE_STORY,
            Validity::AlreadyExpired => {
                clause.push_str(", though its time is over");
                self.now()
            }
        };

        let granted = What::Granted { token: TokenName::of(&lease.token), fence, until };
        self.record(Process::Client(client), granted, format_args!("{clause}"));
    }

    // Requests: a client sends a request, a node executes it, and the client gets the reply.

    /// Describes the requests that are pending after the step, but were not before it.
    fn describe_new_requests(
        &mut self,
        client: u8,
        before: &ClientEntry<Client>,
        after: &ClientEntry<Client>,
    ) {
        let mut old_keys: Vec<RequestKey> =
            before.state.requests().map(|(_, message)| RequestKey::new(client, message)).collect();

        for (_, message) in after.state.requests() {
            // Remove each match from `old_keys`, so that a second copy of an old request is
            // described as newly sent.
            let is_old = remove_one(&mut old_keys, RequestKey::new(client, message));
            if !is_old {
                self.describe_sent(client, message);
            }
        }
    }

    /// Describes how a client sends a request, unless a copy of it is pending in the story.
    fn describe_sent(&mut self, client: u8, message: &Message) {
        let key = RequestKey::new(client, message);
        // Don't log a second pending copy of a request. When the node executes the request, the
        // narrator could not tell which copy it was.
        if self.request_log.find(key, Status::Pending).is_some() {
            return;
        }

        let earlier_copies = self.request_log.count_copies(key);
        let number = self.request_log.add(key);

        let node = message.node;
        let asked = message.request().asked();
        let token = TokenName::of(&message.request().token());
        let event = What::Sent { message: number, node, asked, token, copy: earlier_copies };
        let again = if earlier_copies > 0 { " again" } else { "" };
        let clause = format_args!("sends {} to n{node}{again}", command_name(asked));
        self.record(Process::Client(client), event, clause);
    }

    /// Describes the delivery of a request. `reply` is the node's reply if the request arrives.
    fn describe_delivery(
        &mut self,
        client: u8,
        message: &Message,
        delivery: Delivery,
        reply: &Reply,
    ) {
        match delivery {
            Delivery::Once => self.describe_execution(client, message, reply, ""),
            Delivery::ReplyTwice => self.describe_execution(client, message, reply, ", twice"),
            Delivery::RequestTwice => {
                self.describe_execution(client, message, reply, "");
                // The original is no longer pending, so the duplicate appears as "sends ... again".
                self.describe_sent(client, message);
            }
            Delivery::ErrorWhilePending => self.describe_error(client, message),
        }
    }

    /// Describes how a node executes a request. `suffix` is appended to the text.
    fn describe_execution(&mut self, client: u8, message: &Message, reply: &Reply, suffix: &str) {
        let key = RequestKey::new(client, message);
        let number = self.request_log.mark_executed(key).unwrap_or(UNLINKED);
        let asked = message.request().asked();
        let (answered, fence) = answer_of(reply);

        let command = command_name(asked);
        let token = token_name(&message.request().token());
        let answer = reply_text(answered, fence);
        self.record(
            Process::Node(message.node),
            What::Executed { message: number, asked, answered, fence },
            format_args!("runs {command} of {token} and answers {answer}{suffix}"),
        );
    }

    /// Describes how a client gets an error for a request that has not reached its node yet.
    fn describe_error(&mut self, client: u8, message: &Message) {
        let key = RequestKey::new(client, message);
        let number = self.request_log.find(key, Status::Pending).unwrap_or(UNLINKED);

        let command = command_name(message.request().asked());
        self.record(
            Process::Client(client),
            What::Reply { message: number, answered: ReplyKind::Unknown },
            format_args!("gets an error for its {command} to n{}", message.node),
        );
    }

    /// Describes how a client receives the reply in `message`.
    fn describe_reply(&mut self, client: u8, message: &Message) {
        let Some(reply) = &message.reply else { return };
        let key = RequestKey::new(client, message);
        let number = self.request_log.find(key, Status::Executed).unwrap_or(UNLINKED);
        let (answered, fence) = answer_of(reply);

        let node = message.node;
        let command = command_name(message.request().asked());
        let answer = reply_text(answered, fence);
        self.record(
            Process::Client(client),
            What::Reply { message: number, answered },
            format_args!("gets the reply of n{node} to {command}: {answer}"),
        );
    }
}

/// Names a token in a sentence. `FOREIGN_CLIENT` held the lock before the story began.
fn token_name(token: &Token) -> String {
    match client_of(token) {
        FOREIGN_CLIENT => "another client".to_owned(),
        _ => TokenName::of(token).to_string(),
    }
}

/// The requests that the story has mentioned so far. A request's number is its index.
///
/// A timeline links the sending, the execution and the reply of a request by its number, the field
/// `message` of a `What`. The model has no such numbers, so the narrator assigns them, and
/// recognizes a request by its client, node and operation.
#[derive(Debug)]
struct RequestLog {
    entries: Vec<(RequestKey, Status)>,
}

/// The fields by which a request is recognized. All copies of a request have the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RequestKey {
    client: u8,
    node: u8,
    op: Op,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Pending,
    Executed,
}

impl RequestKey {
    const fn new(client: u8, message: &Message) -> Self {
        Self { client, node: message.node, op: message.op }
    }
}

impl RequestLog {
    const fn new() -> Self {
        Self { entries: Vec::new() }
    }

    /// Adds a pending request, and returns its number.
    fn add(&mut self, key: RequestKey) -> u32 {
        let number = self.entries.len() as u32;
        self.entries.push((key, Status::Pending));
        number
    }

    /// Returns the number of the request's first copy that has this status.
    fn find(&self, key: RequestKey, status: Status) -> Option<u32> {
        let index = self.entries.iter().position(|entry| *entry == (key, status))?;
        Some(index as u32)
    }

    /// Marks the request's pending copy as executed, and returns its number.
    fn mark_executed(&mut self, key: RequestKey) -> Option<u32> {
        let number = self.find(key, Status::Pending)?;
        self.entries[number as usize] = (key, Status::Executed);
        Some(number)
    }

    /// Returns how often the request was sent.
    fn count_copies(&self, key: RequestKey) -> u8 {
        self.entries.iter().filter(|(other, _)| *other == key).count() as u8
    }
}

/// Removes one occurrence of `key`, and returns whether there was any.
fn remove_one(keys: &mut Vec<RequestKey>, key: RequestKey) -> bool {
    let Some(index) = keys.iter().position(|other| *other == key) else { return false };
    keys.swap_remove(index);
    true
}

const fn command_name(asked: RequestKind) -> &'static str {
    match asked {
        RequestKind::Acquire => "acquire",
        RequestKind::Seal => "seal",
        RequestKind::Extend => "extend",
        RequestKind::Release => "release",
        RequestKind::Connect => "connect",
    }
}

/// Returns the words that follow "answers". `fence` is 0 if the reply has no fencing token.
fn reply_text(answered: ReplyKind, fence: u64) -> String {
    let answer = match answered {
        ReplyKind::Accepted => "accepted",
        ReplyKind::Rejected => "rejected",
        ReplyKind::Unknown => "an error",
        ReplyKind::Quarantined => "that it does not vote",
    };
    if fence > 0 { format!("{answer}, fence {fence}") } else { answer.to_owned() }
}
