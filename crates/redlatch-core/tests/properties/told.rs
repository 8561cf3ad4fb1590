//! Regression tests: stories that once failed, shrunk.

use crate::run::play;
use crate::story::{Answer, Drain, MILLI, Number, Setup, Step, Story, What, When};

const YES: Answer = Answer::Accepted(Number::Above(0));
const NO: Answer = Answer::Rejected(None, Number::None);
const ACQUIRE: What = What::Acquire { proposal: None };
const QUEUES: What = What::QueuePosition { since: Some(1) };

/// The wait of the first acquire is over when the second acquire begins.
#[test]
fn the_failure_of_one_acquire_is_not_the_answer_to_the_next() {
    let setup = Setup { wait: Some(200 * MILLI), ..Setup::default() };
    let again = Step { when: When::MuchLater(2), ..now(ACQUIRE) };
    goes_well(setup, &[now(ACQUIRE), due(What::Timeout), again]);
}

/// An extension times out at the same instant at which the application releases the lock.
#[test]
fn a_lease_is_not_at_risk_after_its_release() {
    goes_well(Setup::default(), &[now(ACQUIRE), all(YES), now(What::Extend), due(What::Release)]);
}

/// With two nodes, and a node timeout that is longer than the ttl:
///
/// 1. One node rejects the acquire.
/// 2. Both nodes confirm the release.
/// 3. The other node's acceptance of the acquire arrives.
/// 4. The application cancels.
#[test]
fn a_node_whose_vote_comes_late_is_asked_again() {
    let setup = Setup { node_timeout: u64::MAX, ..retrying(2, 2) };
    let yes = || now(What::Answer { which: 0, answer: YES });
    goes_well(setup, &[now(ACQUIRE), of(1, NO), yes(), yes(), all(YES), now(What::Release)]);
}

/// The lock is granted before the driver has polled the acquire for the third node. An extension
/// then goes to only two nodes, one of which is unresponsive.
#[test]
fn an_extension_does_not_wait_for_a_node_that_it_has_not_asked() {
    let acquire = Step { drain: Drain::Majority, ..now(ACQUIRE) };
    let grant = Step { drain: Drain::Commands(0), ..all(YES) };
    let setup = Setup { nodes: 3, ..Setup::default() };
    goes_well(setup, &[acquire, grant, now(What::Extend), of(1, YES)]);
}

/// A notification arrives when the next attempt is due anyway, and that attempt is rejected.
#[test]
fn the_oracle_takes_a_call_for_later_than_the_attempt_that_was_due() {
    let call = due(What::Notifications { nodes: 1 });
    let steps = [now(QUEUES), now(ACQUIRE), all(NO), call, all(NO), due(What::Timeout)];
    goes_well(retrying(1, 3), &steps);
}

/// The acceptance of an abandoned acquire arrives while the next acquire is in flight.
#[test]
fn a_waiter_that_is_gone_is_not_put_into_a_queue() {
    let late = now(What::Repeat { which: 2, answer: YES });
    let steps = [now(QUEUES), now(ACQUIRE), due(What::Timeout), all(NO), now(ACQUIRE), late];
    goes_well(Setup::default(), &steps);
}

/// The attempt is past its deadline when the application cancels, and no timer has fired.
#[test]
fn a_waiter_that_gives_up_at_the_moment_of_a_rejection_does_not_queue() {
    let setup = Setup { min_delay: 0, ..retrying(3, 2) };
    goes_well(setup, &[now(QUEUES), now(ACQUIRE), of(1, NO), of(2, YES), due(What::Release)]);
}

/// One of three nodes has the key, and no node has confirmed the release.
#[test]
fn a_waiter_that_gives_up_when_its_next_attempt_is_due_releases_every_node() {
    goes_well(retrying(3, 2), &[now(ACQUIRE), of(1, YES), due(What::Timeout), due(What::Release)]);
}

#[track_caller]
fn goes_well(setup: Setup, steps: &[Step]) {
    if let Err(failure) = play(&Story { setup, steps: steps.to_vec() }) {
        panic!("{failure}");
    }
}

fn retrying(nodes: usize, attempts: u32) -> Setup {
    Setup { nodes, max_attempts: Some(attempts), min_delay: 10 * MILLI, ..Setup::default() }
}

fn now(what: What) -> Step {
    Step { when: When::Now, what, drain: Drain::Everything }
}

/// Returns a step at the time for which the lock has set its timer.
fn due(what: What) -> Step {
    Step { when: When::Timeout(0), ..now(what) }
}

/// Returns a step in which the nodes whose bits are set reply.
fn of(nodes: u16, answer: Answer) -> Step {
    now(What::Answers { nodes, answer })
}

fn all(answer: Answer) -> Step {
    of(u16::MAX, answer)
}
