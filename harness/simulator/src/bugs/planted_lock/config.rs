//! Plants bugs in a correct lock by giving it other settings than its application asked for.
//!
//! [`LockBug`] describes each bug. The *validity* is the time for which a lock relies on its keys:
//! their ttl, less a margin for clock drift.

use redlatch_core::{Config, Drift, Retry, Ttl};

use crate::bugs::LockBug;

/// A drift whose margin takes half of the ttl.
const HALF_TTL_PPM: u32 = 500_000;

/// Returns `config` with the bug applied. It stays as it is if the result would be invalid.
pub(super) fn distort_config(bug: LockBug, config: Config) -> Config {
    if bug == LockBug::NoDriftMargin {
        with_full_validity(config).unwrap_or(config)
    } else if bug == LockBug::HalfValidity {
        with_half_validity(config).unwrap_or(config)
    } else if bug == LockBug::NoJitter {
        config.with_retry(config.retry().with_delays(Retry::MIN_DELAY, Retry::MIN_DELAY))
    } else {
        config
    }
}

/// Returns settings whose validity is the whole ttl of `config`.
fn with_full_validity(config: Config) -> Option<Config> {
    // Even without drift the lock subtracts a fixed margin, so add that to its ttl.
    // `distort_command` puts the original ttl back into the commands.
    let no_drift = Drift::from_ppm(0)?;
    let ttl = config.ttl().as_duration() + no_drift.margin(config.ttl());

    let mut longer = Config::new(config.quorum(), Ttl::new(ttl).ok()?).ok()?;
    longer = longer.with_drift(no_drift).ok()?;
    longer = longer.with_min_validity(config.min_validity()).ok()?;
    longer = longer.with_node_timeout(config.node_timeout()).ok()?;
    longer = longer.with_retry(config.retry());
    if let Some(renewal) = config.renewal() {
        longer = longer.with_renewal(renewal);
    }
    Some(longer)
}

fn with_half_validity(config: Config) -> Option<Config> {
    let drift = Drift::from_ppm(HALF_TTL_PPM)?;
    config.with_drift(drift).ok()
}
