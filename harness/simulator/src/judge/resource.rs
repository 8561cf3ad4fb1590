//! A model of the resource that a lock protects, for simulated and for real runs.
//!
//! Each holder reads a counter, and later writes it. If another write comes in between, an update
//! is lost. Fencing tokens, which grow with each grant, are meant to prevent that.

/// The resource that a lock protects: a value that rejects lower fencing tokens than the largest it
/// has seen.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resource {
    highest: u64,
    value: u64,
}

/// The result of an access to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The resource accepted the access.
    Accepted,
    /// The resource accepted a write that overwrote a value that the client had not read.
    LostUpdate,
    /// The resource rejected the access, because it had seen a larger fencing token.
    Rejected,
}

impl Resource {
    /// Reads the value, unless the resource rejects the fencing token.
    pub fn read(&mut self, fence: Option<u64>) -> Option<u64> {
        self.accepts(fence).then_some(self.value)
    }

    /// Writes a new value, which is based on what was `read`.
    pub fn write(&mut self, fence: Option<u64>, read: u64) -> Access {
        if !self.accepts(fence) {
            return Access::Rejected;
        }

        let before = self.value;
        self.value += 1;
        if before == read { Access::Accepted } else { Access::LostUpdate }
    }

    /// Returns the value, which each accepted write increments.
    #[must_use]
    pub const fn value(&self) -> u64 {
        self.value
    }

    /// Whether the resource has seen no larger fencing token. Unlike a read, this records nothing.
    pub(crate) fn is_current(&self, fence: Option<u64>) -> bool {
        fence.is_none_or(|fence| fence >= self.highest)
    }

    /// Checks a fencing token and records it. An access without one is always accepted.
    fn accepts(&mut self, fence: Option<u64>) -> bool {
        let is_current = self.is_current(fence);
        self.highest = self.highest.max(fence.unwrap_or(0));
        is_current
    }
}
