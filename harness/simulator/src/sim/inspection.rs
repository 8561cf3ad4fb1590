//! Inspections: at random intervals, a client queries all nodes for the holder of its lock.
//!
//! The system under test combines the replies into a verdict, such as "free" or "held". The checker
//! compares that verdict with the `Sighting`s, the keys that the replying nodes really had.
//! Inspections change nothing on the nodes, and stop when the period with faults ends.

use redlatch_core::internal::wire::KeyState;
use redlatch_core::wire::Value;

use crate::check::Sighting;
use crate::clock::TrueTime;
use crate::dice::RandomBits;
use crate::plan::MAX_NODES;
use crate::sim::link::Trip;
use crate::sim::stage::Stage;
use crate::sim::world::{Due, World, topic};
use crate::system::{Node, System};

/// The longest pause between two inspections, in ttls.
const MAX_PAUSE_TTLS: u64 = 4;
/// The reply to `PTTL` for a key that does not expire.
const NO_EXPIRY: i64 = -1;
/// The fence number in every reply. Its value does not matter, because only the holder is checked.
const NO_FENCE: i64 = 0;

/// The latest inspection. Only one inspection runs at a time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Inspection {
    number: u64,
    client: usize,
    /// The deadline for replies.
    deadline: TrueTime,
    sightings: [Option<Sighting>; MAX_NODES],
}

/// A step of an inspection.
#[derive(Clone, Copy, Debug)]
pub(super) enum InspectionStep {
    Begins,
    /// The request arrives at this node.
    Arrives(usize),
    Ends,
}

impl<S: System> World<'_, S> {
    /// Handles one step of an inspection, unless the period with faults (`Chaos`) is over.
    pub(super) fn inspect(&mut self, step: InspectionStep) {
        if self.stage != Stage::Chaos {
            return;
        }

        self.events += 1;
        match step {
            InspectionStep::Begins => self.begin_inspection(),
            InspectionStep::Arrives(node) => self.reply_to_inspection(node),
            InspectionStep::Ends => self.end_inspection(),
        }
    }

    /// Sends the requests of the next inspection. The clients are chosen round-robin.
    fn begin_inspection(&mut self) {
        let number = self.inspection.number + 1;
        let client = number as usize % self.clients.len();
        let deadline = self.now() + self.settings.node_timeout;
        self.inspection = Inspection { number, client, deadline, sightings: [None; MAX_NODES] };

        for node in self.settings.config(client).quorum().nodes() {
            if let Some(arrival) = self.inspection_arrival(node.index(), Trip::ToNode) {
                self.schedule.add(arrival, Due::Inspection(InspectionStep::Arrives(node.index())));
            }
        }
        self.schedule.add(deadline, Due::Inspection(InspectionStep::Ends));
    }

    /// Returns when the request to `node`, or its reply, arrives; `None` if it is lost or late.
    fn inspection_arrival(&self, node: usize, trip: Trip) -> Option<TrueTime> {
        let Inspection { number, client, deadline, .. } = self.inspection;
        // Each node and direction gets its own series of random bits.
        let stream = topic::INSPECTION | node as u64 | (trip as u64) << 8;
        let random = RandomBits::new(self.settings.seed, stream, number);

        let arrival = self.now() + self.chaos_latency(client, node, trip, random)?;
        if arrival < deadline { Some(arrival) } else { None }
    }

    /// Records the node's key, if the node replies and its reply will arrive in time.
    fn reply_to_inspection(&mut self, node: usize) {
        let now = self.now();
        let server = &self.cluster.nodes[node];
        let is_unresponsive =
            server.is_down() || server.denies_access() || server.paused_until > now;
        if is_unresponsive {
            return;
        }

        let cell = &server.data.cells[self.checker.resource_of(self.inspection.client)];
        let owner = cell.owner(server.wall(now));
        let remaining_ms = cell.remaining_ms(server.wall(now));
        if self.inspection_arrival(node, Trip::ToClient).is_some() {
            self.inspection.sightings[node] = Some(Sighting { owner, remaining_ms });
        }
    }

    /// Checks the client's verdict, and schedules the next inspection.
    fn end_inspection(&mut self) {
        let Inspection { number, client, sightings, .. } = self.inspection;
        let quorum = self.settings.config(client).quorum();
        let replies = sightings.map(|sighting| sighting.and_then(|sighting| sighting.reply()));
        let verdict = self.system.agreement(quorum, &replies[..quorum.nodes().len()]);
        self.checker.check_inspection(client, self.schedule.now(), verdict, &sightings);

        let random = RandomBits::new(self.settings.seed, topic::INSPECTION, number);
        let next = self.now() + random.below(MAX_PAUSE_TTLS * self.settings.ttl);
        self.schedule.add(next, Due::Inspection(InspectionStep::Begins));
    }
}

impl Sighting {
    /// Builds the node's Redis reply, and parses it as a client does. `None` if that fails.
    fn reply(&self) -> Option<KeyState> {
        let hex = self.owner.map(|owner| owner.to_hex());
        let token = hex.as_ref().map_or(Value::Nil, |bytes| Value::Bytes(bytes));
        let remaining = self.remaining_ms.map_or(NO_EXPIRY, u64::cast_signed);
        KeyState::of(&Value::Array(&[token, Value::Int(remaining), Value::Int(NO_FENCE)]))
    }
}
