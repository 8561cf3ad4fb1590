//! Reads and writes the leases of `acquire`, `extend` and `release`, in files or on standard
//! streams.
//!
//! A lease contains the token that lets anyone release the lock, so other users must not be able to
//! read the lease.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redlatch::LeaseParts;
use tempfile::NamedTempFile;

use crate::document::{self, Form};
use crate::exit::{Exit, Failure};
use crate::output;

/// The maximum size of a lease: enough for eight resource names of 1024 bytes, escaped.
const MAX_LEASE_BYTES: u64 = 256 * 1024;

/// Reads a lease from `file`, or from standard input if `file` is `None`.
///
/// A lease is never passed as an argument, because other users can see arguments.
pub(super) fn read(file: Option<&Path>) -> Result<String, Failure> {
    let mut text = String::new();
    let result = match file {
        Some(path) => check_owned_by_user(path)
            .and_then(|()| fs::File::open(path))
            .and_then(|file| file.take(MAX_LEASE_BYTES).read_to_string(&mut text)),
        None => io::stdin().lock().take(MAX_LEASE_BYTES).read_to_string(&mut text),
    };

    result.map(|_| text).map_err(|error| {
        let source = file.map_or("standard input".into(), Path::to_string_lossy);
        Failure::new(Exit::File, format!("the lease cannot be read from {source}: {error}"))
    })
}

/// Fails unless `path` leads to a regular file owned by this user. Without this check, another user
/// could plant a symlink or a FIFO at that path in a shared folder.
fn check_owned_by_user(path: &Path) -> io::Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    // If the path is a symbolic link, both the link and its target must belong to the user.
    let entry = fs::symlink_metadata(path)?;
    let file = fs::metadata(path)?;

    let is_owned_by_user = entry.uid() == uid && file.uid() == uid && file.is_file();
    if is_owned_by_user {
        Ok(())
    } else {
        Err(io::Error::other("it is not a regular file of yours"))
    }
}

/// Writes a lease to a file or standard output.
pub(super) fn write(
    lease: &LeaseParts,
    form: Form,
    file: Option<LeaseFile>,
) -> Result<(), Failure> {
    let text = document::write(lease, form)?;
    match file {
        Some(file) => file.write(&text),
        None => output::print(&text),
    }
}

/// A lease file that is replaced atomically, by renaming a temporary file in the same folder.
///
/// Readers never see a partial lease, and only the owner can read the file.
pub(super) struct LeaseFile {
    path: PathBuf,
    /// The temporary file, created with mode 0600.
    temp_file: NamedTempFile,
}

impl LeaseFile {
    /// Creates the temporary file, so that a bad path fails before the lock is touched.
    pub(super) fn prepare(path: &Path) -> Result<Self, Failure> {
        if let Err(error) = check_owned_by_user(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(cannot_write(path, &error));
        }

        // Resolve a symbolic link, or the rename would replace the link itself.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());

        // The parent of a bare file name is the empty path.
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let temp_file =
            NamedTempFile::with_prefix_in(".redlatch-", folder.unwrap_or(Path::new(".")));
        let temp_file = temp_file.map_err(|error| cannot_write(&path, &error))?;
        Ok(Self { path, temp_file })
    }

    fn write(self, text: &str) -> Result<(), Failure> {
        let Self { path, mut temp_file } = self;
        temp_file.write_all(text.as_bytes()).map_err(|error| cannot_write(&path, &error))?;
        temp_file.persist(&path).map_err(|failed| cannot_write(&path, &failed.error))?;
        Ok(())
    }
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    // tempfile 3.27 appends "at path" and the temporary file to its errors (`error.rs`). Strip that
    // suffix, because the user does not know about the temporary file.
    let error = error.to_string();
    let reason = error.split(" at path ").next().unwrap_or_default();
    let message = format!("the lease file {} cannot be written: {reason}", path.display());
    Failure::new(Exit::File, message)
}
