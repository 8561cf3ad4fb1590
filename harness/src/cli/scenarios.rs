//! The flags with which `live` and `rehearse` choose scenarios, and scale their times.

use std::time::Duration;

use super::nodes::Nodes;
use crate::live::node::Ability;
use crate::live::scale::Scale;
use crate::live::scenario::{Group, SCENARIOS, Scenario};

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Scenarios {
    /// Runs only these scenarios; `live --list` shows them
    #[arg(long, value_name = "NAME", num_args = 1.., value_delimiter = ',', value_parser = parse_scenario)]
    scenario: Vec<&'static Scenario>,
    /// Runs only scenarios with these kinds of fault: none, node, network, data, clock, client
    #[arg(long, value_name = "KIND", num_args = 1.., value_delimiter = ',', value_parser = parse_group)]
    pub(crate) faults: Vec<Group>,
}

impl Scenarios {
    /// Returns whether the user has selected scenarios by name.
    pub(crate) const fn has_names(&self) -> bool {
        !self.scenario.is_empty()
    }

    /// Returns the scenarios that match both flags. Without flags, that is all of them.
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &'static Scenario> {
        SCENARIOS.iter().filter(|scenario| {
            let is_named = self.scenario.iter().any(|wanted| wanted.name == scenario.name);
            let name_fits = self.scenario.is_empty() || is_named;
            let kind_fits = self.faults.is_empty() || self.faults.contains(&scenario.group);
            name_fits && kind_fits
        })
    }
}

/// Returns why the scenario cannot run on these nodes, or `None` if it can.
pub(crate) fn why_unsupported(
    scenario: &Scenario,
    nodes: &Nodes,
    abilities: &[Ability],
) -> Option<String> {
    if let Some(missing) = scenario.needs.iter().find(|ability| !abilities.contains(ability)) {
        return Some(nodes.explain_missing(*missing));
    }
    if !scenario.fits(nodes.count()) {
        return Some("needs more nodes".to_owned());
    }
    None
}

fn parse_group(name: &str) -> Result<Group, String> {
    let group = Group::ALL.into_iter().find(|group| group.name() == name);
    group.ok_or_else(|| {
        format!("unknown kind; choose from {}", Group::ALL.map(Group::name).join(", "))
    })
}

fn parse_scenario(name: &str) -> Result<&'static Scenario, String> {
    let names: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
    Scenario::named(name)
        .ok_or_else(|| format!("unknown scenario; choose from {}", names.join(", ")))
}

/// The `--ttl` flag, which scales all times of the scenarios.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Times {
    /// The ttl of locks in most scenarios; all other times are scaled with it [default: 500ms, in
    /// containers 1600ms]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
}

impl Times {
    pub(crate) fn scale(self, nodes: &Nodes) -> Scale {
        Scale::new(nodes.pace(), self.ttl)
    }
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = super::parse_duration(text)?;
    let range = Duration::from_millis(500)..=Duration::from_mins(10);
    if !range.contains(&ttl) {
        return Err("it must be 500ms to 10m".to_owned());
    }
    Ok(ttl)
}
