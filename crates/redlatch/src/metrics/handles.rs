//! Handles that record to each version of the `metrics` crate whose feature is enabled.
//!
//! Each version has its own global recorder and its own types. Cargo unifies features, so two parts
//! of a program may each enable a different version, and both have to get their metrics.

use std::time::Duration;

use super::{Kind, Metric};

/// The names and values of the labels of one series.
pub(crate) type Labels = Vec<(&'static str, String)>;

/// Defines the handle types. Each argument names one version of the `metrics` crate, as
/// `"feature" => dependency`. The code in `$(…)*` is repeated for each version.
macro_rules! handles {
    ($($feature:literal => $version:ident),*) => {
        pub(super) fn describe(&Metric { name, kind, help, .. }: &Metric) {
            $(#[cfg(feature = $feature)]
            {
                use ::$version::{Unit, describe_counter, describe_gauge, describe_histogram};
                match kind {
                    Kind::Counter => describe_counter!(name, Unit::Count, help),
                    Kind::Gauge => describe_gauge!(name, help),
                    Kind::Seconds => describe_histogram!(name, Unit::Seconds, help),
                }
            })*
        }

        #[derive(Clone)]
        pub(crate) struct Counter {
            $(#[cfg(feature = $feature)] $version: ::$version::Counter,)*
        }

        impl Counter {
            pub(crate) fn new(metric: &Metric, labels: &Labels) -> Self {
                Self {
                    $(#[cfg(feature = $feature)]
                    $version: ::$version::counter!(metric.name, labels),)*
                }
            }

            pub(crate) fn increment(&self, by: u64) {
                $(#[cfg(feature = $feature)] self.$version.increment(by);)*
            }
        }

        pub(crate) struct Gauge {
            $(#[cfg(feature = $feature)] $version: ::$version::Gauge,)*
        }

        impl Gauge {
            pub(crate) fn new(metric: &Metric, labels: &Labels) -> Self {
                Self {
                    $(#[cfg(feature = $feature)]
                    $version: ::$version::gauge!(metric.name, labels),)*
                }
            }

            pub(crate) fn add(&self, change: f64) {
                $(#[cfg(feature = $feature)] self.$version.increment(change);)*
            }

            pub(crate) fn set(&self, value: f64) {
                $(#[cfg(feature = $feature)] self.$version.set(value);)*
            }
        }

        pub(crate) struct Histogram {
            $(#[cfg(feature = $feature)] $version: ::$version::Histogram,)*
        }

        impl Histogram {
            pub(crate) fn new(metric: &Metric, labels: &Labels) -> Self {
                Self {
                    $(#[cfg(feature = $feature)]
                    $version: ::$version::histogram!(metric.name, labels),)*
                }
            }

            pub(crate) fn record(&self, duration: Duration) {
                $(#[cfg(feature = $feature)] self.$version.record(duration);)*
            }
        }
    };
}

handles!("metrics" => metrics, "metrics-0_25" => metrics_0_25);
