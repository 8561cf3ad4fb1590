//! Metrics, for any recorder of the [`metrics`](https://docs.rs/metrics) crate.
//!
//! Enable the feature for the version of `metrics` that your recorder uses: `metrics-0_25` for
//! 0.25, as in `metrics-exporter-prometheus` 0.19, or `metrics` for 0.24. If the versions differ,
//! your program compiles, but the recorder receives none of these metrics. With both features,
//! clients record to both versions.
//!
//! A client uses the recorder that is installed when it is created, so install yours first. To give
//! a client its own recorder, create it within `metrics::with_local_recorder`.
//!
//! Label cardinality is bounded: the only label values are node names and the values in [`ALL`].
//! Resources are not used as labels, because an application may have any number of them. To see
//! resources, use the spans of the feature `tracing`.
//!
//! For histograms, recorders such as the Prometheus exporter need bucket bounds:
//!
//! ```no_run
//! # /*
//! let builder = metrics_exporter_prometheus::PrometheusBuilder::new()
//!     .set_buckets_for_metric(Matcher::Prefix("redlatch_".into()), &redlatch::metrics::BUCKETS)?;
//! builder.install()?;
//! # */
//! let redlatch = redlatch::Redlatch::builder().node("redis://a").key_prefix("lock:").build()?;
//! # Ok::<(), redlatch::Error>(())
//! ```

pub(crate) mod handles;

/// A metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metric {
    /// Its name, by the conventions of Prometheus.
    pub name: &'static str,
    /// Its kind.
    pub kind: Kind,
    /// Its labels. All combinations of their values exist from the start.
    pub labels: &'static [Label],
    /// A description.
    pub help: &'static str,
}

/// The kind of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It only grows.
    Counter,
    /// It goes up and down.
    Gauge,
    /// A distribution of durations, in seconds.
    Seconds,
}

/// A label of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Label {
    /// Its name.
    pub name: &'static str,
    /// Its possible values. Empty for the label `node`, whose values are the names of the client's
    /// nodes.
    pub values: &'static [&'static str],
}

/// Bucket bounds that fit all durations here: from a round trip within a machine to a lock that is
/// held for an hour.
pub const BUCKETS: [f64; 20] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 30.0, 60.0, 600.0, 3_600.0,
];

/// All metrics.
pub const ALL: [Metric; 16] = [
    ACQUIRES,
    ACQUIRE_DURATION,
    RETRIES,
    HELD,
    DEGRADED,
    HOLD_DURATION,
    RENEWALS,
    AT_RISK,
    LOST,
    RELEASES,
    WINDOW_SIZE,
    QUEUED,
    COMMANDS,
    ROUND_TRIP,
    NODE_STATE,
    CONNECTIONS,
];

/// Describes all metrics to the recorder. Clients do this when they are created; call it only for a
/// recorder that is installed later.
pub fn describe() {
    ALL.iter().for_each(handles::describe);
}

pub(crate) const ACQUIRES: Metric = Metric {
    name: "redlatch_acquires_total",
    kind: Kind::Counter,
    labels: &[OUTCOME],
    help: "Completed calls of acquire, by outcome",
};

pub(crate) const ACQUIRE_DURATION: Metric = Metric {
    name: "redlatch_acquire_duration_seconds",
    kind: Kind::Seconds,
    labels: &[OUTCOME],
    help: "Duration of acquire, including retries and waiting",
};

pub(crate) const RETRIES: Metric = Metric {
    name: "redlatch_retries_total",
    kind: Kind::Counter,
    labels: &[Label {
        name: "cause",
        values: &["contended", "no_quorum", "too_late", "quarantined"],
    }],
    help: "Retries, by the reason why the previous attempt failed",
};

pub(crate) const HELD: Metric = Metric {
    name: "redlatch_held_locks",
    kind: Kind::Gauge,
    labels: &[],
    help: "Locks that are held now",
};

pub(crate) const DEGRADED: Metric = Metric {
    name: "redlatch_degraded_locks",
    kind: Kind::Gauge,
    labels: &[],
    help: "Held locks that lack the vote of a node",
};

pub(crate) const WINDOW_SIZE: Metric = Metric {
    name: "redlatch_window_size",
    kind: Kind::Gauge,
    labels: &[],
    help: "How many acquires may be in flight now",
};

pub(crate) const QUEUED: Metric = Metric {
    name: "redlatch_queued_acquires",
    kind: Kind::Gauge,
    labels: &[],
    help: "Acquires that wait in the client, because its window is full",
};

pub(crate) const HOLD_DURATION: Metric = Metric {
    name: "redlatch_hold_duration_seconds",
    kind: Kind::Seconds,
    labels: &[Label { name: "end", values: &["released", "lost", "handed_over"] }],
    help: "How long locks were held",
};

pub(crate) const RENEWALS: Metric = Metric {
    name: "redlatch_renewals_total",
    kind: Kind::Counter,
    labels: &[Label { name: "outcome", values: &["extended", "missed"] }],
    help: "Extensions, automatic or not, by whether a majority accepted",
};

pub(crate) const AT_RISK: Metric = Metric {
    name: "redlatch_at_risk_total",
    kind: Kind::Counter,
    labels: &[],
    help: "How often a held lock became at risk, because an extension missed its majority",
};

pub(crate) const LOST: Metric = Metric {
    name: "redlatch_lost_total",
    kind: Kind::Counter,
    labels: &[Label { name: "loss", values: &["expired", "max_hold", "rejected"] }],
    help: "Locks that were lost while they were held, by reason",
};

pub(crate) const RELEASES: Metric = Metric {
    name: "redlatch_releases_total",
    kind: Kind::Counter,
    labels: &[Label { name: "outcome", values: &["confirmed", "unconfirmed"] }],
    help: "Releases of held locks, by whether a majority confirmed in time",
};

pub(crate) const COMMANDS: Metric = Metric {
    name: "redlatch_node_commands_total",
    kind: Kind::Counter,
    labels: &[
        NODE,
        Label { name: "command", values: &["acquire", "seal", "extend", "release"] },
        Label {
            name: "outcome",
            values: &["accepted", "rejected", "quarantined", "failed", "silent"],
        },
    ],
    help: "Commands to each node, by outcome",
};

pub(crate) const ROUND_TRIP: Metric = Metric {
    name: "redlatch_node_round_trip_seconds",
    kind: Kind::Seconds,
    labels: &[NODE],
    help: "Time until a node answers a command, including connecting",
};

pub(crate) const NODE_STATE: Metric = Metric {
    name: "redlatch_node_state",
    kind: Kind::Gauge,
    labels: &[NODE, Label { name: "state", values: &["up", "suspect", "down"] }],
    help: "1 for the latest known state of each node, 0 for its other states",
};

pub(crate) const CONNECTIONS: Metric = Metric {
    name: "redlatch_node_connections_total",
    kind: Kind::Counter,
    labels: &[NODE, Label { name: "outcome", values: &["made", "failed"] }],
    help: "Attempts to connect to each node, by outcome",
};

const OUTCOME: Label = Label {
    name: "outcome",
    values: &[
        "granted",
        "contended",
        "no_quorum",
        "too_late",
        "quarantined",
        "deadline_exceeded",
        "cancelled",
    ],
};

const NODE: Label = Label { name: "node", values: &[] };
