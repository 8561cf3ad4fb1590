//! A call's view of the permits, and its random choice among them.

pub(super) const MAX_PERMITS: usize = 100;

/// The state of a permit, from the most promising to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Free,
    /// Only some nodes have a key. The key may be stale, or the holder may have a bare majority.
    Unclear,
    /// The permit is changing hands: its holder has changed since the previous read, or this call
    /// has just picked it with `take_best`.
    Moving,
    /// The holder has not changed since the previous read, so its job may be long.
    Stuck,
}

/// The last known state of each permit. Permits are numbered from 1.
#[derive(Clone, Debug)]
pub(super) struct Permits {
    count: usize,
    permits: [Permit; MAX_PERMITS],
    random: u32,
}

#[derive(Clone, Copy, Debug)]
struct Permit {
    state: State,
    /// A digest of the token in the permit's key.
    holder: u8,
}

const FREE: Permit = Permit { state: State::Free, holder: 0 };

impl Permits {
    pub(super) fn new(count: usize, seed: u32) -> Self {
        Self { count: count.min(MAX_PERMITS), permits: [FREE; MAX_PERMITS], random: seed }
    }

    /// Records the values in the first reply to a read.
    pub(super) fn note_first_reply(&mut self, values: &[impl AsRef<[u8]>]) {
        for (permit, value) in self.permits.iter_mut().zip(values) {
            let holder = value.as_ref().iter().fold(0, |sum: u8, it| sum.rotate_left(3) ^ it);
            let state = if value.as_ref().is_empty() {
                State::Free
            } else if holder == permit.holder {
                State::Stuck
            } else {
                State::Moving
            };
            *permit = Permit { state, holder };
        }
    }

    pub(super) fn note_further_reply(&mut self, values: &[impl AsRef<[u8]>]) {
        for (permit, value) in self.permits.iter_mut().zip(values) {
            if value.as_ref().is_empty() != (permit.state == State::Free) {
                permit.state = State::Unclear;
            }
        }
    }

    pub(super) fn assume_free(&mut self) {
        self.permits.fill(FREE);
    }

    pub(super) fn has_free(&self) -> bool {
        self.permits.iter().take(self.count).any(|permit| permit.state == State::Free)
    }

    /// Returns the state of a permit, or `None` for the number 0.
    pub(super) fn state(&self, number: usize) -> Option<State> {
        Some(self.permits.get(number.checked_sub(1)?)?.state)
    }

    /// Picks a random permit among those with the most promising state, and returns its number. The
    /// permits in `queues` are skipped. Returns `None` if no permit's state is at least as
    /// promising as `worst`.
    pub(super) fn take_best(&mut self, worst: State, queues: [usize; 2]) -> Option<usize> {
        let others = (0..self.count).filter(|at| !queues.contains(&(at + 1)));
        let (state, _, at) = others.map(|at| (self.permits[at].state, self.draw(), at)).min()?;
        if state > worst {
            return None;
        }

        // Mark the permit as changing hands: either this call gets it, or another call has just
        // taken it.
        self.permits[at].state = State::Moving;
        Some(at + 1)
    }

    /// Returns 16 random bits.
    pub(super) const fn draw(&mut self) -> u32 {
        self.random = self.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.random >> 16
    }
}
