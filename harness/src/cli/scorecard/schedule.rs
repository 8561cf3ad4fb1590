//! Decides which runs a scorecard needs, and on which server.
//!
//! A *cell* is one client in one scenario, and a *job* is one run of a cell. Each *round* runs all
//! cells once, with a new seed and on the next server program, such as Redis or Valkey.

use std::sync::Arc;

use redlatch_harness::live::campaign::Job;
use redlatch_harness::live::node::Ability;
use redlatch_harness::live::run::Setup;
use redlatch_harness::live::scenario::{SCENARIOS, Scenario, Sizes};
use redlatch_harness::live::scorecard::Scorecard;
use redlatch_harness::plan::FaultKind;

use super::{Args, Client};
use crate::cli::Error;
use crate::cli::nodes::Nodes;

/// How many more runs a cell gets in which something was seen only once.
const EXTRA_RUNS: u64 = 2;

pub(super) struct ScheduledJob {
    pub(super) job: Job,
    /// The flags of its server.
    pub(super) nodes: Nodes,
}

pub(super) struct Schedule<'a> {
    args: &'a Args,
    /// The clients under test, in the order of the scorecard's columns.
    clients: &'a [Client],
    /// The main server (`--server`), followed by those of `--more-servers`. Never empty.
    servers: Vec<Server>,
    sizes: Sizes,
}

/// A server program or image. Successive runs of a cell rotate through these.
struct Server {
    nodes: Nodes,
    /// The faults that the harness can inject into this server.
    abilities: Vec<Ability>,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(args: &'a Args, clients: &'a [Client]) -> Result<Self, Error> {
        let mut servers = Vec::new();
        for nodes in args.servers() {
            servers.push(Server { abilities: nodes.abilities()?, nodes });
        }

        Ok(Self { args, clients, servers, sizes: args.sizes() })
    }

    /// Returns the runs that every cell gets.
    pub(super) fn regular_jobs(&self) -> Result<Vec<ScheduledJob>, Error> {
        let mut jobs = Vec::new();
        for (round, preferred) in (0..self.args.runs).zip(self.servers.iter().cycle()) {
            for client in self.clients {
                for scenario in SCENARIOS {
                    let Some(server) = self.choose_server(preferred, scenario) else { continue };
                    jobs.push(self.job(server, client, scenario, round)?);
                }
            }
        }
        Ok(jobs)
    }

    /// Returns further runs for the cells in which a finding occurred only once.
    ///
    /// They run on every server, because the finding may be specific to one of them.
    pub(super) fn extra_jobs(&self, card: &Scorecard) -> Result<Vec<ScheduledJob>, Error> {
        let cells = self.unconfirmed_cells(card);
        let extra_rounds = self.args.runs..self.args.runs + EXTRA_RUNS;

        let mut jobs = Vec::new();
        for server in &self.servers {
            for &(client, scenario) in &cells {
                if !self.can_run(server, scenario) {
                    continue;
                }
                for round in extra_rounds.clone() {
                    jobs.push(self.job(server, client, scenario, round)?);
                }
            }
        }
        Ok(jobs)
    }

    /// Returns the client and the scenario of each cell in which a finding occurred only once.
    fn unconfirmed_cells(&self, card: &Scorecard) -> Vec<(&Client, &Scenario)> {
        let mut cells = Vec::new();
        for (client, column) in self.clients.iter().zip(&card.clients) {
            for (cell, scenario) in column.cells.iter().zip(SCENARIOS) {
                if cell.is_in_doubt() {
                    cells.push((client, scenario));
                }
            }
        }
        cells
    }

    /// Returns `preferred` if it supports the scenario, or else the main server if that does.
    fn choose_server<'s>(
        &'s self,
        preferred: &'s Server,
        scenario: &Scenario,
    ) -> Option<&'s Server> {
        let main_server = &self.servers[0];
        [preferred, main_server].into_iter().find(|server| self.can_run(server, scenario))
    }

    fn can_run(&self, server: &Server, scenario: &Scenario) -> bool {
        // A finding needs two runs, so a cell must not mix real jumps with imitated ones.
        let plan = || scenario.plan(self.args.seed, self.sizes);
        let has_jump = || plan().faults.iter().any(|it| matches!(it.kind, FaultKind::Jump { .. }));
        let has_clock = |server: &Server| server.abilities.contains(&Ability::ClockShift);
        let lacks_clock = has_clock(&self.servers[0]) && !has_clock(server);

        scenario.is_possible(&server.abilities, self.sizes.nodes) && !(lacks_clock && has_jump())
    }

    /// Creates one run of a cell. It gets its own `Setup`, by which `table` recognises it later.
    fn job(
        &self,
        server: &Server,
        client: &Client,
        scenario: &Scenario,
        round: u64,
    ) -> Result<ScheduledJob, Error> {
        let plan = scenario.plan(self.args.seed.wrapping_add(round), self.sizes);
        let setup = Setup {
            backend: server.nodes.backend()?,
            adapter: client.adapter.clone(),
            prefix: format!("card-{:x}-{}", plan.seed, client.adapter.name),
        };

        Ok(ScheduledJob { job: Job { setup: Arc::new(setup), plan }, nodes: server.nodes.clone() })
    }
}
