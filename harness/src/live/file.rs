//! Reads the files that users give to the harness: plans, baselines, scorecards and manifests.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum size of a file, which `docs/harness.md` states. A plan with the most faults that the
/// simulator accepts has about 2 MiB.
const MAX_MIB: u64 = 8;
const MAX_BYTES: u64 = MAX_MIB << 20;

/// Reads a text file, without the byte order mark with which some editors begin it.
///
/// # Errors
/// If the file cannot be read, is too large, or is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    // Read one byte more than the limit. The metadata has no size for a pipe or a device.
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        let message = format!("it has more than {MAX_MIB} MiB; is it the right file?");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }

    let not_utf8 = |_| io::Error::new(io::ErrorKind::InvalidData, "save it as UTF-8");
    let text = str::from_utf8(&bytes).map_err(not_utf8)?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
