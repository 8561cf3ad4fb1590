//! `redlatch-harness demo`, without the rest of that command, which takes long to build.

fn main() -> std::process::ExitCode {
    redlatch_harness::demo::main(std::env::args().skip(1))
}
