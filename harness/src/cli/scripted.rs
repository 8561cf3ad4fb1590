//! The `scripted` command: runs one scenario that has fixed steps rather than a random workload.
//!
//! Each scenario returns a description of the violation that it found, or `None` if it passed.

use redlatch_harness::live::scripted::{
    different_lists, idle_connection_dropped, mixed_answers, orphans, readers, renewal_gone,
    renewal_silent, renewal_taken,
};

use super::adapter::runtime;
use super::client::Client;
use super::{Error, Verdict};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Scenario {
    /// HTTP proxies with the interface of Webdis give one client the answers to another
    MixedAnswers(Client),
    /// Two clients have lists of servers with only one in common
    DifferentLists(Client),
    /// A load balancer forgets the idle connections of a client, and tells neither end
    IdleConnectionDropped(Client),
    /// The links of a holder that renews its lock go silent
    RenewalSilent(Client),
    /// The keys of a holder that renews its lock go to another one
    RenewalTaken(Client),
    /// The keys of a holder that renews its lock are deleted
    RenewalGone(Client),
    /// Readers share a lock and a writer waits, while a node fails
    Readers {
        /// The program that wraps a reader, after --, such as `redlatch run --shared job --`
        #[arg(last = true, required = true, value_name = "WRAPPER")]
        wrapper: Vec<String>,
    },
    /// A command that runs under a lock leaves a child behind
    Orphans {
        /// The program that wraps the command, after --, such as `redlatch run job --`
        #[arg(last = true, required = true, value_name = "WRAPPER")]
        wrapper: Vec<String>,
    },
}

impl Scenario {
    const fn name(&self) -> &'static str {
        match self {
            Self::MixedAnswers(_) => "mixed-answers",
            Self::DifferentLists(_) => "different-lists",
            Self::IdleConnectionDropped(_) => "idle-connection-dropped",
            Self::RenewalSilent(_) => "renewal-silent",
            Self::RenewalTaken(_) => "renewal-taken",
            Self::RenewalGone(_) => "renewal-gone",
            Self::Readers { .. } => "readers",
            Self::Orphans { .. } => "orphans",
        }
    }
}

pub(crate) fn run(scenario: &Scenario) -> Result<Verdict, Error> {
    let violation = match scenario {
        Scenario::MixedAnswers(client) => runtime()?.block_on(mixed_answers(&client.command()?))?,
        Scenario::DifferentLists(client) => {
            runtime()?.block_on(different_lists(&client.command()?))?
        }
        Scenario::IdleConnectionDropped(client) => {
            runtime()?.block_on(idle_connection_dropped(&client.command()?))?
        }
        Scenario::RenewalSilent(client) => {
            runtime()?.block_on(renewal_silent(&client.command()?))?
        }
        Scenario::RenewalTaken(client) => runtime()?.block_on(renewal_taken(&client.command()?))?,
        Scenario::RenewalGone(client) => runtime()?.block_on(renewal_gone(&client.command()?))?,
        Scenario::Readers { wrapper } => readers(wrapper)?,
        Scenario::Orphans { wrapper } => orphans(wrapper)?,
    };

    let name = scenario.name();
    let Some(violation) = violation else {
        say!("passed  {name}");
        return Ok(Verdict::Valid);
    };
    say!("FAILED  {name}: {violation}");
    Ok(Verdict::Violation)
}
