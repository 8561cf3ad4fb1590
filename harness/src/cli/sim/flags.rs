//! The flags that say what the simulator runs. The commands `sim` and `replay` share them.
//!
//! The simulator draws a *plan*, which is a workload with faults, from a seed. A *profile* limits
//! the kinds of fault.

use std::path::Path;

use redlatch_harness::plan::{Profile, Sizes};

use crate::cli::{CommandLine, Error, quote};

/// The system under test, if it is not the state machine with exclusive locks.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Subject {
    /// Runs the client for Rust with its tasks and connections, instead of the state machine alone
    #[arg(long)]
    pub(crate) native: bool,
    /// Lets two of three clients take shared locks
    #[arg(long, conflicts_with = "native")]
    pub(crate) shared: bool,
}

/// The code that runs in the simulator.
#[derive(Clone, Copy)]
pub(crate) enum SystemKind {
    /// The state machine alone, with exclusive locks.
    Exclusive,
    /// The state machine alone, with readers and writers.
    Shared,
    /// The whole client for Rust.
    Native,
}

impl Subject {
    pub(crate) const fn kind(self) -> SystemKind {
        if self.native {
            SystemKind::Native
        } else if self.shared {
            SystemKind::Shared
        } else {
            SystemKind::Exclusive
        }
    }

    /// Returns the command that repeats the plan in `folder`.
    pub(crate) fn folder_replay_command(self, folder: &Path) -> String {
        let mut command = CommandLine::new("replay");
        self.add_to(&mut command);
        command.arg(quote(folder));
        command.build()
    }

    /// Returns the command that draws the plan of `seed` again, and runs it.
    pub(crate) fn seed_replay_command(
        self,
        seed: u64,
        profile: Profile,
        sizes: SizesArg,
    ) -> String {
        let mut command = CommandLine::new("replay");
        command.seed(seed);
        command.option("--profile", profile);
        sizes.add_to(&mut command);
        self.add_to(&mut command);
        command.build()
    }

    fn add_to(self, command: &mut CommandLine) {
        match self.kind() {
            SystemKind::Exclusive => {}
            SystemKind::Shared => command.arg("--shared"),
            SystemKind::Native => command.arg("--native"),
        }
    }
}

/// How many of everything, where it is not drawn.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct SizesArg {
    /// How many nodes, 1 to 7 [default: drawn]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// How many clients, 1 to 5 [default: drawn]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    clients: Option<u8>,
}

impl SizesArg {
    pub(crate) fn sizes(self) -> Result<Sizes, Error> {
        Ok(Sizes::new(self.nodes, self.clients)?)
    }

    fn add_to(self, command: &mut CommandLine) {
        if let Some(nodes) = self.nodes {
            command.option("--nodes", nodes);
        }
        if let Some(clients) = self.clients {
            command.option("--clients", clients);
        }
    }

    pub(super) fn describe(self) -> String {
        let nodes = self.nodes.map_or("1 to 7".to_owned(), |count| count.to_string());
        let clients = self.clients.map_or("1 to 5".to_owned(), |count| count.to_string());
        format!("{nodes} nodes, {clients} clients")
    }
}
