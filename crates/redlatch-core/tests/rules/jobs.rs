//! What a job adds to its session. The simulator's worlds test whole contests.

use std::iter;
use std::time::Duration;

use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::job::{Job, QueryKind};
use redlatch_core::internal::recipes::once::{Terms, Verdict};
use redlatch_core::wire::Value;
use redlatch_core::{
    Command, Config, Event, Instant, NodeList, Op, Quorum, Renewal, Reply, Session, Ttl,
};

const KEEP: Duration = Duration::from_mins(1);
const YES: Reply = Reply::Accepted { fence: None };
const NO: Reply = Reply::Rejected { remaining: None, fence: None };

fn at(millis: u64) -> Instant {
    Instant::from_duration(Duration::from_millis(millis))
}

/// Returns a job on three nodes, and the commands of its first attempt.
fn competing() -> (Job<()>, Vec<Command>) {
    let (quorum, ttl) = (Quorum::of(3).expect("1 to 16 nodes"), Ttl::new(KEEP).expect("a ttl"));
    let config = Config::new(quorum, ttl).expect("the defaults are valid");
    let mut job = Job::from(Session::new(config.with_renewal(Renewal::up_to(Duration::MAX))));
    job.compete(at(0), Terms { keep: KEEP, ..Terms::default() });
    job.acquire(at(0), [7; 16], None).expect("a new session is idle");

    let acquires = commands(&mut job);
    (job, acquires)
}

fn commands(job: &mut Job<()>) -> Vec<Command> {
    iter::from_fn(|| job.poll_command()).collect()
}

/// Passes the same reply for each command, and returns the commands that follow.
fn reply(job: &mut Job<()>, now: Instant, sent: &[Command], reply: Reply) -> Vec<Command> {
    let each = |command: &Command| {
        job.handle_reply(now, command.id, reply);
        commands(job)
    };
    sent.iter().flat_map(each).collect()
}

/// Returns a job that has lost its first attempt, and has then found the key free.
fn queued() -> (Job<()>, Vec<Command>) {
    let (mut job, acquires) = competing();
    let releases = reply(&mut job, at(1), &acquires, NO);
    reply(&mut job, at(2), &releases, NO);
    assert!(matches!(job.poll_event(), Some(Event::Retrying { .. })));

    let query = job.poll_query().expect("it reads the key");
    let QueryKind::Read(read) = query.kind else { panic!("{query:?}") };
    let free = Value::Array(&[Value::Nil, Value::Int(-2), Value::Int(0)]);
    let free = Sighting::of(&free).expect("the reply for a free key");
    let list = NodeList::unchecked(job.config().quorum());
    for node in query.nodes {
        job.handle_sighting(at(3), &list, (read, node), Ok(free));
    }
    assert!(commands(&mut job).is_empty() && job.is_waiting());
    (job, acquires)
}

#[test]
fn a_claim_is_no_grant_and_its_extension_overtakes_no_acquire() {
    let (mut job, acquires) = competing();
    let extensions = reply(&mut job, at(1), &acquires[..2], YES);
    assert_eq!((extensions.len(), job.poll_event(), job.lease()), (2, None, None));

    reply(&mut job, at(2), &extensions, YES);
    assert!(matches!(job.poll_event(), Some(Event::Granted(it)) if it.valid_until > at(55_000)));

    let late = reply(&mut job, at(3), &acquires[2..], YES);
    assert!(
        matches!(late[..], [Command { op: Op::Extend { .. }, id, .. }] if id.node().index() == 2)
    );
}

/// R1
#[test]
fn the_late_acceptance_of_a_claim_promises_no_full_ttl() {
    let (mut job, acquires) = competing();
    let extensions = reply(&mut job, at(1), &acquires[..2], YES);
    reply(&mut job, at(2), &extensions[..1], YES);
    reply(&mut job, at(3), &acquires[2..], YES);

    let lease = Session::lease(&job).unwrap();
    assert!(lease.valid_until < at(5_000), "{lease:?}");
}

#[test]
fn a_further_attempt_has_another_nonce_of_the_same_client() {
    let (mut job, first) = queued();
    job.handle_timeout(at(300));

    let [before, now] = [first[0], commands(&mut job)[0]].map(|it| it.op.token().nonce());
    assert!(before[..8] == now[..8] && before[8..] != now[8..]);
}

#[test]
fn an_attempt_that_was_queued_for_too_long_is_not_sent() {
    let (mut job, _) = queued();
    job.handle_timeout(at(300).saturating_add(job.max_queued().unwrap()));

    assert!(commands(&mut job).is_empty());
    assert!(matches!(job.poll_event(), Some(Event::Failed { .. })));
    assert_eq!(job.verdict(), Some(Verdict::Overloaded));
}
