//! Tests that metrics reach each version of the `metrics` crate whose feature is enabled. CI runs
//! this test with both features, and `just check-crates` runs it with each feature alone.
#![cfg(any(feature = "metrics", feature = "metrics-0_25"))]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlatch::{Options, Redlatch};

/// A recorder for any version, which records the operations on each series.
#[derive(Clone, Default)]
struct Notes {
    series: String,
    lines: Arc<Mutex<BTreeSet<String>>>,
}

impl Notes {
    fn of(&self, series: String) -> Arc<Self> {
        Arc::new(Self { series, lines: self.lines.clone() })
    }

    fn note(&self, what: &str) {
        self.lines.lock().expect("no panic").insert(format!("{}: {what}", self.series));
    }
}

macro_rules! implement_recorder {
    ($feature:literal => $version:ident) => {
        #[cfg(feature = $feature)]
        const _: () = {
            use $version::{
                Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata,
                Recorder, SharedString, Unit,
            };

            fn series(key: &Key) -> String {
                let labels = key.labels().map(|it| format!(" {}={}", it.key(), it.value()));
                format!("{}{}", key.name(), labels.collect::<String>())
            }

            impl Recorder for Notes {
                fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
                    self.of(name.as_str().into()).note(&help);
                }
                fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
                fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

                fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
                    Counter::from_arc(self.of(series(key)))
                }
                fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
                    Gauge::from_arc(self.of(series(key)))
                }
                fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
                    Histogram::from_arc(self.of(series(key)))
                }
            }

            impl CounterFn for Notes {
                fn increment(&self, by: u64) {
                    self.note(&format!("+{by}"));
                }
                fn absolute(&self, _: u64) {}
            }

            impl GaugeFn for Notes {
                fn increment(&self, by: f64) {
                    self.note(&format!("{by:+}"));
                }
                fn decrement(&self, by: f64) {
                    self.note(&format!("-{by}"));
                }
                fn set(&self, _: f64) {}
            }

            impl HistogramFn for Notes {
                fn record(&self, _: f64) {
                    self.note("a duration");
                }
            }
        };
    };
}

implement_recorder!("metrics" => metrics);
implement_recorder!("metrics-0_25" => metrics_0_25);

#[tokio::test]
async fn each_enabled_version_gets_the_metrics_of_a_lock() {
    let (old, new) = (Notes::default(), Notes::default());
    #[cfg(feature = "metrics")]
    let _old = metrics::set_default_local_recorder(&old);
    #[cfg(feature = "metrics-0_25")]
    let _new = metrics_0_25::set_default_local_recorder(&new);

    let (redlatch, _fake) = Redlatch::fake().expect("a fake");
    let forever = Duration::from_secs(600);
    let guard = redlatch.acquire("job", Options::new(forever).node_timeout(forever)).await;
    guard.expect("a free lock").release().await.expect("a release");
    redlatch.shutdown().await;

    let versions = [(&old, cfg!(feature = "metrics")), (&new, cfg!(feature = "metrics-0_25"))];
    for (notes, _) in versions.iter().filter(|(_, is_enabled)| *is_enabled) {
        let lines = notes.lines.lock().expect("no panic");
        for expected in [
            "redlatch_acquires_total: Completed calls of acquire, by outcome",
            "redlatch_acquires_total outcome=granted: +1",
            "redlatch_acquire_duration_seconds outcome=granted: a duration",
            "redlatch_held_locks: +1",
            "redlatch_held_locks: -1",
        ] {
            assert!(lines.contains(expected), "{expected} is not among {lines:#?}");
        }
    }
    assert!(!redlatch::metrics::ALL.is_empty());
}
