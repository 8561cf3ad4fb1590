//! Tests of the judge of live runs, on handwritten records. Each kind of finding has one record
//! that shows it, and one near miss.

use std::ops::Range;
use std::time::Duration;

use redlatch_harness::check::Invariant;
use redlatch_harness::history::{Event, Process, What};
use redlatch_harness::internal::{
    Acquire, Content, Demand, End, Extension, Hold, KeyState, Record, Scenario, judge,
};
use redlatch_harness::live::adapter::{Ability, FailureKind as Why};
use redlatch_harness::live::rehearsal::FaultRecord;
use redlatch_harness::live::run::Problem;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn span(from: u64, to: u64) -> Range<Duration> {
    ms(from)..ms(to)
}

const CAPS: [Ability; 5] =
    [Ability::Extend, Ability::Fence, Ability::LostEvent, Ability::Guard, Ability::Cleanup];

/// Returns a record of three nodes, two clients and one resource, with a ttl of 400 ms.
fn calm() -> Record {
    Record {
        nodes: 3,
        clients: 2,
        ttl: ms(400),
        max_key_lifetime: ms(400),
        caps: CAPS.to_vec(),
        ended: ms(10_000),
        ..Record::default()
    }
}

fn record_of(acquires: Vec<Acquire>) -> Record {
    Record { acquires, ..calm() }
}

/// Returns an acquire whose lock is granted at `at`, valid until `until`, and released at `over`.
fn granted(client: usize, at: u64, until: u64, over: u64) -> Acquire {
    let hold = Hold {
        at: ms(at),
        until: ms(until),
        release_requested_at: Some(ms(over)),
        released: Some((ms(over + 1), true)),
        ..Hold::default()
    };
    Acquire { client, number: 1, resource: 0, requested_at: ms(at - 5), end: End::Granted(hold) }
}

fn with(mut acquire: Acquire, change: impl FnOnce(&mut Hold)) -> Acquire {
    if let End::Granted(hold) = &mut acquire.end {
        change(hold);
    }
    acquire
}

fn refused(client: usize, requested_at: u64, at: u64, why: Why) -> Acquire {
    let end = End::Rejected { at: ms(at), kind: why, text: "no".to_owned() };
    Acquire { client, number: 1, resource: 0, requested_at: ms(requested_at), end }
}

fn kept(node: usize, from: u64, to: u64, content: Content) -> KeyState {
    KeyState { node, resource: 0, during: span(from, to), content }
}

/// Returns the key of the client's acquire, whose last command ran at `last`.
fn key(client: usize, last: u64) -> Content {
    Content::Key { client, acquire: 1, last: ms(last) }
}

fn event(at: u64, process: Process, what: What) -> Event {
    Event { time: at * 1_000_000, process, what }
}

fn written(client: u8, at: u64, fence: u64, accepted: bool, lost_update: bool) -> Event {
    let what = What::Written { client, fence, accepted, value: 1, lost_update };
    event(at, Process::Resource(0), what)
}

/// Returns the invariant and the problem of each finding in a record.
fn found(record: &Record) -> Vec<(Invariant, Problem)> {
    judge(record).findings.iter().map(|finding| (finding.invariant, finding.problem)).collect()
}

const NOTHING: [(Invariant, Problem); 0] = [];

#[test]
fn who_relies_on_a_lock_that_too_few_nodes_keep_has_no_witness() {
    let held = |nodes_without: &[usize]| {
        let mut record = record_of(vec![granted(0, 100, 480, 400)]);
        record.kept = nodes_without
            .iter()
            .map(|node| kept(*node, 200, 300, Content::Free))
            .chain([kept(2, 90, 401, key(0, 0))])
            .collect();
        record
    };
    assert_eq!(found(&held(&[0, 1])), [(Invariant::Witness, Problem::NoMajority)]);
    assert_eq!(found(&held(&[0])), NOTHING, "two of three are a majority");
}

#[test]
fn an_unguarded_restart_excuses_only_the_key_that_it_has_erased() {
    for (restart, nodes_without, is_found) in [
        (span(190, 210), &[0, 2][..], false),
        (span(190, 210), &[1, 2], true),
        (span(190, 210), &[0, 1, 2], true),
        (span(50, 70), &[0, 2], true),
        (span(310, 330), &[0, 2], true),
    ] {
        let mut record = record_of(vec![granted(0, 100, 480, 400)]);
        record.restart = Some(restart.clone());
        record.kept = nodes_without.iter().map(|it| kept(*it, 200, 300, Content::Free)).collect();
        assert_eq!(found(&record) != NOTHING, is_found, "{restart:?}, {nodes_without:?}");
    }
}

#[test]
fn to_report_the_end_of_a_lease_does_not_excuse_that_it_was_too_long() {
    for (lost, is_found) in [(481, true), (476, false)] {
        let report =
            |hold: &mut Hold| (hold.majority_at, hold.lost) = (Some(hold.at), Some(ms(lost)));
        let mut record = record_of(vec![with(granted(0, 100, 480, 490), report)]);
        record.kept = vec![kept(0, 470, 500, Content::Free), kept(1, 470, 500, Content::Free)];
        assert_eq!(
            found(&record) == [(Invariant::Witness, Problem::NoMajority)],
            is_found,
            "{lost}"
        );
    }
}

#[test]
fn to_wait_for_a_holder_is_no_lack_of_progress() {
    for (released, is_found) in [(150, true), (450, false)] {
        let acquires = vec![granted(0, 100, 480, released), refused(1, 200, 690, Why::Contended)];
        let record = Record { acquires, progress_window: Some(span(120, 700)), ..calm() };
        assert_eq!(found(&record) == [(Invariant::Progress, Problem::NoLock)], is_found);
    }
}

#[test]
fn a_majority_that_grants_locks_has_to_extend_them_too() {
    // Each tuple has the start of a hold, the end of its extension, and whether that succeeded.
    let with_extensions = |holds: &[(u64, u64, bool)]| {
        let acquire = |&(at, ended, is_extended): &(u64, u64, bool)| {
            let until = is_extended.then(|| ms(at + 390));
            let extension =
                Extension { requested_at: ms(at + 10), at: ms(ended), until, majority_at: None };
            with(granted(0, at, at + 380, ended + 5), |hold| hold.extensions = vec![extension])
        };
        let acquires = holds.iter().map(acquire).collect();
        found(&Record { acquires, progress_window: Some(span(150, 900)), ..calm() })
    };
    let (first, second, third) = ((200, 220, false), (300, 320, false), (400, 420, false));

    assert_eq!(with_extensions(&[first, second, third]), [(Invariant::Progress, Problem::NoLock)]);
    assert_eq!(with_extensions(&[first, second, third, (500, 520, true)]), NOTHING);
    assert_eq!(with_extensions(&[(100, 180, false), first, second]), NOTHING, "an earlier grant");
    assert_eq!(with_extensions(&[first, second, (400, 770, false)]), NOTHING, "it took too long");
}

#[test]
fn nodes_that_lost_the_key_one_after_the_other_are_not_too_many_at_once() {
    let mut record = record_of(vec![granted(0, 100, 480, 400)]);
    record.kept = vec![kept(0, 200, 250, Content::Free), kept(1, 250, 300, Content::Free)];
    assert_eq!(found(&record), NOTHING);
    record.kept[1].during = span(240, 300);
    assert_eq!(found(&record), [(Invariant::Witness, Problem::NoMajority)]);
}

#[test]
fn a_node_that_gives_its_key_to_nobody_backs_whoever_believes() {
    let mut record = record_of(vec![granted(0, 100, 480, 400)]);
    let keeps = |what| vec![kept(0, 200, 300, what), kept(1, 200, 300, Content::Free)];
    record.kept = keeps(Content::Withheld);
    assert_eq!(found(&record), NOTHING);
    record.kept = keeps(key(1, 0));
    assert_eq!(found(&record), [(Invariant::Witness, Problem::NoMajority)]);
}

#[test]
fn a_key_that_came_back_with_its_node_is_nobodys_vote() {
    let set_at = |last| {
        let mut record = record_of(vec![granted(0, 100, 480, 400)]);
        record.kept = vec![kept(0, 200, 300, key(1, last)), kept(1, 200, 300, Content::Free)];
        record.restored = vec![0];
        found(&record)
    };
    assert_eq!(set_at(90), NOTHING);
    assert_eq!(set_at(195), [(Invariant::Witness, Problem::NoMajority)]);
}

#[test]
fn nothing_is_believed_after_the_release_was_asked_for() {
    let mut record = record_of(vec![granted(0, 100, 480, 200)]);
    record.kept = vec![kept(0, 201, 300, Content::Free), kept(1, 201, 300, Content::Free)];
    assert_eq!(found(&record), NOTHING);
}

#[test]
fn two_at_once_are_too_many() {
    let second_at =
        |at| found(&record_of(vec![granted(0, 100, 480, 400), granted(1, at, 880, 800)]));
    assert_eq!(second_at(300), [(Invariant::Mutex, Problem::TwoHolders)]);
    assert_eq!(second_at(401), NOTHING);
}

#[test]
fn a_line_may_have_been_waiting_in_a_pipe() {
    let second_at = |at| {
        // The first lock expires before it is released. Its lease seems to end at 480 ms. But the
        // client's report may have taken 20 ms (`PIPE`) to reach the harness, so the lease may have
        // ended at 460 ms.
        let first = with(granted(0, 100, 480, 900), |hold| hold.lost = Some(ms(500)));
        found(&record_of(vec![first, granted(1, at, 880, 800)]))
    };
    assert_eq!(second_at(440), [(Invariant::Mutex, Problem::TwoHolders)]);
    assert_eq!(second_at(465), NOTHING);
}

#[test]
fn whoever_stood_still_while_it_answered_believes_for_less_long() {
    let first = with(granted(0, 100, 480, 900), |hold| hold.lost = Some(ms(500)));
    let mut record =
        record_of(vec![Acquire { requested_at: ms(10), ..first }, granted(1, 300, 880, 800)]);
    assert_eq!(found(&record), [(Invariant::Mutex, Problem::TwoHolders)]);
    record.stalls = vec![span(20, 98), span(50, 98)];
    assert_eq!(found(&record).len(), 1, "126 ms do not matter");
    record.pauses = vec![(0, span(15, 95))];
    assert_eq!(found(&record), NOTHING, "206 ms do");
}

#[test]
fn a_claim_counts_from_when_a_majority_had_answered() {
    let knew_at = |majority_at| {
        let first = with(granted(0, 100, 480, 900), |hold| {
            hold.majority_at = majority_at;
            hold.lost = Some(ms(500));
        });
        found(&record_of(vec![first, granted(1, 440, 880, 800)]))
    };
    assert_eq!(knew_at(Some(ms(99))), [(Invariant::Mutex, Problem::TwoHolders)]);
    assert_eq!(knew_at(Some(ms(50))), NOTHING, "the process waited for 50 ms before it said so");
}

#[test]
fn a_fence_is_granted_once_and_grows() {
    let fences = |first, second, requested_at| {
        let first = with(granted(0, 100, 480, 200), |hold| hold.fence = Some(first));
        let second = with(granted(1, 300, 680, 400), |hold| hold.fence = Some(second));
        found(&record_of(vec![first, Acquire { requested_at: ms(requested_at), ..second }]))
    };
    assert_eq!(fences(7, 7, 290), [(Invariant::FenceUnique, Problem::FenceOrder)]);
    assert_eq!(fences(7, 6, 290), [(Invariant::FenceOrder, Problem::FenceOrder)]);
    assert_eq!(fences(7, 6, 90), [(Invariant::HoldOrder, Problem::FenceOrder)], "asked for before");
    assert_eq!(fences(7, 8, 290), NOTHING);
}

#[test]
fn a_late_write_is_let_in_or_not() {
    let late = |fence, accepted, lost_update| {
        let mut record = record_of(vec![granted(0, 100, 480, 200)]);
        record.events = vec![written(0, 900, fence, accepted, lost_update)];
        found(&record)
    };
    assert_eq!(late(1, true, true), [(Invariant::Resource, Problem::UpdateLost)]);
    assert_eq!(late(0, true, true), [(Invariant::Resource, Problem::LateWrite)], "no fence");
    assert_eq!(late(1, false, false), NOTHING);
    assert_eq!(late(1, true, false), NOTHING);
}

#[test]
fn a_holder_is_not_refused_by_the_resource() {
    let refused_at = |at| {
        let mut record = record_of(vec![granted(0, 100, 480, 300)]);
        record.events = vec![written(0, at, 1, false, false)];
        found(&record)
    };
    assert_eq!(refused_at(200), [(Invariant::HoldOrder, Problem::FenceOrder)]);
    assert_eq!(refused_at(301), NOTHING);
}

#[test]
fn what_has_ended_cannot_be_extended() {
    let extended_at = |at| {
        found(&record_of(vec![with(granted(0, 100, 480, 900), |hold| {
            let until = Some(ms(at + 380));
            hold.extensions =
                vec![Extension { requested_at: ms(at - 1), at: ms(at), until, majority_at: None }];
            hold.lost = Some(ms(at + 400));
        })]))
    };
    assert_eq!(extended_at(501), [(Invariant::Api, Problem::ExpiredGrant)]);
    assert_eq!(extended_at(500), NOTHING, "it was read up to 20 ms after the client wrote it");
}

#[test]
fn an_extension_that_has_taken_the_whole_ttl_must_fail() {
    let ended_with = |until| {
        let extension =
            Extension { requested_at: ms(150), at: ms(800), until, majority_at: Some(ms(799)) };
        let acquire = with(granted(0, 100, 480, 810), |hold| hold.extensions = vec![extension]);
        found(&Record { acquires: vec![acquire], caps: Vec::new(), ..calm() })
    };
    assert_eq!(ended_with(Some(ms(800))), [(Invariant::Api, Problem::ExpiredGrant)]);
    assert_eq!(ended_with(None), NOTHING);
}

#[test]
fn an_extension_is_not_late_while_the_keys_are_there() {
    let extension =
        Extension { requested_at: ms(150), at: ms(160), until: Some(ms(540)), majority_at: None };
    let acquire = with(granted(0, 100, 108, 200), |hold| hold.extensions = vec![extension]);
    let mut record = Record { acquires: vec![acquire], ..calm() };
    record.kept = vec![kept(0, 99, 150, key(0, 0)), kept(1, 99, 130, key(0, 0))];
    assert_eq!(found(&record), NOTHING);
    record.kept.push(kept(1, 131, 150, Content::Free));
    assert_eq!(found(&record), [(Invariant::Api, Problem::ExpiredGrant)]);
}

#[test]
fn an_extension_is_not_late_because_its_report_is() {
    let reported_late = |majority_at: Option<u64>, stalls| {
        let (until, majority_at) = (Some(ms(980)), majority_at.map(ms));
        let extension = Extension { requested_at: ms(300), at: ms(600), until, majority_at };
        let acquire = with(granted(0, 100, 480, 650), |hold| hold.extensions = vec![extension]);
        found(&Record { acquires: vec![acquire], stalls, ..calm() })
    };
    let late = [(Invariant::Api, Problem::ExpiredGrant)];
    assert_eq!(reported_late(Some(305), vec![]), NOTHING, "a majority had answered in time");
    assert_eq!(reported_late(None, vec![span(310, 600)]), NOTHING, "the harness stood still");
    assert_eq!(reported_late(Some(590), vec![span(310, 580)]), late);
    assert_eq!(reported_late(None, vec![span(310, 350)]), late);
}

#[test]
fn an_operation_that_does_not_end_hangs() {
    let mut record = record_of(vec![Acquire {
        client: 0,
        number: 1,
        resource: 0,
        requested_at: ms(100),
        end: End::Hung(ms(3_000)),
    }]);
    assert_eq!(found(&record), [(Invariant::Termination, Problem::Hang)]);
    record.acquires[0].end = End::Killed(ms(3_000));
    assert_eq!(found(&record), NOTHING);
    record.acquires = vec![with(granted(0, 100, 480, 200), |hold| {
        hold.released = None;
        hold.hung = Some(("release", ms(3_000)));
    })];
    assert_eq!(found(&record), [(Invariant::Termination, Problem::Hang)]);
}

#[test]
fn a_key_that_outlives_its_ttl_is_a_ghost_and_one_that_nobody_removes_is_left() {
    let seen_until = |to| {
        let mut record = record_of(vec![refused(0, 100, 200, Why::Contended)]);
        record.kept = vec![kept(1, 150, to, key(0, 0))];
        found(&record)
    };
    assert_eq!(seen_until(800), [(Invariant::NoGhost, Problem::KeyBeyondTtl)]);
    assert_eq!(seen_until(550), [(Invariant::NoGhost, Problem::KeyLeft)]);
    assert_eq!(seen_until(390), NOTHING, "it is given some time to clean up");
}

/// R18: a key that is reserved for a waiter is not a held lock, and it expires.
#[test]
fn a_key_that_is_kept_for_a_waiter_is_no_ghost_for_as_long_as_that_may_take() {
    let seen_until = |to| {
        let mut record = record_of(vec![refused(0, 100, 200, Why::Contended)]);
        record.kept = vec![kept(1, 300, to, Content::Reserved { client: 0 })];
        found(&record)
    };
    assert_eq!(seen_until(940), NOTHING);
    assert_eq!(seen_until(960), [(Invariant::NoGhost, Problem::KeyBeyondTtl)]);
    // Nor does a reservation count as that client's vote, if the client relies on the lock.
    let backed_by = |content| {
        let mut record = record_of(vec![granted(0, 100, 500, 400)]);
        record.kept = (0..3).map(|node| kept(node, 90, 290, content)).collect();
        found(&record)
    };
    assert_eq!(backed_by(key(0, 0)), NOTHING);
    let reserved = Content::Reserved { client: 0 };
    assert_eq!(backed_by(reserved), [(Invariant::Witness, Problem::NoMajority)]);
}

#[test]
fn two_reservations_for_one_client_are_not_one_long_one() {
    let reserved = |from, to| kept(1, from, to, Content::Reserved { client: 0 });
    let seen_again = |at, waiter, waits_until| {
        let record = record_of(vec![refused(waiter, 100, waits_until, Why::Contended)]);
        found(&Record { kept: vec![reserved(300, 700), reserved(at, 990)], ..record })
    };
    assert_eq!(seen_again(900, 0, 200), NOTHING);
    assert_eq!(seen_again(705, 0, 800), NOTHING, "each attempt makes a new one");
    assert_eq!(seen_again(705, 0, 200), [(Invariant::NoGhost, Problem::KeyBeyondTtl)]);
    assert_eq!(seen_again(705, 1, 800), [(Invariant::NoGhost, Problem::KeyBeyondTtl)]);
}

#[test]
fn a_key_lives_from_the_last_command_that_set_it() {
    let sent_at = |last| {
        let mut record = record_of(vec![refused(0, 100, 200, Why::Contended)]);
        record.kept = vec![kept(1, 150, 800, key(0, last))];
        found(&record)
    };
    assert_eq!(sent_at(220), [(Invariant::NoGhost, Problem::KeyBeyondTtl)]);
    assert_eq!(sent_at(300), [(Invariant::NoGhost, Problem::KeyLeft)]);
    assert_eq!(sent_at(590), NOTHING);
}

#[test]
fn the_key_of_a_client_that_died_may_stay_for_a_ttl() {
    let seen_until = |to| {
        let mut record = record_of(vec![Acquire {
            client: 0,
            number: 1,
            resource: 0,
            requested_at: ms(100),
            end: End::Killed(ms(200)),
        }]);
        record.events = vec![event(200, Process::Client(0), What::Crashed)];
        record.kept = vec![kept(1, 150, to, key(0, 0))];
        found(&record)
    };
    assert_eq!(seen_until(600), NOTHING);
    assert_eq!(seen_until(800), [(Invariant::NoGhost, Problem::KeyBeyondTtl)]);
}

#[test]
fn a_key_that_is_left_fails_a_client_that_claims_to_clean_up() {
    let mut record = record_of(vec![refused(0, 100, 200, Why::Contended)]);
    record.kept = vec![kept(1, 150, 550, key(0, 0))];
    let findings = judge(&record).findings;
    let scenario = Scenario::named("late-set").unwrap();
    assert!(scenario.is_broken_promise(&findings[0], &[Ability::Cleanup]));
    assert!(!scenario.is_broken_promise(&findings[0], &[Ability::Guard]));
}

#[test]
fn a_fault_may_keep_a_release_from_its_node() {
    let mut record = record_of(vec![refused(0, 100, 200, Why::Unavailable)]);
    record.kept = vec![kept(1, 150, 550, key(0, 0))];
    assert_eq!(found(&record), [(Invariant::NoGhost, Problem::KeyLeft)]);
    let fault = FaultRecord { began: Some(ms(90)), ended: Some(ms(400)), ..FaultRecord::default() };
    let disturbed = Record { faults: vec![fault], ..record.clone() };
    assert_eq!(found(&disturbed), NOTHING);
    record.restored = vec![1];
    assert_eq!(found(&record), NOTHING, "the node came back with what it had had");
}

#[test]
fn a_free_lock_is_granted() {
    let granted_at = |granted| {
        let mut record = calm();
        record.demands = vec![Demand {
            client: 0,
            resource: 0,
            requested_at: ms(1_000),
            due: ms(3_000),
            granted,
            last: "no".to_owned(),
        }];
        found(&record)
    };
    assert_eq!(granted_at(None), [(Invariant::Progress, Problem::NoLock)]);
    assert_eq!(granted_at(Some(ms(3_001))), [(Invariant::Progress, Problem::NoLock)]);
    assert_eq!(granted_at(Some(ms(2_999))), NOTHING);
}

#[test]
fn locks_are_granted_as_long_as_a_majority_is_well() {
    let mut record = record_of(vec![refused(0, 110, 400, Why::Unavailable)]);
    record.progress_window = Some(span(100, 700));
    assert_eq!(found(&record), [(Invariant::Progress, Problem::NoLock)]);
    record.stalls = vec![span(200, 250)];
    assert_eq!(found(&record), NOTHING, "the machine was busy");
    record.stalls.clear();
    record.acquires.push(granted(1, 300, 680, 400));
    assert_eq!(found(&record), NOTHING);
    record.acquires = vec![Acquire { requested_at: ms(90), ..granted(0, 750, 1_130, 800) }];
    assert_eq!(
        found(&record),
        [(Invariant::Progress, Problem::NoLock)],
        "it had to wait for the end"
    );
    record.acquires.clear();
    assert_eq!(found(&record), NOTHING, "nobody asked");
}

#[test]
fn a_loss_is_told_in_time() {
    let told = |lost, caps: &[Ability]| {
        let mut record = Record { caps: caps.to_vec(), ..calm() };
        record.acquires = vec![with(granted(0, 100, 480, 900), |hold| hold.lost = lost)];
        let judgement = judge(&record);
        (found(&record), judgement.counts.losses, judgement.counts.losses_in_time)
    };
    let late = vec![(Invariant::Termination, Problem::LossLate)];
    assert_eq!(told(None, &CAPS), (late.clone(), 1, 0));
    assert_eq!(told(Some(ms(800)), &CAPS), (late, 1, 0));
    assert_eq!(told(Some(ms(500)), &CAPS), (NOTHING.to_vec(), 1, 1));
    assert_eq!(
        told(None, &[Ability::Fence]),
        (NOTHING.to_vec(), 0, 0),
        "it never said that it tells"
    );
}

#[test]
fn whoever_stands_still_tells_a_loss_afterwards() {
    let told_at = |lost| {
        let mut record =
            record_of(vec![with(granted(0, 100, 480, 2_000), |hold| hold.lost = lost)]);
        record.pauses = vec![(0, span(150, 1_500))];
        found(&record)
    };
    assert_eq!(told_at(Some(ms(1_700))), NOTHING);
    assert_eq!(told_at(Some(ms(1_800))), [(Invariant::Termination, Problem::LossLate)]);
}

#[test]
fn a_loss_is_not_told_while_a_majority_keeps_the_key() {
    let keeping = |nodes: &[usize]| {
        let mut record =
            record_of(vec![with(granted(0, 100, 480, 300), |hold| hold.lost = Some(ms(250)))]);
        let seen = nodes.iter().map(|node| kept(*node, 90, 302, key(0, 0)));
        record.kept = seen.collect();
        found(&record)
    };
    assert_eq!(keeping(&[0, 2]), [(Invariant::NoFalseLoss, Problem::FalseLoss)]);
    assert_eq!(keeping(&[0]), NOTHING);
}

#[test]
fn a_repaired_node_makes_a_loss_false_only_after_it_has_accepted_an_extension() {
    let false_loss = [(Invariant::NoFalseLoss, Problem::FalseLoss)];
    for (extended_at, expected) in [(&[200][..], &NOTHING[..]), (&[200, 250], &false_loss)] {
        let extension = |&at: &u64| Extension {
            requested_at: ms(at),
            at: ms(at + 2),
            until: Some(ms(at + 380)),
            majority_at: None,
        };
        let mut record = record_of(vec![with(granted(0, 100, 480, 310), |hold| {
            hold.extensions = extended_at.iter().map(extension).collect();
            hold.lost = Some(ms(300));
        })]);

        // n0 is repaired after the first extension. Then n1 loses the key.
        record.kept = vec![
            kept(0, 150, 199, Content::Free),
            kept(0, 205, 310, key(0, 203)),
            kept(1, 100, 280, key(0, 203)),
            kept(1, 285, 310, Content::Free),
            kept(2, 100, 310, key(0, 203)),
        ];
        assert_eq!(found(&record), expected, "{extended_at:?}");
    }
}

#[test]
fn a_repair_is_legal_but_the_revival_of_an_expired_lock_is_not() {
    let revival = [(Invariant::Api, Problem::ExpiredGrant)];
    for (at, emptied, expected) in [(300, 1, &NOTHING[..]), (600, 2, &revival)] {
        let until = Some(ms(at + 380));
        let extension =
            Extension { requested_at: ms(at), at: ms(at + 2), until, majority_at: None };
        let extend = |hold: &mut Hold| hold.extensions = vec![extension];
        let mut record = record_of(vec![with(granted(0, 100, 480, 650), extend)]);

        for node in 0..emptied {
            record.kept.extend([
                kept(node, 100, at - 100, key(0, 650)),
                kept(node, at - 95, at, Content::Free),
                kept(node, at + 5, 650, key(0, 650)),
            ]);
        }
        record.kept.extend((emptied..3).map(|node| kept(node, 100, 650, key(0, 650))));
        assert_eq!(found(&record), expected, "{emptied} nodes");
    }
}

#[test]
fn a_key_from_an_earlier_acquire_does_not_make_a_loss_false() {
    let lost = with(granted(0, 100, 480, 300), |hold| hold.lost = Some(ms(250)));
    let mut record = record_of(vec![Acquire { number: 2, ..lost }]);
    let own = Content::Key { client: 0, acquire: 2, last: ms(98) };
    record.kept = vec![kept(0, 98, 302, own), kept(2, 20, 302, key(0, 20))];
    assert_eq!(found(&record), NOTHING);

    record.kept[1].content = own;
    let false_loss = [(Invariant::NoFalseLoss, Problem::FalseLoss)];
    assert_eq!(found(&record), false_loss);
}

#[test]
fn an_error_tells_an_outage_from_a_lock_that_is_taken() {
    let told = |why| {
        let acquires = vec![refused(0, 110, 400, why), refused(1, 120, 420, why)];
        found(&Record { outage: Some(span(100, 700)), acquires, ..calm() })
    };
    let unclear = [(Invariant::Api, Problem::ErrorUnclear)];
    assert_eq!(told(Why::Contended), unclear);
    assert_eq!(told(Why::Other), unclear);
    assert_eq!(told(Why::Unavailable), NOTHING);
    assert_eq!(told(Why::Timeout), NOTHING);
}

#[test]
fn findings_come_in_order_of_time_and_counts_say_how_much_there_was() {
    let mut record = record_of(vec![
        granted(0, 500, 880, 700),
        granted(1, 600, 980, 650),
        refused(1, 100, 200, Why::Contended),
    ]);
    let read = What::Read { client: 1, fence: 1, accepted: true, value: 1 };
    record.events = vec![
        written(0, 50, 0, true, true),
        written(0, 510, 1, true, false),
        written(1, 520, 1, false, false),
        event(520, Process::Resource(0), read),
    ];
    let judgement = judge(&record);
    let words: Vec<Problem> = judgement.findings.iter().map(|finding| finding.problem).collect();
    assert_eq!(words, [Problem::LateWrite, Problem::TwoHolders]);
    let counts = judgement.counts;
    assert_eq!(
        (counts.grants, counts.rejections, counts.writes, counts.rejected_writes),
        (2, 1, 2, 1)
    );
}
