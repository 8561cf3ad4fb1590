//! The admission [`Policy`] of each `Window` in `quorum/window.ts`. JavaScript refers to a policy
//! by its number. `open_window` and `window_input` return the window's new number of slots.

use redlatch_core::internal::load::{self, Lane, Link, Next, Overtaken, Policy, Sample};
use wasm_bindgen::prelude::*;

use super::host::Core;
use super::names::{Pick, WindowInput};
use super::values::{duration, instant, link_of, millis};

#[wasm_bindgen]
impl Core {
    /// Starts a policy under this number, replacing any earlier policy.
    pub fn open_window(&self, window: usize, link: u32) -> u32 {
        let policy = Policy::new(link_of(link));
        let mut policies = self.0.policies.borrow_mut();
        match policies.get_mut(window) {
            Some(earlier) => *earlier = policy,
            None => policies.push(policy),
        }
        policy.limit()
    }

    /// Passes a [`WindowInput`] to a policy. The last arguments are a [`Sample`]. For `Left`,
    /// `sent_at` is when the call was queued.
    pub fn window_input(
        &self,
        window: usize,
        input: u32,
        now: f64,
        node_timeout: f64,
        sent_at: f64,
        in_flight: u32,
    ) -> u32 {
        let (now, node_timeout) = (instant(now), duration(node_timeout));
        let sample = Sample { sent_at: instant(sent_at), in_flight, node_timeout };
        let is = |kind: WindowInput| input == kind as u32;

        self.with_policy(window, |policy| {
            match () {
                () if is(WindowInput::Failure) => policy.on_failure(now, sample),
                () if is(WindowInput::LateReply) => policy.on_late_reply(now, node_timeout),
                () if is(WindowInput::Abandoned) => policy.on_abandoned(),
                () if is(WindowInput::Left) => {
                    policy.on_left(now.saturating_duration_since(sample.sent_at));
                }
                () if is(WindowInput::Drained) => policy.on_drained(),
                () if is(WindowInput::Idle) => policy.on_idle(now),
                () => policy.on_reply(now, sample, is(WindowInput::LimitedReply)),
            }
            policy.limit()
        })
    }

    /// As [`Policy::next`]. Returns a [`Pick`]. `age` and `slack` are an [`Overtaken`], with a
    /// `slack` of 0 if no call may overtake.
    #[expect(clippy::too_many_arguments, reason = "only numbers cross to JavaScript for free")]
    pub fn next_call(
        &self,
        window: usize,
        used_by_first: u32,
        used_by_retries: u32,
        queued_first: u32,
        queued_retries: u32,
        age: f64,
        slack: f64,
    ) -> u32 {
        let used = [used_by_first, used_by_retries];
        let overtaken = Overtaken { age: duration(age), slack: duration(slack) };
        let next = |it: &mut Policy| it.next(used, [queued_first, queued_retries], Some(overtaken));
        (match self.with_policy(window, next) {
            Some(Next::Oldest(Lane::First)) => Pick::OldestFirst,
            Some(Next::Oldest(Lane::Retry)) => Pick::OldestRetry,
            Some(Next::Newest) => Pick::Newest,
            None => Pick::Nothing,
        }) as u32
    }

    /// As [`Policy::is_outage`].
    pub fn is_in_outage(&self, window: usize, now: f64) -> bool {
        self.with_policy(window, |policy| policy.is_outage(instant(now)))
    }

    /// As [`Policy::outage_time`].
    pub fn outage_time(&self, window: usize, now: f64) -> f64 {
        millis(self.with_policy(window, |policy| policy.outage_time(instant(now))))
    }

    /// As [`load::max_overtaken`].
    pub fn max_overtaken(&self, wait: f64) -> f64 {
        millis(load::max_overtaken(duration(wait)))
    }
}

impl Core {
    fn with_policy<T>(&self, window: usize, change: impl FnOnce(&mut Policy) -> T) -> T {
        let mut policies = self.0.policies.borrow_mut();
        change(policies.get_mut(window).unwrap_or(&mut Policy::new(Link::Sockets)))
    }
}
