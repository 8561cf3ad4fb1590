//! URLs of nodes, and the text that is printed of them.
#![no_main]

use redlatch::{Redlatch, redact};

const PASSWORD: &str = "sesame";

libfuzzer_sys::fuzz_target!(|text: &str| {
    drop(Redlatch::builder().node(text).build());
    assert!(!redact(text).contains(char::is_control), "{text:?}");
    if text.contains(PASSWORD) {
        return;
    }
    let word = text.replace(char::is_whitespace, "");
    for url in [
        format!("redis://{word}:{PASSWORD}@host"),
        format!("redis+unix:///{word}?pass={PASSWORD}"),
        format!("redis+sentinel://{word}/main?sentinel_password={PASSWORD}"),
    ] {
        assert!(!redact(&url).contains(PASSWORD), "{url:?}");
        if let Err(error) = Redlatch::builder().node(url.as_str()).build() {
            assert!(!error.to_string().contains(PASSWORD), "{url:?}: {error}");
        }
    }
});
