//! The methods that concern a client's nodes: their list, their errors and their scripts.

use core::time::Duration;

use redlatch_core::internal::Agreement;
use redlatch_core::internal::lists::{self, Comparison, Registration};
use redlatch_core::internal::load::Scope;
use redlatch_core::internal::recipes::Failure;
use redlatch_core::internal::wire::{Diagnosis, KeyState, LISTS};
use redlatch_core::wire::{Dialect, ScriptCall, ScriptFailure};
use redlatch_core::{MAX_NODES, NodeId, NodeList};
use wasm_bindgen::prelude::*;

use super::constants::{FREE, SCRIPT_FAILED, SCRIPT_MISSING, UNDECIDED};
use super::host::Core;
use super::imports::Output;
use super::problem::Invalid;
use super::values::{bit, duration, or_negative, texts, write};
use crate::driver::{Query, Target};

#[wasm_bindgen]
impl Core {
    /// Stores the node list. The client's first acquire waits briefly for all nodes, instead of
    /// just a majority, unless `is_in_a_hurry` is set.
    ///
    /// `id` is the first four bytes of the client's random id. Returns the bytes to use instead:
    /// [`NodeList::mark`] overwrites them with the list's digest, if it has one.
    pub fn set_node_list(
        &self,
        addresses: &[u8],
        is_checked: bool,
        is_in_a_hurry: bool,
        id: u32,
    ) -> u32 {
        let mut list = NodeList::new(self.0.quorum, texts(addresses).iter().map(|it| &**it));
        if !is_checked {
            list = list.without_checks();
        }
        if is_in_a_hurry {
            list = list.with_first_wait(Duration::ZERO);
        }
        let mut id = id.to_be_bytes();
        list.mark(&mut id);
        self.0.list.replace(list);
        u32::from_be_bytes(id)
    }

    /// As [`NodeList::needs_server_check`].
    pub fn needs_server_check(&self) -> bool {
        self.0.list.borrow().needs_server_check()
    }

    /// Checks whether two nodes are the same server, and stores the result in the node list.
    /// Returns a bit mask of those two nodes, or 0 if no duplicate was found.
    ///
    /// `answers` has each node's reply to a [`Comparison`] or to `INFO server`. A duplicate is
    /// always stored, but "no duplicate" is stored only if `are_conclusive` is set.
    pub fn same_server(&self, answers: &[u8], are_conclusive: bool) -> u32 {
        let same = lists::same_server(&texts(answers));
        if are_conclusive || same.is_some() {
            self.0.list.borrow_mut().set_same_server(same.is_some());
        }
        same.map_or(0, |(one, other)| bit(one) | bit(other))
    }

    /// Returns the [`Failure`] that a node's error stands for. For a known error, also outputs two
    /// texts of advice: one for our own API, and one for the drop-in replacement of node-redlock.
    pub fn diagnose(&self, output: &Output, error: &[u8]) -> u32 {
        if let Some(advice) = Diagnosis::advice_on(error) {
            let for_drop_in = Diagnosis::of(error).and_then(advice_without_options);
            write(output, &[advice.as_bytes(), for_drop_in.unwrap_or(advice).as_bytes()]);
        }

        (match Diagnosis::of(error) {
            Some(it) if it.is_suspension() => Failure::Suspended,
            Some(it) if it.is_lasting() => Failure::Denied,
            Some(_) | None => Failure::Outage,
        }) as u32
    }

    /// Returns `true` if a node's error has [`Scope::AllLocks`].
    pub fn affects_all_locks(&self, error: &[u8]) -> bool {
        Scope::of(Diagnosis::of(error)) == Scope::AllLocks
    }

    /// Passes JavaScript the command that asks a node who holds a lock. Returns a `Problem`.
    pub fn inspect_command(&self, output: &Output, names: &[u8], wants_fence: bool) -> u32 {
        let target = Target { names: texts(names), key_prefix: 0, dialect: Dialect::SCRIPTS };
        target.encode(Query::Inspect { wants_fence }, |args| write(output, args));
        Invalid::number(target.wire().map_err(Into::into))
    }

    /// Outputs [`ScriptCall::head`]. JavaScript holds a `ScriptCall` as an opaque number, which it
    /// only compares and passes back.
    pub fn script_head(&self, output: &Output, call: u16, sha1: &[u8]) {
        if let Some([command, script]) = ScriptCall::from_bits(call).head(sha1) {
            write(output, &[command.as_bytes(), script.as_bytes()]);
        }
    }

    /// Returns the next way to call a script after `error`: see [`ScriptCall::after`]. If no way is
    /// left, returns [`SCRIPT_FAILED`] or [`SCRIPT_MISSING`].
    pub fn script_after(&self, call: u16, sha1: &[u8], error: &[u8]) -> i32 {
        match ScriptCall::from_bits(call).after(sha1, error) {
            Ok(call) => call.to_bits().into(),
            Err(ScriptFailure::Forbidden | ScriptFailure::Other) => SCRIPT_FAILED,
            Err(ScriptFailure::Missing) => SCRIPT_MISSING,
        }
    }

    /// As [`ScriptCall::remembered`].
    pub fn script_remembered(&self, call: u16) -> u16 {
        ScriptCall::from_bits(call).remembered().to_bits()
    }

    /// If the node list is due to be registered, returns how long it should stay registered, and
    /// otherwise -1: see [`Schedule::poll`].
    ///
    /// Uses the cached clock reading, which the preceding lock event has just updated.
    pub fn poll_lists(&self, ttl: f64) -> f64 {
        or_negative(self.0.schedule.borrow_mut().poll(self.0.clock.latest(), duration(ttl)))
    }

    /// Records that the node list was not registered, so that the next lock tries again.
    pub fn postpone_lists(&self) {
        self.0.schedule.borrow_mut().finish(false);
    }

    /// Passes JavaScript the arguments of a [`Comparison`]'s command for one node.
    ///
    /// A comparison has two rounds. In the first, `answers` is empty. In the second, it holds the
    /// replies from the first round.
    #[expect(clippy::too_many_arguments, reason = "a struct would be a class in every bundle")]
    pub fn compare(
        &self,
        output: &Output,
        node: usize,
        key: &[u8],
        client: &[u8],
        addresses: &[u8],
        answers: &[u8],
        random: f64,
        restart_guard: f64,
        keep: f64,
    ) {
        let (addresses, answers) = (texts(addresses), texts(answers));
        let mut comparison =
            Comparison::new(self.0.quorum, addresses.iter().map(|it| &**it), random.to_bits());
        let own =
            Registration { restart_guard_ms: restart_guard as u64, client, keep: duration(keep) };
        comparison.note_ids(&answers);
        let Some(node) = NodeId::new(node) else { return };
        // Output `EVALSHA` and the SHA in place of the first two arguments from `encode`, which are
        // `EVAL` and the script's source.
        write(output, &[b"EVALSHA", LISTS.sha1.as_bytes()]);
        let mut count = 0;
        comparison.encode(key, node, (!answers.is_empty()).then_some(&own), &mut |arg| {
            count += 1;
            if count > 2 {
                write(output, &[arg]);
            }
        });
    }

    /// Decides who holds a lock. If a majority agrees on a token, returns the index of one node of
    /// that majority: the node whose key's expiry will end the majority. If no token has a
    /// majority, returns [`FREE`] or [`UNDECIDED`].
    ///
    /// `sightings` has two numbers per node. The first identifies the token in the node's key: it
    /// is 0 if there is no key, and negative if the node did not reply. The second is the key's
    /// remaining time.
    pub fn agree(&self, sightings: &[f64]) -> i32 {
        let mut keys = [None; MAX_NODES];
        for (key, [holder, left]) in keys.iter_mut().zip(sightings.as_chunks().0) {
            *key = (*holder >= 0.0).then(|| KeyState {
                holder: (*holder > 0.0).then_some(*holder as u64),
                remaining: left.is_finite().then(|| duration(*left)),
                fence: None,
            });
        }
        let nodes = self.0.quorum.nodes().len();
        match Agreement::of(self.0.quorum, &keys[..nodes]) {
            Agreement::Held { node, .. } => node.index() as i32,
            Agreement::Free => FREE,
            Agreement::Undecided => UNDECIDED,
        }
    }
}

/// Returns alternative advice for users of the drop-in replacement of node-redlock, or `None` if
/// the usual advice fits. Some of the usual advice names Redlatch options, which the drop-in lacks.
#[expect(clippy::wildcard_enum_match_arm, reason = "most advice concerns only the server")]
const fn advice_without_options(diagnosis: Diagnosis) -> Option<&'static str> {
    match diagnosis {
        Diagnosis::NoTime => Some("allow TIME (+time)"),
        Diagnosis::CrossSlot => Some("resources of one lock need the same {hash tag}"),
        Diagnosis::Full => Some("free memory, or raise `maxmemory`"),
        Diagnosis::OldServer => Some("upgrade the server to Redis 6.2 or later"),
        _ => None,
    }
}
