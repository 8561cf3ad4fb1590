//! The limit on the size of the files that the harness reads.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;

use redlatch_harness::plan::{Plan, Profile};
use redlatch_simulator::internal::MAX_FAULTS;
use tempfile::TempDir;

use crate::command::{assert_status, harness, text};

const LIMIT: usize = 8 << 20;
const REFUSAL: &str = "it has more than 8 MiB";

/// Each file that the harness reads, with a command that reads it.
const READERS: [(&str, &str); 9] = [
    ("plan.json", "live --simulated --plan plan.json"),
    ("known", "live --simulated --baseline known"),
    ("known", "live --simulated --write-baseline known"),
    ("known", "rehearse --baseline known -- true"),
    ("plan.json", "replay ."),
    ("replay.txt", "replay ."),
    ("card.json", "scorecard --from card.json"),
    ("card.json", "scorecard --from good.json --one-server card.json --out card.md"),
    ("adapters/mine/adapter.toml", "adapter list --adapters adapters"),
];

#[test]
fn a_file_above_the_limit_is_refused_without_being_read_to_its_end() {
    let sparse = |bytes: u64| move |path: &Path| File::create(path)?.set_len(bytes);
    let endless = |path: &Path| symlink("/dev/zero", path);
    let creators: [&dyn Fn(&Path) -> _; 3] =
        [&sparse(LIMIT as u64 + 1), &sparse(1 << 36), &endless];

    for (name, command) in READERS {
        for create in creators {
            let folder = TempDir::new().unwrap();
            let good_card = include_str!("scorecard-0.1.6.json");
            fs::write(folder.path().join("good.json"), good_card).unwrap();
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            create(&path).unwrap();

            let output = harness(folder.path(), &Vec::from_iter(command.split(' ')));
            let text = text(&output);
            assert!(text.contains(&format!("{name}: {REFUSAL}")), "{command}: {text}");
            assert_status(&output, 2);
        }
    }
}

#[test]
fn the_largest_plan_is_read_even_if_white_space_fills_it_to_the_limit() {
    let mut plans = (0..).map(|seed| Plan::draw(seed, Profile::Synchronous));
    let mut plan = plans.find(|plan| !plan.faults.is_empty()).unwrap();
    plan.faults = plan.faults.iter().cycle().take(MAX_FAULTS).cloned().collect();
    let json = plan.to_json_pretty().replace('\n', "\r\n");

    let folder = TempDir::new().unwrap();
    let path = folder.path().join("plan.json");
    fs::write(&path, format!("{json}{}", " ".repeat(LIMIT - json.len()))).unwrap();
    let read = redlatch_harness::internal::read_text(&path).unwrap();
    assert_eq!(Plan::from_json(&read).unwrap(), plan);
}

#[test]
fn the_manual_states_the_limit() {
    let manual = include_str!("../../../docs/harness.md");
    assert!(manual.contains(&format!("above {} MiB", LIMIT >> 20)));
}
