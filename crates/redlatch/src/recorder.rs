//! Records the [`metrics`](crate::metrics), if a metrics feature is enabled. All handles are
//! created with the client, so that recording neither looks up names nor allocates.

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
mod on {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU8, Ordering};

    use redlatch_core::{
        Cause, Command, CommandId, Event, Instant, Loss, MAX_NODES, Op, Released, Reply,
    };

    use super::End;
    use crate::clock;
    use crate::metrics::handles::{Counter, Gauge, Histogram, Labels};
    use crate::metrics::{self as table, Metric};

    /// The number of values of the `command` label: `acquire`, `seal`, `extend`, `release`.
    const COMMANDS: usize = 4;
    /// The number of outcomes of a command: `accepted`, `rejected`, `quarantined`, `failed`,
    /// `silent`.
    const OUTCOMES: usize = 5;

    /// The metric handles of one client. A metric with a label has one handle for each value of the
    /// label, in the order of those values.
    pub(crate) struct ClientMetrics {
        nodes: Vec<Arc<NodeMetrics>>,
        acquires: Vec<Counter>,
        acquire_duration: Vec<Histogram>,
        retries: Vec<Counter>,
        held: Gauge,
        degraded: Gauge,
        window_size: Gauge,
        queued: Gauge,
        hold_duration: Vec<Histogram>,
        renewals: Vec<Counter>,
        at_risk: Counter,
        lost: Vec<Counter>,
        releases: Vec<Counter>,
    }

    impl ClientMetrics {
        /// Uses the recorder that is installed now.
        pub(crate) fn new(nodes: Vec<Arc<NodeMetrics>>) -> Arc<Self> {
            table::describe();
            Arc::new(Self {
                nodes,
                acquires: counters(&table::ACQUIRES, ""),
                acquire_duration: histograms(&table::ACQUIRE_DURATION),
                retries: counters(&table::RETRIES, ""),
                held: Gauge::new(&table::HELD, &Labels::new()),
                degraded: Gauge::new(&table::DEGRADED, &Labels::new()),
                window_size: Gauge::new(&table::WINDOW_SIZE, &Labels::new()),
                queued: Gauge::new(&table::QUEUED, &Labels::new()),
                hold_duration: histograms(&table::HOLD_DURATION),
                renewals: counters(&table::RENEWALS, ""),
                at_risk: Counter::new(&table::AT_RISK, &Labels::new()),
                lost: counters(&table::LOST, ""),
                releases: counters(&table::RELEASES, ""),
            })
        }
    }

    /// Returns each combination of the metric's label values, in order. The `node` label has no
    /// fixed list of values, so it takes the argument `node` as its only value.
    fn series(metric: &Metric, node: &str) -> impl Iterator<Item = Labels> {
        let mut all = vec![Vec::new()];
        for label in metric.labels {
            let values = if label.values.is_empty() { &[node] } else { label.values };
            let mut longer = Vec::new();
            for head in &all {
                for value in values {
                    let last = (label.name, value.to_string());
                    longer.push([head.as_slice(), &[last]].concat());
                }
            }
            all = longer;
        }
        all.into_iter()
    }

    fn counters(metric: &Metric, node: &str) -> Vec<Counter> {
        series(metric, node).map(|labels| Counter::new(metric, &labels)).collect()
    }

    fn histograms(metric: &Metric) -> Vec<Histogram> {
        series(metric, "").map(|labels| Histogram::new(metric, &labels)).collect()
    }

    fn count(counters: &[Counter], index: usize) {
        if let Some(counter) = counters.get(index) {
            counter.increment(1);
        }
    }

    fn time(histograms: &[Histogram], index: usize, since: Instant) {
        if let Some(histogram) = histograms.get(index) {
            histogram.record(clock::now().saturating_duration_since(since));
        }
    }

    /// Records the metrics of one window. The gauges add up all windows.
    pub(crate) struct WindowMetrics {
        client: Arc<ClientMetrics>,
        /// This window's share of each gauge.
        size: u32,
        queued: usize,
    }

    impl WindowMetrics {
        pub(crate) fn record(&mut self, size: u32, queued: usize) {
            if (size, queued) == (self.size, self.queued) {
                return;
            }

            self.client.window_size.add(f64::from(size) - f64::from(self.size));
            self.client.queued.add(queued as f64 - self.queued as f64);
            self.size = size;
            self.queued = queued;
        }
    }

    impl Drop for WindowMetrics {
        fn drop(&mut self) {
            self.record(0, 0);
        }
    }

    /// Records the metrics of one lock.
    pub(crate) struct LockMetrics {
        client: Arc<ClientMetrics>,
        /// When `acquire` was called. `None` once the call has ended.
        acquiring_since: Option<Instant>,
        held_since: Option<Instant>,
        was_held: bool,
        /// Set for a lock that the application does not see, such as a permit that a semaphore only
        /// tries. Only the commands of such a lock are recorded.
        is_internal: bool,
        is_at_risk: bool,
        /// Whether the gauge `degraded` counts this lock. Set only while `held_since` is.
        is_degraded: bool,
        /// For each node, the number of in-flight commands of each kind.
        in_flight: [[u16; COMMANDS]; MAX_NODES],
    }

    impl LockMetrics {
        pub(crate) fn acquiring(
            client: &Arc<ClientMetrics>,
            now: Instant,
            is_internal: bool,
        ) -> Self {
            Self {
                is_internal,
                client: client.clone(),
                acquiring_since: Some(now),
                held_since: None,
                was_held: false,
                is_at_risk: false,
                is_degraded: false,
                in_flight: [[0; COMMANDS]; MAX_NODES],
            }
        }

        pub(crate) fn adopted(
            client: &Arc<ClientMetrics>,
            now: Instant,
            is_internal: bool,
        ) -> Self {
            let mut this = Self::acquiring(client, now, is_internal);
            this.acquiring_since = None;
            if !is_internal {
                this.held(now);
            }
            this
        }

        /// Creates the metrics for a new window of this lock's client.
        pub(crate) fn of_window(&self) -> WindowMetrics {
            WindowMetrics { client: self.client.clone(), size: 0, queued: 0 }
        }

        /// Turns an internal lock into a visible one, and records it as a successful acquire that
        /// began at `since`.
        pub(crate) fn record_as_grant(&mut self, since: Instant) {
            if std::mem::take(&mut self.is_internal) {
                self.acquiring_since = Some(since);
                self.acquire_ended(0);
                self.held(clock::now());
            }
        }

        fn held(&mut self, now: Instant) {
            self.held_since = Some(now);
            self.was_held = true;
            self.client.held.add(1.0);
        }

        pub(crate) fn event(&mut self, event: &Event) {
            let client = self.client.clone();
            match event {
                _ if self.is_internal => {}
                Event::Granted(_) => {
                    self.acquire_ended(0);
                    self.held(clock::now());
                }
                Event::Retrying { cause, .. } => count(&client.retries, cause_of(cause) - 1),
                Event::Failed { cause, .. } => self.acquire_ended(cause_of(cause)),
                Event::Extended(_) => {
                    count(&client.renewals, 0);
                    self.is_at_risk = false;
                }
                Event::AtRisk { .. } => {
                    count(&client.renewals, 1);
                    if !std::mem::replace(&mut self.is_at_risk, true) {
                        client.at_risk.increment(1);
                    }
                }
                Event::Lost { loss: Loss::Expired, .. } => count(&client.lost, 0),
                Event::Lost { loss: Loss::MaxHold, .. } => count(&client.lost, 1),
                Event::Lost { loss: Loss::Rejected, .. } => count(&client.lost, 2),
                // The engine dismisses a holder without an event of the session.
                Event::Lost { loss: Loss::Shutdown, .. } => {}
                // The cleanup after a failed acquire does not count as a release.
                Event::Released(_) if !self.was_held => {}
                Event::Released(Released::Confirmed) => count(&client.releases, 0),
                Event::Released(Released::Unconfirmed { .. }) => count(&client.releases, 1),
            }
        }

        /// Records whether the lock lacks the vote of a node.
        pub(crate) fn set_degraded(&mut self, is_degraded: bool) {
            if is_degraded != self.is_degraded && self.held_since.is_some() {
                self.is_degraded = is_degraded;
                self.client.degraded.add(if is_degraded { 1.0 } else { -1.0 });
            }
        }

        fn acquire_ended(&mut self, outcome: usize) {
            if let Some(since) = self.acquiring_since.take() {
                count(&self.client.acquires, outcome);
                time(&self.client.acquire_duration, outcome, since);
            }
        }

        /// Records the end of the hold and its duration. Does nothing if the lock was not held.
        pub(crate) fn ended(&mut self, end: End) {
            self.set_degraded(false);
            if let Some(since) = self.held_since.take() {
                self.client.held.add(-1.0);
                time(&self.client.hold_duration, end as usize, since);
            }
        }

        pub(crate) fn sent(&mut self, command: &Command) {
            if let Some(node) = self.in_flight.get_mut(command.id.node().index()) {
                let in_flight = &mut node[command_of(&command.op)];
                *in_flight = in_flight.saturating_add(1);
            }
        }

        pub(crate) fn replied(&mut self, now: Instant, id: &CommandId, op: &Op, reply: &Reply) {
            let (index, command) = (id.node().index(), command_of(op));
            let Some(node) = self.client.nodes.get(index) else { return };
            if let Some(in_flight) = self.in_flight.get_mut(index) {
                in_flight[command] = in_flight[command].saturating_sub(1);
            }
            let outcome = match reply {
                Reply::Accepted { .. } => 0,
                Reply::Rejected { .. } => 1,
                Reply::Quarantined { .. } => 2,
                Reply::Unknown => 3,
            };
            if let Some(counters) = node.commands.get(command) {
                count(counters, outcome);
            }
            if !matches!(reply, Reply::Unknown) {
                node.round_trip.record(now.saturating_duration_since(id.sent()));
            }
        }
    }

    impl Drop for LockMetrics {
        fn drop(&mut self) {
            self.set_degraded(false);
            if self.held_since.is_some() {
                self.client.held.add(-1.0);
            }
            for (node, in_flight) in self.client.nodes.iter().zip(&self.in_flight) {
                for (counters, in_flight) in node.commands.iter().zip(in_flight) {
                    if let Some(timed_out) = counters.last().filter(|_| *in_flight > 0) {
                        timed_out.increment((*in_flight).into());
                    }
                }
            }
        }
    }

    /// Returns the index of `cause` among the label values for an acquire's outcome. Index 0 stands
    /// for a granted lock.
    const fn cause_of(cause: &Cause) -> usize {
        match cause {
            Cause::Contended { .. } => 1,
            Cause::NoQuorum => 2,
            Cause::TooLate => 3,
            Cause::Quarantined { .. } => 4,
            Cause::DeadlineExceeded => 5,
            Cause::Cancelled => 6,
        }
    }

    const fn command_of(op: &Op) -> usize {
        match op {
            Op::Acquire { .. } => 0,
            Op::Seal { .. } => 1,
            // A repair belongs to a renewal.
            Op::Extend { .. } | Op::Repair { .. } => 2,
            Op::Release { .. } | Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } => 3,
        }
    }

    /// Records the metrics of one node.
    pub(crate) struct NodeMetrics {
        state: AtomicU8,
        states: Vec<Gauge>,
        connections: Vec<Counter>,
        round_trip: Histogram,
        commands: Vec<Vec<Counter>>,
    }

    const UP: u8 = 0;
    const SUSPECT: u8 = 1;
    const DOWN: u8 = 2;
    /// The client has not connected to the node yet.
    const UNUSED: u8 = 3;

    impl NodeMetrics {
        /// Uses the recorder that is installed now.
        pub(crate) fn new(node: &Arc<str>) -> Self {
            let state = |labels| Gauge::new(&table::NODE_STATE, &labels);
            let commands = counters(&table::COMMANDS, node);
            Self {
                state: AtomicU8::new(UNUSED),
                states: series(&table::NODE_STATE, node).map(state).collect(),
                connections: counters(&table::CONNECTIONS, node),
                round_trip: Histogram::new(&table::ROUND_TRIP, &vec![("node", node.to_string())]),
                commands: commands.chunks(OUTCOMES).map(Vec::from).collect(),
            }
        }

        pub(crate) fn connected(&self) {
            count(&self.connections, 0);
            self.set_state(UP);
        }

        pub(crate) fn not_connected(&self) {
            count(&self.connections, 1);
            self.set_state(DOWN);
        }

        /// Records that the connection broke, or that the node has moved to another server.
        pub(crate) fn disconnected(&self) {
            self.set_state(DOWN);
        }

        /// Records that a command to the node timed out.
        pub(crate) fn timed_out(&self) {
            if self.state.load(Ordering::Relaxed) == UP {
                self.set_state(SUSPECT);
            }
        }

        /// Records that the node replied to a command.
        pub(crate) fn replied(&self) {
            if self.state.load(Ordering::Relaxed) == SUSPECT {
                self.set_state(UP);
            }
        }

        fn set_state(&self, state: u8) {
            if self.state.swap(state, Ordering::Relaxed) == state {
                return;
            }
            for (gauge, of) in self.states.iter().zip([UP, SUSPECT, DOWN]) {
                gauge.set(if of == state { 1.0 } else { 0.0 });
            }
        }
    }
}

#[cfg(any(feature = "metrics", feature = "metrics-0_25"))]
pub(crate) use on::{ClientMetrics, LockMetrics, NodeMetrics, WindowMetrics};

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
mod off {
    use std::sync::Arc;

    use redlatch_core::{Command, CommandId, Event, Instant, Op, Reply};

    use super::End;

    pub(crate) struct ClientMetrics;

    impl ClientMetrics {
        pub(crate) fn new(_: Vec<Arc<NodeMetrics>>) -> Arc<Self> {
            Arc::new(Self)
        }
    }

    pub(crate) struct WindowMetrics;

    impl WindowMetrics {
        pub(crate) fn record(&mut self, _: u32, _: usize) {}
    }

    pub(crate) struct LockMetrics;

    impl LockMetrics {
        pub(crate) fn acquiring(_: &Arc<ClientMetrics>, _: Instant, _: bool) -> Self {
            Self
        }

        pub(crate) fn adopted(_: &Arc<ClientMetrics>, _: Instant, _: bool) -> Self {
            Self
        }

        pub(crate) fn of_window(&self) -> WindowMetrics {
            WindowMetrics
        }

        pub(crate) fn record_as_grant(&mut self, _: Instant) {}
        pub(crate) fn event(&mut self, _: &Event) {}
        pub(crate) fn set_degraded(&mut self, _: bool) {}
        pub(crate) fn ended(&mut self, _: End) {}
        pub(crate) fn sent(&mut self, _: &Command) {}
        pub(crate) fn replied(&mut self, _: Instant, _: &CommandId, _: &Op, _: &Reply) {}
    }

    pub(crate) struct NodeMetrics;

    impl NodeMetrics {
        pub(crate) fn new(_: &Arc<str>) -> Self {
            Self
        }

        pub(crate) fn connected(&self) {}
        pub(crate) fn not_connected(&self) {}
        pub(crate) fn disconnected(&self) {}
        pub(crate) fn timed_out(&self) {}
        pub(crate) fn replied(&self) {}
    }
}

#[cfg(not(any(feature = "metrics", feature = "metrics-0_25")))]
pub(crate) use off::{ClientMetrics, LockMetrics, NodeMetrics, WindowMetrics};

/// How a hold ended. The variants are in the order of the values of the `end` label.
#[derive(Clone, Copy)]
pub(crate) enum End {
    Released,
    Lost,
    HandedOver,
}
