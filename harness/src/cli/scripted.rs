//! The `scripted` command, which has a subcommand for each of its rules.

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, Subcommand};

use super::adapter::runtime;
use super::client::Client;
use super::{Error, Verdict};
use crate::live::adapter::AdapterCommand;
use crate::live::scripted;

/// The id of the argument that names a *wrapper*: a program that runs a command under a lock, such
/// as `redlatch run`.
const WRAPPER: &str = "WRAPPER";

#[derive(Debug)]
pub(crate) struct Scenario {
    name: String,
    args: ArgMatches,
}

pub(crate) fn run(Scenario { name, args }: &Scenario) -> Result<Verdict, Error> {
    let command = match args.try_get_many::<String>(WRAPPER) {
        Ok(Some(words)) => AdapterCommand::new(words.cloned().collect()),
        Ok(None) | Err(_) => Client::from_arg_matches(args)?.command()?,
    };

    let Some(violation) = runtime()?.block_on(scripted::run(name, &command))? else {
        say!("passed  {name}");
        return Ok(Verdict::Valid);
    };
    say!("FAILED  {name}: {violation}");
    Ok(Verdict::Violation)
}

impl Subcommand for Scenario {
    fn augment_subcommands(parent: Command) -> Command {
        let wrapper =
            Arg::new(WRAPPER).last(true).required(true).num_args(1..).action(ArgAction::Append);
        parent.subcommands(scripted::rules().map(|(name, text, wrapper_help)| match wrapper_help {
            Some(help) => Command::new(name).arg(wrapper.clone().help(help)).about(text),
            None => Client::augment_args(Command::new(name)).about(text),
        }))
    }

    fn augment_subcommands_for_update(parent: Command) -> Command {
        Self::augment_subcommands(parent)
    }

    fn has_subcommand(name: &str) -> bool {
        scripted::rules().any(|(known, ..)| known == name)
    }
}

impl FromArgMatches for Scenario {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let missing = || clap::Error::new(ErrorKind::MissingSubcommand);
        let (name, args) = matches.subcommand().ok_or_else(missing)?;
        Ok(Self { name: name.to_owned(), args: args.clone() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
