//! Adapts the request-based driver to `redlatch-harness`. See `../README.md`.

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../request_transport.rs"]
mod driver;
mod serve;

fn main() -> Result<(), driver::Error> {
    serve::serve(driver::Driver::start, driver::Driver::acquire)
}
