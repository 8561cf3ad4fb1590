//! Leader election: the failures after which a candidate stops trying to become the leader.

use redlatch_core::internal::recipes::lead::Candidacy;
use redlatch_core::internal::recipes::{Failure, is_suspension};

/// Gives a candidate up to 100 failures, cycling through `failures`. Returns how many times the
/// candidate pauses and retries before it stops for good.
fn survived(failures: &[Failure]) -> usize {
    let mut candidacy = Candidacy::default();
    let pauses = failures.iter().cycle().take(100).map_while(|it| candidacy.handle_failure(*it));
    pauses.inspect(|pause| assert!(!pause.is_zero())).count()
}

#[test]
fn only_what_can_never_work_ends_a_candidacy() {
    use Failure::{Contended, Denied, Invalid, Outage, Suspended};
    assert_eq!(survived(&[Invalid]), 0);
    assert_eq!(survived(&[Denied]), 5);
    // Mix in outages: while access is denied, a client library that keeps reconnecting also fails
    // in other ways.
    assert_eq!(survived(&[Denied, Outage]), 10);
    for failures in [&[Contended][..], &[Outage], &[Suspended], &[Denied, Contended]] {
        assert_eq!(survived(failures), 100, "{failures:?}");
    }
}

#[test]
fn a_quota_and_missing_scripts_are_no_reason_to_end() {
    assert!(is_suspension(b"ERR max daily request limit exceeded. Limit: 10000"));
    assert!(is_suspension(redlatch_core::internal::wire::MISSING_SCRIPT.as_bytes()));
    assert!(!is_suspension(b"WRONGPASS invalid username-password pair"));
}
