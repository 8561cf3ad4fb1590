//! Tests the page in a real browser. The checks are in `tests/browser/timeline.mjs`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::atomic::{AtomicU32, Ordering};

use redlatch_simulator::report::{Case, timeline_html};

use crate::folder;
use crate::page::evil_case;
use crate::stories::{everything, long, short_overlaps, unbacked, untimed};

/// The folder in which `just setup` installs the Node.js modules.
const MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/browser");
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/timeline.mjs");
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];
const ON_A_MAC: [&str; 2] = [
    "/Applications/Chromium.app/Contents/MacOS/Chromium",
    "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome",
];

/// Numbers the pages, so that the tests of one process do not overwrite each other's.
static PAGES: AtomicU32 = AtomicU32::new(0);

fn chromium() -> PathBuf {
    if let Some(path) = env::var_os("CHROMIUM") {
        return path.into();
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let folders: Vec<PathBuf> = env::split_paths(&path).collect();
    let named = NAMES.iter().flat_map(|name| folders.iter().map(move |folder| folder.join(name)));
    let mut all = named.chain(ON_A_MAC.iter().map(PathBuf::from));
    let found = all.find(|path| path.is_file());
    found
        .expect("Chromium is missing; `just setup` installs it or says how, CHROMIUM names another")
}

/// Opens each page in Chromium, and runs the named check on it.
fn browser(tries: &[(&str, Case)]) {
    let modules = Path::new(MODULES);
    assert!(
        modules.join("node_modules/playwright-core").is_dir(),
        "playwright-core is missing; `just setup` installs it"
    );
    let mut command = Command::new("node");
    command.arg(SCRIPT).arg(chromium()).arg(modules);
    for (check, case) in tries {
        let number = PAGES.fetch_add(1, Ordering::Relaxed);
        let page = folder(&format!("browser_{}_{number}", process::id())).join("timeline.html");
        fs::write(&page, timeline_html(case)).expect("it can be written");
        command.arg(check).arg(&page);
    }
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("Node is missing; `just setup` installs it: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_what_happened_in_every_light_and_width() {
    browser(&[("shows", unbacked()), ("themes", unbacked()), ("fits", unbacked())]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_picture_zooms_and_scrolls_and_finds_the_violation_again() {
    browser(&[("moves", unbacked()), ("saves", everything())]);
}

#[test]
#[ignore = "needs Chromium"]
fn every_event_is_told_in_words_and_linked_with_the_picture() {
    browser(&[("tells", everything()), ("links", unbacked()), ("replaces", unbacked())]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_every_problem_and_names_both_clients_of_a_lost_write() {
    browser(&[("reports", short_overlaps()), ("names", short_overlaps())]);
}

#[test]
#[ignore = "needs Chromium"]
fn details_keep_the_place_of_the_reader() {
    browser(&[("stays", long(100))]);
}

#[test]
#[ignore = "needs Chromium"]
fn nothing_from_data_runs_and_nothing_may_be_asked_for() {
    let evil = "<script>window.evil=1</script><img src=x onerror=evil()>\u{0}\u{1b}";
    browser(&[("obeys", evil_case(evil)), ("confines", unbacked())]);
}

#[test]
#[ignore = "needs Chromium"]
fn every_kind_of_page_is_drawn_without_a_complaint() {
    let told = Case { story: vec!["n0 says no".to_owned()], ..Case::default() };
    browser(&[("draws", untimed()), ("draws", long(3_000)), ("says", told)]);
}

/// Shows that the checks can fail.
#[test]
#[should_panic(expected = "shows on ")]
#[ignore = "needs Chromium"]
fn a_page_without_a_violation_does_not_pass_for_one() {
    browser(&[("shows", everything())]);
}

/// Runs the JavaScript tests that need no browser.
#[test]
fn the_scripts_read_histories_as_they_are_meant() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/history.test.mjs");
    let output = Command::new("node").args(["--test", script]).output().expect("Node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
