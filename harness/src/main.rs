//! The `redlatch-harness` CLI.

mod cli;

fn main() -> std::process::ExitCode {
    cli::main()
}
