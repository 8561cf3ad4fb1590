//! Determines who owned each lock key, and when, after a `live` run has ended.
//!
//! The checks of a run do not rely on the clients' own reports alone. They also use the proxies'
//! log of commands, and the *sightings*: the changes of keys that the harness saw by polling the
//! nodes. Tokens link these two sources: a sighting shows which token a key had, and the log shows
//! who sent it.
//!
//! `Traffic` holds both, and each submodule answers one question about them.

mod claims;
mod events;
mod evidence;
mod foreign;
mod gaps;
mod intervals;
mod mistakes;
mod owners;
mod scripts;
mod slow_clock;
mod token_uses;
mod tokens;
mod writes;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

pub(super) use self::owners::Keys;
use self::token_uses::TokenUse;
use self::writes::Write;
use super::observe::Sighting;
use super::plan::Plan;
use super::proxy::{Command, LoggedCommand};
use super::record::{Acquire, FaultRecord};
use crate::history::Event;
use crate::plan::FaultKind;

/// The observed keys and the logged commands of a run.
#[derive(Debug)]
pub(super) struct Traffic<'a> {
    plan: &'a Plan,
    /// The key of each lock. A *resource* is an index into this list.
    keys: &'a [String],
    sightings: &'a [Sighting],
    /// For each node, the times at which it was polled.
    poll_times: &'a [Vec<Duration>],
    log: &'a [LoggedCommand],
    /// When a replica took over the address of node 0, if there was a failover.
    failover_at: Option<Duration>,
    /// Every value that a poll has found in a lock's key.
    stored_values: HashSet<&'a [u8]>,
    /// For each token, the acquires that have used it, in order.
    token_uses: HashMap<&'a [u8], Vec<TokenUse>>,
    /// Whether keys were observed, and whether their values identify their owners.
    pub(super) key_kind: Keys,
}

impl<'a> Traffic<'a> {
    /// Links the sightings with the command log. `acquires` are the harness's requests for locks,
    /// and `faults` has a record for each fault of the plan.
    pub(super) fn new(
        plan: &'a Plan,
        keys: &'a [String],
        (sightings, poll_times): (&'a [Sighting], &'a [Vec<Duration>]),
        log: &'a [LoggedCommand],
        acquires: &[Acquire],
        faults: &[FaultRecord],
    ) -> Self {
        let values = sightings.iter().filter_map(|sighting| sighting.seen.value());

        let mut traffic = Self {
            plan,
            keys,
            sightings,
            poll_times,
            log,
            failover_at: failover_time(plan, faults),
            stored_values: values.collect(),
            token_uses: HashMap::new(),
            key_kind: Keys::default(),
        };

        // Fill in the two placeholders, `token_uses` first, because `key_kind` depends on it.
        traffic.token_uses = traffic.find_token_uses(acquires);
        traffic.key_kind = traffic.classify_keys();
        traffic
    }

    /// Returns the resource whose key a command names, if any.
    fn resource_of(&self, command: &Command) -> Option<usize> {
        let arguments = command.args().get(1..)?;
        self.keys.iter().position(|key| arguments.iter().any(|argument| argument == key.as_bytes()))
    }

    /// Returns how `command` changes a lock's key, if it does so without comparing the token.
    /// Returns `None` for any other command, including scripts.
    fn tokenless_write(&self, command: &Command) -> Option<Write> {
        self.keys.iter().find_map(|key| Write::of(command, key))
    }

    fn is_for_resource(&self, logged: &LoggedCommand, resource: usize) -> bool {
        self.resource_of(&logged.command) == Some(resource)
    }

    /// Returns how many nodes the clients used. A library for one server uses only the first.
    pub(super) fn used_nodes(&self) -> usize {
        let available = usize::from(self.plan.shape.nodes);
        let lock_commands =
            self.log.iter().filter(|logged| self.resource_of(&logged.command).is_some());
        match lock_commands.map(|logged| logged.node).max() {
            Some(highest_index) => available.min(highest_index + 1),
            None => available,
        }
    }

    /// Returns the report's events for all keys and commands of a run that lasted until `run_end`.
    pub(super) fn events(&self, acquires: &[Acquire], run_end: Duration) -> Vec<Event> {
        let mut events = self.key_events(run_end);
        events.extend(self.command_events(acquires));
        events
    }
}

/// Returns when the plan's failover was complete, if it has one.
fn failover_time(plan: &Plan, records: &[FaultRecord]) -> Option<Duration> {
    let index = plan.faults.iter().position(|fault| fault.kind == FaultKind::Failover)?;
    records.get(index)?.ended
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::observe::Seen;
    use crate::live::record::{Content, End, KeyState};
    use crate::live::scenario::{Pace, Scenario, Sizes};

    #[test]
    fn a_key_belongs_to_the_acquire_that_was_using_its_token() {
        let ms = Duration::from_millis;
        let keys = ["k".to_owned()];
        let sizes = Sizes { nodes: 1, clients: 2, pace: Pace::Quick };
        let plan = Scenario::named("calm").expect("it is in the table").plan(1, sizes);
        let acquires = [(1, ms(10)), (2, ms(50))].map(|(number, requested_at)| Acquire {
            client: 0,
            number,
            resource: 0,
            requested_at,
            end: End::Hung(requested_at),
        });
        let owners = |second: &str| {
            let commands = [(11, "SET k the-first"), (51, second), (52, "SET k the-first")];
            let log = commands.map(|(at, command)| LoggedCommand::passed(ms(at), command));
            let traffic = Traffic::new(&plan, &keys, (&[], &[]), &log, &acquires, &[]);
            [20, 60].map(|at| traffic.token_use_at(b"the-first", 0, ms(at)).map(|it| it.acquire))
        };

        assert_eq!(owners("SET k the-first"), [Some(1), Some(2)]);
        assert_eq!(owners("SET k the-second"), [Some(1), Some(1)], "the last command is late");
    }

    #[test]
    fn a_replica_is_seen_although_its_primary_died_right_after_a_command() {
        let ms = Duration::from_millis;
        let keys = ["k".to_owned()];
        let sizes = Sizes { nodes: 1, clients: 2, pace: Pace::Quick };
        let plan = Scenario::named("failover").expect("it is in the table").plan(1, sizes);

        let at = ms(9);
        let log = [LoggedCommand::passed(ms(10), "SET k token")];
        let faults = [FaultRecord { ended: Some(ms(12)), ..FaultRecord::default() }];
        let seen = [Sighting { node: 1, key: 0, at, until: at, since: at, seen: Seen::Nobody }];
        let poll_times = [vec![at], vec![at, ms(13), ms(99)]];

        let kept = Traffic::new(&plan, &keys, (&seen, &poll_times), &log, &[], &faults)
            .certain_intervals();
        let during = ms(13)..ms(99);
        assert_eq!(kept, [KeyState { node: 0, resource: 0, during, content: Content::Free }]);
    }
}
