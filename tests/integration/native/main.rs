//! The native client on real servers. `native_slow` has the tests that take long.

mod api;
mod connections;
mod faults;
mod recipes;
#[expect(dead_code, reason = "the program `native_slow` uses the other helpers")]
mod support;
mod waiting;
