//! A lock as it is often written: `SET NX PX` on a majority of nodes, do the work, delete the key.
//!
//! This lock has no fencing token, and never checks its remaining validity.

use std::time::Duration;

use redlatch_core::{Config, Event, Instant, Lease, NodeId, NodeSet, Released, Reply, Token};
use redlatch_simulator::sim::plain::{PlainNode, PlainRequest};
use redlatch_simulator::sim::{Client, Input, Outbox, System};

pub(crate) struct Naive;

impl System for Naive {
    type Request = PlainRequest;
    type Client = NaiveLock;
    type Node = PlainNode;

    fn client(&self, config: &Config) -> NaiveLock {
        NaiveLock { config: *config, nonce: [0; 16], attempt: 0, state: State::Idle }
    }

    fn node(&self) -> PlainNode {
        PlainNode::default()
    }
}

/// One client's side of the lock.
#[derive(Debug)]
pub(crate) struct NaiveLock {
    config: Config,
    nonce: [u8; 16],
    attempt: u32,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Idle,
    /// The client has sent the command to all nodes, and counts acceptances and rejections.
    Asking {
        until: Instant,
        yes: NodeSet,
        no: NodeSet,
    },
    /// The client waits before it retries.
    Waiting {
        until: Instant,
    },
    Held(Lease),
}

impl NaiveLock {
    fn token(&self) -> Token {
        Token::new(self.nonce, self.attempt)
    }

    fn send(&self, request: PlainRequest, out: &mut Outbox<PlainRequest>) {
        for node in self.config.quorum().nodes() {
            out.send(node.index(), request);
        }
    }

    fn ask(&mut self, now: Instant, out: &mut Outbox<PlainRequest>) {
        self.attempt += 1;
        let until = now.saturating_add(self.config.node_timeout());
        self.state = State::Asking { until, yes: NodeSet::EMPTY, no: NodeSet::EMPTY };
        self.send(PlainRequest::SetIfFree { token: self.token(), ttl: self.config.ttl() }, out);
    }

    /// Deletes the keys of this attempt, and retries after a random delay.
    fn wait(&mut self, now: Instant, out: &mut Outbox<PlainRequest>) {
        self.send(PlainRequest::DeleteIfMine { token: self.token() }, out);
        let random = self.nonce[self.attempt as usize % self.nonce.len()];
        let delay = Duration::from_millis(200 + u64::from(random));
        self.state = State::Waiting { until: now.saturating_add(delay) };
    }

    fn count(&mut self, now: Instant, node: usize, is_yes: bool, out: &mut Outbox<PlainRequest>) {
        let State::Asking { yes, no, .. } = &mut self.state else { return };
        let voters = if is_yes { &mut *yes } else { &mut *no };
        NodeId::new(node).into_iter().for_each(|node| voters.insert(node));
        let quorum = self.config.quorum();
        if yes.len() >= quorum.majority() {
            let lease = Lease { token: self.token(), fence: None, valid_until: Instant::MAX };
            self.state = State::Held(lease);
            out.tell(Event::Granted(lease));
        } else if no.len() > quorum.nodes().len() - quorum.majority() {
            self.wait(now, out);
        }
    }
}

impl Client for NaiveLock {
    type Request = PlainRequest;

    fn input(&mut self, now: Instant, input: Input<PlainRequest>, out: &mut Outbox<PlainRequest>) {
        match input {
            Input::Acquire { nonce, .. } => {
                self.nonce = nonce;
                self.ask(now, out);
            }
            Input::Reply { node, request: PlainRequest::SetIfFree { token, .. }, reply }
                if token == self.token() =>
            {
                self.count(now, node, matches!(reply, Reply::Accepted { .. }), out);
            }
            Input::Release => {
                self.state = State::Idle;
                self.send(PlainRequest::DeleteIfMine { token: self.token() }, out);
                out.tell(Event::Released(Released::Confirmed));
            }
            Input::Timeout if self.wake_at().is_some_and(|at| at <= now) => match self.state {
                State::Asking { .. } => self.wait(now, out),
                State::Waiting { .. } => self.ask(now, out),
                State::Idle | State::Held(_) => {}
            },
            Input::Reply { .. } | Input::Timeout | Input::Extend | Input::Notification { .. } => {}
        }
    }

    fn wake_at(&self) -> Option<Instant> {
        match self.state {
            State::Asking { until, .. } | State::Waiting { until } => Some(until),
            State::Idle | State::Held(_) => None,
        }
    }

    fn lease(&self) -> Option<Lease> {
        if let State::Held(lease) = self.state { Some(lease) } else { None }
    }

    fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }
}
