//! Network faults. They act on *links*, the proxies between one client and one node.
//!
//! Some affect a whole link. The others add a *rule* to it, which *fires* on single commands. Each
//! fault returns *evidence*: phrases for the report, which show that it had an effect. Cuts and
//! delays return none, because only the command log shows whether they affected a command.
//!
//! A *lock command* is one that may write a lock's key. `sustain` waits for the fault's duration.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{Evidence, Injection, RETRY_PAUSE, TARGET_TIMEOUT, injection_error};
use crate::live::count;
use crate::live::node::NodeError;
use crate::live::proxy::{Connections, Fault, Link, LinkId, Match, Rule, Then};
use crate::plan::Direction;

impl Injection<'_> {
    /// Holds back all traffic in `direction`, and delivers it when the fault ends.
    pub(super) async fn cut_links(&self, direction: Direction) -> Evidence {
        self.links().for_each(|link| link.cut(Some(direction)));
        self.sustain().await;
        self.links().for_each(|link| link.cut(None));
        Evidence::new()
    }

    /// Delays each request and each reply by `delay_us`.
    pub(super) async fn delay_links(&self, delay_us: u32) -> Evidence {
        let delay = Duration::from_micros(delay_us.into());

        self.links().for_each(|link| link.set_delay(delay, delay));
        self.sustain().await;
        self.links().for_each(|link| link.set_delay(Duration::ZERO, Duration::ZERO));
        Evidence::new()
    }

    /// Refuses new connections, and resets the existing ones.
    pub(super) async fn refuse_connections(&self) -> Result<Evidence, NodeError> {
        for &id in &self.link_ids {
            self.on_link(id, |link| {
                link.connections(Connections::Refuse)?;
                link.reset_all()
            })
            .await?;
        }

        self.sustain().await;

        let mut evidence = Evidence::new();
        for &id in &self.link_ids {
            self.on_link(id, |link| link.connections(Connections::Pass)).await?;
            evidence.push(format!("c{}–n{} refused", id.client, id.node));
        }
        Ok(evidence)
    }

    /// Delivers a random share of the lock commands twice.
    pub(super) async fn duplicate_commands(&self, permille: u16) -> Evidence {
        let mut rules = Vec::new();
        for link in self.links() {
            let is_lock_command = self.context.lock_command_predicate();
            let chosen = Match::any()
                .when(move |command| is_lock_command(command) && fastrand::u16(..1_000) < permille);
            rules.push(link.inject(chosen, Fault::Duplicate));
        }

        self.sustain().await;
        release_rules(&rules)
    }

    /// Holds back the next lock command on each link, and delivers it when the fault ends.
    ///
    /// With `reset`, the client loses its connection meanwhile, so its later commands overtake the
    /// held one on a new connection.
    pub(super) async fn hold_request(&self, reset: bool) -> Result<Evidence, NodeError> {
        let rules = self.inject_into_next_command(Fault::HoldRequest);
        for (&id, rule) in self.link_ids.iter().zip(&rules) {
            let has_fired = self.wait_until_fired(rule).await;
            if has_fired && reset {
                self.on_link(id, Link::reset_all).await?;
            }
        }

        self.sustain().await;
        Ok(release_rules(&rules))
    }

    /// Drops the reply to the next lock command on each link. The connection then hangs or resets.
    pub(super) async fn drop_reply(&self, then: Then) -> Result<Evidence, NodeError> {
        let rules = self.inject_into_next_command(Fault::DropReply(then));
        for rule in &rules {
            self.wait_until_fired(rule).await;
        }

        self.sustain().await;

        let evidence = release_rules(&rules);
        let has_dropped_reply = !evidence.is_empty();
        if then == Then::Hang && has_dropped_reply {
            // A connection that has lost data stays silent even without its rule. Reset it, as TCP
            // eventually would.
            for &id in &self.link_ids {
                self.on_link(id, Link::reset_all).await?;
            }
        }
        Ok(evidence)
    }

    /// Injects `fault` into the next lock command on each link. Returns one rule for each link.
    fn inject_into_next_command(&self, fault: Fault) -> Vec<Rule> {
        let mut rules = Vec::new();
        for link in self.links() {
            let next_lock_command = Match::any().when(self.context.lock_command_predicate()).nth(1);
            rules.push(link.inject(next_lock_command, fault));
        }

        // The command cannot come while its sender waits for these rules. So wake both that may be
        // waiting: a rehearsal of a user's application, and client 0 of a scenario.
        self.announce_in_effect();
        self.context.cues.announce_fault_begun();
        rules
    }

    /// Waits until the rule fires. Returns whether it did in time.
    async fn wait_until_fired(&self, rule: &Rule) -> bool {
        let has_fired = || rule.struck() > 0;
        // On a slow machine, the run stretches all its times by this scale.
        let deadline = Instant::now() + self.context.cues.scale.of(TARGET_TIMEOUT);
        while !has_fired() && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        }
        has_fired()
    }

    /// Returns the targeted links, in the order of `link_ids`.
    fn links(&self) -> impl Iterator<Item = &Link> {
        self.link_ids.iter().map(|id| self.context.network.link(id.client, id.node))
    }

    /// Runs a blocking operation on a link, on another thread.
    async fn on_link(
        &self,
        id: LinkId,
        operation: impl FnOnce(&Link) -> io::Result<()> + Send + 'static,
    ) -> Result<(), NodeError> {
        let network = Arc::clone(&self.context.network);
        let name = self.context.nodes[id.node].name();

        let joined = spawn_blocking(move || operation(network.link(id.client, id.node))).await;
        let result = joined.map_err(|error| injection_error(name, &error))?;
        result.map_err(|error| injection_error(name, &error))
    }
}

/// Ends the rules, and reports on how many commands they fired. Empty if none has fired.
fn release_rules(rules: &[Rule]) -> Evidence {
    rules.iter().for_each(Rule::release);

    let affected_commands: usize = rules.iter().map(Rule::struck).sum();
    if affected_commands == 0 {
        return Evidence::new();
    }
    vec![format!("it struck {}", count(affected_commands, "command"))]
}
