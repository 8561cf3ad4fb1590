//! A simulated node: its data, its wall clock, its restart guard, and the ways it loses data.
//!
//! A node stands for one Redis server. A *cell* is its data for one resource. The system under test
//! supplies the cell's type, `N`.

use redlatch_core::{Reply, Token};

use crate::check::{Nodes, first_time};
use crate::clock::{Clock, MILLISECOND, SECOND, TrueTime};
use crate::history::RequestKind;
use crate::plan::{Keep, MAX_NODES, MAX_RESOURCES};
use crate::sim::restarts::Boot;
use crate::system::{Node, Request};
use redlatch_node::internal::Guard;
use redlatch_node::{Notify, WallMillis};

const DAY: u64 = 24 * 60 * 60 * SECOND;

/// A node's data, which a crash may take back to an earlier state.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Data<N> {
    pub(crate) cells: [N; MAX_RESOURCES],
    pub(super) guard: Guard,
}

impl<N: Node> Data<N> {
    /// Returns the data after a total data loss.
    fn emptied(mut self) -> Self {
        self.cells.iter_mut().for_each(N::drop_all);
        Self { guard: Guard::default(), ..self }
    }
}

/// One server, with the faults that currently affect it.
#[derive(Debug)]
pub(crate) struct SimNode<N> {
    pub(crate) clock: Clock,
    /// The clock's drift without a fault, in parts per million.
    pub(crate) ppm: i64,
    pub(crate) data: Data<N>,
    /// The data as of the last write to disk.
    synced: Data<N>,
    /// The interval between writes to disk, in nanoseconds.
    sync_interval: u64,
    next_sync: TrueTime,
    /// The data as of the moment when replication stopped.
    replica: Data<N>,
    pub(super) boot: Boot,
    /// The number of active faults that keep the process down.
    pub(crate) active_crashes: u8,
    pub(crate) paused_until: TrueTime,
    /// The share of scripts that stop half-way, in thousandths.
    pub(crate) script_abort_permille: u16,
    /// How many active faults make the node deny access.
    pub(crate) active_denials: u8,
    /// Whether the node receives requests and never replies.
    pub(crate) hung: bool,
    /// For each resource, the reservation in its key after the latest request, if any.
    pub(super) reserved: [Option<Token>; MAX_RESOURCES],
}

impl<N: Node> SimNode<N> {
    /// Creates a node that is declared fresh, so that its restart guard lets it vote immediately.
    pub(crate) fn new(cell: N, clock: Clock, ppm: i64, sync_interval: u64) -> Self {
        let mut data = Data { cells: [cell; MAX_RESOURCES], guard: Guard::default() };
        data.guard.declare_fresh(Boot::FIRST.run_id);

        Self {
            clock,
            ppm,
            data,
            synced: data,
            sync_interval,
            next_sync: sync_interval,
            replica: data,
            boot: Boot::FIRST,
            active_crashes: 0,
            paused_until: 0,
            script_abort_permille: 0,
            active_denials: 0,
            hung: false,
            reserved: [None; MAX_RESOURCES],
        }
    }

    pub(crate) const fn is_down(&self) -> bool {
        self.active_crashes > 0
    }

    pub(crate) const fn denies_access(&self) -> bool {
        self.active_denials > 0
    }

    /// Reads the node's wall clock, by which its keys expire.
    pub(crate) fn wall(&self, now: TrueTime) -> WallMillis {
        self.clock.read(now) / MILLISECOND
    }

    /// Writes the data to the simulated disk if a sync is due.
    ///
    /// No timer triggers a sync. Instead, call this before each change to the data: until that
    /// change, the data is still what it was when the sync became due.
    pub(crate) fn sync_to_disk_if_due(&mut self, now: TrueTime) {
        if now >= self.next_sync {
            self.synced = self.data;
            self.next_sync = (now / self.sync_interval + 1) * self.sync_interval;
        }
    }

    /// Runs `request` as the scripts do, checking the restart guard first if there is one.
    pub(crate) fn execute<R: Request>(
        &mut self,
        now: TrueTime,
        resource: usize,
        request: &R,
        quarantine_ms: Option<u64>,
        script: ScriptRun,
        notify: Notify<'_>,
    ) -> Reply
    where
        N: Node<Request = R>,
    {
        let wall = self.wall(now);
        if let Some(quarantine_ms) = quarantine_ms
            && request.asked() == RequestKind::Acquire
            && let Err(reply) = self.data.guard.check(wall, self.boot.run_id, quarantine_ms)
        {
            return reply;
        }

        let cell = &mut self.data.cells[resource];
        cell.expire_fence(wall);
        match script {
            ScriptRun::Completes => cell.apply(wall, request, notify),
            ScriptRun::AbortsAtStart => Reply::Unknown,
            ScriptRun::AbortsHalfWay => {
                let had_owner = cell.owner(wall).is_some();
                let _ = cell.apply(wall, request, notify);
                // `apply` always runs to the end, so emulate the abort by undoing the last write:
                // an acquire keeps its fence number, but loses its new key. Other requests take
                // full effect.
                if request.asked() == RequestKind::Acquire && !had_owner {
                    cell.drop_key();
                }
                Reply::Unknown
            }
        }
    }

    /// Kills the process. It restarts with a new run id, and with the data that `keep` selects.
    pub(crate) fn crash(&mut self, now: TrueTime, keep: Keep) {
        self.sync_to_disk_if_due(now);
        self.boot = Boot { run_id: self.boot.run_id + 1, kept: keep, ..Boot::FIRST };
        match keep {
            Keep::All => {}
            Keep::Synced => self.reset_to(self.synced),
            Keep::Nothing => self.reset_to(self.data.emptied()),
        }
        self.active_crashes += 1;
    }

    /// Deletes all data, while the process keeps running.
    pub(crate) fn flush(&mut self) {
        self.reset_to(self.data.emptied());
    }

    /// Deletes the lock keys, and keeps all other data.
    pub(crate) fn evict(&mut self) {
        for cell in &mut self.data.cells {
            cell.drop_key();
        }
    }

    /// Stops replication, so that the replica keeps the current data.
    pub(crate) const fn stop_replication(&mut self) {
        self.replica = self.data;
    }

    /// Fails over to the replica, which has its own data and a new run id.
    pub(crate) fn promote_replica(&mut self) {
        self.boot.run_id += 1;
        self.boot.is_promoted = true;
        self.reset_to(self.replica);
    }

    /// Replaces the data, both in memory and on disk.
    fn reset_to(&mut self, data: Data<N>) {
        self.data = data;
        self.synced = data;
    }

    fn is_down_or_quarantined(&self, at: TrueTime) -> bool {
        self.is_down() || self.data.guard.is_quarantined(self.wall(at), self.boot.run_id)
    }

    /// Returns when the key of `owner` expires if no command changes it. This uses a binary search,
    /// because a [`Node`] need not report expiry times.
    pub(crate) fn key_expires_at(&self, resource: usize, owner: &Token, now: TrueTime) -> TrueTime {
        let cell = &self.data.cells[resource];
        first_time(now, now + DAY, |at| cell.owner(self.wall(at)) != Some(*owner))
    }

    /// Starts the quarantine if the node needs one, as the first acquire after a restart does.
    pub(crate) fn begin_quarantine(&mut self, now: TrueTime, quarantine_ms: u64) {
        // `check` starts the quarantine as a side effect. Its reply is not needed.
        let _ = self.data.guard.check(self.wall(now), self.boot.run_id, quarantine_ms);
    }

    /// Returns the true time at which the quarantine ends.
    pub(crate) fn quarantined_until(&self) -> TrueTime {
        // Add 1, because the guard returns the last millisecond that is still in the quarantine.
        self.clock.when((self.data.guard.quarantined_until() + 1) * MILLISECOND)
    }
}

/// How far a script runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptRun {
    Completes,
    /// The script fails before it changes anything.
    AbortsAtStart,
    /// The script fails after some of its writes.
    AbortsHalfWay,
}

/// All nodes of a world, as the checker sees them.
#[derive(Debug)]
pub(crate) struct Cluster<N> {
    pub(crate) nodes: Vec<SimNode<N>>,
    /// Whether the nodes have a restart guard.
    is_guarded: bool,
}

impl<N> Cluster<N> {
    pub(crate) const fn new(is_guarded: bool) -> Self {
        Self { nodes: Vec::new(), is_guarded }
    }
}

impl<N: Node> Cluster<N> {
    /// Returns the median of the nodes' clocks.
    pub(super) fn median_wall(&self, now: TrueTime) -> WallMillis {
        // Pad with `MAX`, so that the unused entries sort last.
        let mut walls = [WallMillis::MAX; MAX_NODES];
        for (wall, node) in walls.iter_mut().zip(&self.nodes) {
            *wall = node.wall(now);
        }

        walls.sort_unstable();
        walls[self.nodes.len() / 2]
    }
}

impl<N: Node> Nodes for Cluster<N> {
    fn count(&self) -> usize {
        self.nodes.len()
    }

    fn owner(&self, node: usize, resource: usize, at: TrueTime) -> Option<Token> {
        let server = &self.nodes[node];
        server.data.cells[resource].owner(server.wall(at))
    }

    fn has(&self, node: usize, resource: usize, at: TrueTime, token: &Token) -> bool {
        let server = &self.nodes[node];
        server.data.cells[resource].has(server.wall(at), token)
    }

    /// Returns `true` if the restart guard keeps the node from voting, now or when it is up again.
    fn is_withheld(&self, node: usize, at: TrueTime) -> bool {
        self.is_guarded && self.nodes[node].is_down_or_quarantined(at)
    }

    fn wall(&self, node: usize, at: TrueTime) -> WallMillis {
        self.nodes[node].wall(at)
    }

    fn fence(&self, node: usize, resource: usize) -> u64 {
        self.nodes[node].data.cells[resource].fence()
    }
}
