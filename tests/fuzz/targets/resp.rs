//! Fuzzes the native driver's parser for the answers of servers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| redlatch::fuzz_answers(bytes));
