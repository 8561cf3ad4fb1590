//! Runs the documentation's shell and Python examples.

use std::env;
use std::ffi::OsString;
use std::path::Path;

use redlatch_tests::Cluster;

use crate::support::{Ended, REDLATCH, ended, program};

const PYTHON: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/python/bin/python");

/// Returns the code block after each `<!-- run: LANGUAGE -->` of a page.
fn examples<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let start = format!("<!-- run: {language} -->\n```{language}\n");
    let blocks = page.split(&start).skip(1);
    blocks.filter_map(|rest| Some(rest.split_once("```")?.0)).collect()
}

/// Runs the code with `redlatch` on the `PATH`.
fn run(cluster: &Cluster, interpreter: &str, code: &str) -> Ended {
    let mut command = program(interpreter, &cluster.urls(), ["-c", code]);
    let mut path = OsString::from(Path::new(REDLATCH).parent().expect("a folder"));
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_default());
    command.env("PATH", path).current_dir(cluster[0].directory());
    ended(command)
}

#[test]
fn the_examples_for_the_shell_write_the_report() {
    let pages = [
        include_str!("../../../../docs/quick-start.md"),
        include_str!("../../../../docs/migrating.md"),
    ];
    let cluster = Cluster::start(3);
    for page in pages {
        let examples = examples(page, "sh");
        assert_eq!(examples.len(), 1);
        assert_eq!(run(&cluster, "sh", examples[0]).with_code(0).stdout, "writing the report\n");
    }
}

#[test]
fn the_example_for_python_and_redlock_py_exclude_each_other() {
    let cluster = Cluster::start(3);
    let examples = examples(include_str!("../../../../examples/python/README.md"), "python");
    let [example] = *examples else { panic!("{examples:?}") };
    let both = format!(
        "{example}
import os
from redlock import Redlock
manager = Redlock(os.environ['REDLATCH_NODES'].split(','), retry_count=1)
with lock('report'):
    assert not manager.lock('report', 60_000)
theirs = manager.lock('report', 60_000)
assert theirs
os.environ['REDLATCH_CONFIG'] = 'impatient.toml'
open('impatient.toml', 'w').write('wait = \"0s\"\\nnode_timeout = \"10s\"')
try:
    with lock('report'):
        print('together')
except subprocess.CalledProcessError as error:
    assert error.returncode == 75, error
"
    );
    assert_eq!(run(&cluster, PYTHON, &both).with_code(0).stdout, "writing the report\n");
}
