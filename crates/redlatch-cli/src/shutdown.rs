//! How long redlatch waits for the nodes before it exits.
//!
//! A call returns as soon as a majority has replied. Requests to the other nodes, such as releases,
//! may still be in flight, and would be lost if the process exited immediately.

use std::time::Duration;

use crate::config::Settings;

/// How long to wait for slow nodes before exiting after a success.
///
/// A healthy node replies well within this time, and a user does not notice the delay. If a slower
/// node misses a release, its key expires with the ttl.
pub(crate) const WAIT_AFTER_SUCCESS: Duration = Duration::from_millis(50);
/// How long to wait before exiting if too few nodes have confirmed a release. The connection may
/// have died unnoticed, and the client is repeating the release on a new one.
pub(crate) const WAIT_AFTER_UNCONFIRMED: Duration = RELEASE_TIME;
/// How long to wait for releases after a failure.
pub(crate) const WAIT_AFTER_FAILURE: Duration = MAX_DEFAULT_NODE_TIMEOUT;

/// The longest node timeout that the library chooses if none is set.
const MAX_DEFAULT_NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time allowed for a release on a healthy connection, after a signal.
const RELEASE_TIME: Duration = Duration::from_secs(1);
/// The maximum time added to `RELEASE_TIME` to allow for a reconnect.
const MAX_RECONNECT_TIME: Duration = Duration::from_secs(5);

/// Returns how long to wait for a release after a signal has asked Redlatch to stop.
pub(crate) fn max_release_wait(settings: &Settings) -> Duration {
    // Add one node timeout, which is the time needed to replace a half-open connection. Cap it at
    // `MAX_RECONNECT_TIME`, because a service manager that has sent SIGTERM waits only a limited
    // time before it sends SIGKILL.
    let node_timeout = settings.node_timeout.unwrap_or(MAX_DEFAULT_NODE_TIMEOUT);
    RELEASE_TIME + node_timeout.min(MAX_RECONNECT_TIME)
}
