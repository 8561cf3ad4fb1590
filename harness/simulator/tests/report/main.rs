//! Tests the report of a run: the files in its folder, and the drawing and behaviour of the page
//! `timeline.html`.

mod browser;
mod files;
mod holders;
mod page;
#[path = "../../../../tests/simulation/seed.rs"]
mod seed;
mod stories;

use std::fs;
use std::path::PathBuf;

/// Creates an empty folder for one test.
fn folder(name: &str) -> PathBuf {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("report").join(name);
    if folder.exists() {
        fs::remove_dir_all(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    }
    fs::create_dir_all(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    folder
}
