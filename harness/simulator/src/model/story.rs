//! The shortest way to a violation, step by step, in sentences and as events.

use std::fmt;

use redlatch_core::{Lease, Op, Reply, Token};
use redlatch_node::is_reservation;

use super::bounds::TICK_MS;
use super::client::{Act, Message, client_of};
use super::space::{ClientEntry, How, Memo, Move, Space, State, Step};
use crate::check::Invariant;
use crate::clock::TrueTime;
use crate::history::{Answered, Asked, History, Process, TokenName, What, answer_of};
use crate::system::{ModelClient, ModelNode, Request as _};

/// The time between two steps in the history of a [`Story`].
pub const STEP: TrueTime = 1_000_000;
/// A time after the end of every story, for keys, leases and quarantines whose end is not known
/// yet.
const OPEN: TrueTime = STEP * 1_000;

/// The shortest way to break an invariant.
#[derive(Clone, Debug)]
pub struct Story {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The violation, in a sentence.
    pub end: String,
    /// The steps, one sentence each.
    pub steps: Vec<String>,
    /// The steps as events; step k is at k times [`STEP`].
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
pub(crate) struct Breach {
    pub(crate) invariant: Invariant,
    pub(crate) to: u64,
    pub(crate) from: u64,
}

/// Builds the story that follows `path` and ends with the step of `breach`.
pub(crate) fn tell<M: ModelClient, C: ModelNode>(
    space: &Space<M, C>,
    path: &[u64],
    breach: &Breach,
) -> Story {
    let invariant = breach.invariant;
    let mut state = space.initial();
    let mut memo = Memo::default();
    let mut narrator = Narrator::new(space);
    for &to in path.iter().skip(1) {
        let taken = first(space, &state, &mut memo, |next, broken| {
            broken.is_none() && space.fingerprint(next) == to
        });
        let Some((step, next)) = taken else { break };
        narrator.tell_step(&state, &next, step);
        state = next;
    }
    let last = first(space, &state, &mut memo, |next, broken| {
        let broken = broken.or_else(|| space.broken(next));
        broken == Some(invariant) && space.fingerprint(next) == breach.to
    });
    let mut granted = None;
    if let Some((step, next)) = last {
        narrator.tell_step(&state, &next, step);
        granted = granted_by(space, &state, step);
        state = next;
    }
    let Narrator { mut history, steps, .. } = narrator;
    history.note(steps.len() as u64 * STEP, Process::Harness, What::Violated { invariant });
    Story { invariant, end: end(space, &state, invariant, granted), steps, history }
}

/// Returns the first step from `state` whose result satisfies `wanted`.
fn first<M: ModelClient, C: ModelNode>(
    space: &Space<M, C>,
    state: &State,
    memo: &mut Memo,
    wanted: impl Fn(&State, Option<Invariant>) -> bool,
) -> Option<(Move, State)> {
    let mut found = None;
    space.successors(state, memo, |step, next, broken| {
        if found.is_none() && wanted(&next, broken) {
            found = Some((step, next));
        }
    });
    found
}

fn granted_by<M: ModelClient, C: ModelNode>(
    space: &Space<M, C>,
    state: &State,
    step: Move,
) -> Option<(u8, Token, u64)> {
    let Move::Client { client, step } = step else { return None };
    let entry = space.client(state.clients[usize::from(client)]);
    let lease = space.steps(entry).get(usize::from(step))?.effects.granted?;
    Some((client, lease.token, lease.fence.map_or(0, |fence| fence.get())))
}

/// A request that a client has sent, with its number in the history.
#[derive(Clone, Copy, Debug)]
struct Sent {
    client: u8,
    node: u8,
    op: Op,
    number: u32,
    is_carried_out: bool,
}

impl Sent {
    fn is_of(&self, client: u8, message: &Message) -> bool {
        self.client == client && self.node == message.node && self.op == message.op
    }
}

/// Describes each step as events and as a sentence.
#[derive(Debug)]
struct Narrator<'a, M, C> {
    space: &'a Space<M, C>,
    history: History,
    steps: Vec<String>,
    /// The sentence for the current step.
    sentence: String,
    /// The subject of the sentence's last clause.
    subject: Option<Process>,
    sent: Vec<Sent>,
}

impl<'a, M: ModelClient, C: ModelNode> Narrator<'a, M, C> {
    const fn new(space: &'a Space<M, C>) -> Self {
        Self {
            space,
            history: History::recording(),
            steps: Vec::new(),
            sentence: String::new(),
            subject: None,
            sent: Vec::new(),
        }
    }

    fn now(&self) -> TrueTime {
        (self.steps.len() as u64 + 1) * STEP
    }

    /// Notes an event, and continues the sentence with what `process` does.
    fn tell(&mut self, process: Process, what: What, words: fmt::Arguments<'_>) {
        self.history.note(self.now(), process, what);
        let is_same = self.subject.replace(process) == Some(process);
        let text = if is_same { format!(", {words}") } else { format!("; {process} {words}") };
        self.sentence.push_str(&text);
    }

    /// Describes the step from `before` to `after`.
    fn tell_step(&mut self, before: &State, after: &State, step: Move) {
        let space = self.space;
        let mut own = None;
        match step {
            Move::Client { client, step } => {
                let entry = space.client(before.clients[usize::from(client)]);
                own = space.steps(entry).get(usize::from(step)).map(|step| (client, step));
                if let Some((client, step)) = own {
                    self.tell_act(client, entry, step.act);
                }
            }
            Move::Carry { client, place, how, waiter } => {
                let entry = space.client(before.clients[usize::from(client)]);
                if let Some(message) = entry.state.messages.get(usize::from(place)) {
                    let node = usize::from(message.node);
                    let applied = space.node(before.nodes[node]).state.apply(&message.op, waiter);
                    if let Some((_, reply)) = applied {
                        self.tell_carried_out(client, message, how, &reply);
                    }
                }
            }
            Move::Crash { node } => {
                let process = Process::Node(node);
                self.tell(process, What::Crashed, format_args!("crashes"));
                self.tell(process, What::Restarted, format_args!("is back"));
                if space.node(after.nodes[usize::from(node)]).state.is_quarantined() {
                    let quarantined = What::Quarantined { until: OPEN };
                    self.tell(process, quarantined, format_args!("does not vote for a while"));
                }
            }
            Move::Expire { .. } => {}
            Move::Tick => self.sentence = format!("; {TICK_MS} ms passes"),
        }
        for client in 0..space.bounds.clients as u8 {
            let entry = |state: &State| space.client(state.clients[usize::from(client)]);
            let step = own.filter(|(other, _)| *other == client).map(|(_, step)| step);
            self.tell_client(client, entry(before), entry(after), step);
        }
        for node in 0..space.bounds.nodes {
            self.tell_node(before, after, node);
        }
        let sentence = std::mem::take(&mut self.sentence);
        self.steps.push(sentence.trim_start_matches("; ").to_owned());
        self.subject = None;
    }

    fn tell_act(&mut self, client: u8, entry: &ClientEntry<M>, act: Act) {
        let process = Process::Client(client);
        match act {
            Act::Acquire => {
                let acquire = What::Acquire { resource: 0, acquire: entry.state.app.acquires + 1 };
                self.tell(process, acquire, format_args!("asks for the lock"));
            }
            Act::Extend => self.tell(process, What::Extend, format_args!("asks for more time")),
            Act::Release => self.tell(process, What::Release, format_args!("gives up the lock")),
            Act::Timer => self.sentence = format!("; a timer of c{client} fires"),
            Act::Notified { node } => {
                let token = TokenName { client, acquire: entry.state.app.acquires, attempt: 0 };
                let notified = What::Notified { node, token };
                self.tell(process, notified, format_args!("is notified by n{node}"));
            }
            Act::TakeReplies { others, last } => {
                for place in (0..32).filter(|place| others >> place & 1 == 1).chain([last]) {
                    if let Some(message) = entry.state.messages.get(usize::from(place)) {
                        self.tell_reply(client, message);
                    }
                }
            }
        }
    }

    /// Describes how a step changes a client's belief and messages. `own` is the step, if
    /// it was this client's.
    fn tell_client(
        &mut self,
        client: u8,
        before: &ClientEntry<M>,
        after: &ClientEntry<M>,
        own: Option<&Step>,
    ) {
        let process = Process::Client(client);
        let gives_up = own.is_some_and(|step| step.act == Act::Release);
        match (before.state.belief(), after.state.belief()) {
            (None, Some(lease)) => self.tell_granted(client, &lease, OPEN),
            (Some(old), Some(new)) if old.valid_until < new.valid_until => {
                let extended = What::Extended { token: TokenName::of(&new.token), until: OPEN };
                self.tell(process, extended, format_args!("may keep the lock for longer"));
            }
            (Some(old), None) if !gives_up => {
                let lost = What::Lost { token: TokenName::of(&old.token) };
                self.tell(process, lost, format_args!("believes no longer that it holds the lock"));
            }
            (Some(_), _) => {}
            // A grant whose lease is over already.
            (None, None) => {
                if let Some(lease) = own.and_then(|step| step.effects.granted) {
                    self.tell_granted(client, &lease, self.now());
                }
            }
        }
        let mut old: Vec<&Message> = before.state.requests().map(|(_, message)| message).collect();
        for (_, message) in after.state.requests() {
            let is_same = |old: &&Message| old.node == message.node && old.op == message.op;
            match old.iter().position(is_same) {
                Some(place) => {
                    old.swap_remove(place);
                }
                None => self.tell_sent(client, message),
            }
        }
    }

    fn tell_node(&mut self, before: &State, after: &State, node: usize) {
        let process = Process::Node(node as u8);
        let (old, new) = (self.space.node(before.nodes[node]), self.space.node(after.nodes[node]));
        if old.owner != new.owner {
            let owner = new.owner.map(|token| TokenName::of(&token));
            let until = if owner.is_some() { OPEN } else { 0 };
            let key = What::Key { resource: 0, owner, until };
            match new.owner {
                Some(token) if is_reservation(&token) => {
                    let waiter = client_of(&token);
                    self.tell(process, key, format_args!("reserves the key for c{waiter}"));
                }
                Some(token) => {
                    self.tell(process, key, format_args!("has the key of {}", name(&token)))
                }
                None => self.tell(process, key, format_args!("has no key any more")),
            }
        }
        let fence = new.state.fence();
        if old.state.fence() != fence {
            let changed = What::Fence { resource: 0, fence };
            self.tell(process, changed, format_args!("has fence number {fence}"));
        }
        if old.state.is_quarantined() && !new.state.is_quarantined() {
            let over = What::Quarantined { until: self.now() };
            self.tell(process, over, format_args!("votes again"));
        }
    }

    fn tell_granted(&mut self, client: u8, lease: &Lease, until: TrueTime) {
        let fence = lease.fence.map_or(0, |fence| fence.get());
        if lease.token.is_shared() {
            self.history.note_state(self.now(), Process::Client(client), What::Reader);
        }
        let granted = What::Granted { token: TokenName::of(&lease.token), fence, until };
        let with_fence = if fence > 0 { format!(" with fence {fence}") } else { String::new() };
        let too_late = if until == OPEN { "" } else { ", though its time is over" };
        self.tell(
            Process::Client(client),
            granted,
            format_args!("is granted the lock{with_fence}{too_late}"),
        );
    }

    fn tell_sent(&mut self, client: u8, message: &Message) {
        // Do not report a request again while it is still pending.
        let is_same = |sent: &&Sent| sent.is_of(client, message);
        if self.sent.iter().filter(is_same).any(|sent| !sent.is_carried_out) {
            return;
        }
        let number = self.sent.len() as u32;
        let copy = self.sent.iter().filter(is_same).count() as u8;
        let Message { node, op, .. } = *message;
        self.sent.push(Sent { client, node, op, number, is_carried_out: false });
        let (asked, token) = (message.request().asked(), message.request().token());
        let sent = What::Sent { message: number, node, asked, token: TokenName::of(&token), copy };
        let again = if copy > 0 { " again" } else { "" };
        let words = format_args!("sends {} to n{node}{again}", command(asked));
        self.tell(Process::Client(client), sent, words);
    }

    fn tell_carried_out(&mut self, client: u8, message: &Message, how: How, reply: &Reply) {
        let number = self.number(client, message, false);
        let (asked, token) = (message.request().asked(), message.request().token());
        let command = command(asked);
        if how == How::NotYet {
            let unknown = What::Answer { message: number, answered: Answered::Unknown };
            let words = format_args!("gets an error for its {command} to n{}", message.node);
            self.tell(Process::Client(client), unknown, words);
            return;
        }
        if let Some(sent) = self.sent.iter_mut().find(|sent| sent.number == number) {
            sent.is_carried_out = true;
        }
        let (answered, fence) = answer_of(reply);
        let executed = What::Executed { message: number, asked, answered, fence };
        let twice = if how == How::ReplyTwice { ", twice" } else { "" };
        let (token, answer) = (name(&token), answer(answered, fence));
        self.tell(
            Process::Node(message.node),
            executed,
            format_args!("runs {command} of {token} and answers {answer}{twice}"),
        );
        if how == How::RequestTwice {
            self.tell_sent(client, message);
        }
    }

    fn tell_reply(&mut self, client: u8, message: &Message) {
        let Some(reply) = &message.reply else { return };
        let number = self.number(client, message, true);
        let (answered, fence) = answer_of(reply);
        let (node, command) = (message.node, command(message.request().asked()));
        let answer = answer(answered, fence);
        self.tell(
            Process::Client(client),
            What::Answer { message: number, answered },
            format_args!("gets the reply of n{node} to {command}: {answer}"),
        );
    }

    /// Returns the history's number for the request that `message` is, or replies to.
    fn number(&self, client: u8, message: &Message, is_carried_out: bool) -> u32 {
        let is_wanted =
            |sent: &&Sent| sent.is_of(client, message) && sent.is_carried_out == is_carried_out;
        self.sent.iter().find(is_wanted).map_or(u32::MAX, |sent| sent.number)
    }
}

const fn command(asked: Asked) -> &'static str {
    match asked {
        Asked::Acquire => "acquire",
        Asked::Seal => "seal",
        Asked::Extend => "extend",
        Asked::Release => "release",
        Asked::Connect => "connect",
    }
}

fn answer(answered: Answered, fence: u64) -> String {
    let answer = match answered {
        Answered::Accepted => "accepted",
        Answered::Rejected => "rejected",
        Answered::Unknown => "an error",
        Answered::Quarantined => "that it does not vote",
    };
    if fence > 0 { format!("{answer}, fence {fence}") } else { answer.to_owned() }
}

fn name(token: &Token) -> String {
    match client_of(token) {
        u8::MAX => "another client".to_owned(),
        _ => TokenName::of(token).to_string(),
    }
}

/// Describes the violation in a sentence.
fn end<M: ModelClient, C: ModelNode>(
    space: &Space<M, C>,
    state: &State,
    broken: Invariant,
    granted: Option<(u8, Token, u64)>,
) -> String {
    let clients = (0..).zip(&state.clients[..space.bounds.clients]);
    let believers: Vec<(u8, Token)> = clients
        .filter_map(|(client, number)| Some((client, space.client(*number).belief?.token)))
        .collect();
    let (majority, count) = (space.bounds.majority(), space.bounds.nodes);
    let largest = state.largest_fence();
    match (broken, granted) {
        (Invariant::Witness, _) => {
            let granted = granted.map(|(client, token, _)| (client, token));
            let mut holders = believers.into_iter().chain(granted);
            let is_unbacked = |(_, token): &(u8, Token)| space.witnesses(state, token) < majority;
            let Some((client, token)) = holders.find(is_unbacked) else {
                return broken.rule().to_owned();
            };
            let backers = space.witnesses(state, &token);
            format!(
                "c{client} believes that it holds the lock, but only {backers} of {count} nodes \
                 back it ({majority} needed)"
            )
        }
        (Invariant::Mutex, _) => {
            let names: Vec<_> = believers.iter().map(|(client, _)| format!("c{client}")).collect();
            format!("{} believe at once that they hold the lock", names.join(" and "))
        }
        (Invariant::FenceUnique, Some((client, _, fence))) => {
            format!("c{client} is granted fence {fence}, which was granted before")
        }
        (Invariant::FenceOrder, Some((client, _, fence))) => format!(
            "c{client} is granted fence {fence}, but fence {largest} was granted before it asked"
        ),
        (Invariant::HoldOrder, _) if believers.iter().all(|(_, token)| token.is_shared()) => {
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
        _ => broken.rule().to_owned(),
    }
}
