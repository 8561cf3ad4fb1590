//! Any bytes of a node, for the client of embedders.
#![no_main]

use std::time::Duration;

use redlatch_core::embed::{Action, Client};
use redlatch_core::{Config, Instant, Quorum, Renewal, Retry, Ttl};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let hour = Duration::from_secs(3_600);
    let config = Config::new(Quorum::of(1).unwrap(), Ttl::from_millis(1_000).unwrap()).unwrap();
    let config = config.with_retry(Retry::within(hour)).with_renewal(Renewal::up_to(hour));
    drop(Client::new(&[String::from_utf8_lossy(bytes)], "report", config));
    let mut client = Client::new(&["redis://:sesame@a"], "report", config).unwrap();
    let (mut now, mut latest) = (Instant::ZERO, None);
    client.acquire(now, [7; 16], hour).unwrap();
    // A bar ends a piece, and a second one lets time pass.
    for piece in bytes.split(|byte| *byte == b'|') {
        while let Some(action) = client.poll_action() {
            if let Action::Send(id, _) = action {
                latest = Some(id);
            }
        }
        client.handle_bytes(now, latest.unwrap(), piece);
        now = client.poll_timeout().filter(|_| piece.is_empty()).unwrap_or(now);
        client.handle_timeout(now);
    }
    assert!(!format!("{:?}", client.outcome()).contains("sesame"));
});
