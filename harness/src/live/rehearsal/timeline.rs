//! Polls the keys that the report of `redlatch-harness rehearse` shows in its timeline.
//!
//! The keys of the user's program are not known in advance. `Activity` collects them from its
//! commands, so the list grows during the run. A *sighting* is a poll that found a key changed.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use super::activity::Activity;
use super::roles::Roles;
use crate::live::node::Node;
use crate::live::observe::{Guard, Sighting, Watch as Poller};

/// Polls the keys of the timeline on all servers, and records each change as a `Sighting`.
pub(super) struct KeyObserver<'a> {
    servers: &'a [Arc<dyn Node>],
    /// Times are counted from here.
    origin: Instant,
    activity: &'a watch::Sender<Activity>,
    /// The polled keys. A sighting names its key by an index into this list.
    names: Vec<String>,
    poller: Option<Poller>,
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
        // Work on a copy, so that the proxies need not wait.
        let keys = self.activity.borrow().timeline_keys.clone();
        // Keys are only ever appended, so the indexes in earlier sightings stay valid too.
        if keys.len() <= self.names.len() {
            return Ok(());
        }

        // A poller's keys are fixed, so replace it. The new one starts first, to leave no gap.
        let databases: Vec<_> = keys.iter().map(|key| key.database).collect();
        self.names = keys.into_iter().map(|key| key.name).collect();
        // `Guard::Off` reads the keys even of a node that Redlatch bars from voting.
        let poller =
            Poller::start_in(self.servers, &databases, &self.names, self.origin, Guard::Off)?;
        if let Some(previous) = self.poller.replace(poller) {
            self.sightings.extend(previous.stop());
        }
        Ok(())
    }

    /// Returns the keys that have turned out to be locks, and their changes.
    pub(super) fn stop(mut self, roles: &Roles) -> (Vec<String>, Vec<Sighting>) {
        if let Some(poller) = self.poller {
            self.sightings.extend(poller.stop());
        }

        let is_lock = |name: &String| roles.locks.contains(name);
        self.sightings.retain(|sighting| is_lock(&self.names[sighting.key]));
        // Only locks remain in `names`, so a key's new index is the number of locks before it.
        for sighting in &mut self.sightings {
            sighting.key = self.names[..sighting.key].iter().filter(|name| is_lock(name)).count();
        }

        self.names.retain(is_lock);
        (self.names, self.sightings)
    }
}
