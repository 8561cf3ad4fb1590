//! Checks that the target has a JavaScript engine. Without one, calling any JavaScript function
//! through wasm-bindgen panics.

/// Fails on WASI, and in `cargo test` on the host.
pub(crate) const fn check() -> Result<(), &'static str> {
    if cfg!(all(target_family = "wasm", not(target_os = "wasi"))) {
        return Ok(());
    }
    Err(
        "the default runtime, `Upstash` and `Webdis` need JavaScript; on WASI or the host, pass your \
         own `Runtime` and `Node`, as examples/wasi in Redlatch's repository does",
    )
}
