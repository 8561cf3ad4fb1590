//! Runs every subject in every scenario, each in a separate process, in rounds of changing order.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant, SystemTime};

use redlatch_harness::internal::folder;
use redlatch_harness::live::adapter::AdapterCommand;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::arena::Arena;
use crate::record::{Line, Measured, Phase, Record, Run, Task};
use crate::scenario::{Clients, Scenario, Shape};
use crate::subject;

/// How long a subject may take beyond its measurement time.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long subjects run after a fault before the measurement starts, in seconds.
const SETTLE: f64 = 0.3;
/// The minimum time for which held locks are measured: three renewals of each.
const HELD_SECONDS: f64 = 10.0;
/// The factor by which slow measurements take longer, and have fewer rounds.
const SLOW: u8 = 4;

/// The plan of a benchmark.
pub struct Plan {
    /// The number of rounds.
    pub rounds: usize,
    /// How long each measurement takes.
    pub seconds: f64,
    /// The subjects to measure.
    pub subjects: Vec<&'static str>,
    /// The scenarios to run.
    pub scenarios: Vec<Scenario>,
}

impl Plan {
    /// Returns `true` if the subject is measured in the scenario.
    ///
    /// The least informative combinations are omitted, so that a whole run takes minutes. Some
    /// scenarios say nothing about a library that waits for every node, or has no renewal.
    fn has(subject: &str, scenario: &Scenario) -> bool {
        let is_driver = matches!(subject, "ours-plain" | "ours-fenced");
        let is_swift_peer = matches!(subject, "rslock" | "npm" | "node-redlock");
        match scenario.shape {
            Shape::Held => subject == "ours-renewed",
            Shape::Contention { workers, clients } => {
                let usual = workers == 8 && clients == Clients::Shared && scenario.hung == 0;
                is_driver || (usual && is_swift_peer)
            }
            Shape::Pairs { .. } if scenario.nodes == 1 => {
                let is_ours = subject.starts_with("ours-fenced")
                    || matches!(subject, "ours-unfenced" | "ours-blocking");
                is_ours || is_swift_peer
            }
            Shape::Pairs { .. } if scenario.is_far => is_driver || is_swift_peer,
            Shape::Pairs { .. } => match (scenario.hung, scenario.down) {
                (0, 0) => true,
                (1, 0) => !matches!(subject, "ours-unfenced" | "ours-renewed" | "ours-blocking"),
                (0, 1) => is_driver || is_swift_peer || subject.starts_with("raw-"),
                (_, _) => is_driver || subject.starts_with("raw-"),
            },
        }
    }
}

/// Returns `true` if a pair can take a large part of a round, or longer.
fn is_slow(subject: &str, scenario: &Scenario) -> bool {
    let is_peer = !subject.starts_with("ours-") && !subject.starts_with("raw-");
    !matches!(scenario.shape, Shape::Pairs { .. })
        || is_peer && (subject != "rslock" || scenario.is_faulty())
}

/// Runs the whole plan, and calls `on_record` with each record.
pub fn run(plan: &Plan, mut on_record: impl FnMut(&Record)) -> Result<Run, String> {
    let arena = Arena::start()?;
    let mut run = Run {
        started_unix: SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()),
        machine: machine(&arena),
        seconds: plan.seconds,
        ..Run::default()
    };
    let mut present = Vec::new();
    for name in &plan.subjects {
        match Launcher::of(name) {
            Ok(launcher) => present.push((*name, launcher)),
            Err(why) => drop(run.missing.insert((*name).to_owned(), why)),
        }
    }
    let (began, busy_before) = (Instant::now(), busy_seconds());
    let mut ours = 0.0;
    for round in 0..plan.rounds {
        for scenario in &plan.scenarios {
            let mut subjects: Vec<_> =
                present.iter().filter(|(name, _)| Plan::has(name, scenario)).collect();
            subjects.retain(|(name, _)| round % usize::from(SLOW) == 0 || !is_slow(name, scenario));
            let count = subjects.len().max(1);
            // The order also has to change between the rounds of slow measurements.
            subjects.rotate_left((round + round / usize::from(SLOW)) % count);
            let turns = subjects.into_iter().flat_map(|(name, launcher)| {
                subject::threads(name).iter().map(move |threads| (*name, *threads, launcher))
            });
            for (name, threads, launcher) in turns {
                let record = one(&arena, plan, round, scenario, (name, threads), launcher)?;
                for phase in &record.phases {
                    ours += phase.measured.cpu_us + phase.seen.cpu_us * scenario.nodes as f64;
                }
                on_record(&record);
                run.records.push(record);
            }
        }
    }
    let others = busy_seconds() - busy_before - ours / 1e6;
    run.others = (others / began.elapsed().as_secs_f64()).max(0.0);
    Ok(run)
}

/// Measures one subject in one scenario.
fn one(
    arena: &Arena,
    plan: &Plan,
    round: usize,
    scenario: &Scenario,
    (subject, threads): (&str, usize),
    launcher: &Launcher,
) -> Result<Record, String> {
    let (workers, contended, own_clients) = match scenario.shape {
        Shape::Pairs { workers } => (workers, false, false),
        Shape::Held => (1, false, false),
        Shape::Contention { workers, clients } => (workers, true, clients == Clients::Own),
    };
    let seconds = match scenario.shape {
        Shape::Held => plan.seconds.max(HELD_SECONDS),
        Shape::Pairs { .. } if !is_slow(subject, scenario) => plan.seconds,
        Shape::Pairs { .. } | Shape::Contention { .. } => plan.seconds * f64::from(SLOW),
    };
    let task = Task {
        subject: subject.to_owned(),
        threads,
        scenario: *scenario,
        nodes: arena.urls(scenario),
        seconds,
        workers,
        contended,
        own_clients,
        settle_seconds: if scenario.is_faulty() { SETTLE } else { 0.0 },
    };
    let mut phases = Vec::new();
    let failure = conduct(arena, &task, launcher, &mut phases).err();
    arena.heal(scenario)?;
    let keys_left = arena.clear()?;
    let (scenario, subject) = (*scenario, subject.to_owned());
    Ok(Record { round, scenario, subject, threads, phases, keys_left, failure })
}

/// Leads a subject's process through its phases.
fn conduct(
    arena: &Arena,
    task: &Task,
    launcher: &Launcher,
    phases: &mut Vec<Phase>,
) -> Result<(), String> {
    let length = Duration::from_secs_f64(task.seconds);
    let mut process = Running::start(launcher, task)?;
    match process.read(length)? {
        Line::Ready => {}
        Line::Measured(_) => return Err("it measured before it was told to".to_owned()),
    }
    arena.inject_faults(&task.scenario)?;
    for _ in 0..task.scenario.phases() {
        let collector = arena.start_stats(&task.scenario)?;
        process.go_on()?;
        let measured = match process.read(length)? {
            Line::Measured(measured) => *measured,
            Line::Ready => return Err("it was ready twice".to_owned()),
        };
        let seen = collector.end()?;
        phases.push(Phase { measured, seen });
    }
    // Heal first, so that the subject finishes its background work on healthy nodes.
    arena.heal(&task.scenario)?;
    process.go_on()?;
    process.end()
}

/// The command that starts a subject's process.
pub(crate) struct Launcher {
    argv: Vec<String>,
    environment: BTreeMap<String, String>,
    /// Other libraries log each failure thousands of times, so we only count their errors.
    shows_stderr: bool,
}

impl Launcher {
    fn of(subject: &str) -> Result<Self, String> {
        Self::new(subject, "subject", subject)
    }

    pub(crate) fn of_recovery(subject: &str) -> Result<Self, String> {
        Self::new(subject, "recovery-subject", "recovery")
    }

    /// Creates a launcher. A subject in Rust runs as the subcommand `command` of this program, and
    /// any other subject as the file `name` in `programs`.
    fn new(subject: &str, command: &str, name: &str) -> Result<Self, String> {
        let known = subject::PROGRAMS.iter().find(|(name, _)| *name == subject);
        let Some((_, adapter)) = known else {
            let program = std::env::current_exe().map_err(|error| error.to_string())?;
            let argv = vec![program.to_string_lossy().into_owned(), command.to_owned()];
            return Ok(Self { argv, environment: BTreeMap::new(), shows_stderr: true });
        };
        let adapters = folder().ok_or("run it in the tree: harness/adapters is not here")?;
        let root = adapters.ancestors().nth(2).ok_or("harness/adapters is not below a tree")?;
        let installed = AdapterCommand::load(&adapters.join(adapter));
        let installed = installed.map_err(|error| error.to_string())?;
        if !installed.is_installed() {
            return Err(format!(
                "not installed: cargo run -p redlatch-harness -- adapter install {adapter}"
            ));
        }
        let extension = if installed.environment.contains_key("NODE_PATH") { "cjs" } else { "py" };
        let program = root.join(format!("tests/bench/programs/{name}.{extension}"));
        let interpreter = installed.argv.first().ok_or("the adapter has no program")?.clone();
        let argv = vec![interpreter, program.to_string_lossy().into_owned()];
        Ok(Self { argv, environment: installed.environment, shows_stderr: false })
    }
}

/// A subject's process, which is killed on drop.
pub(crate) struct Running {
    child: Child,
    stdin: ChildStdin,
    lines: Receiver<String>,
}

impl Running {
    pub(crate) fn start(launcher: &Launcher, task: &impl Serialize) -> Result<Self, String> {
        let task = serde_json::to_string(task).map_err(|error| error.to_string())?;
        let [program, arguments @ ..] = launcher.argv.as_slice() else {
            return Err("there is no program".to_owned());
        };
        let mut command = Command::new(program);
        command.args(arguments).arg(task).envs(&launcher.environment);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(if launcher.shows_stderr { Stdio::inherit() } else { Stdio::null() });
        let mut child = command.spawn().map_err(|error| format!("{program}: {error}"))?;
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
        let (Some(stdin), Some(stdout)) = (stdin, stdout) else {
            return Err("no pipes to the process".to_owned());
        };
        let (sender, lines) = mpsc::channel();
        let mut read = BufReader::new(stdout).lines().map_while(Result::ok);
        std::thread::spawn(move || read.try_for_each(|line| sender.send(line)));
        Ok(Self { child, stdin, lines })
    }

    /// Reads the next line, which is due after the time `after`.
    pub(crate) fn read<T: DeserializeOwned>(&self, after: Duration) -> Result<T, String> {
        let line = self.lines.recv_timeout(after + PATIENCE).map_err(|_| "it ended, or hangs")?;
        serde_json::from_str(&line).map_err(|error| format!("{error}: {line}"))
    }

    fn go_on(&mut self) -> Result<(), String> {
        writeln!(self.stdin, "go").map_err(|error| error.to_string())
    }

    fn end(mut self) -> Result<(), String> {
        // Wait for the process to close its stdout.
        match self.lines.recv_timeout(PATIENCE) {
            Err(mpsc::RecvTimeoutError::Disconnected) => {}
            Ok(line) => return Err(format!("it said more than it was asked: {line}")),
            Err(mpsc::RecvTimeoutError::Timeout) => return Err("it does not end".to_owned()),
        }
        let status = self.child.wait().map_err(|error| error.to_string())?;
        if status.success() { Ok(()) } else { Err(format!("it ended with {status}")) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// Returns the machine's busy CPU time. `/proc/stat` lists user, nice, system, idle, iowait, irq
/// and softirq, in hundredths of a second.
fn busy_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let first = stat.lines().next().unwrap_or_default();
    let ticks = first.split_whitespace().skip(1).map(|tick| tick.parse().unwrap_or(0.0));
    let busy = ticks.take(7).enumerate().filter(|(place, _)| !matches!(place, 3 | 4));
    busy.map(|(_, tick): (_, f64)| tick).sum::<f64>() / 100.0
}

fn machine(arena: &Arena) -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown processor", |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{cores} × {model}, Redis {}", arena.server())
}

/// Returns the last phase's measurement, which is a record's main result.
#[must_use]
pub fn last(record: &Record) -> Option<&Measured> {
    record.phases.last().map(|phase| &phase.measured)
}
