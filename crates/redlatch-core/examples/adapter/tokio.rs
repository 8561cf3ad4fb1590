//! Adapts the tokio driver to `redlatch-harness`. See `../README.md`.

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../custom_transport.rs"]
mod driver;
mod serve;

fn main() -> Result<(), driver::Error> {
    let runtime = tokio::runtime::Runtime::new()?;
    serve::serve(
        |endpoint, _urls| runtime.block_on(async { driver::Driver::start(endpoint) }),
        |driver, resource, config| runtime.block_on(driver.acquire(resource, config)),
    )
}
