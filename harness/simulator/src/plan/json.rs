//! The version and the seed of a saved plan, which simulated and live plans write alike.

use serde::{Deserialize, Deserializer, Serializer};

use crate::plan::PlanError;

/// Checks that a plan of version `found` can be read by a program that reads version `reads`.
///
/// # Errors
/// [`PlanError`] if the versions differ.
pub fn check_version(found: u32, reads: u32) -> Result<(), PlanError> {
    if found == reads {
        return Ok(());
    }
    let text = format!("the plan has version {found}; this program reads version {reads}");
    Err(PlanError::new(text))
}

/// Writes a seed as a hexadecimal string, for `serialize_with`.
///
/// # Errors
/// If the serializer fails.
pub fn to_hex<S: Serializer>(seed: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{seed:#x}"))
}

/// Reads a seed with [`parse_seed`], for `deserialize_with`.
///
/// # Errors
/// If the text is not a seed.
pub fn from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse_seed(&text).map_err(serde::de::Error::custom)
}

/// Parses a seed: decimal, or hexadecimal after `0x`.
///
/// # Errors
/// [`PlanError`] if `text` is neither.
pub fn parse_seed(text: &str) -> Result<u64, PlanError> {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| {
        PlanError::new(format!("{text:?} is not a seed: use a number such as 17 or 0x11"))
    })
}
