//! A lease that is being handed over to another process.

use std::time::{Duration, SystemTime};

use redlatch_core::Token;
use redlatch_types::Resources;

/// A lock that was taken out of its [`Guard`](crate::Guard), to be
/// [adopted](crate::Redlatch::adopt) elsewhere.
///
/// You need it when one process acquires a lock and another finishes the work.
///
/// Anyone who has it can release the lock: keep it secret. `Debug` does not show the token. With
/// the feature `serde` it can be serialized, if the names of the resources are UTF-8: as an object
/// with `resources`, `token`, `fence`, `ttl_ms` and `valid_until_ms`. A human-readable format such
/// as JSON also keeps `probation`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseParts {
    /// The locked resources, without the client's key prefix.
    pub resources: Resources,
    /// The token on the nodes. [`Token::to_hex`] and [`Token::from_hex`] convert it to and from
    /// text.
    pub token: Token,
    /// The fencing token, if there is one.
    pub fence: Option<u64>,
    /// The ttl of the lock. Extensions use it too.
    pub ttl: Duration,
    /// When the lock ends, by the wall clock of the machine that took it out of its guard.
    pub valid_until: SystemTime,
    /// Identifies the nodes that the previous owner has just repaired, and that must not vote yet.
    /// It is usually 0. Pass it on unchanged, or the lock may survive a revocation.
    pub probation: u32,
}

#[cfg(feature = "serde")]
mod serialized {
    use redlatch_core::internal::LeaseText;
    use serde::de::Error as _;
    use serde::ser::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Duration, LeaseParts, SystemTime, Token};

    #[derive(Serialize, Deserialize)]
    struct Lease<Note: Default + PartialEq> {
        resources: Vec<String>,
        token: String,
        fence: Option<u64>,
        ttl_ms: u64,
        valid_until_ms: u64,
        /// Has the nodes on probation, as in the CLI's leases.
        #[serde(default, skip_serializing_if = "is_absent")]
        valid_until: Note,
    }

    fn is_absent<Note: Default + PartialEq>(note: &Note) -> bool {
        *note == Note::default()
    }

    fn millis(duration: Duration) -> u64 {
        u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
    }

    impl Serialize for LeaseParts {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let names = self.resources.names().map(|name| String::from_utf8(name.to_vec()));
            let resources = names.collect::<Result<_, _>>().map_err(S::Error::custom)?;
            // Round down, so that the lease does not grow.
            let until = self.valid_until.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let lease = Lease {
                resources,
                token: String::from_utf8_lossy(&self.token.to_hex()).into_owned(),
                fence: self.fence,
                ttl_ms: millis(self.ttl),
                valid_until_ms: millis(until),
                valid_until: LeaseText::write_probation(self.probation)
                    .filter(|_| serializer.is_human_readable()),
            };
            lease.serialize(serializer)
        }
    }

    impl<'de> Deserialize<'de> for LeaseParts {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            // A format such as bincode has no optional fields, so it could not read a stored lease
            // that lacks one. A `()` takes no bytes.
            if !deserializer.is_human_readable() {
                return Lease::<()>::deserialize(deserializer)?.into_parts(0);
            }

            let lease = Lease::<Option<String>>::deserialize(deserializer)?;
            let probation = lease.valid_until.as_deref().map_or(Some(0), LeaseText::read_probation);
            lease.into_parts(probation.ok_or_else(|| D::Error::custom("valid_until is damaged"))?)
        }
    }

    impl<Note: Default + PartialEq> Lease<Note> {
        fn into_parts<E: serde::de::Error>(self, probation: u32) -> Result<LeaseParts, E> {
            let until = Duration::from_millis(self.valid_until_ms);
            let valid_until = SystemTime::UNIX_EPOCH.checked_add(until);
            Ok(LeaseParts {
                resources: self.resources.into(),
                token: Token::from_hex(self.token.as_bytes()).map_err(E::custom)?,
                fence: self.fence,
                ttl: Duration::from_millis(self.ttl_ms),
                valid_until: valid_until.ok_or_else(|| E::custom("valid_until_ms is too large"))?,
                probation,
            })
        }
    }
}
