//! The flags that choose the client under test.
//!
//! The harness drives a client through an *adapter*, a small program that wraps its library. Users
//! name a bundled adapter, or give the command that starts their own.

use redlatch_harness::live::adapter::AdapterCommand;

use super::adapter::{self, AdapterFolder};
use super::{Error, quote};

/// Which client is put to the test.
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
    pub(crate) fn command(&self) -> Result<AdapterCommand, Error> {
        match (&self.adapter, self.command.as_slice()) {
            (None, []) => native(),
            // The native adapter needs no folder of adapters.
            (Some(name), _) if name == "native" => native(),
            (Some(name), _) => {
                let adapter = adapter::find_bundled(name, &self.adapter_folder)?;
                adapter::install_if_missing(&adapter)?;
                Ok(adapter)
            }
            (None, words) => Ok(AdapterCommand::new(words.to_vec())),
        }
    }

    /// Formats these flags as the last arguments of a command line.
    pub(crate) fn to_flags(&self) -> String {
        match (&self.adapter, self.command.as_slice()) {
            (Some(name), _) => format!("{} --adapter {name}", self.adapter_folder.to_flags()),
            (None, []) => String::new(),
            (None, words) => {
                let words: Vec<String> = words.iter().map(quote).collect();
                format!(" -- {}", words.join(" "))
            }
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
