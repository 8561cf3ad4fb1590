//! Converts the native client's `LeaseParts` to and from the text that the other clients use.

use std::time::{Duration, UNIX_EPOCH};

use redlatch::{Error, Guard, LeaseParts, Options, Redlatch};
use redlatch_core::internal::LeaseText;

pub(crate) fn hand_over(guard: Guard) -> Result<String, Error> {
    let LeaseParts { resources, token, fence, ttl, valid_until, probation } = guard.into_parts()?;
    let valid_until = valid_until.duration_since(UNIX_EPOCH).unwrap_or_default();
    let text = LeaseText {
        version: LeaseText::VERSION,
        resources: resources.names().map(|name| String::from_utf8_lossy(name).into()).collect(),
        token,
        fence,
        ttl_ms: ttl.as_millis() as u64,
        valid_until_ms: valid_until.as_millis() as u64,
        probation,
    };
    Ok(text.to_string())
}

pub(crate) fn adopt(client: &Redlatch, text: &str, options: Options) -> Result<Guard, Error> {
    let text = LeaseText::read(text).ok_or(Error::refused("the text is not a lease"))?;
    let parts = LeaseParts {
        resources: text.resources.into(),
        token: text.token,
        fence: text.fence,
        ttl: Duration::from_millis(text.ttl_ms),
        valid_until: UNIX_EPOCH + Duration::from_millis(text.valid_until_ms),
        probation: text.probation,
    };
    client.adopt(&parts, &options)
}
