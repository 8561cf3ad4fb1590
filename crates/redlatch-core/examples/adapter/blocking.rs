//! Adapts the blocking driver to `redlatch-harness`. See `../README.md`.

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../blocking_transport.rs"]
mod driver;
mod serve;

fn main() -> Result<(), driver::Error> {
    serve::serve(|endpoint, _urls| driver::Driver::start(endpoint), driver::Driver::acquire)
}
