//! Finds violations in a [`Record`].
//!
//! It is conservative: whatever a busy machine may have delayed speaks for the client. A grant
//! counts from when its line was read, and until [`PIPE`] before the client said that it ends; of
//! what nodes were seen to keep, only what they surely kept counts; and nothing shorter than
//! [`SHORTEST`] does.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use redlatch_node::RESERVATION_MS;

use super::adapter::{Ability, FailureKind};
use super::record::{Acquire, Content, Demand, End, Extension, Hold, Kept, Record, small};
use crate::check::Invariant;
use crate::history::{Event, Process, What};
use crate::judge::{Access, Broken, Lease, Lock, Tolerance, judge_backing};

/// How long a line may take from the client that wrote it to the harness that reads it.
pub const PIPE: Duration = Duration::from_millis(20);
/// Two things that are true together for less than this are not said to be.
pub const SHORTEST: Duration = Duration::from_millis(3);
/// How late a client may be to report a loss: it takes a thread that is woken, a line, and a
/// reader.
pub const LOSS_LATE: Duration = Duration::from_millis(250);
/// How long a client may take to clean up behind it.
pub const CLEAN_UP: Duration = Duration::from_millis(200);
/// How much longer than its ttl a key may be seen: clocks, and who looks.
const BEYOND: Duration = Duration::from_millis(150);
/// For how long a node of ours keeps a key for a waiter (R18).
const RESERVATION: Duration = Duration::from_millis(RESERVATION_MS);
/// If the harness stood still for more than this part of a time, little is known of it: a
/// twentieth.
const MAX_STALLED: u32 = 20;
/// A key that was set now is seen within this.
const OLD: Duration = Duration::from_millis(50);

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The violated invariant.
    pub invariant: Invariant,
    /// The consequence for users of the lock.
    pub problem: Problem,
    /// When.
    pub at: Duration,
    /// The client that it is about, if it is about one.
    pub client: Option<usize>,
    /// A description in one sentence.
    pub story: String,
}

/// The consequence of a finding for users of the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Problem {
    /// Two may work at once, or the resource cannot tell who is late.
    Violated,
    /// Without a fence the resource accepted a late write.
    LateWrite,
    /// An operation did not end.
    Hung,
    /// A free lock could not be had, or none while most nodes were well.
    Stuck,
    /// A key stayed for longer than its ttl, for ever if it has none.
    KeyBeyondTtl,
    /// A key of a dead attempt stayed until its ttl was over.
    KeyLeft,
    /// The loss of a lock was reported late, or never.
    LossLate,
    /// The error does not tell an outage from a lock that is taken.
    ErrorUnclear,
}

impl Problem {
    /// Every problem, the gravest first.
    pub const ALL: [Self; 8] = [
        Self::Violated,
        Self::LateWrite,
        Self::Hung,
        Self::Stuck,
        Self::KeyBeyondTtl,
        Self::KeyLeft,
        Self::LossLate,
        Self::ErrorUnclear,
    ];

    /// Returns its name, and what it means.
    #[must_use]
    pub const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Violated => (
                "two holders",
                "two clients held the lock at once, or could have because too few nodes stored it, or fencing \
                 tokens were out of order",
            ),
            Self::LateWrite => (
                "late write accepted",
                "the client has no fencing tokens, so a client that had lost its lock could overwrite newer data",
            ),
            Self::Hung => ("hangs", "an operation did not end by its deadline"),
            Self::Stuck => {
                ("no lock", "no client could acquire the lock, although a majority of nodes worked")
            }
            Self::KeyBeyondTtl => {
                ("key outlives ttl", "a node stored a key for longer than its ttl")
            }
            Self::KeyLeft => (
                "key left behind",
                "after a failed attempt or a release, a key stayed on a node until its ttl had passed, although the \
                 client could have removed it",
            ),
            Self::LossLate => (
                "late loss report",
                "the client reports lost locks, but reported one late or not at all",
            ),
            Self::ErrorUnclear => (
                "unclear error",
                "no client could reach a majority of nodes, but the error did not say so",
            ),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words().0)
    }
}

/// The outcome of looking at a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    /// The findings, in order of time.
    pub findings: Vec<Finding>,
    /// How much there was to look at.
    pub counts: Counts,
}

/// How much there was to look at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Locks granted.
    pub grants: usize,
    /// Acquires that were not granted.
    pub rejections: usize,
    /// Extensions granted.
    pub extensions: usize,
    /// Locks that were lost, where the client claims to report that.
    pub losses: usize,
    /// Those of them that it reported in time.
    pub losses_in_time: usize,
    /// Writes that the resources accepted.
    pub writes: usize,
    /// Writes that they rejected.
    pub rejected_writes: usize,
}

/// Returns what is wrong in `record`.
#[must_use]
pub fn judge(record: &Record) -> Judgement {
    let claims = claims(record);
    let mut findings: Vec<Finding> =
        claims.iter().filter_map(|claim| judge_backers(record, claim)).collect();
    let resources = record.acquires.iter().map(|acquire| acquire.resource + 1).max().unwrap_or(1);
    (0..resources).for_each(|resource| judge_lock(record, resource, &claims, &mut findings));
    judge_keys(record, &mut findings);
    for acquire in &record.acquires {
        findings.extend(judge_end(acquire));
        findings.extend(judge_loss(record, acquire));
    }
    findings.extend(record.demands.iter().filter_map(judge_demand));
    findings.extend(judge_progress(record));
    findings.extend(judge_errors(record));
    findings.sort_by_key(|finding| finding.at);
    Judgement { findings, counts: counts(record) }
}

fn counts(record: &Record) -> Counts {
    let mut counts = Counts::default();
    for acquire in &record.acquires {
        match &acquire.end {
            End::Granted(hold) => {
                counts.grants += 1;
                let extended = hold.extensions.iter().filter(|extension| extension.until.is_some());
                counts.extensions += extended.count();
                let loss = is_loss_in_time(record, acquire.client, hold);
                counts.losses += usize::from(loss.is_some());
                counts.losses_in_time += usize::from(loss == Some(true));
            }
            End::Rejected { .. } => counts.rejections += 1,
            End::Hung(_) | End::Killed(_) => {}
        }
    }
    for event in &record.events {
        if let What::Written { accepted, .. } = event.what {
            counts.writes += usize::from(accepted);
            counts.rejected_writes += usize::from(!accepted);
        }
    }
    counts
}

/// A time during which a client surely relied on a lock.
#[derive(Clone, Debug)]
struct Claim<'a> {
    acquire: &'a Acquire,
    fence: Option<u64>,
    during: Range<Duration>,
    origin: Origin,
}

/// The operation that began a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Acquire,
    Extension,
    /// An extension that was granted after the lease had ended.
    LateExtension,
}

/// Returns what all clients surely relied on.
fn claims(record: &Record) -> Vec<Claim<'_>> {
    let mut claims = Vec::new();
    for acquire in &record.acquires {
        let End::Granted(hold) = &acquire.end else { continue };
        // Of what the client said at `at`, in answer to what was asked at `asked`. It counts from
        // when the client said it, which is after a majority had answered. Where that time is not
        // known, the process may have had to wait for the processor, and the line in the pipe.
        let surely =
            |until: Duration, asked: Duration, at: Duration, knew: Option<Duration>| match knew {
                Some(_) => told_until(until, at, knew),
                None => until.saturating_sub(PIPE + standstill(record, acquire.client, asked, at)),
            };
        let granted = hold.at..surely(hold.until, acquire.asked, hold.at, hold.knew);
        let mut spans = vec![(granted, Origin::Acquire)];
        let mut latest = hold.until;
        for extension in &hold.extensions {
            let Some(until) = extension.until else { continue };
            let surely = surely(until, extension.asked, extension.at, extension.knew);
            match spans.last_mut() {
                Some((last, _)) if extension.at <= last.end + PIPE => {
                    last.end = last.end.max(surely)
                }
                // The lease may have been valid until then.
                _ if extension.at <= latest + PIPE => {
                    spans.push((extension.at..surely, Origin::Extension))
                }
                _ => spans.push((extension.at..surely, Origin::LateExtension)),
            }
            latest = latest.max(until);
        }
        let lost = hold.lost.map(|lost| {
            // An extension that failed can be how the client noticed it.
            let failed =
                |it: &&Extension| it.until.is_none() && it.asked <= lost && lost <= it.at + PIPE;
            let asked = hold.extensions.iter().find(failed).map(|extension| extension.asked);
            asked.unwrap_or(lost).min(lost.saturating_sub(PIPE))
        });
        let ends = [hold.given_up, lost, record.killed(acquire.client)];
        let over = ends.into_iter().flatten().min().unwrap_or(Duration::MAX);
        for (span, origin) in spans {
            let during = span.start..span.end.min(over);
            if during.start < during.end {
                claims.push(Claim { acquire, fence: hold.fence, during, origin });
            }
        }
    }
    claims
}

/// Until when a client relied on what it said at `at`, if it said so when a majority had answered.
fn told_until(until: Duration, at: Duration, knew: Option<Duration>) -> Duration {
    knew.map_or(until, |knew| until.min(knew + until.saturating_sub(at)))
}

/// Replays what happened to one lock: I2 to I5, I7, and I13 for what came back after its end.
fn judge_lock(record: &Record, resource: usize, claims: &[Claim<'_>], findings: &mut Vec<Finding>) {
    enum Step<'a> {
        Asked(&'a Acquire),
        Granted(&'a Acquire, Option<u64>),
        Claimed(&'a Claim<'a>),
        Accessed(&'a Event),
    }
    let mut steps = Vec::new();
    for acquire in record.acquires.iter().filter(|acquire| acquire.resource == resource) {
        if let End::Granted(hold) = &acquire.end {
            steps.push((acquire.asked, Step::Asked(acquire)));
            steps.push((hold.at, Step::Granted(acquire, hold.fence)));
        }
    }
    let own = claims.iter().filter(|claim| claim.acquire.resource == resource);
    steps.extend(
        own.filter(|claim| claim.origin != Origin::Acquire)
            .map(|it| (it.during.start, Step::Claimed(it))),
    );
    for event in &record.events {
        if event.process == Process::Resource(small(resource)) {
            steps.push((Duration::from_nanos(event.time), Step::Accessed(event)));
        }
    }
    // Stable: what is pushed first comes first.
    steps.sort_by_key(|(at, _)| *at);
    let mut lock = Lock::new(resource, Tolerance { delay: PIPE, overlap: SHORTEST });
    for (at, step) in steps {
        let mut found = |client, problem, broken: Broken| {
            let Broken { invariant, story } = broken;
            findings.push(Finding { invariant, problem, at, client: Some(client), story });
        };
        match step {
            Step::Asked(acquire) => {
                lock.give_up(acquire.client);
                lock.ask(at, acquire.client);
            }
            Step::Granted(acquire, fence) => {
                let is_its = |claim: &&Claim<'_>| {
                    claim.origin == Origin::Acquire && std::ptr::eq(claim.acquire, acquire)
                };
                let during = claims.iter().find(is_its).map(|claim| claim.during.clone());
                for broken in
                    lock.grant(at, acquire.client, fence, lease(during.unwrap_or_default()))
                {
                    found(acquire.client, Problem::Violated, broken);
                }
            }
            Step::Claimed(claim) => {
                let client = claim.acquire.client;
                let story = format!(
                    "c{client} had an extension of r{resource} granted at {}, when its lease had ended",
                    ms(at)
                );
                if claim.origin == Origin::LateExtension {
                    found(client, Problem::Violated, Broken { invariant: Invariant::Api, story });
                }
                if let Some(broken) =
                    lock.hold(at, client, claim.fence, lease(claim.during.clone()))
                {
                    found(client, Problem::Violated, broken);
                }
            }
            Step::Accessed(event) => {
                let (client, fence, access) =
                    if let What::Read { client, fence, accepted: false, .. }
                    | What::Written { client, fence, accepted: false, .. } = event.what
                    {
                        (client.into(), fence, Access::Rejected)
                    } else if let What::Written { client, fence, lost_update: true, .. } =
                        event.what
                    {
                        (client.into(), fence, Access::LostUpdate)
                    } else {
                        continue;
                    };
                let fence = (fence > 0).then_some(fence);
                let problem = match access {
                    Access::LostUpdate if fence.is_none() => Problem::LateWrite,
                    Access::LostUpdate | Access::Accepted | Access::Rejected => Problem::Violated,
                };
                if let Some(broken) = lock.judge_access(at, client, fence, access) {
                    found(client, problem, broken);
                }
            }
        }
    }
}

fn lease(during: Range<Duration>) -> Lease {
    Box::new(
        move |now| if now < during.start { Duration::ZERO } else { during.end.saturating_sub(now) },
    )
}

/// I1: the first moment at which too many nodes surely do not back `claim`.
fn judge_backers(record: &Record, claim: &Claim<'_>) -> Option<Finding> {
    let Acquire { client, resource, .. } = *claim.acquire;
    let bare: Vec<(Duration, Duration, &Kept)> = record
        .kept
        .iter()
        .filter(|kept| kept.resource == resource && !backs(record, kept, client))
        .map(|kept| {
            let during = &claim.during;
            (kept.during.start.max(during.start), kept.during.end.min(during.end), kept)
        })
        .filter(|(from, to, _)| from < to)
        .collect();
    let mut starts: Vec<Duration> = bare.iter().map(|(from, ..)| *from).collect();
    starts.sort_unstable();
    starts.into_iter().find_map(|at| {
        let lasts =
            |(from, to, _): &&(Duration, Duration, &Kept)| *from <= at && at + SHORTEST <= *to;
        let mut nodes: Vec<(usize, &str)> = bare
            .iter()
            .filter(lasts)
            .map(|(.., kept)| match kept.content {
                Content::Free | Content::Withheld => (kept.node, "had no key"),
                Content::Key { .. } | Content::Reserved { .. } | Content::Foreign => {
                    (kept.node, "had another key")
                }
            })
            .collect();
        nodes.sort_unstable();
        nodes.dedup_by_key(|(node, _)| *node);
        let Broken { invariant, story } =
            judge_backing(resource, client, nodes.len(), record.nodes)?;
        let nodes: Vec<String> = nodes.iter().map(|(node, had)| format!("n{node} {had}")).collect();
        let story = format!("{story}. At {} {}", ms(at), nodes.join(", "));
        let problem = Problem::Violated;
        Some(Finding { invariant, problem, at, client: Some(client), story })
    })
}

/// Whether no other client can lock this node as long as it keeps that.
fn backs(record: &Record, kept: &Kept, client: usize) -> bool {
    match kept.content {
        Content::Free | Content::Reserved { .. } | Content::Foreign => false,
        Content::Withheld => true,
        // Whichever acquire it is of: a key of its own keeps others out. So does one that came back
        // with its node, from before.
        Content::Key { client: owner, last, .. } => {
            let is_old = record.restored.contains(&kept.node) && last + OLD < kept.during.start;
            owner == client || is_old
        }
    }
}

/// I9: keys that are there when nobody should have them. One finding for each problem and client is
/// enough.
fn judge_keys(record: &Record, findings: &mut Vec<Finding>) {
    // Until the last fault was over, one may have kept a release from its node.
    let disturbed = record.faults.iter().filter_map(|fault| fault.ended).max().unwrap_or_default();
    let mut seen = Vec::new();
    // Since when each node has kept what it keeps: commands of other clients cut that into pieces.
    let mut since: HashMap<(usize, usize), (Content, Duration)> = HashMap::new();
    for kept in &record.kept {
        let (content, start) = (kept.content, kept.during.start);
        let before = since.entry((kept.node, kept.resource)).or_insert((content, start));
        if before.0 != content {
            *before = (content, start);
        }
        let kept = &Kept { during: before.1..kept.during.end, ..kept.clone() };
        let finding = match kept.content {
            Content::Free | Content::Withheld | Content::Foreign => continue,
            Content::Key { client, acquire, last } => {
                let mut acquires = record.acquires.iter();
                let acquire = acquires.find(|it| it.client == client && it.number == acquire);
                acquire.and_then(|acquire| judge_key(record, kept, disturbed.max(last), acquire))
            }
            Content::Reserved { client } => judge_reservation(record, kept, disturbed, client),
        };
        if let Some(finding) = finding
            && !seen.contains(&(finding.problem, finding.client))
        {
            seen.push((finding.problem, finding.client));
            findings.push(finding);
        }
    }
}

fn judge_key(
    record: &Record,
    kept: &Kept,
    disturbed: Duration,
    acquire: &Acquire,
) -> Option<Finding> {
    let (over, could_remove) = over(record, acquire);
    let Acquire { client, resource, number, .. } = *acquire;
    let undisturbed = over.max(disturbed);
    let found = |problem, at, than: &str| {
        let story = format!(
            "n{} still stored the key of r{resource} from c{client}'s acquire {number} at {}, which had ended at {}{than}",
            kept.node,
            ms(at),
            ms(over)
        );
        Some(Finding { invariant: Invariant::NoGhost, problem, at, client: Some(client), story })
    };
    let beyond = undisturbed + record.max_keep + BEYOND;
    if kept.during.end > beyond {
        return found(
            Problem::KeyBeyondTtl,
            beyond.max(kept.during.start),
            ", more than a ttl before",
        );
    }
    let seen = kept.during.start.max(undisturbed);
    let cleaned = seen + CLEAN_UP + standstill(record, client, seen, seen + CLEAN_UP);
    let is_restored = record.restored.contains(&kept.node);
    if could_remove && !is_restored && kept.during.end > cleaned + PIPE {
        return found(Problem::KeyLeft, cleaned, "");
    }
    None
}

/// When `acquire` was over for good, and whether its client was in a position to remove its keys.
fn over(record: &Record, acquire: &Acquire) -> (Duration, bool) {
    let (at, is_told, could_remove) = match &acquire.end {
        End::Rejected { at, .. } => (*at, true, true),
        End::Hung(at) | End::Killed(at) => (*at, false, false),
        End::Granted(hold) => match (hold.released, hold.hung) {
            (Some((at, worked)), _) => (at, true, worked && hold.lost.is_none_or(|lost| lost > at)),
            (None, Some((_, at))) => (at.max(hold.max_until()), false, false),
            (None, None) => (hold.max_until(), false, false),
        },
    };
    match record.killed(acquire.client) {
        Some(killed) if !is_told || at >= killed => (killed, false),
        Some(_) | None => (at, could_remove),
    }
}

/// A key that is kept for a waiter is nobody's lock, and goes without being removed.
fn judge_reservation(
    record: &Record,
    kept: &Kept,
    disturbed: Duration,
    client: usize,
) -> Option<Finding> {
    // A slow clock keeps it for longer, as it does a lock.
    let slower = record.max_keep.as_secs_f64() / record.ttl.as_secs_f64().max(f64::EPSILON);
    let since = kept.during.start.max(disturbed);
    let beyond = since + RESERVATION.mul_f64(slower.max(1.0)) + BEYOND;
    (kept.during.end > beyond).then(|| Finding {
        invariant: Invariant::NoGhost,
        problem: Problem::KeyBeyondTtl,
        at: beyond,
        client: Some(client),
        story: format!(
            "n{} reserved r{} for c{client}, which was waiting, and still did at {}, since {}",
            kept.node,
            kept.resource,
            ms(beyond),
            ms(kept.during.start)
        ),
    })
}

/// I11: whatever is asked for ends.
fn judge_end(acquire: &Acquire) -> Option<Finding> {
    let (what, asked, at) = match &acquire.end {
        End::Hung(at) => ("acquire", acquire.asked, *at),
        End::Granted(hold) => {
            let (what, at) = hold.hung?;
            (what, hold.given_up.unwrap_or(hold.at), at)
        }
        End::Rejected { .. } | End::Killed(_) => return None,
    };
    let Acquire { client, resource, .. } = acquire;
    Some(Finding {
        invariant: Invariant::Termination,
        problem: Problem::Hung,
        at,
        client: Some(*client),
        story: format!(
            "c{client} started the {what} of r{resource} at {}, and it had not ended at {}",
            ms(asked),
            ms(at)
        ),
    })
}

/// I11 and I12: a loss is reported in time, and not while the lease stands.
fn judge_loss(record: &Record, acquire: &Acquire) -> Option<Finding> {
    let End::Granted(hold) = &acquire.end else { return None };
    let Acquire { client, resource, .. } = *acquire;
    if is_loss_in_time(record, client, hold) == Some(false) {
        let until = hold.max_until();
        let told = match hold.lost {
            None => "had not reported it".to_owned(),
            Some(lost) => format!("reported it only at {}", ms(lost)),
        };
        return Some(Finding {
            invariant: Invariant::Termination,
            problem: Problem::LossLate,
            at: hold.lost.unwrap_or(until + LOSS_LATE),
            client: Some(client),
            story: format!("c{client} lost r{resource} at {}, and {told}", ms(until)),
        });
    }
    let lost = hold.lost?;
    let extended = hold.extensions.iter().rev().filter(|extension| extension.at <= lost);
    let mut extended = extended.filter_map(|extension| {
        let Extension { asked, at, until, knew } = *extension;
        Some((asked, told_until(until?, at, knew)))
    });
    let granted = (acquire.asked, told_until(hold.until, hold.at, hold.knew));
    let (asked, until) = extended.next().unwrap_or(granted);
    if lost + PIPE + stalled(record, asked, lost) >= until {
        return None;
    }
    let keeps = |node: &usize| {
        record.kept.iter().any(|kept| {
            kept.node == *node
                && kept.resource == resource
                && kept.during.contains(&lost)
                && matches!(kept.content, Content::Key { client: owner, .. } if owner == client)
        })
    };
    let keep = (0..record.nodes).filter(keeps).count();
    (keep >= record.majority()).then(|| Finding {
        invariant: Invariant::NoFalseLoss,
        problem: Problem::Violated,
        at: lost,
        client: Some(client),
        story: format!(
            "c{client} reported at {} that r{resource} is lost, but its lease was valid until {}, and {keep} \
             nodes stored its key",
            ms(lost),
            ms(until)
        ),
    })
}

/// Whether a loss was reported in time; `None` if there was none to report.
fn is_loss_in_time(record: &Record, client: usize, hold: &Hold) -> Option<bool> {
    if !record.can(Ability::LostEvent) {
        return None;
    }
    let until = hold.max_until();
    let due = until + LOSS_LATE;
    let due = due + stalled(record, until.saturating_sub(PIPE), due);
    // A paused client reports it afterwards.
    let own = record.pauses.iter().filter(|(paused, _)| *paused == client);
    let due = own.fold(due, |due, (_, span)| {
        let meets = span.start <= due && until.saturating_sub(PIPE) <= span.end;
        if meets { due.max(span.end + LOSS_LATE) } else { due }
    });
    let given_up = hold.given_up.or(hold.hung.map(|(_, at)| at)).unwrap_or(record.ended);
    let is_dead = record.killed(client).is_some_and(|at| at <= due);
    if is_dead || given_up < due || due > record.ended {
        return hold.lost.filter(|lost| *lost > until).map(|_| true);
    }
    Some(hold.lost.is_some_and(|lost| lost <= due))
}

/// I10: once everything has healed, a free lock is granted.
fn judge_demand(demand: &Demand) -> Option<Finding> {
    if demand.granted.is_some_and(|granted| granted <= demand.due) {
        return None;
    }
    let Demand { client, resource, asked, due, last, .. } = demand;
    Some(Finding {
        invariant: Invariant::Progress,
        problem: Problem::Stuck,
        at: *due,
        client: Some(*client),
        story: format!(
            "r{resource} was free and all nodes worked from {} on, but c{client} could not acquire it until {}: {last}",
            ms(*asked),
            ms(*due)
        ),
    })
}

/// I10: as long as a majority of nodes is well, locks are granted.
fn judge_progress(record: &Record) -> Option<Finding> {
    let window = record.goes_on.as_ref()?;
    // On a busy machine each answer can be too late.
    if stalled(record, window.start, window.end) > (window.end - window.start) / MAX_STALLED {
        return None;
    }
    let (mut is_asked, mut last) = (false, String::new());
    for acquire in record.acquires.iter().filter(|acquire| acquire.asked < window.end) {
        let at = match &acquire.end {
            End::Granted(hold) if window.contains(&hold.at) => return None,
            End::Granted(hold) => hold.at,
            End::Rejected { at, text, .. } => {
                if window.contains(at) {
                    last = format!(": {text}");
                }
                *at
            }
            End::Hung(at) | End::Killed(at) => *at,
        };
        is_asked |= at >= window.start;
    }
    is_asked.then(|| Finding {
        invariant: Invariant::Progress,
        problem: Problem::Stuck,
        at: window.end,
        client: None,
        story: format!(
            "a majority of nodes worked, but no lock was granted between {} and {}{last}",
            ms(window.start),
            ms(window.end)
        ),
    })
}

/// Whether errors told an outage from a lock that is taken, while there was one.
fn judge_errors(record: &Record) -> Option<Finding> {
    let window = record.outage.as_ref()?;
    let (mut clear, mut unclear) = (0, Vec::new());
    for acquire in record.acquires.iter().filter(|acquire| window.contains(&acquire.asked)) {
        let End::Rejected { at, kind, text } = &acquire.end else { continue };
        match kind {
            FailureKind::Unavailable | FailureKind::Timeout => clear += 1,
            FailureKind::Contended | FailureKind::Lost | FailureKind::Other => {
                unclear.extend(window.contains(at).then_some((acquire.client, *at, text)));
            }
        }
    }
    let (client, at, text) = *unclear.first().filter(|_| unclear.len() > clear)?;
    Some(Finding {
        // Not of an invariant; the nearest that there is.
        invariant: Invariant::Api,
        problem: Problem::ErrorUnclear,
        at,
        client: Some(client),
        story: format!(
            "no client could reach a majority of nodes, but the error of c{client} at {} was: {text}",
            ms(at)
        ),
    })
}

/// How much of `from..to` the client or the harness may have stood still for.
fn standstill(record: &Record, client: usize, from: Duration, to: Duration) -> Duration {
    let own = record.pauses.iter().filter(|(paused, _)| *paused == client);
    shared(own.map(|(_, span)| span), from, to) + stalled(record, from, to)
}

/// How much of `from..to` the harness may have stood still for.
fn stalled(record: &Record, from: Duration, to: Duration) -> Duration {
    shared(record.stalls.iter(), from, to)
}

fn shared<'a>(
    spans: impl Iterator<Item = &'a Range<Duration>>,
    from: Duration,
    to: Duration,
) -> Duration {
    spans.map(|span| span.end.min(to).saturating_sub(span.start.max(from))).sum()
}

/// `412.3 ms`.
fn ms(at: Duration) -> String {
    let micros = at.as_micros();
    format!("{}.{} ms", micros / 1_000, micros / 100 % 10)
}
