//! Decides how long a simulated message travels, and whether it is lost or duplicated.
//!
//! Each client has one `Link` to each node. Links are unreliable during `Stage::Chaos`, the first
//! stage of a run, and reliable afterwards. Two things disturb them: the plan's network settings
//! apply to all links, and an `Impairment` is what the active faults do to one link.
//!
//! Each message has its own random bits. They are a hash of the seed and the message's *identity*,
//! such as "the first release that client 1 sends to node 2 in its third acquire". Unlike a global
//! sequence number, the identity does not depend on other clients. So the message keeps its delay
//! when the shrinker simplifies a failing plan.

use redlatch_core::Token;

use crate::clock::TrueTime;
use crate::dice::{RandomBits, RandomPart};
use crate::history::{RequestKind, TokenName};
use crate::sim::stage::Stage;
use crate::sim::world::{World, topic};
use crate::system::System;

/// After the faults have ended, the average one-way latency is at most the node timeout divided by
/// this number.
const CALM_TRIPS_PER_TIMEOUT: u64 = 32;
/// The number of connections on one link that are ordered independently of each other.
const CONNECTIONS_PER_LINK: usize = 4;

// The positions of the fields in `Identity::stream`. The client is in the lowest byte.
const NODE_SHIFT: u32 = 8;
const KIND_SHIFT: u32 = 16;
const COPY_SHIFT: u32 = 24;
const TRIP_SHIFT: u32 = 28;
const ORDINAL_SHIFT: u32 = 32;

/// The path between one client and one node: its active faults, and what the simulator remembers
/// about earlier messages on it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub(super) impairment: Impairment,
    /// The arrival time of the latest message, for each connection and each `Trip`.
    last_arrivals: [[TrueTime; 2]; CONNECTIONS_PER_LINK],
    /// The token of the last release that the node ran. Used to detect an acquire that arrives
    /// after its own release.
    pub(super) released: Option<Token>,
    /// The token of the latest abandoned acquire: the client stopped waiting for the reply, but the
    /// node may have accepted the acquire.
    pub(super) abandoned_acquire: Option<Token>,
}

impl Link {
    /// Records and returns a message's arrival time. That is `earliest`, unless the message has to
    /// wait for the previous one in the same direction on its connection.
    pub(super) fn arrive_in_order(
        &mut self,
        connection: u32,
        trip: Trip,
        earliest: TrueTime,
    ) -> TrueTime {
        let connection = connection as usize % CONNECTIONS_PER_LINK;
        let last_arrival = &mut self.last_arrivals[connection][trip as usize];
        *last_arrival = earliest.max(*last_arrival + 1);
        *last_arrival
    }
}

/// The effect of faults on the messages of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Impairment {
    /// The time until which requests are blocked.
    pub(super) requests_cut_until: TrueTime,
    /// The time until which replies are blocked.
    pub(super) replies_cut_until: TrueTime,
    /// The delay that is added to each message, in nanoseconds.
    pub(super) extra_delay: u64,
    /// The maximum of an additional random delay, which lets messages overtake each other.
    pub(super) max_jitter: u64,
    pub(super) loss_permille: u16,
    pub(super) duplicate_permille: u16,
}

/// The independent random choices for one trip of a message.
struct TripChoices {
    latency: RandomPart,
    /// Whether the message is one of the few very slow ones, the *tail* of the latencies.
    is_straggler: RandomPart,
    straggler_delay: RandomPart,
    is_lost: RandomPart,
    retransmit_delay: RandomPart,
    is_lost_in_cut: RandomPart,
    jitter: RandomPart,
}

impl TripChoices {
    const fn new(random: RandomBits) -> Self {
        // Skip the fourth part of the random bits, which `is_duplicated` uses.
        let [latency, is_straggler, is_lost, _] = random.split();
        let [straggler_delay, jitter, retransmit_delay, is_lost_in_cut] = random.remix().split();
        Self {
            latency,
            is_straggler,
            straggler_delay,
            is_lost,
            retransmit_delay,
            is_lost_in_cut,
            jitter,
        }
    }
}

impl<S: System> World<'_, S> {
    /// Returns how long a trip takes in the current stage, without regard to other messages, or
    /// `None` if the message is lost.
    pub(super) fn travel_time(
        &self,
        client: usize,
        node: usize,
        trip: Trip,
        random: RandomBits,
    ) -> Option<u64> {
        if self.stage == Stage::Chaos {
            let latency = self.chaos_latency(client, node, trip, random)?;
            let max_jitter = self.links[client][node].impairment.max_jitter;
            Some(latency + TripChoices::new(random).jitter.below(max_jitter))
        } else if self.stage == Stage::Lockstep {
            // This stage provokes a tie between clients, with fixed latencies.
            Some(self.lockstep_latency(client, node))
        } else {
            Some(self.calm_latency(random))
        }
    }

    /// Returns a one-way latency during `Stage::Chaos`, or `None` if the message is lost.
    pub(super) fn chaos_latency(
        &self,
        client: usize,
        node: usize,
        trip: Trip,
        random: RandomBits,
    ) -> Option<u64> {
        let settings = &self.settings;
        let impairment = &self.links[client][node].impairment;
        let choices = TripChoices::new(random);
        let mut delay = choices.latency.around(settings.latency) + impairment.extra_delay;

        // Without connections, a lost message is gone. With connections, it is retransmitted, as by
        // TCP.
        let is_loss_final = !settings.environment.has_connections;
        let loss_permille = settings.network.loss_permille.max(impairment.loss_permille);
        if choices.is_lost.chance(loss_permille) {
            if is_loss_final {
                return None;
            }
            delay += settings.round_trip() + choices.retransmit_delay.below(settings.ttl);
        }

        if choices.is_straggler.chance(settings.network.tail_permille) {
            delay += choices.straggler_delay.below(settings.max_tail_delay);
        }

        // A cut holds messages back until it ends. Without connections, it loses half of them
        // instead.
        let cut_until = match trip {
            Trip::ToNode => impairment.requests_cut_until,
            Trip::ToClient => impairment.replies_cut_until,
        };
        if cut_until > self.now() {
            if choices.is_lost_in_cut.one_in(2) && is_loss_final {
                return None;
            }
            delay += cut_until - self.now();
        }
        Some(delay)
    }

    /// Returns a one-way latency without faults. It is short enough for a client to connect and get
    /// a reply within its node timeout.
    fn calm_latency(&self, random: RandomBits) -> u64 {
        let max_average = self.settings.node_timeout / CALM_TRIPS_PER_TIMEOUT;
        TripChoices::new(random).latency.around(self.settings.latency.min(max_average))
    }

    /// Returns `true` if the message with this identity arrives twice.
    pub(super) fn is_duplicated(&self, client: usize, node: usize, identity: Identity) -> bool {
        let fault_permille = self.links[client][node].impairment.duplicate_permille;
        let permille = fault_permille.max(self.settings.network.duplicate_permille);
        let may_duplicate = self.stage == Stage::Chaos && permille > 0;
        if !may_duplicate {
            return false;
        }

        // Split the random bits of the original request's trip to the node, and use the fourth
        // part. `TripChoices` leaves that part unused, so duplication is independent of the trip's
        // other random choices.
        let original = 0;
        let [.., for_duplicate] =
            identity.trip_bits(self.settings.seed, original, Trip::ToNode).split();
        for_duplicate.chance(permille)
    }

    /// Returns `true` if messages can be reordered on this link. Within a connection they never
    /// are.
    pub(super) fn may_reorder(&self, client: usize, node: usize) -> bool {
        if self.settings.environment.has_connections {
            return false;
        }

        let has_jitter = self.links[client][node].impairment.max_jitter > 0;
        let is_unordered = !self.settings.network.ordered;
        self.stage == Stage::Chaos && (has_jitter || is_unordered)
    }
}

/// The direction of a message. The numbers are part of the input to its random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trip {
    ToNode = 0,
    ToClient = 1,
}

/// A message's identity, packed into the two words that are hashed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    /// The link (client and node), plus either a request's kind and ordinal, or the tag for
    /// notifications.
    stream: u64,
    /// For a request, the numbers of its acquire and its attempt. For a notification, its ordinal.
    index: u64,
}

impl Identity {
    /// Identifies a request. `ordinal` counts this acquire's earlier requests of the same kind to
    /// the same node.
    pub(super) fn of_request(
        client: usize,
        node: usize,
        kind: RequestKind,
        ordinal: u16,
        token: TokenName,
    ) -> Self {
        let link = client as u64 | (node as u64) << NODE_SHIFT;
        Self {
            stream: link | (kind as u64) << KIND_SHIFT | u64::from(ordinal) << ORDINAL_SHIFT,
            index: u64::from(token.acquire) << u32::BITS | u64::from(token.attempt),
        }
    }

    /// Identifies a node's `ordinal`th notification to a client. `topic::NOTIFICATION`, a tag in
    /// the highest byte, keeps its random bits independent of any request's.
    pub(super) fn of_notification(client: usize, node: usize, ordinal: u32) -> Self {
        let link = client as u64 | (node as u64) << NODE_SHIFT;
        Self { stream: topic::NOTIFICATION | link, index: ordinal.into() }
    }

    /// Returns the random bits for what happens to a request at its node.
    pub(super) const fn execution_bits(self, seed: u64) -> RandomBits {
        RandomBits::new(seed, topic::SCRIPT | self.stream, self.index)
    }

    /// Returns the random bits for one trip. `copy` is 0 for the original, and 1 for a duplicate.
    pub(super) fn trip_bits(self, seed: u64, copy: u8, trip: Trip) -> RandomBits {
        let stream = self.stream | u64::from(copy) << COPY_SHIFT | (trip as u64) << TRIP_SHIFT;
        RandomBits::new(seed, stream, self.index)
    }
}
