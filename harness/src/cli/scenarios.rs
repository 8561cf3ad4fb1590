//! The flags that choose scenarios.

use redlatch_harness::live::node::Ability;
use redlatch_harness::live::scenario::{Group, SCENARIOS, Scenario};

use super::nodes::Nodes;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Scenarios {
    /// Runs only these scenarios; `live --list` shows them
    #[arg(long, value_name = "NAME", num_args = 1.., value_delimiter = ',', value_parser = scenario)]
    pub(crate) scenario: Vec<&'static Scenario>,
    /// Runs only scenarios with these kinds of fault: none, node, network, data, clock, client
    #[arg(long, value_name = "KIND", num_args = 1.., value_delimiter = ',', value_parser = group)]
    pub(crate) faults: Vec<Group>,
}

impl Scenarios {
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &'static Scenario> {
        SCENARIOS.iter().filter(|scenario| {
            let by_name = self.scenario.iter().any(|wanted| wanted.name == scenario.name);
            let by_kind = self.faults.contains(&scenario.group);
            (self.scenario.is_empty() || by_name) && (self.faults.is_empty() || by_kind)
        })
    }
}

/// Says why the scenario is not possible on these nodes, if it is not.
pub(crate) fn obstacle(
    scenario: &Scenario,
    nodes: &Nodes,
    abilities: &[Ability],
) -> Option<String> {
    match scenario.needs.iter().find(|ability| !abilities.contains(ability)) {
        Some(ability) => Some(nodes.lack(*ability)),
        None => (!scenario.fits(nodes.count())).then(|| "needs more nodes".to_owned()),
    }
}

fn group(name: &str) -> Result<Group, String> {
    let group = Group::ALL.into_iter().find(|group| group.name() == name);
    group.ok_or_else(|| {
        format!("unknown kind; choose from {}", Group::ALL.map(Group::name).join(", "))
    })
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    let names: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
    Scenario::named(name)
        .ok_or_else(|| format!("unknown scenario; choose from {}", names.join(", ")))
}
