//! The demo finds no violation with correct nodes, and two holders with broken nodes. Its exit code
//! reports the result.

use std::fs;
use std::process::Command;

#[test]
fn it_finds_two_holders_only_where_nodes_are_broken() {
    let table =
        [("1", 0, "Never two holders: "), ("--broken 1", 1, "an overlap of"), ("--unknown", 2, "")];
    for (args, code, headline) in table {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlatch-demo"));
        let output = command.args(args.split(' ')).current_dir(&folder).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{args}: {text}");
        assert!(text.contains(headline), "{args}: {text}");
        let page = fs::read_to_string(folder.path().join("target/redlatch-demo/timeline.html"));
        assert_eq!(page.is_ok_and(|page| page.contains(headline)), code != 2, "{args}");
    }
}
