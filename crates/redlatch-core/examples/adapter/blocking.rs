//! Puts the blocking driver under `redlatch-harness`. See `docs/embedding.md`.

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../blocking_transport.rs"]
mod driver;
#[expect(clippy::unit_arg, reason = "it passes the result of each call to `wait`")]
mod serve;

// A call to this driver has its result when it returns.
use std::convert::identity as wait;
use std::time::Duration;

fn main() -> Result<(), driver::Error> {
    serve::serve("redlatch-core with blocking sockets")
}

fn wait_until_lost(guard: &driver::Guard) {
    while !guard.is_lost_within(Duration::MAX) {}
}
