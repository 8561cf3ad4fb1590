//! `scripted`: scenarios with fixed steps.

use redlatch_harness::live::adapter::AdapterCommand;
use redlatch_harness::live::scripted::{mixed_answers, orphans};

use super::adapter::{Where, install_if_missing, named, runtime};
use super::{Error, Verdict};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Scenario {
    /// HTTP proxies with the interface of Webdis give one client the answers to another
    MixedAnswers {
        /// Name of an adapter that comes with the harness
        #[arg(long, required_unless_present = "command", conflicts_with = "command")]
        adapter: Option<String>,
        /// Command that starts your own adapter, after --
        #[arg(last = true, value_name = "CMD")]
        command: Vec<String>,
        #[command(flatten)]
        at: Where,
    },
    /// A command that runs under a lock leaves a child behind
    Orphans {
        /// The program that wraps the command, after --, such as `redlatch run job --`
        #[arg(last = true, required = true, value_name = "WRAPPER")]
        wrapper: Vec<String>,
    },
}

pub(crate) fn run(scenario: &Scenario) -> Result<Verdict, Error> {
    let (name, violation) = match scenario {
        Scenario::MixedAnswers { adapter, command, at } => {
            let adapter = match adapter {
                Some(name) => named(name, at)?,
                None => AdapterCommand::new(command.clone()),
            };
            install_if_missing(&adapter)?;
            ("mixed-answers", runtime()?.block_on(mixed_answers(&adapter))?)
        }
        Scenario::Orphans { wrapper } => ("orphans", orphans(wrapper)?),
    };
    let Some(violation) = violation else {
        say!("passed  {name}");
        return Ok(Verdict::Valid);
    };
    say!("FAILED  {name}: {violation}");
    Ok(Verdict::Violation)
}
