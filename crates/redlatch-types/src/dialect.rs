use std::time::Duration;

use redlatch_core::Ttl;
use redlatch_core::wire::{Compare, Dialect};

use crate::error::{Error, InvalidInput};

const MIN_FENCE_RETENTION: Duration = Duration::from_secs(60);

/// How a client speaks to its nodes, by its settings.
#[doc(hidden)]
pub fn dialect(
    is_plain: bool,
    restart_guard: Option<Duration>,
    fence_retention: Option<Duration>,
) -> Result<Dialect, Error> {
    let invalid = |reason| Err(InvalidInput::Options(reason).into());
    let Ok(restart_guard) = restart_guard.map(Ttl::new).transpose() else {
        return invalid("the restart guard must be 1 ms to 100 years, in whole milliseconds");
    };
    if fence_retention.is_some_and(|retention| retention < MIN_FENCE_RETENTION) {
        return invalid("the fence retention must be a minute or longer");
    }
    if !is_plain {
        let fence_retention = fence_retention.unwrap_or(Dialect::FENCE_RETENTION);
        return Ok(Dialect::Scripts { restart_guard, fence_retention });
    }
    match (restart_guard, fence_retention) {
        (Some(_), _) => {
            invalid("the restart guard needs scripts, which the plain dialect does not use")
        }
        (None, Some(_)) => invalid("the plain dialect has no fences to retain"),
        (None, None) => Ok(Dialect::Plain { compare: Compare::Script }),
    }
}

/// The key in which nodes keep the settings of the clients with this prefix.
#[doc(hidden)]
#[must_use]
pub fn settings_key(key_prefix: &[u8]) -> Vec<u8> {
    let colon: &[u8] = if key_prefix.is_empty() { b"" } else { b":" };
    [b"redlatch:settings", colon, key_prefix].concat()
}
