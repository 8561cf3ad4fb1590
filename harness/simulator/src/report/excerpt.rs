//! Selects the events that a timeline page shows if the whole history does not fit.
//!
//! The page shows a *window* of consecutive events: around the violation, or else where the most
//! faults are. It also needs some *context*: the earlier events that still apply when the window
//! begins, such as the grant of a lock that is still held.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Case;
use crate::history::{Event, What};

/// The window's share of the available bytes. The rest is reserved for the context.
const WINDOW_TENTHS: usize = 9;
/// The share of the window for the events that lead to a violation. The rest shows what followed,
/// because runs on real servers continue after a violation.
const LEAD_UP_QUARTERS: usize = 3;

/// The selected events, as indices into the history.
#[derive(Debug, Default)]
pub(super) struct Excerpt {
    pub(super) context: Vec<usize>,
    window: Range<usize>,
    /// The number of events that are not shown.
    pub(super) omitted: usize,
}

impl Excerpt {
    /// Selects events of `case` that fit into `max_bytes`, given each event's size in bytes.
    pub(super) fn select(
        case: &Case,
        event_sizes: impl Iterator<Item = usize>,
        max_bytes: usize,
    ) -> Self {
        let offsets = Offsets::new(event_sizes);
        let window = select_window(case, &offsets, max_bytes);
        let context = select_context(&case.history.events()[..window.start]);

        let omitted = offsets.event_count() - window.len() - context.len();
        Self { context, window, omitted }
    }

    pub(super) fn indices(self) -> impl Iterator<Item = usize> {
        self.context.into_iter().chain(self.window)
    }
}

/// Selects all events if they fit, or else the window around the violation or with the most faults.
fn select_window(case: &Case, offsets: &Offsets, max_bytes: usize) -> Range<usize> {
    if offsets.total_bytes() <= max_bytes {
        return 0..offsets.event_count();
    }

    let events = case.history.events();
    let window_bytes = max_bytes / 10 * WINDOW_TENTHS;
    match &case.violation {
        Some(violation) => {
            let first_after = events.partition_point(|event| event.time <= violation.time);
            offsets.window_around(first_after, window_bytes)
        }
        None => window_with_most_faults(events, offsets, window_bytes),
    }
}

/// Returns the window in which the most faults begin, among the windows that start at a fault.
/// Without faults, the window starts at the first event.
fn window_with_most_faults(events: &[Event], offsets: &Offsets, bytes: usize) -> Range<usize> {
    let mut faults = Vec::new();
    for (index, event) in events.iter().enumerate() {
        if matches!(event.what, What::FaultBegan { .. }) {
            faults.push(index);
        }
    }

    let count_faults =
        |window: &Range<usize>| faults.iter().filter(|fault| window.contains(fault)).count();
    let candidates = faults.iter().map(|&fault| offsets.window_from(fault, bytes));
    candidates.max_by_key(count_faults).unwrap_or_else(|| offsets.window_from(0, bytes))
}

/// Returns the index of each process's latest event on each [`Topic`], in order.
fn select_context(events: &[Event]) -> Vec<usize> {
    let mut latest = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        if let Some(topic) = Topic::of(event) {
            latest.insert((event.process, topic), index);
        }
    }

    let mut context: Vec<usize> = latest.into_values().collect();
    context.sort_unstable();
    context
}

/// The positions of the events in the text of the whole history.
struct Offsets {
    /// The offset in bytes at which each event ends.
    ends: Vec<usize>,
}

impl Offsets {
    fn new(event_sizes: impl Iterator<Item = usize>) -> Self {
        let mut ends = Vec::new();
        let mut offset = 0;
        for size in event_sizes {
            offset += size;
            ends.push(offset);
        }
        Self { ends }
    }

    fn event_count(&self) -> usize {
        self.ends.len()
    }

    fn bytes_before(&self, index: usize) -> usize {
        if index == 0 { 0 } else { self.ends[index - 1] }
    }

    fn total_bytes(&self) -> usize {
        self.bytes_before(self.event_count())
    }

    /// Returns the longest window that begins with the event `first` and fits into `bytes`.
    fn window_from(&self, first: usize, bytes: usize) -> Range<usize> {
        let start = self.bytes_before(first);
        first..self.ends.partition_point(|end| end.saturating_sub(start) <= bytes)
    }

    /// Returns a window of `bytes` that lies mostly before the event at `index`.
    ///
    /// For example, a window of 400 bytes around offset 1000 covers about 700..1100. If the history
    /// ends at 1020, it covers about 620..1020.
    fn window_around(&self, index: usize, bytes: usize) -> Range<usize> {
        let lead_up_bytes = bytes / 4 * LEAD_UP_QUARTERS;
        let lead_up_first = self.event_at(self.bytes_before(index).saturating_sub(lead_up_bytes));

        // Start no later than the *tail*, the window that ends with the last event. A later start
        // would leave part of `bytes` unused.
        let last_before_tail = self.event_at(self.total_bytes().saturating_sub(bytes));
        self.window_from(lead_up_first.min(last_before_tail + 1), bytes)
    }

    /// Returns the index of the first event that ends at or after `offset`.
    fn event_at(&self, offset: usize) -> usize {
        self.ends.partition_point(|&end| end < offset)
    }
}

/// A part of a process's state. An event supersedes earlier events on the same topic.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Acquire,
    Lease,
    Extension,
    Key {
        resource: u8,
    },
    Quarantine,
    /// A separate topic from `Restart`, so that a restart does not supersede the crash. The page
    /// needs the crash event to end a lease.
    Crash,
    Restart,
    Hang,
    Reader,
    Clock,
    Fault {
        number: u16,
    },
}

impl Topic {
    /// Returns `None` for an event that leaves no state for the page to draw.
    const fn of(event: &Event) -> Option<Self> {
        let topic = match event.what {
            What::Acquire { .. } => Self::Acquire,
            What::Granted { .. } | What::Failed | What::Release | What::Lost { .. } => Self::Lease,
            What::Extended { .. } => Self::Extension,
            What::Key { resource, .. } => Self::Key { resource },
            What::Quarantined { .. } => Self::Quarantine,
            What::Crashed => Self::Crash,
            What::Restarted => Self::Restart,
            What::Hung => Self::Hang,
            What::Reader => Self::Reader,
            What::Clock { .. } => Self::Clock,
            What::FaultBegan { fault } | What::FaultEnded { fault } => {
                Self::Fault { number: fault }
            }
            What::Retrying
            | What::Extend
            | What::AtRisk
            | What::Released { .. }
            | What::Sent { .. }
            | What::Executed { .. }
            | What::Reply { .. }
            | What::Dropped { .. }
            | What::Fence { .. }
            | What::Reserved { .. }
            | What::Notified { .. }
            | What::Read { .. }
            | What::Written { .. }
            | What::Healed
            | What::Demand { .. }
            | What::Violated { .. } => return None,
        };
        Some(topic)
    }
}
