//! Runs `redlatch-harness demo` without the rest of that CLI, which is slow to build.

fn main() -> std::process::ExitCode {
    redlatch_harness::internal::demo(std::env::args().skip(1))
}
