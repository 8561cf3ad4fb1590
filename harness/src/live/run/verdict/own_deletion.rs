//! Recognizes a client that treats a failed extension like a failed acquire, and deletes its keys.
//!
//! Its application keeps working until the old validity ends, so the judge finds a holder without a
//! majority, or two holders. Not every deletion is to blame, though. Correct clients delete their
//! keys after they have reported a loss, or when the validity ends. And a deletion does no harm if
//! the holder had already lost its majority.

use std::time::Duration;

use crate::check::Invariant;
use crate::history::{Event, ReplyKind, RequestKind, What};
use crate::live::finding::Finding;
use crate::live::judge::PIPE;
use crate::live::record::{Acquire, Hold, KeyState, Record};

/// Returns a hint if `finding` was caused by a holder that deleted its own keys after a failed
/// extension. `traffic` has the events of all commands in the run.
pub(super) fn describe(finding: &Finding, record: &Record, traffic: &[Event]) -> Option<String> {
    let holders = || record.holds().map(|(acquire, hold)| Holder { record, acquire, hold });
    let accused = holders()
        .filter(|it| Some(it.acquire.client) == finding.client && it.hold.at <= finding.at)
        .last()?;

    if finding.invariant == Invariant::Witness {
        return accused.describe_loss(finding.at, traffic);
    }
    if !matches!(finding.invariant, Invariant::Mutex | Invariant::Resource | Invariant::HoldOrder) {
        return None;
    }

    // These findings are caused by a grant to a second holder, and can name either holder. So look
    // for a deletion by whichever holder came first.
    let mut rivals = holders()
        .filter(|it| it.acquire.resource == accused.acquire.resource && it.hold.at <= finding.at);
    rivals.find_map(|rival| {
        if rival.hold.at > accused.hold.at {
            accused.describe_loss(rival.hold.at, traffic)
        } else if finding.invariant == Invariant::HoldOrder {
            // A deletion cannot explain why the second holder has the lower fencing token.
            None
        } else {
            rival.describe_loss(accused.hold.at, traffic)
        }
    })
}

/// One granted acquire and its hold, with the record of the run. Its methods check whether the
/// client deleted that lock's keys while it still relied on the lock.
struct Holder<'a> {
    record: &'a Record,
    acquire: &'a Acquire,
    hold: &'a Hold,
}

/// A command that the holder sent and a node ran, and that the timeline labels as a release. It has
/// not necessarily deleted the key.
struct Release {
    node: usize,
    ran_at: Duration,
    answered: ReplyKind,
}

impl Holder<'_> {
    /// Returns a hint if the holder still relied on its lock at the time `at`, but had lost its
    /// majority by deleting its own keys after a failed extension.
    fn describe_loss(&self, at: Duration, traffic: &[Event]) -> Option<String> {
        let Self { record, acquire, hold } = *self;
        if at >= hold.held_until() || hold.lost.is_some_and(|lost_at| lost_at <= at) {
            return None;
        }
        let failed = hold.extensions.iter().find(|extension| !extension.has_succeeded())?;

        let mut deletions = self.releases_since(failed.requested_at, traffic);
        // Ignore deletions after `at`, and those close to the end of the validity, which may come
        // from the client's expiry timer.
        deletions.retain(|it| it.ran_at <= at && it.ran_at + PIPE < hold.max_until());
        deletions.retain(|it| may_have_deleted(it, traffic) && self.has_key_vanished(it));

        let is_deleted = |node: &usize| deletions.iter().any(|it| it.node == *node);
        let (deleted, others): (Vec<_>, Vec<_>) = (0..record.nodes).partition(is_deleted);
        let left = others.iter().filter(|node| self.had_key(**node, at)).count();
        if left >= record.majority() || left + deleted.len() < record.majority() {
            return None;
        }

        let Acquire { client, resource, .. } = *acquire;
        let millis = deletions.iter().map(|it| it.ran_at).min()?.as_millis();
        let nodes = Vec::from_iter(deleted.iter().map(|node| format!("n{node}"))).join(", ");
        Some(format!(
            "At {millis} ms, c{client} deleted its own keys for r{resource} on {nodes} after a \
             failed extension, although its lock was still valid. Keep the keys until the \
             release, or report the loss first"
        ))
    }

    /// Returns the releases of this lock that the holder has sent since `start`, leaving out any
    /// that no node has run.
    fn releases_since(&self, start: Duration, traffic: &[Event]) -> Vec<Release> {
        let mut releases = Vec::new();
        for (index, sent) in traffic.iter().enumerate() {
            if let What::Sent { message, node, asked: RequestKind::Release, token, .. } = sent.what
                && usize::from(token.client) == self.acquire.client
                && token.acquire == self.acquire.number
                && Duration::from_nanos(sent.time) >= start
            {
                releases.extend(traffic[index..].iter().find_map(|event| {
                    let What::Executed { message: run, answered, .. } = event.what else {
                        return None;
                    };
                    let ran_at = Duration::from_nanos(event.time);
                    (run == message).then_some(Release { node: node.into(), ran_at, answered })
                }));
            }
        }
        releases
    }

    /// Returns `true` if polls saw the holder's key before `release` ran, and no longer saw it
    /// afterwards. The label "release" alone does not prove a deletion, because the timeline also
    /// gives it to background renewals.
    fn has_key_vanished(&self, release: &Release) -> bool {
        let Release { node, ran_at, .. } = *release;
        let next = self.states(node).find(|it| it.during.end > ran_at);
        self.had_key(node, ran_at) && next.is_some_and(|it| !it.is_key_of(self.acquire))
    }

    /// Returns `true` if the last poll of `node` up to the time `at` found the holder's key.
    fn had_key(&self, node: usize, at: Duration) -> bool {
        let earlier = self.states(node).filter(|it| it.during.start <= at);
        earlier.last().is_some_and(|it| it.is_key_of(self.acquire))
    }

    /// Returns the states of the lock's key on `node`, in order of time.
    fn states(&self, node: usize) -> impl Iterator<Item = &KeyState> {
        self.record.key_states(node).filter(|it| it.resource == self.acquire.resource)
    }
}

/// Returns `true` if `release` may have deleted the key, judging by its reply.
///
/// Some release scripts always return nil, which looks like a rejection. So a rejected release also
/// counts, provided that no release in the whole run got an accepting reply, which suggests that
/// the client has such a script.
fn may_have_deleted(release: &Release, traffic: &[Event]) -> bool {
    let is_confirmation = |event: &Event| {
        matches!(
            event.what,
            What::Executed { asked: RequestKind::Release, answered: ReplyKind::Accepted, .. }
        )
    };
    release.answered == ReplyKind::Accepted
        || (release.answered == ReplyKind::Rejected && !traffic.iter().any(is_confirmation))
}

#[cfg(test)]
mod tests {
    use super::super::FinishedRun;
    use super::*;
    use crate::history::{Process, TokenName};
    use crate::live::adapter::Hello;
    use crate::live::finding::{Cause, Excuse, Problem};
    use crate::live::record::{Content, End, Extension, nanos};
    use crate::live::run::context::Context;
    use crate::live::scale::Scale;
    use crate::live::scenario::{Pace, Scenario, Sizes};

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// c0 has a lock on three nodes from 100 to 590 ms, and c1 gets it too at 400 ms.
    struct Case {
        /// The extension of c0, if it has one.
        extension: Option<Extension>,
        lost: Option<Duration>,
        /// For each node, the release that it runs: the sending client, the time in ms, and the
        /// reply.
        releases: [Option<(u8, u64, ReplyKind)>; 3],
        /// When each node is first seen without the key of c0.
        gone_at: [u64; 3],
    }

    const FAILED: Extension =
        Extension { requested_at: ms(200), at: ms(310), until: None, majority_at: None };
    const DELETES: Option<(u8, u64, ReplyKind)> = Some((0, 300, ReplyKind::Accepted));
    const MISSES: Option<(u8, u64, ReplyKind)> = Some((0, 300, ReplyKind::Rejected));
    const GUILTY: Case =
        Case { extension: Some(FAILED), lost: None, releases: [DELETES; 3], gone_at: [302; 3] };

    impl Case {
        fn record(&self) -> Record {
            let extensions = Vec::from_iter(self.extension);
            let first = Hold {
                at: ms(100),
                until: ms(590),
                majority_at: Some(ms(100)),
                extensions,
                lost: self.lost,
                ..Hold::default()
            };
            let second = Hold { at: ms(400), until: ms(890), ..Hold::default() };
            let acquires = [(0, first), (1, second)].map(|(client, hold)| Acquire {
                client,
                number: 1,
                resource: 0,
                requested_at: hold.at,
                end: End::Granted(hold),
            });

            let key = Content::Key { client: 0, acquire: 1, last: ms(99) };
            let mut kept = Vec::new();
            for (node, at) in self.gone_at.into_iter().enumerate() {
                kept.push(KeyState {
                    node,
                    resource: 0,
                    during: ms(100)..ms(at - 4),
                    content: key,
                });
                kept.push(KeyState {
                    node,
                    resource: 0,
                    during: ms(at)..ms(600),
                    content: Content::Free,
                });
            }
            Record { nodes: 3, ttl: ms(500), acquires: acquires.into(), kept, ..Record::default() }
        }

        fn traffic(&self) -> Vec<Event> {
            let mut events = Vec::new();
            for (node, release) in (0..3).zip(self.releases) {
                let Some((client, at, answered)) = release else { continue };
                let (message, asked, time) = (node.into(), RequestKind::Release, nanos(ms(at)));
                let token = TokenName { client, acquire: 1, attempt: 1 };

                let sent = What::Sent { message, node, asked, token, copy: 0 };
                events.push(Event { time, process: Process::Client(client), what: sent });
                let ran = What::Executed { message, asked, answered, fence: 0 };
                events.push(Event { time, process: Process::Node(node), what: ran });
            }
            events
        }

        /// Returns the findings about the lock of c0, in a run with faked wall clocks.
        fn findings(&self) -> Vec<Finding> {
            let scenario = Scenario::named("clock-skew").expect("it is in the table");
            let plan = scenario.plan(1, Sizes { nodes: 3, clients: 3, pace: Pace::Quick });
            let run = FinishedRun {
                scenario,
                original_plan: &plan,
                plan: &plan,
                scale: Scale::ONE,
                record: &self.record(),
                context: &Context { traffic_events: self.traffic(), ..Context::default() },
                hello: Hello::new("", &[]),
                elapsed: Duration::ZERO,
            };
            let mut findings = run.collect_findings();
            findings.retain(|it| {
                matches!(
                    (it.problem, it.client),
                    (Problem::NoMajority, Some(0)) | (Problem::TwoHolders, _)
                )
            });
            findings
        }
    }

    #[test]
    fn a_deletion_after_a_failed_extension_is_blamed_instead_of_the_wall_clock() {
        for (case, nodes) in [
            (GUILTY, "n0, n1, n2"),
            (
                Case { releases: [DELETES, None, DELETES], gone_at: [302, 595, 302], ..GUILTY },
                "n0, n2",
            ),
            // c0 had already lost its key on n2, so deleting the key on n0 cost it its majority.
            (Case { releases: [DELETES, None, MISSES], gone_at: [302, 595, 110], ..GUILTY }, "n0"),
            // The script of c0 always returns nil.
            (Case { releases: [MISSES; 3], ..GUILTY }, "n0, n1, n2"),
        ] {
            let findings = case.findings();
            assert_eq!(findings.len(), 2, "{findings:?}");
            let hint =
                format!("c0 deleted its own keys for r0 on {nodes} after a failed extension");
            for found in findings {
                assert!(found.summary().contains(&hint), "{found}");
                assert!(found.cause.is_none() && !found.story().contains("trusts"), "{found}");
            }
        }
    }

    #[test]
    fn a_client_is_not_blamed_for_keys_that_went_in_another_way() {
        let extended = Extension { until: Some(ms(690)), ..FAILED };
        let later = Extension { requested_at: ms(305), ..FAILED };
        let by_rival = Some((1, 300, ReplyKind::Accepted));
        let by_timer = Some((0, 575, ReplyKind::Accepted));
        for (why, case) in [
            ("no extension", Case { extension: None, ..GUILTY }),
            ("it succeeded", Case { extension: Some(extended), ..GUILTY }),
            ("it came later", Case { extension: Some(later), ..GUILTY }),
            ("no deletion", Case { releases: [None; 3], ..GUILTY }),
            ("a rival's deletion", Case { releases: [by_rival; 3], ..GUILTY }),
            ("the keys had expired", Case { gone_at: [190; 3], ..GUILTY }),
            ("two had expired", Case { gone_at: [190, 190, 302], ..GUILTY }),
            ("two had just expired", Case { releases: [MISSES, MISSES, DELETES], ..GUILTY }),
            ("a majority is left", Case { gone_at: [302, 595, 595], ..GUILTY }),
            ("a timer", Case { releases: [by_timer; 3], gone_at: [577; 3], ..GUILTY }),
        ] {
            let findings = case.findings();
            assert!(!findings.is_empty(), "{why}");
            for found in findings {
                assert!(!found.story().contains("own keys"), "{why}: {found}");
                assert_eq!(found.cause, Some(Cause::WallClock), "{why}");
            }
        }
    }

    #[test]
    fn a_late_write_of_either_holder_is_explained_unless_the_loss_was_reported() {
        for (lost, is_named) in [(None, true), (Some(ms(299)), false)] {
            let case = Case { lost, ..GUILTY };
            for client in [0, 1] {
                let write = Finding::new(
                    Problem::LateWrite,
                    Excuse::Never,
                    ms(500),
                    Some(client),
                    String::new(),
                );
                let hint = describe(&write, &case.record(), &case.traffic());
                assert_eq!(hint.is_some(), is_named, "c{client}, lost at {lost:?}");
            }
        }
    }
}
