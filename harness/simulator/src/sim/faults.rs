//! Injects the faults of a plan: applies each fault when it begins, and reverts it when it ends.
//!
//! A fault acts on nodes, clients, or the links between them. Faults may overlap. So each process
//! counts its active crashes, and restarts only when all have ended. Likewise, clock rates and
//! links are recomputed from all active faults. An instant fault, such as a flush, has a beginning
//! but no end.
//!
//! To *recheck* a holder is to verify that enough nodes still protect its lease.

use crate::check::Situation;
use crate::clock::{MICROSECOND, NEVER, TrueTime};
use crate::history::{Process, RequestKind, What};
use crate::plan::{Direction, Fault, FaultKind, MAX_RESOURCES, Target};
use crate::sim::link::Impairment;
use crate::sim::world::{Due, World, clock_reading};
use crate::system::{Client, Node, System};

/// The drift of a stopped clock, in parts per million.
const STOPPED_CLOCK_PPM: i64 = -1_000_000;

/// Returns when `fault` ends, which is no later than `horizon`, the end of all faults.
pub(super) fn end_of(fault: &Fault, horizon: TrueTime) -> TrueTime {
    fault.at_us.saturating_add(fault.for_us).saturating_mul(MICROSECOND).min(horizon)
}

/// Returns the drift in ppm that this fault gives a clock; `None` if it does not affect the rate.
fn drift_ppm_of(kind: &FaultKind) -> Option<i64> {
    if let FaultKind::Rate { ppm } = *kind {
        Some(ppm.into())
    } else if matches!(kind, FaultKind::Freeze | FaultKind::Suspend) {
        Some(STOPPED_CLOCK_PPM)
    } else {
        None
    }
}

impl<S: System> World<'_, S> {
    /// Injects the fault that has index `number` in the plan.
    pub(super) fn fault_begins(&mut self, number: usize) {
        let fault = self.faults[number].clone();
        self.note(Process::Harness, What::FaultBegan { fault: number as u16 });
        self.record_fault_coverage(&fault);
        self.events += 1;
        self.is_fault_active[number] = true;

        for node in (0..self.cluster.nodes.len()).filter(|&node| fault.target.is_node(node)) {
            self.begin_node_fault(node, &fault);
        }
        for client in (0..self.clients.len()).filter(|&client| fault.target.is_client(client)) {
            self.begin_client_fault(client, &fault);
        }
        if fault.kind.affects_links() {
            self.impair_links();
        }
    }

    /// Ends the fault that has index `number` in the plan.
    pub(super) fn fault_ends(&mut self, number: usize) {
        let Fault { target, kind, .. } = self.faults[number];
        self.note(Process::Harness, What::FaultEnded { fault: number as u16 });
        self.events += 1;
        self.is_fault_active[number] = false;

        for node in (0..self.cluster.nodes.len()).filter(|&node| target.is_node(node)) {
            self.end_node_fault(node, kind);
        }
        for client in (0..self.clients.len()).filter(|&client| target.is_client(client)) {
            self.end_client_fault(client, kind);
        }
        if kind.affects_links() {
            self.impair_links();
        }
    }

    /// Records for the coverage what `fault` interrupts, because a fault in an idle world tests
    /// little.
    fn record_fault_coverage(&mut self, fault: &Fault) {
        if self.is_in_transit(RequestKind::Extend) {
            self.checker.cover(Situation::ExtensionHit);
        }
        if self.is_in_transit(RequestKind::Acquire) {
            self.checker.cover(Situation::AcquireHit);
        }

        let is_busy = self.schedule.pending().any(|due| matches!(due, Due::Message(_)))
            || self.clients.iter().any(|client| client.lock.lease().is_some());
        if is_busy {
            self.disruptive_faults.push(fault.kind.name());
        }
    }

    /// Returns `true` if a request of this kind, or its reply, is in flight.
    fn is_in_transit(&self, asked: RequestKind) -> bool {
        self.schedule
            .pending()
            .any(|due| matches!(due, Due::Message(message) if message.asked == asked))
    }

    /// Applies a fault to one of its nodes. A pause ends automatically at `paused_until`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults do not act on nodes")]
    fn begin_node_fault(&mut self, node: usize, fault: &Fault) {
        let now = self.now();
        let ends = end_of(fault, self.settings.horizon);
        let server = &mut self.cluster.nodes[node];
        let old_cells = server.data.cells;

        match fault.kind {
            FaultKind::Crash { keep } => {
                server.crash(now, keep);
                self.checker.cover(Situation::NodeCrashed);
                self.note_node(node, What::Crashed);
                self.check_data_change(node, old_cells);
            }
            FaultKind::Pause => server.paused_until = server.paused_until.max(ends),
            FaultKind::Suspend => {
                server.paused_until = server.paused_until.max(ends);
                // A suspension is a pause that also stops the clock.
                self.update_node_clock(node);
            }
            FaultKind::Rate { .. } | FaultKind::Freeze => self.update_node_clock(node),
            FaultKind::Jump { by_us } => {
                self.jump_node_clock(node, by_us);
                self.check_data_change(node, old_cells);
            }
            FaultKind::Evict => {
                server.evict();
                self.check_data_change(node, old_cells);
            }
            FaultKind::Flush => {
                server.flush();
                self.check_data_change(node, old_cells);
            }
            // The replica falls behind from now on, and takes over when the fault ends.
            FaultKind::Failover => server.stop_replication(),
            FaultKind::HalfScripts { permille } => server.script_abort_permille = permille,
            FaultKind::Refuse => server.active_denials += 1,
            _ => {}
        }
    }

    /// Ends a fault on one of its nodes. The fault must already be marked as inactive.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults leave nothing to undo")]
    fn end_node_fault(&mut self, node: usize, kind: FaultKind) {
        let now = self.now();
        let server = &mut self.cluster.nodes[node];
        match kind {
            FaultKind::Crash { .. } => {
                server.active_crashes = server.active_crashes.saturating_sub(1);
                server.boot.at = Some(now);
                self.note_node(node, What::Restarted);
                self.schedule_reconnects(node);
            }
            FaultKind::Suspend | FaultKind::Rate { .. } | FaultKind::Freeze => {
                self.update_node_clock(node);
            }
            FaultKind::Failover => {
                let old_cells = server.data.cells;
                server.promote_replica();
                self.note_node(node, What::Restarted);
                self.schedule_reconnects(node);
                self.check_data_change(node, old_cells);
            }
            FaultKind::HalfScripts { .. } => server.script_abort_permille = 0,
            FaultKind::Refuse => server.active_denials = server.active_denials.saturating_sub(1),
            _ => {}
        }
    }

    /// Moves a node's clock forward, or back if `by_us` is negative.
    fn jump_node_clock(&mut self, node: usize, by_us: i64) {
        let now = self.now();
        // Tell the checker before the jump. Fencing tokens derive from clocks, so to judge their
        // order, the checker has to know the latest time that any node has shown, and whether a
        // clock goes back.
        self.checker.note_node_clocks(&self.cluster, now);
        if by_us < 0 {
            self.checker.node_clock_goes_back();
        }

        self.cluster.nodes[node].clock.jump(now, by_us.saturating_mul(1_000));
        self.update_node_clock(node);
    }

    /// Applies a fault to one of its clients. Only `WallSkew` affects the client's wall clock. The
    /// other clock faults affect the monotonic clock, which measures leases.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults do not act on clients")]
    fn begin_client_fault(&mut self, client: usize, fault: &Fault) {
        let now = self.now();
        match fault.kind {
            FaultKind::Crash { .. } => self.crash_client(client),
            FaultKind::Pause | FaultKind::Suspend => {
                self.pause_client(client, end_of(fault, self.settings.horizon));
                // A suspension stops the clock. A plain pause leaves it running.
                self.update_client_clock(client);
            }
            FaultKind::Jump { by_us } => {
                self.clients[client].clock.jump(now, by_us.saturating_mul(1_000));
                self.update_client_clock(client);
            }
            FaultKind::Rate { .. } | FaultKind::Freeze => self.update_client_clock(client),
            FaultKind::WallSkew { by_us } => self.clients[client].wall_skew_us += by_us,
            _ => {}
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults leave nothing to undo")]
    fn end_client_fault(&mut self, client: usize, kind: FaultKind) {
        let process = &mut self.clients[client];
        match kind {
            FaultKind::Crash { .. } => {
                process.active_crashes = process.active_crashes.saturating_sub(1);
                if !process.is_down() {
                    self.restart_client(client);
                }
            }
            FaultKind::Suspend | FaultKind::Rate { .. } | FaultKind::Freeze => {
                self.update_client_clock(client);
            }
            FaultKind::WallSkew { by_us } => process.wall_skew_us -= by_us,
            _ => {}
        }
    }

    /// Kills a client's process. Incrementing `incarnation` makes the client ignore replies to the
    /// old process.
    fn crash_client(&mut self, client: usize) {
        if self.lease_end(client).is_some() {
            self.checker.cover(Situation::HolderCrashed);
        }

        let process = &mut self.clients[client];
        process.active_crashes += 1;
        process.incarnation = process.incarnation.wrapping_add(1);
        process.worker.next_step_at = NEVER;

        self.checker.crash(client);
        self.note_client(client, What::Crashed);
    }

    fn pause_client(&mut self, client: usize, until: TrueTime) {
        let process = &mut self.clients[client];
        process.paused_until = process.paused_until.max(until);

        let outlasts_lease = self.lease_end(client).is_some_and(|end| end < until);
        if outlasts_lease {
            self.checker.cover(Situation::HolderPaused);
        }
    }

    /// Returns when the client's lease ends; `None` if it does not hold the lock now.
    fn lease_end(&self, client: usize) -> Option<TrueTime> {
        let end = self.checker.belief(client)?.ends;
        if self.now() < end { Some(end) } else { None }
    }

    /// Records that a fault may have changed a node's data, and rechecks all holders.
    fn check_data_change(&mut self, node: usize, old_cells: [S::Node; MAX_RESOURCES]) {
        let now = self.now();
        let wall = self.cluster.nodes[node].wall(now);

        for (resource, before) in old_cells.iter().enumerate().take(self.settings.resources) {
            let after = &self.cluster.nodes[node].data.cells[resource];

            let owner = before.owner(wall);
            let was_relied_on = owner.is_some_and(|token| self.checker.is_relied_on(&token, now));
            if was_relied_on && owner != after.owner(wall) {
                self.checker.cover(Situation::NodeForgot);
            }

            if before != after {
                self.note_cell(node, resource);
            }
            self.recheck_holders(resource);
        }
    }

    /// Returns the faults that have begun and not ended, in the order of the plan.
    fn active_faults(&self) -> impl Iterator<Item = &Fault> {
        let numbers = (0..self.faults.len()).filter(|&number| self.is_fault_active[number]);
        numbers.map(|number| &self.faults[number])
    }

    /// Returns the drift in ppm that active faults give a clock. The last fault in the plan wins.
    fn active_drift_ppm(&self, includes_clock: impl Fn(Target) -> bool) -> Option<i64> {
        let faults = self.active_faults().filter(|fault| includes_clock(fault.target));
        faults.filter_map(|fault| drift_ppm_of(&fault.kind)).last()
    }

    /// Sets a node's clock rate from the active faults, and records the clock in the history. Also
    /// rechecks the holders, because a new rate or a jump changes when keys expire.
    fn update_node_clock(&mut self, node: usize) {
        let now = self.now();
        let faulty_ppm = self.active_drift_ppm(|target| target.is_node(node));
        let server = &mut self.cluster.nodes[node];
        let ppm = faulty_ppm.unwrap_or(server.ppm);
        server.clock.set_rate(now, ppm);

        let reading = clock_reading(&server.clock, now, ppm);
        self.note_node(node, reading);
        self.recheck_all_holders();
    }

    /// Sets a client's clock rate from the active faults, and records the clock in the history.
    /// Then recomputes when that clock will reach the client's timer and the end of its lease.
    fn update_client_clock(&mut self, client: usize) {
        let now = self.now();
        let faulty_ppm = self.active_drift_ppm(|target| target.is_client(client));
        let process = &mut self.clients[client];
        let ppm = faulty_ppm.unwrap_or(process.ppm);
        process.clock.set_rate(now, ppm);
        process.timer.adjust_to(&process.clock);

        let clock = process.clock;
        self.note_client(client, clock_reading(&clock, now, ppm));

        if let Some(belief) = self.checker.belief(client) {
            let ends = clock.when(belief.valid_until);
            self.checker.update_true_lease_end(client, ends);
            self.recheck_lease(client);
        }
        self.set_timer(client);
    }

    // Network faults, which become an `Impairment` for each link.

    /// Recomputes each link's impairment from the active faults.
    fn impair_links(&mut self) {
        for client in 0..self.clients.len() {
            for node in 0..self.cluster.nodes.len() {
                self.links[client][node].impairment = self.link_impairment(client, node);
            }
        }
    }

    fn link_impairment(&self, client: usize, node: usize) -> Impairment {
        let mut impairment = Impairment::default();
        for fault in self.active_faults() {
            let ends = end_of(fault, self.settings.horizon);
            if is_partitioned(fault.kind, client, node, self.cluster.nodes.len()) {
                impairment.cut(Direction::Both, ends);
            } else if fault.target.is_link(client, node) {
                impairment.add(fault.kind, ends);
            }
        }
        impairment
    }
}

/// Returns `true` if `kind` is a partition of the whole network that separates this client from
/// this node.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other faults are not partitions")]
fn is_partitioned(kind: FaultKind, client: usize, node: usize, node_count: usize) -> bool {
    let side = |mask: u8, index: usize| (mask >> index) & 1;
    match kind {
        FaultKind::Split { nodes, clients } => side(nodes, node) != side(clients, client),
        FaultKind::Bridge { nodes, clients, node: bridge } => {
            usize::from(bridge) != node && side(nodes, node) != side(clients, client)
        }
        FaultKind::MajoritiesRing { first } => {
            // With five nodes and `first` = 0, client 3 reaches nodes 3, 4 and 0.
            let first_reached = (client + usize::from(first)) % node_count;
            let distance = (node + node_count - first_reached) % node_count;
            let majority = node_count / 2 + 1;
            distance >= majority
        }
        _ => false,
    }
}

impl Impairment {
    /// Adds the effect of a fault that targets this link and lasts until `ends`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other faults do not target links")]
    fn add(&mut self, kind: FaultKind, ends: TrueTime) {
        match kind {
            FaultKind::Cut { direction } => self.cut(direction, ends),
            FaultKind::Slow { by_us } => self.extra_delay += u64::from(by_us) * MICROSECOND,
            FaultKind::Reorder { by_us } => {
                self.max_jitter = self.max_jitter.max(u64::from(by_us) * MICROSECOND);
            }
            FaultKind::Loss { permille } => self.loss_permille = self.loss_permille.max(permille),
            FaultKind::Duplicate { permille } => {
                self.duplicate_permille = self.duplicate_permille.max(permille);
            }
            _ => {}
        }
    }

    fn cut(&mut self, direction: Direction, until: TrueTime) {
        if direction != Direction::Replies {
            self.requests_cut_until = self.requests_cut_until.max(until);
        }
        if direction != Direction::Requests {
            self.replies_cut_until = self.replies_cut_until.max(until);
        }
    }
}
