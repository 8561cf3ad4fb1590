//! The benchmark's binary. The library of this package has the implementation.

use std::process::ExitCode;

fn main() -> ExitCode {
    redlatch_bench::cli::main()
}
