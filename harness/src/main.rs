//! The `redlatch-harness` CLI.

fn main() -> std::process::ExitCode {
    redlatch_harness::internal::cli()
}
