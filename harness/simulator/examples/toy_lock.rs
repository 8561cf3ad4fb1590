//! A lock with a bug, and a plan that exposes the bug: the release deletes the key without checking
//! the owner.
//!
//! Otherwise, the lock follows Redlock: one token for each attempt, a majority of nodes that
//! accept, and a deadline that counts from before the first request was sent.

use proptest::test_runner::{TestCaseError, TestRunner};
use redlatch_core::{Cause, Config, Event, Instant, Lease, Loss, NodeSet, Released};
use redlatch_core::{NodeId, Reply, Tally, Token};
use redlatch_simulator::check::{Invariant, Invariants};
use redlatch_simulator::plan::{Profile, plans};
use redlatch_simulator::sim::plain::{PlainNode, PlainRequest};
use redlatch_simulator::sim::{self, Client, Input, Outbox, System};

/// The system under test. If `COMPARES` is true, its release checks the owner, which is correct.
struct Toy<const COMPARES: bool>;

impl<const COMPARES: bool> System for Toy<COMPARES> {
    type Request = PlainRequest;
    type Client = ToyLock<COMPARES>;
    type Node = PlainNode;

    fn client(&self, config: &Config) -> ToyLock<COMPARES> {
        ToyLock { config: *config, phase: Phase::Idle, attempts: 0 }
    }

    fn node(&self) -> PlainNode {
        PlainNode::default()
    }
}

#[derive(Debug)]
struct ToyLock<const COMPARES: bool> {
    config: Config,
    phase: Phase,
    attempts: u32,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Idle,
    Acquiring { token: Token, began: Instant, yes: NodeSet, no: NodeSet },
    Held(Lease),
}

impl<const COMPARES: bool> ToyLock<COMPARES> {
    fn release(&mut self, token: Token, out: &mut Outbox<PlainRequest>) {
        self.phase = Phase::Idle;
        for node in self.config.quorum().nodes() {
            out.send(
                node.index(),
                match COMPARES {
                    true => PlainRequest::DeleteIfMine { token },
                    false => PlainRequest::Delete { token },
                },
            );
        }
    }

    fn fail(&mut self, token: Token, cause: Cause, out: &mut Outbox<PlainRequest>) {
        self.release(token, out);
        out.tell(Event::Failed { cause, tally: Tally::default() });
    }

    /// Advances the state machine: completes the attempt or expires the lease, if either is due.
    fn settle(&mut self, now: Instant, out: &mut Outbox<PlainRequest>) {
        match self.phase {
            Phase::Acquiring { token, began, yes, no } => {
                let majority = self.config.quorum().majority();
                let nodes = self.config.quorum().nodes().len();
                let valid_until = began.saturating_add(self.config.validity());
                if now >= began.saturating_add(self.config.node_timeout()) || now >= valid_until {
                    self.fail(token, Cause::NoQuorum, out);
                } else if no.len() > nodes - majority {
                    self.fail(token, Cause::Contended { retry_after: None }, out);
                } else if yes.len() >= majority {
                    let lease = Lease { token, fence: None, valid_until };
                    self.phase = Phase::Held(lease);
                    out.tell(Event::Granted(lease));
                }
            }
            Phase::Held(lease) if now >= lease.valid_until => {
                self.release(lease.token, out);
                out.tell(Event::Lost { lease, loss: Loss::Expired });
            }
            Phase::Held(_) | Phase::Idle => {}
        }
    }
}

impl<const COMPARES: bool> Client for ToyLock<COMPARES> {
    type Request = PlainRequest;

    fn input(&mut self, now: Instant, input: Input<PlainRequest>, out: &mut Outbox<PlainRequest>) {
        self.settle(now, out);
        match (input, &mut self.phase) {
            (Input::Acquire { nonce, .. }, _) => {
                self.attempts += 1;
                let token = Token::new(nonce, self.attempts);
                let ttl = self.config.ttl();
                self.phase =
                    Phase::Acquiring { token, began: now, yes: NodeSet::EMPTY, no: NodeSet::EMPTY };
                for node in self.config.quorum().nodes() {
                    out.send(node.index(), PlainRequest::SetIfFree { token, ttl });
                }
            }
            (Input::Release, Phase::Acquiring { token, .. }) => {
                let token = *token;
                self.fail(token, Cause::Cancelled, out);
            }
            (Input::Release, Phase::Held(lease)) => {
                let token = lease.token;
                self.release(token, out);
                out.tell(Event::Released(Released::Confirmed));
            }
            (
                Input::Reply { node, request: PlainRequest::SetIfFree { token: of, .. }, reply },
                Phase::Acquiring { token, yes, no, .. },
            ) if of == *token => {
                let Some(node) = NodeId::new(node) else { return };
                match reply {
                    Reply::Accepted { .. } => yes.insert(node),
                    Reply::Rejected { .. } => no.insert(node),
                    Reply::Unknown | Reply::Quarantined { .. } => {}
                }
            }

            // This lock does not join queues, so no node notifies it.
            (Input::Notification { .. }, _) => {}
            (Input::Release | Input::Reply { .. } | Input::Extend | Input::Timeout, _) => {}
        }
        self.settle(now, out);
    }

    fn wake_at(&self) -> Option<Instant> {
        match self.phase {
            Phase::Idle => None,
            Phase::Acquiring { began, .. } => {
                let timeout = self.config.node_timeout().min(self.config.validity());
                Some(began.saturating_add(timeout))
            }
            Phase::Held(lease) => Some(lease.valid_until),
        }
    }

    fn lease(&self) -> Option<Lease> {
        match self.phase {
            Phase::Held(lease) => Some(lease),
            Phase::Idle | Phase::Acquiring { .. } => None,
        }
    }

    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }
}

/// Generates fault plans until one shows two holders, or a holder without a majority, and shrinks
/// that plan. In your own test, this would be the body of a `proptest!`.
pub(crate) fn find_a_flaw<const COMPARES: bool>() -> Option<String> {
    // Check only mutual exclusion: a toy lock needs neither fences nor cleanup.
    let exclusion = Invariants::NONE.with(Invariant::Witness).with(Invariant::Mutex);
    let tested =
        TestRunner::deterministic().run(
            &plans(Profile::Synchronous),
            |plan| match sim::check_only(&plan, &Toy::<COMPARES>, exclusion) {
                Ok(_) => Ok(()),
                Err(failure) => Err(TestCaseError::fail(failure.to_string())),
            },
        );
    tested.err().map(|error| error.to_string())
}

pub(crate) fn main() {
    assert_eq!(find_a_flaw::<true>(), None);
    let flaw = find_a_flaw::<false>();
    // I1 witness at 4.010 ms: c1 held r0, but at most 1 of 3 nodes kept its key: …
    println!("{}", flaw.unwrap_or_else(|| "nothing was found".into()));
}
