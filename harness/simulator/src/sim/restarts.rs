//! Tells clients of restarts, as the `INFO` on a new connection would (R23).
//!
//! Links have no connections that close. Instead, each reply names its server's process, and a
//! client that watches a node hears from it soon after its restart.

use std::time::Duration;

use redlatch_core::ServerStart;

use crate::check::Handled;
use crate::clock::{MILLISECOND, TrueTime};
use crate::dice::RandomBits;
use crate::plan::Keep;
use crate::sim::world::{Due, World, topic};
use crate::system::{Client, Input, System};

/// The longest delay of a real driver's reconnects.
const MAX_RECONNECT_DELAY: u64 = 250 * MILLISECOND;
/// A reconnect is also at most the ttl divided by this, or it would outlast most simulated leases.
const RECONNECTS_PER_TTL: u64 = 6;

/// One process of a server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Boot {
    /// Increases with each crash or failover, which is how the restart guard notices them.
    pub(super) run_id: u64,
    /// `None` if the server has always been running.
    pub(super) at: Option<TrueTime>,
    /// `All` stands for an append-only file, and `Synced` for a snapshot.
    pub(super) kept: Keep,
    pub(super) is_promoted: bool,
}

impl Boot {
    pub(super) const FIRST: Self =
        Self { run_id: 1, at: None, kept: Keep::Nothing, is_promoted: false };

    fn start(self, now: TrueTime) -> Option<ServerStart> {
        let info = format!(
            "redis_mode:standalone\r\nrun_id:{:040x}\r\nuptime_in_seconds:0\r\n\
             aof_enabled:{}\r\nrdb_last_load_keys_loaded:{}",
            self.run_id,
            u8::from(self.kept == Keep::All),
            u8::from(self.kept != Keep::Nothing),
        );
        let uptime = self.at.map_or(Duration::from_hours(24), |at| Duration::from_nanos(now - at));
        let start = ServerStart::of(info.as_bytes(), info.as_bytes())?.aged(uptime);
        Some(if self.is_promoted { start.behind_sentinels() } else { start })
    }
}

impl<S: System> World<'_, S> {
    /// Lets a client know its servers from before the first fault.
    pub(super) fn meet_all_servers(&mut self, client: usize) {
        for node in self.settings.config(client).quorum().nodes() {
            self.meet_server(client, node.index(), Boot::FIRST);
        }
    }

    /// Tells a client of the process `boot` of `node`, unless it knows that one or a later one.
    pub(super) fn meet_server(&mut self, client: usize, node: usize, boot: Boot) {
        let is_new = boot.run_id > self.clients[client].run_ids[node];
        if !(is_new && self.settings.reports_restarts && self.settings.has_sockets(client)) {
            return;
        }
        let Some(start) = boot.start(self.now()) else { return };
        self.clients[client].run_ids[node] = boot.run_id;

        // The checker expects each input to handle the timers that are due. A restart does not.
        self.pass_to_lock(client, Input::Timeout);

        self.call_lock(client, |lock, now, out| lock.handle_server(now, node, start, out));
        let has_restarted = boot.run_id > Boot::FIRST.run_id;
        let handled = if has_restarted { Handled::Restart { node } } else { Handled::Input };
        self.handle_lock_output(client, &handled);
    }

    /// Schedules each client's reconnect to a node that has just restarted.
    pub(super) fn schedule_reconnects(&mut self, node: usize) {
        if !self.settings.reports_restarts {
            return;
        }

        let max_delay = MAX_RECONNECT_DELAY.min(self.settings.ttl / RECONNECTS_PER_TTL);
        let run_id = self.cluster.nodes[node].boot.run_id;
        for client in 0..self.clients.len() {
            let stream = topic::RECONNECT | (node as u64) << u8::BITS | client as u64;
            let delay = RandomBits::new(self.settings.seed, stream, run_id).below(max_delay);
            let at = self.now() + delay + self.settings.round_trip();
            self.schedule.add(at, Due::Reconnect { client, node });
        }
    }

    /// Connects a client that watches `node`, as soon as no pause or cut prevents that.
    pub(super) fn reconnect(&mut self, client: usize, node: usize) {
        let (process, server) = (&self.clients[client], &self.cluster.nodes[node]);
        let link = &self.links[client][node].impairment;
        let cut_until = link.requests_cut_until.max(link.replies_cut_until);
        let blocked_until = cut_until.max(process.paused_until).max(server.paused_until);

        if blocked_until > self.now() {
            self.schedule.add(blocked_until, Due::Reconnect { client, node });
        } else if !process.is_down() && !server.is_down() && process.lock.watches(node) {
            self.meet_server(client, node, server.boot);
        }
    }
}
