//! Waiting for a condition by polling it.

use std::time::Duration;

use tokio::time::Instant;

/// A timeout that only a hang can reach, however slow the machine is.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until `condition` holds, for at most [`PATIENCE`].
///
/// # Panics
///
/// If the condition does not hold in time. The message quotes `what`, so phrase it as the expected
/// state.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} in vain: {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Blocks the thread until `condition` holds, for tests without a runtime.
///
/// # Panics
///
/// Like [`eventually`], and also if it is called within a runtime.
pub fn eventually_blocking(what: &str, mut condition: impl FnMut() -> bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(eventually(what, async || condition()));
}
