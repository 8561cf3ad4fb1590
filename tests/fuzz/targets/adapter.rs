//! Lines that foreign lock clients write to the harness.
#![no_main]
#![allow(dead_code, reason = "modules of the harness, of which one is meant")]

#[path = "../../../harness/src/live"]
mod live {
    pub(crate) use crate::secrets;
    pub mod text;
}
#[path = "../../../harness/src/live/adapter/protocol.rs"]
mod protocol;
#[path = "../../../harness/src/live/adapter/redact.rs"]
mod redact;
#[path = "../../../harness/src/live/secrets.rs"]
mod secrets;

libfuzzer_sys::fuzz_target!(|line: &str| {
    if let Ok(protocol::Line::Reply { body: protocol::Body::Done(fields), .. }) =
        protocol::Line::parse(line)
    {
        let _flaw = fields.valid();
        let _flaw = fields.clone().hello();
        let _flaw = fields.grant();
    }
});
