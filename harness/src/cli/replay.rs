//! The `replay` command: repeats one run, and records its full history.
//!
//! It takes a seed of the simulator, or the folder that a failed run has written. In that folder,
//! `plan.json` has the run's workload and faults, and `replay.txt` has a command line that repeats
//! the run.

use std::path::{Path, PathBuf};

use clap::Parser;
use redlatch_simulator::internal::{Sessions as StateMachine, Shared, parse_seed};

use super::artefacts::OutputPaths;
use super::sim::{SizesArg, Subject, SystemKind};
use super::{Cli, Command, Error, Verdict, execute, heading, live, read};
use crate::check::Invariants;
use crate::client::Native;
use crate::live::plan::{check_kind, check_target};
use crate::plan::{FaultKind, Plan, Profile, Target};
use crate::report::Case;
use crate::sim::{Counterexample, replay};

const PLAN_FILE: &str = "plan.json";
const COMMAND_FILE: &str = "replay.txt";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A folder with the artefacts of a failure
    #[arg(required_unless_present = "seed", conflicts_with_all = ["seed", "nodes", "clients"])]
    folder: Option<PathBuf>,
    /// The seed to replay, such as 17 or 0x11
    #[arg(long, value_parser = parse_seed)]
    seed: Option<u64>,
    /// The profile that the seed was drawn for
    #[arg(long, default_value_t = Profile::Synchronous, requires = "seed")]
    profile: Profile,
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    sizes: SizesArg,
    #[command(flatten)]
    output: OutputPaths,
}

pub(crate) fn run(args: &Args) -> Result<Verdict, Error> {
    match (&args.folder, args.seed) {
        (Some(folder), _) => run_folder(args, folder),
        (None, Some(seed)) => {
            let plan = args.sizes.sizes()?.draw(seed, args.profile);
            let command = args.subject.seed_replay_command(seed, args.profile, args.sizes);
            run_plan(args, args.subject, &plan, &command)
        }
        (None, None) => Err("name a folder, or a seed".into()),
    }
}

/// Replays the folder's `plan.json`, which may have been edited, with the flags in `replay.txt`.
///
/// If the plan is from `live` or `bugs`, or the folder has no plan, executes the command in
/// `replay.txt` instead.
fn run_folder(args: &Args, folder: &Path) -> Result<Verdict, Error> {
    let plan_file = folder.join(PLAN_FILE);
    let command_file = folder.join(COMMAND_FILE);
    // Treat a missing `replay.txt` as empty. The plan then runs without saved flags.
    let saved_command =
        if command_file.exists() { read(&command_file, str::parse)? } else { String::new() };

    if plan_file.exists() && !needs_original_subcommand(&saved_command) {
        // Enable each flag if it is given now, or was saved with the run.
        let subject = Subject {
            native: args.subject.native || saved_command.contains(" --native"),
            shared: args.subject.shared || saved_command.contains(" --shared"),
        };
        let plan = read(&plan_file, Plan::from_json)?;
        return run_plan(args, subject, &plan, &subject.folder_replay_command(folder));
    }

    if !command_file.exists() {
        return Err(format!("{} has neither plan.json nor replay.txt", folder.display()).into());
    }
    say!("{}", saved_command.trim());
    run_saved_command(read(&command_file, parse)?, folder)
}

/// Returns whether the saved plan has to be run by the subcommand that saved it, rather than
/// directly in the simulator.
///
/// A plan from `live` has another format. A plan from `bugs` fails only with its planted bug.
fn needs_original_subcommand(saved_command: &str) -> bool {
    let subcommand = saved_command.split_whitespace().nth(1);
    matches!(subcommand, Some("live" | "bugs"))
}

/// Executes the command line that was saved in `folder`.
fn run_saved_command(saved: Cli, folder: &Path) -> Result<Verdict, Error> {
    match saved {
        Cli { command: Command::Live(args) } => {
            live::run(&args.with_plan_file(&folder.join(PLAN_FILE)))
        }
        // Do not follow a reference to another folder, which could form a cycle.
        Cli { command: Command::Replay(Args { folder: Some(other), .. }) } => {
            let folder = folder.display();
            let other = other.display();
            Err(format!("{folder} has no plan.json, and only refers to {other}").into())
        }
        cli => execute(cli),
    }
}

fn parse(command: &str) -> Result<Cli, String> {
    let arguments = shlex::split(command.trim()).ok_or("a quote is not closed")?;
    Cli::try_parse_from(arguments).map_err(|error| format!("no command of this program: {error}"))
}

/// Runs a plan in the simulator, and writes its timeline whether it passes or fails.
fn run_plan(args: &Args, subject: Subject, plan: &Plan, command: &str) -> Result<Verdict, Error> {
    say!("{}", heading(&format!("seed {:#x}", plan.seed)));
    say_text!("{plan}");

    let (outcome, history) = match subject.kind() {
        SystemKind::Exclusive => replay(plan, &StateMachine::default(), Invariants::ALL)?,
        SystemKind::Shared => replay(plan, &Shared::new(StateMachine::default()), Invariants::ALL)?,
        SystemKind::Native => replay(plan, &Native::default(), Invariants::ALL)?,
    };
    say!(
        "{} events, {} locks granted, history {:016x}",
        outcome.events,
        outcome.grants,
        outcome.hash
    );

    let name = format!("replay-{}-{:#x}", plan.profile, plan.seed);
    let Some(violation) = outcome.violation else {
        args.output.write(&name, &Case::of_run(plan, &history, "sim", command))?;
        // Check that the faults' targets exist: the run may have passed only because a fault had no
        // target. Don't check this after a failure. A failing plan may have been shrunk to fewer
        // nodes or clients, and can still contain a fault for one that was removed.
        check_targets(plan)?;
        say!("everything holds");
        return Ok(Verdict::Valid);
    };

    say!("{violation}");
    let found = Counterexample { plan: plan.clone(), violation, history };
    args.output.write(&name, &Case::of(&found, "sim", command))?;
    say!("{command}");
    Ok(Verdict::Violation)
}

/// Returns an error if a fault targets a node or a client that does not exist, or a target that
/// it cannot affect. The simulator would silently ignore such a fault.
fn check_targets(plan: &Plan) -> Result<(), Error> {
    let (nodes, clients) = (plan.shape.nodes, plan.shape.clients);
    for fault in &plan.faults {
        check_target(fault.target, nodes, clients)?;
        check_kind(fault.kind, fault.target)?;
        if let FaultKind::Bridge { node, .. } = fault.kind {
            check_target(Target::Node(node), nodes, clients)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_plan_that_the_simulator_draws_can_be_replayed() {
        for profile in Profile::ALL {
            for seed in 0..5_000 {
                let checked = check_targets(&Plan::draw(seed, profile));
                assert!(checked.is_ok(), "seed {seed}, {profile}: {checked:?}");
            }
        }
    }
}
