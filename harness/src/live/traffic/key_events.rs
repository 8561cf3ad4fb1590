//! Turns the keys of a `live` run into the events from which its report is drawn.
//!
//! For each node, the report shows who had the key of each lock, and when it was due to expire. The
//! source is the *sightings*, the polls that found a key changed.

use std::collections::HashMap;
use std::time::Duration;

use super::Traffic;
use super::command_events::event;
use super::intervals::KeyInterval;
use super::meaning::token_name;
use crate::history::{Event, Process, TokenName, What};
use crate::live::observe::{Seen, Sighting};
use crate::live::record::{Content, history_index, nanos};

/// In an event, the expiry of a key that is missing or has no ttl.
const NO_EXPIRY: u64 = 0;

impl Traffic<'_> {
    /// Returns an event for each change of a key, in a run that lasted until `run_end`.
    pub(super) fn key_events(&self, run_end: Duration) -> Vec<Event> {
        let used_nodes = self.used_nodes();
        let mut events = Vec::new();
        let mut owner_by_key = HashMap::new();

        for KeyInterval { node, during, sighting } in self.key_intervals() {
            if node >= used_nodes {
                continue;
            }
            let Some(content) = self.content(sighting) else { continue };
            let process = Process::Node(history_index(node));

            // Redlatch keeps a node from voting for a while if a restart may have lost its keys.
            if content == Content::Withheld {
                let until = nanos(during.end.min(run_end));
                events.push(event(during.start, process, What::Quarantined { until }));
            }

            let owner = self.displayed_owner(content);
            let previous_owner = owner_by_key.insert((node, sighting.key), owner).flatten();

            // A key that stays free needs no event.
            if owner.is_some() || previous_owner.is_some() {
                let resource = history_index(sighting.key);
                let until = expiry_of(sighting).map_or(NO_EXPIRY, nanos);
                events.push(event(during.start, process, What::Key { resource, owner, until }));
            }
        }
        events
    }

    /// Returns the client and the acquire that the report shows as the owner of a key.
    fn displayed_owner(&self, content: Content) -> Option<TokenName> {
        match content {
            Content::Free | Content::Withheld => None,
            Content::Key { client, acquire, .. } => Some(token_name(client, acquire)),
            // No client holds a key that is reserved for a waiter, or that a fault has set. Show it
            // as the first lock of an extra client.
            Content::Reserved { .. } | Content::Foreign => {
                let extra_client = self.plan.shape.clients.into();
                Some(token_name(extra_client, 1))
            }
        }
    }
}

/// Returns when a key expires at the latest: its ttl counts from the reply to the poll.
fn expiry_of(sighting: &Sighting) -> Option<Duration> {
    let Seen::Value { remaining, .. } = sighting.seen else { return None };
    Some(sighting.until + remaining?)
}
