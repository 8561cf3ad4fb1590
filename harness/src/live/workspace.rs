//! The temporary files and processes of this process, and their cleanup.
//!
//! A workspace is one folder that contains all temporary files. Containers are labeled with its
//! name. The Redis nodes share it, and dropping the last node removes it, even in a panic.
//!
//! After SIGKILL, Ctrl-C or an abort, a *cleaner* stops the servers, and removes the containers and
//! the folder. It is a shell that waits for a pipe from this process to close, in a separate
//! process group so that Ctrl-C does not reach it.
//!
//! If the cleaner is killed too, the next process that opens a workspace removes the abandoned
//! folder. It recognizes such a folder by an unlocked `OWNER_FILE`: the owner keeps that file
//! locked, and the kernel releases the lock when the owner exits. Storing the owner's process id
//! would not be enough, because ids are reused.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tempfile::TempDir;

/// The prefix of the folder names.
const FOLDER_PREFIX: &str = "redlatch-live-";

/// The file that the owner keeps locked.
const OWNER_FILE: &str = "owner";

/// A marker file that tells the cleaner to look for containers.
const CONTAINERS_MARKER: &str = "containers";

/// The file in a node's folder that contains the node's process id, for the cleaner.
pub(super) const PID_FILE: &str = "process";

/// The label of all our containers. Its value is the workspace's name, `HOST:FOLDER`.
pub const LABEL: &str = "redlatch.workspace";

/// The cleaner's script. `$1` is the workspace's folder, and `$2` the label of its containers.
///
/// 1. `cat` blocks until the pipe from this process closes.
/// 2. The script kills each server, except on Linux, where the server has died with its parent. It
///    also removes the shared memory that libfaketime has left for the server.
/// 3. It removes the containers, in several passes: a container that is still being created appears
///    late.
/// 4. It removes the folder.
///
/// The files `process` and `containers` are `PID_FILE` and `CONTAINERS_MARKER`.
const CLEANER_SCRIPT: &str = r#"
    trap '' INT TERM HUP QUIT
    cat >/dev/null
    for file in "$1"/*/process; do
        if read -r pid 2>/dev/null <"$file"; then
            # On Linux, the server has died with its parent, and its id may have been reused.
            [ "$(uname)" = Linux ] || kill -9 "$pid"
            rm -f "/dev/shm/faketime_shm_$pid" "/dev/shm/sem.faketime_sem_$pid"
        fi
    done
    if [ -e "$1/containers" ]; then
        for look in 1 2 3; do
            docker ps -aq --filter "label=$2" | while read -r id; do docker rm -f -v "$id"; done
            sleep 1
        done
    fi
    rm -rf -- "$1"
"#;

/// The folder of this process, and its cleaner.
#[derive(Debug)]
pub struct Workspace {
    folder: PathBuf,
    /// The locked `OWNER_FILE`. Dropping it releases the lock.
    _owner: File,
    cleaner: Child,
}

/// The workspace of this process, which has at most one at a time.
static CURRENT: Mutex<Weak<Workspace>> = Mutex::new(Weak::new());

impl Workspace {
    /// Returns the workspace of this process. Before creating it, removes the workspaces of dead
    /// processes.
    ///
    /// # Errors
    ///
    /// If there is no writable temporary folder, or no shell.
    pub fn open() -> io::Result<Arc<Self>> {
        let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(workspace) = current.upgrade() {
            return Ok(workspace);
        }

        for folder in abandoned_folders(&std::env::temp_dir()) {
            // Ignore errors: another user's folder cannot be removed.
            let _ = fs::remove_dir_all(folder);
        }

        let workspace = Arc::new(Self::create()?);
        *current = Arc::downgrade(&workspace);
        Ok(workspace)
    }

    fn create() -> io::Result<Self> {
        let folder = TempDir::with_prefix(FOLDER_PREFIX)?;

        // Create and lock the owner file under a temporary name, and only then rename it. An
        // unlocked `OWNER_FILE` would make the workspace look abandoned for a moment.
        let unlocked = folder.path().join("unlocked");
        let owner = File::create(&unlocked)?;
        owner.try_lock()?;
        fs::rename(unlocked, folder.path().join(OWNER_FILE))?;

        let cleaner = start_cleaner(folder.path())?;
        Ok(Self { folder: folder.keep(), _owner: owner, cleaner })
    }

    /// Returns the folder that contains all temporary folders of this process.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Creates a subfolder, which is removed when the `TempDir` is dropped.
    ///
    /// # Errors
    ///
    /// If the folder cannot be created.
    pub fn part(&self, name: &str) -> io::Result<TempDir> {
        TempDir::with_prefix_in(format!("{name}-"), &self.folder)
    }

    /// Returns this workspace's value for [`LABEL`], and tells the cleaner to look for containers.
    ///
    /// # Errors
    ///
    /// If the marker file for the cleaner cannot be created.
    pub fn label_for_containers(&self) -> io::Result<String> {
        File::create(self.folder.join(CONTAINERS_MARKER))?;
        Ok(workspace_name(&self.folder))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
        // Closing the pipe wakes the cleaner, which finds nothing to remove and exits.
        drop(self.cleaner.stdin.take());
        let _ = self.cleaner.wait();
    }
}

/// Starts the shell that cleans up `folder` as soon as its stdin is closed.
fn start_cleaner(folder: &Path) -> io::Result<Child> {
    let mut shell = Command::new("/bin/sh");
    // The arguments after the script become `$0`, `$1` and `$2`.
    shell.args(["-c", CLEANER_SCRIPT, "redlatch-cleaner"]).arg(folder).arg(label(folder));
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    // The cleaner outlives this process, so it should not keep our working directory in use.
    shell.current_dir("/").spawn()
}

/// Returns whether the owner of this workspace has exited. Always `false` for another machine's
/// workspace.
#[must_use]
#[cfg_attr(not(any(test, feature = "containers")), expect(dead_code, reason = "for containers"))]
pub(crate) fn is_abandoned(name: &str) -> bool {
    let Some((machine, folder)) = name.split_once(':') else { return false };
    let folder = Path::new(folder);
    machine == host_name() && (!folder.exists() || is_unlocked(folder))
}

/// Returns the name of a workspace, `HOST:FOLDER`.
fn workspace_name(folder: &Path) -> String {
    format!("{}:{}", host_name(), folder.display())
}

fn label(folder: &Path) -> String {
    format!("{LABEL}={}", workspace_name(folder))
}

/// Returns the host name. Labels include it, because machines may share a container engine.
fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the workspace folders in `parent` whose owner has exited.
fn abandoned_folders(parent: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(parent) else { return Vec::new() };

    let mut folders = Vec::new();
    for entry in entries.flatten() {
        let is_workspace = entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX);
        if is_workspace && is_unlocked(&entry.path()) {
            folders.push(entry.path());
        }
    }
    folders
}

/// Returns `true` if the folder's `OWNER_FILE` exists and no process has locked it.
fn is_unlocked(folder: &Path) -> bool {
    let path = folder.join(OWNER_FILE);
    // Return `false` if the file is missing, because the workspace is then being created or
    // removed. Also return `false` if it is not a regular file: opening a FIFO that another user
    // left there would block forever.
    if !fs::symlink_metadata(&path).is_ok_and(|file| file.is_file()) {
        return false;
    }

    let Ok(owner) = File::open(path) else { return false };
    match owner.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock | TryLockError::Error(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_abandoned_when_nobody_holds_its_lock() {
        let parent = tempfile::tempdir().expect("a folder");
        let folder = |name: &str| {
            let folder = parent.path().join(format!("{FOLDER_PREFIX}{name}"));
            fs::create_dir(&folder).expect("a folder");
            folder
        };
        let held = folder("held");
        let owner = File::create(held.join(OWNER_FILE)).expect("a file");
        owner.lock().expect("a lock");
        folder("just-being-made");
        let left = folder("left");
        File::create(left.join(OWNER_FILE)).expect("a file");
        fs::create_dir(parent.path().join("somebody-elses")).expect("a folder");

        assert_eq!(abandoned_folders(parent.path()), std::slice::from_ref(&left));
        assert!(is_abandoned(&workspace_name(&left)) && !is_abandoned(&workspace_name(&held)));
        assert!(is_abandoned(&workspace_name(&parent.path().join("gone"))));
        assert!(!is_abandoned(&format!("another-{}", workspace_name(&left))));
        drop(owner);
        // Wait until the lock is free: a child that another test is starting shares the file lock
        // between its fork and its exec.
        while !is_abandoned(&workspace_name(&held)) {
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_workspace_goes_with_its_last_user() {
        let workspace = Workspace::open().expect("a workspace");
        let folder = workspace.folder().to_owned();
        let part = workspace.part("n0").expect("a part");
        assert!(part.path().starts_with(&folder));
        assert!(!abandoned_folders(&std::env::temp_dir()).contains(&folder));
        drop(part);
        drop(workspace);
        assert!(!folder.exists());
    }
}
