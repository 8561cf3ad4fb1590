//! Finds the *foreign writes* of a `live` run: commands by which a client changed another's key.
//!
//! A client has to compare the *token*, the unique value in a lock's key, before it deletes or
//! extends the key. Otherwise a late command hits the lock of the next holder.
//!
//! The report quotes such a write to explain a violation that follows it. Plain commands and
//! scripts leave different traces, so each has its own module.

mod plain;
mod script;

use std::time::Duration;

use super::Traffic;
use crate::live::record::Record;

/// When a client deleted or prolonged the key of another, and a sentence about it.
type ForeignWrite = (Duration, String);

impl Traffic<'_> {
    /// Returns all changes that a client made to the key of another, in order of time.
    pub(in crate::live) fn foreign_writes(&self, record: &Record) -> Vec<ForeignWrite> {
        let intervals = self.key_intervals();

        let mut writes = self.foreign_releases(record);
        for logged in self.log {
            writes.extend(self.foreign_plain_command(logged, &intervals));
        }
        writes.sort_by_key(|(at, _)| *at);
        writes
    }
}
