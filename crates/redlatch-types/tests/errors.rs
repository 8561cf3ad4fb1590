//! Errors as a driver builds them from the events and responses of a session.

use std::time::{Duration, SystemTime};

use redlatch_core::{Cause, Config, Event, Fence, Instant, Quorum, Reply, Session, Ttl};
use redlatch_types::{Error, Holder, Vote, Votes};

const NOW: Instant = Instant::from_nanos(1);

fn session() -> Session<&'static str> {
    let ttl = Ttl::from_millis(30_000).expect("a ttl");
    let config = Config::new(Quorum::of(3).expect("a quorum"), ttl).expect("a config");
    let mut session = Session::new(config);
    session.acquire(NOW, [0x42; 16], None).expect("an idle session");
    session
}

fn votes(session: &Session<&'static str>) -> Votes {
    let names = ["a", "b", "c"].map(Into::into);
    Votes::new(names.into_iter().zip(session.responses().map(Vote::of)).collect())
}

#[test]
fn a_failed_session_explains_itself_without_secrets() {
    let mut session = session();
    while let Some(command) = session.poll_command() {
        match command.id.node().index() {
            0 => session.handle_reply(NOW, command.id, Reply::Accepted { fence: None }),
            _ => session.handle_failure(NOW, command.id, "no route to redis://me:sesame@b", false),
        }
    }
    let Some(Event::Failed { cause, .. }) = session.poll_event() else { panic!("{session:?}") };
    let error = Error::of(cause, "job".into(), votes(&session));
    assert_eq!(format!("{error:?}"), format!("NoQuorum: {error}"));
    assert_eq!(
        error.to_string(),
        "cannot lock job: only 1 of 3 nodes is reachable (2 needed): \
         b, c: no route to redis://***@b"
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "tests run where there is a clock")]
fn a_holder_is_named_with_the_time_since_its_grant() {
    // Add half an hour to the expected "10 h", so that the text is the same on a slow machine.
    let granted = SystemTime::now() - Duration::from_secs(10 * 3_600 + 1_800);
    let since = granted.duration_since(SystemTime::UNIX_EPOCH).expect("a clock");
    let fence = Fence::new(u64::try_from(since.as_micros()).expect("a time"));
    assert_eq!(Holder::new("worker-7".into(), fence).to_string(), "worker-7 for 10 h");
    assert_eq!(Holder::new("worker-7".into(), None).to_string(), "worker-7");
    // If a node's clock is ahead, its fence dates the grant in the future. That must not cause a
    // panic.
    let last = Fence::new(Fence::MAX);
    assert_eq!(Holder::new("worker-7".into(), last).to_string(), "worker-7");
}

#[test]
fn a_missing_quorum_of_nodes_that_accepted_is_blamed_on_late_answers() {
    let down = Vote::Failed("connection refused".into());
    for (votes, is_late) in [
        (vec![Vote::Accepted], true),
        (vec![Vote::Accepted, Vote::Accepted, down.clone()], true),
        (vec![Vote::Accepted, down.clone(), down], false),
    ] {
        let summary =
            Votes::new(votes.into_iter().map(|it| ("node".into(), it)).collect()).summary();
        assert_eq!(summary.contains("came after the node timeout"), is_late, "{summary}");
    }
}

#[test]
fn a_deadline_that_no_node_has_caused_blames_none() {
    let votes = Some(Votes::new(vec![("node".into(), Vote::Accepted)]));
    let error = Error::DeadlineExceeded { resources: "job".into(), votes }.to_string();
    assert!(error.contains("no node had rejected"), "{error}");
}

#[test]
fn a_timeout_is_contended_only_if_a_majority_has_voted_and_a_node_has_rejected() {
    const REJECTED: Vote = Vote::Rejected { remaining: None };
    for (votes, is_contended) in [
        ([REJECTED, Vote::Accepted, Vote::NoAnswer], true),
        ([REJECTED, Vote::Failed("connection refused".into()), Vote::NoAnswer], false),
        ([REJECTED, Vote::NoAnswer, Vote::NoAnswer], false),
        ([Vote::Accepted, Vote::Accepted, Vote::NoAnswer], false),
    ] {
        let votes = Votes::new(["a", "b", "c"].map(Into::into).into_iter().zip(votes).collect());
        let error = Error::of(Cause::DeadlineExceeded, "job".into(), votes);
        assert_eq!(error.is_contended(), is_contended, "{error}");
    }
}
