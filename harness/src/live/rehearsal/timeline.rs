//! Polls the keys that the report of `redlatch-harness rehearse` shows in its timeline.
//!
//! The keys of the user's program are not known in advance. `Activity` collects them from its
//! commands, so the list grows during the run.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use super::activity::Activity;
use super::roles::Roles;
use crate::live::node::Node;
use crate::live::observe::{self, Guard, Sighting};

/// Polls the keys of the timeline on all servers, and records each change as a `Sighting`.
pub(super) struct KeyObserver<'a> {
    servers: &'a [Arc<dyn Node>],
    /// Times are counted from here.
    origin: Instant,
    activity: &'a watch::Sender<Activity>,
    /// The polled keys. A sighting names its key by an index into this list.
    names: Vec<String>,
    poller: Option<observe::Watch>,
    /// The results of earlier pollers.
    sightings: Vec<Sighting>,
}

impl<'a> KeyObserver<'a> {
    pub(super) fn new(
        servers: &'a [Arc<dyn Node>],
        origin: Instant,
        activity: &'a watch::Sender<Activity>,
    ) -> Self {
        Self { servers, origin, activity, names: Vec::new(), poller: None, sightings: Vec::new() }
    }

    /// Begins to poll the keys that were added to the timeline since the last call.
    pub(super) fn poll_new_keys(&mut self) -> io::Result<()> {
        // Clone the keys instead of keeping `activity` borrowed, which would block the proxies when
        // they update it.
        let keys = self.activity.borrow().timeline_keys.clone();
        // Comparing lengths is enough, because keys are only ever appended. That also keeps the
        // indexes in earlier sightings valid.
        if keys.len() <= self.names.len() {
            return Ok(());
        }

        // A poller's keys are fixed, so replace it. The new poller starts first, to leave no gap.
        let databases: Vec<_> = keys.iter().map(|key| key.database).collect();
        self.names = keys.into_iter().map(|key| key.name).collect();
        // `Guard::Off` reads the keys even of a node that Redlatch keeps from voting.
        let poller = observe::Watch::start_in(
            self.servers,
            &databases,
            &self.names,
            self.origin,
            Guard::Off,
        )?;
        if let Some(previous) = self.poller.replace(poller) {
            self.sightings.extend(previous.stop());
        }
        Ok(())
    }

    /// Stops polling. Returns the keys that have turned out to be locks, and their sightings. Each
    /// sighting's `key` is an index into the returned keys.
    pub(super) fn stop(mut self, roles: &Roles) -> (Vec<String>, Vec<Sighting>) {
        if let Some(poller) = self.poller {
            self.sightings.extend(poller.stop());
        }

        let mut locks = Vec::new();
        let mut new_indexes = HashMap::new();
        for (old_index, name) in self.names.into_iter().enumerate() {
            if roles.is_lock(&name) {
                new_indexes.insert(old_index, locks.len());
                locks.push(name);
            }
        }

        let mut lock_sightings = Vec::new();
        for sighting in self.sightings {
            if let Some(&new_index) = new_indexes.get(&sighting.key) {
                lock_sightings.push(Sighting { key: new_index, ..sighting });
            }
        }
        (locks, lock_sightings)
    }
}
