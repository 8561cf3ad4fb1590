//! Puts the driver for tokio under `redlatch-harness`. See `docs/embedding.md`.

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../custom_transport.rs"]
mod driver;
mod serve;

use std::sync::OnceLock;

use tokio::runtime::Runtime;

static RUNTIME: OnceLock<Runtime> = OnceLock::new();

fn main() -> Result<(), driver::Error> {
    let runtime = Runtime::new()?;
    RUNTIME.get_or_init(|| runtime);
    serve::serve("redlatch-core with tokio")
}

/// Waits for the result of a call to the driver.
fn wait<T>(call: impl Future<Output = T>) -> T {
    RUNTIME.wait().block_on(call)
}

fn wait_until_lost(guard: &driver::Guard) {
    wait(guard.lost());
}
