//! Leases that `redlatch extend` and `redlatch release` read.
#![no_main]
#![allow(dead_code, reason = "modules of the command, of which one is meant")]

#[path = "../../../crates/redlatch-cli/src/args.rs"]
mod args;
#[path = "../../../crates/redlatch-cli/src/document.rs"]
mod document;
#[path = "../../../crates/redlatch-cli/src/exit.rs"]
mod exit;
#[path = "../../../crates/redlatch-cli/src/output.rs"]
mod output;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok((lease, form)) = document::read(text) {
        let written = document::write(&lease, form).expect("a lease that was read");
        assert_eq!(document::read(&written).expect("a lease that was written"), (lease, form));
    }
});
