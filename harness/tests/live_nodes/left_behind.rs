//! However a process exits, it leaves no server, container or folder behind.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;

use redlatch_harness::internal::{LABEL, PATIENCE, Workspace};
use redlatch_harness::live::node::{Backend, Containers, Fsync, Processes};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::eventually;

/// The variable that selects a victim's backend and how it exits, such as `processes Panics`.
const VICTIM: &str = "REDLATCH_LIVE_VICTIM";

/// The prefix of the line in which a victim reports its folder and its nodes' addresses.
const HERE: &str = "here: ";

/// The way in which a victim process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Returns,
    Panics,
    Aborts,
    /// Ctrl-C in a terminal, which sends `SIGINT` to the whole process group.
    Interrupted,
    Terminated,
    Killed,
}

#[test]
#[ignore = "needs Docker"]
fn nothing_of_processes_is_left_however_we_end() {
    for end in
        [End::Returns, End::Panics, End::Aborts, End::Interrupted, End::Terminated, End::Killed]
    {
        Victim::start("processes", end).ends(end);
    }
}

#[test]
#[ignore = "needs Docker"]
fn nothing_of_containers_is_left_however_we_end() {
    for end in [End::Panics, End::Interrupted, End::Killed] {
        Victim::start("containers", end).ends(end);
    }
}

/// If the cleaner process is killed too, the next process cleans up.
#[test]
#[ignore = "needs Docker"]
fn what_the_heir_could_not_do_the_next_process_does() {
    let mut victim = Victim::start("containers", End::Killed);
    let cleaner = victim.cleaner();
    kill_process(cleaner, Signal::KILL).expect("the cleaner is there");
    // Check before the victim dies: afterwards, any other process may already have cleaned up.
    assert!(victim.folder.exists() && !victim.containers().is_empty(), "the canary");
    victim.child.kill().expect("the victim is ours");
    victim.child.wait().expect("the victim is ours");
    Victim::start("containers", End::Returns).ends(End::Returns);
    victim.is_gone(End::Killed);
}

/// The child process that the other tests start. Run directly, it only opens a workspace.
#[test]
fn a_victim_is_started_by_the_tests_beside_it() {
    let Ok(role) = std::env::var(VICTIM) else {
        let workspace = Workspace::open().expect("a workspace");
        assert!(workspace.folder().exists());
        return;
    };
    let (backend, end) = role.split_once(' ').expect("two words");
    let started = match backend {
        "processes" => Processes::new().fsync(Fsync::EverySecond).start(2),
        _ => Containers::new().fsync(Fsync::EverySecond).start(2),
    };
    let nodes = started.expect("nodes");
    nodes[1].pause().expect("it can be paused");
    nodes[0].set_clock(60_000, 0).expect("it has a clock");
    let workspace = Workspace::open().expect("a workspace");
    println!("\n{HERE}{} {} {}", workspace.folder().display(), nodes[0].addr(), nodes[1].addr());
    drop(workspace);
    match end {
        "Panics" => panic!("as a failing test does"),
        "Aborts" => std::process::abort(),
        "Returns" => {}
        _ => thread::sleep(6 * PATIENCE),
    }
}

struct Victim {
    child: Child,
    folder: PathBuf,
    nodes: Vec<SocketAddr>,
    /// The shared memory that other programs had left behind before the victim started.
    foreign_memory: Vec<String>,
}

impl Victim {
    fn start(backend: &str, end: End) -> Self {
        let foreign_memory = shared_memory();
        let program = std::env::current_exe().expect("this test's program");
        let test = "left_behind::a_victim_is_started_by_the_tests_beside_it";
        let mut child = Command::new(program)
            .args(["--exact", test, "--nocapture"])
            .env(VICTIM, format!("{backend} {end:?}"))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .expect("this test's program runs");
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let line = lines
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix(HERE).map(str::to_owned))
            .expect("the victim tells where it is");
        let words: Vec<_> = line.split(' ').collect();
        let addr = |word: &&str| word.parse().expect("an address");
        let nodes = words[1..].iter().map(addr).collect();
        Self { child, folder: words[0].into(), nodes, foreign_memory }
    }

    fn ends(mut self, end: End) {
        let pid = Pid::from_child(&self.child);
        match end {
            End::Returns | End::Panics | End::Aborts => {}
            End::Interrupted => kill_process_group(pid, Signal::INT).expect("it is ours"),
            End::Terminated => kill_process(pid, Signal::TERM).expect("it is ours"),
            End::Killed => kill_process(pid, Signal::KILL).expect("it is ours"),
        }
        let status = self.child.wait().expect("the victim is ours");
        let signal = match end {
            End::Returns | End::Panics => None,
            End::Aborts => Some(Signal::ABORT.as_raw()),
            End::Interrupted => Some(Signal::INT.as_raw()),
            End::Terminated => Some(Signal::TERM.as_raw()),
            End::Killed => Some(Signal::KILL.as_raw()),
        };
        assert_eq!(status.signal(), signal, "{status}");
        self.is_gone(end);
    }

    fn is_gone(&self, end: End) {
        eventually(&format!("{end:?}: the folder is gone"), || !self.folder.exists());
        eventually(&format!("{end:?}: the containers are gone"), || self.containers().is_empty());
        for node in &self.nodes {
            let is_down = || TcpStream::connect(node).is_err();
            eventually(&format!("{end:?}: {node} is down"), is_down);
        }

        let mut left = shared_memory();
        left.retain(|name| !self.foreign_memory.contains(name));
        assert_eq!(left, Vec::<String>::new(), "{end:?}");
    }

    /// Lists the containers of the victim's workspace, as Docker reports them.
    fn containers(&self) -> Vec<String> {
        let filter = format!("label={LABEL}");
        let format = format!("{{{{.ID}}}} {{{{.Label \"{LABEL}\"}}}}");
        let output = Command::new("docker")
            .args(["ps", "-a", "--filter", &filter, "--format", &format])
            .output()
            .expect("docker; `just setup` installs it");
        assert!(output.status.success(), "no Docker engine answers; `just setup` starts one");
        let text = String::from_utf8(output.stdout).expect("text");
        let folder = format!(":{}", self.folder.display());
        text.lines().filter(|line| line.ends_with(&folder)).map(str::to_owned).collect()
    }

    /// Finds the cleaner, the process that waits for the victim to exit.
    fn cleaner(&self) -> Pid {
        let is_cleaner = |process: &Path| {
            let line = fs::read(process.join("cmdline")).unwrap_or_default();
            let words: Vec<_> = line.split(|byte| *byte == 0).collect();
            let folder = self.folder.as_os_str().as_encoded_bytes();
            words.contains(&&b"redlatch-cleaner"[..]) && words.contains(&folder)
        };
        let processes = fs::read_dir("/proc").expect("/proc").flatten().map(|entry| entry.path());
        let cleaner = processes
            .filter(|process| is_cleaner(process))
            .find_map(|process| Pid::from_raw(process.file_name()?.to_str()?.parse().ok()?));
        cleaner.expect("the cleaner waits")
    }
}

/// Lists the shared memory that libfaketime left behind for processes that have ended.
fn shared_memory() -> Vec<String> {
    let names = fs::read_dir("/dev/shm").into_iter().flatten().flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let is_left = |name: &String| {
        let pid = name.strip_prefix("faketime_shm_").or(name.strip_prefix("sem.faketime_sem_"));
        pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
    };
    names.filter(is_left).collect()
}
