//! The flags that choose the client under test: a bundled adapter, or the command that starts a
//! custom adapter.

use super::adapter::{self, AdapterFolder};
use super::{CommandLine, Error};
use crate::live::adapter::AdapterCommand;

/// The flags that select the client under test.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Client {
    /// Name of an adapter that comes with the harness [default: native, which is Redlatch]
    #[arg(long, value_name = "NAME", conflicts_with = "command")]
    adapter: Option<String>,
    #[command(flatten)]
    adapter_folder: AdapterFolder,
    /// Command that starts your own adapter, after --; see docs/adapters.md
    #[arg(last = true, value_name = "CMD")]
    command: Vec<String>,
}

impl Client {
    /// Returns the command that starts the adapter. Installs a bundled adapter if necessary.
    pub(crate) fn command(&self) -> Result<AdapterCommand, Error> {
        match self.adapter.as_deref() {
            None if !self.command.is_empty() => Ok(AdapterCommand::new(self.command.clone())),
            // The native adapter is part of this program, so it needs no folder of adapters.
            None | Some("native") => native(),
            Some(name) => {
                let adapter = adapter::find_bundled(name, &self.adapter_folder)?;
                adapter::install_if_missing(&adapter)?;
                Ok(adapter)
            }
        }
    }

    /// Adds these flags to a command line, as its last arguments.
    pub(crate) fn add_to(&self, line: &mut CommandLine) {
        if let Some(name) = &self.adapter {
            self.adapter_folder.add_to(line);
            line.option("--adapter", name);
        } else if !self.command.is_empty() {
            line.user_command(&self.command);
        }
    }
}

/// Returns the command that runs this executable as the adapter for Redlatch's Rust client.
fn native() -> Result<AdapterCommand, Error> {
    let program = std::env::current_exe()?.to_string_lossy().into_owned();
    let mut command = AdapterCommand::new(vec![program, "adapter".to_owned(), "native".to_owned()]);
    command.name = "native".to_owned();
    Ok(command)
}
