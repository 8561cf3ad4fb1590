//! Makes the first faults of `redlatch-harness rehearse` coincide with the program's first command.
//!
//! The faults begin when the user's program sends a certain command, the *trigger*. They take a
//! moment to come into effect, in which a short program could finish. So the proxies intercept that
//! command. A *link* is the proxy in front of one node, and a *rule* tells it what to intercept.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::live::plan::Fault;
use crate::live::proxy::{self, Match, Rule, Then};
use crate::live::rehearsal::activity::Activity;
use crate::live::rehearsal::{ONLY_CLIENT, Rehearsal};
use crate::plan::FaultKind;

/// How long the first command is held back, so that the faults affect even a program that takes a
/// single lock. It is far below the timeouts of clients.
const HEAD_START: Duration = Duration::from_millis(10);

/// The Redis command of the program that starts the faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The first command of any kind, which is usually part of the handshake.
    AnyCommand,
    /// The first command that uses a lock.
    LockCommand,
}

impl Trigger {
    /// Waits until the program has sent such a command. Returns at once if it already has.
    pub(super) async fn wait(self, activity: &watch::Sender<Activity>) {
        let is_triggered = match self {
            Self::AnyCommand => Activity::has_any_command,
            Self::LockCommand => Activity::has_lock_command,
        };
        // The wait cannot fail, because `activity` keeps the channel open.
        drop(activity.subscribe().wait_for(is_triggered).await);
    }

    /// Selects such commands for a rule. Even a clone of `Activity` knows the locks found later.
    fn matching_commands(self, activity: Activity) -> Match {
        match self {
            Self::AnyCommand => Match::any(),
            Self::LockCommand => {
                Match::any().when(move |command| activity.roles().is_lock_command(command))
            }
        }
    }
}

/// The rules that keep the trigger from reaching the nodes before the faults do.
#[derive(Default)]
pub(super) struct Interception {
    /// The rules that hold back the first command on a link.
    holding_rules: Vec<Rule>,
    /// The rules that drop lock commands on the links that are about to refuse connections.
    dropping_rules: Vec<Rule>,
}

impl Interception {
    /// Adds a rule to each link.
    pub(super) fn start(
        cluster: &Rehearsal,
        activity: &watch::Sender<Activity>,
        trigger: Trigger,
        faults: &[Fault],
    ) -> Self {
        let mut holding_rules = Vec::new();
        let mut dropping_rules = Vec::new();

        for (node, link) in cluster.network.links().enumerate() {
            let commands = trigger.matching_commands(activity.borrow().clone());
            if trigger == Trigger::LockCommand && will_refuse_connections(node, faults) {
                // A held acquire would still arrive, and its key would outlast the outage.
                let drop_and_reset = proxy::Fault::DropRequest(Then::Reset);
                dropping_rules.push(link.inject(commands, drop_and_reset));
            } else {
                let first_command = commands.nth(1);
                holding_rules.push(link.inject(first_command, proxy::Fault::HoldRequest));
            }
        }
        Self { holding_rules, dropping_rules }
    }

    /// Gives the faults time to begin, and then forwards the commands that were held back.
    pub(super) async fn release_after_head_start(&mut self) {
        sleep(HEAD_START).await;
        for rule in self.holding_rules.drain(..) {
            rule.release();
        }
    }

    /// Lets lock commands pass again. Call this when the faults have ended.
    pub(super) fn stop_dropping(&mut self) {
        for rule in self.dropping_rules.drain(..) {
            rule.release();
        }
    }
}

fn will_refuse_connections(node: usize, faults: &[Fault]) -> bool {
    let mut refusals = faults.iter().filter(|fault| fault.kind == FaultKind::Refuse);
    refusals.any(|fault| fault.target.is_link(ONLY_CLIENT, node))
}
