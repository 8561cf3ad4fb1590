//! What servers answer on the sockets of the client.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| redlatch::fuzz_answers(bytes));
