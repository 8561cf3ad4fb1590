//! The decisions of the recipes, for TypeScript.
//!
//! A key is passed as two arguments: its `value`, and its remaining ttl, `left`. `left` is negative
//! if there is no key, and infinite if the key never expires.

use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use redlatch_core::internal::inspection::{self, Content};
use redlatch_core::internal::recipes::Failure;
use redlatch_core::internal::recipes::lead::Candidacy;
use redlatch_core::internal::recipes::revoke::{RevocationEnd, Survey};
use redlatch_core::internal::recipes::semaphore::{self, Search};
use redlatch_core::{NodeId, Token};
use wasm_bindgen::prelude::*;

use super::host::Core;
use super::imports::{Output, Steps};
use super::names::StepKind;
use super::values::{bits, duration, link_of, millis, or_negative, sighting, texts, write_op};
use crate::requests;

#[wasm_bindgen]
impl Core {
    /// As [`Sighting::content`].
    pub fn content(&self, value: &[u8], left: f64) -> u32 {
        sighting(value, left).content() as u32
    }

    /// Returns [`inspection::is_held`] as 1 or 0, or -1 if more nodes have to reply.
    pub fn is_held(&self, with_token: u32, without_token: u32, on_probation: u32) -> i32 {
        let [with, without, on_probation] =
            [with_token, without_token, on_probation].map(|it| self.0.nodes(it));
        inspection::is_held(self.0.quorum, with, without, on_probation).map_or(-1, i32::from)
    }

    /// Starts a [`Revocation`](redlatch_core::internal::recipes::revoke::Revocation), replacing any
    /// earlier one of this `Core`. Returns the `Content` that may not be revoked, or -1.
    ///
    /// `values` and `left` have each key on all nodes, one key after the other. `left` is `NaN` if
    /// the node has failed.
    pub fn revocation(&self, token: &[u8], is_foreign: bool, values: &[u8], left: &[f64]) -> i32 {
        let Ok(token) = Token::from_hex(token) else { return Content::Record as i32 };
        let mut reads = Vec::new();
        let nodes = iter::repeat(self.0.quorum.nodes()).flatten();
        for (node, (value, left)) in nodes.zip(texts(values).iter().zip(left)) {
            reads.push((node, (!left.is_nan()).then(|| sighting(value, *left))));
        }

        let survey = Survey { token, is_foreign, reads };
        match survey.begin(self.0.quorum) {
            Ok(revocation) => drop(self.0.revocation.replace(Some((survey, revocation)))),
            Err(content) => return content as i32,
        }
        -1
    }

    /// Begins the revocation's next pass, and outputs its command for each of the keys `names`.
    /// Returns the pass's nodes as a bit mask, or the bitwise complement of a `RevocationEnd`.
    pub fn revocation_pass(&self, output: &Output, names: &[u8]) -> i32 {
        let Some((survey, revocation)) = &mut *self.0.revocation.borrow_mut() else {
            return !(RevocationEnd::NoQuorum as i32);
        };
        match revocation.next_pass() {
            Ok(pass) => {
                texts(names).into_iter().for_each(|name| write_op(output, name, survey.op(pass)));
                bits(pass.nodes) as i32
            }
            Err(end) => !(end as i32),
        }
    }

    /// Records whether a node has replaced a key in this pass, unless it `has_failed`.
    pub fn revocation_reply(&self, node: usize, is_replaced: bool, has_failed: bool) {
        if let (Some((_, revocation)), Some(node)) =
            (&mut *self.0.revocation.borrow_mut(), NodeId::new(node))
        {
            revocation.handle_reply(node, (!has_failed).then_some(is_replaced));
        }
    }

    /// Returns how long a candidate pauses after `failure`, or -1 if `lead` must fail. `denials` is
    /// how often the candidate was denied access since it last found the lock held: see
    /// [`Candidacy::handle_failure`].
    pub fn lead_pause(&self, denials: u32, failure: u32) -> f64 {
        or_negative(Candidacy { denials }.handle_failure(failure_of(failure)))
    }

    /// Returns how many requests a recipe may make in addition to the default budget, or -1 if it
    /// is limited to that default. `delay` is negative if the application has set no retry delay.
    pub fn extra_requests(&self, wait: f64, delay: f64, is_metered: bool) -> i32 {
        let nodes = self.0.quorum.nodes().len() as u32;
        let delay = (delay >= 0.0).then(|| duration(delay));
        requests::extra(duration(wait), nodes, delay, is_metered).map_or(-1, |it| it as i32)
    }

    /// Starts a [`Search`] for a permit, replacing any earlier search of this `Core`. `extra` is
    /// from [`Self::extra_requests`].
    pub fn search(
        &self,
        link: u32,
        permits: usize,
        wait: f64,
        seed: u32,
        extra: i32,
        is_metered: bool,
    ) {
        let search = Search::new(self.0.quorum, link_of(link), permits, duration(wait), seed);
        self.0.search.replace(Some(search.with_budget(extra.try_into().ok(), is_metered)));
    }

    /// As [`Search::has_spent_budget`].
    pub fn search_has_spent_budget(&self) -> bool {
        self.0.search.borrow().as_ref().is_some_and(Search::has_spent_budget)
    }

    /// As [`Search::max_requests`].
    pub fn search_requests(&self, is_granted: bool) -> u32 {
        self.0.search.borrow().as_ref().map_or(0, |search| search.max_requests(is_granted))
    }

    /// As [`Search::read_timeout`].
    pub fn search_read_timeout(&self) -> f64 {
        self.0.search.borrow().as_ref().map_or(0.0, |search| millis(search.read_timeout()))
    }

    /// As [`Search::handle_failure`].
    pub fn search_failure(&self, failure: u32, voters: u32) {
        if let Some(search) = &mut *self.0.search.borrow_mut() {
            search.handle_failure(failure_of(failure), self.0.nodes(voters));
        }
    }

    /// As [`Search::handle_keys`].
    pub fn search_keys(&self, node: usize, values: &[u8]) -> bool {
        let mut search = self.0.search.borrow_mut();
        let (Some(search), Some(node)) = (&mut *search, NodeId::new(node)) else { return true };
        search.handle_keys(node, &texts(values))
    }

    /// Outputs [`Search::next`]: a [`StepKind`], a delay, the step's target, and the two entries of
    /// [`Search::queues`].
    ///
    /// The target is the number of the permit to try, or a bit mask of the nodes to read.
    pub fn search_step(&self, steps: &Steps, elapsed: f64) {
        let Some(search) = &mut *self.0.search.borrow_mut() else { return };
        let (kind, after, target) = match search.next(duration(elapsed)) {
            semaphore::Step::Try(permit) => (StepKind::Attempt, Duration::ZERO, permit as u32),
            semaphore::Step::Read { after, nodes } => (StepKind::Inspect, after, bits(nodes)),
            semaphore::Step::Fail => (StepKind::Fail, Duration::ZERO, 0),
        };
        let [one, other] = search.queues.map(|it| it as f64);
        steps.step(kind as i32, millis(after), target.into(), one, other);
    }
}

const fn failure_of(number: u32) -> Failure {
    match number {
        _ if number == Failure::Contended as u32 => Failure::Contended,
        _ if number == Failure::Outage as u32 => Failure::Outage,
        _ if number == Failure::Suspended as u32 => Failure::Suspended,
        _ if number == Failure::Denied as u32 => Failure::Denied,
        _ => Failure::Invalid,
    }
}
