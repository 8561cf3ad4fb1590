//! Emits a span for each lock, and events, if the `tracing` feature is enabled. They name resources
//! and nodes, but never tokens or credentials.
#![cfg_attr(not(feature = "tracing"), expect(unused_variables, reason = "nothing is logged"))]

use std::fmt::Display;
use std::time::Duration;

use redlatch_core::Event;
use redlatch_types::{Resources, Votes};

use crate::diagnostic::Diagnostic;

/// The span of one lock, within the span of the caller.
pub(crate) struct Span {
    #[cfg(feature = "tracing")]
    span: tracing::Span,
}

impl Span {
    pub(crate) fn of_lock(resources: &Resources) -> Self {
        Self {
            #[cfg(feature = "tracing")]
            span: tracing::debug_span!(target: "redlatch", "lock", resource = %resources),
        }
    }

    pub(crate) fn in_scope<T>(&self, log: impl FnOnce() -> T) -> T {
        #[cfg(feature = "tracing")]
        return self.span.in_scope(log);
        #[cfg(not(feature = "tracing"))]
        log()
    }
}

pub(crate) fn event(resources: &Resources, event: &Event) {
    crate::environment::with(|it| it.observe(event));
    #[cfg(feature = "tracing")]
    match event {
        Event::Granted(lease) => {
            let fence = lease.fence.map(redlatch_core::Fence::get);
            tracing::debug!(target: "redlatch", fence, "acquired");
        }
        Event::Retrying { cause, .. } => tracing::debug!(target: "redlatch", ?cause, "retrying"),
        Event::Failed { cause, .. } => tracing::debug!(target: "redlatch", ?cause, "not acquired"),
        Event::Extended(_) => tracing::trace!(target: "redlatch", "extended"),
        Event::AtRisk { .. } => {} // see `not_renewed`
        Event::Lost { loss, .. } => {
            tracing::warn!(target: "redlatch", "lock {resources} was lost: {}", loss.reason())
        }
        Event::Released(released) => tracing::debug!(target: "redlatch", ?released, "released"),
    }
}

pub(crate) fn not_renewed(resources: &Resources, votes: &Votes, left: Duration) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "redlatch", "lock {resources} was not renewed, and expires in {left:.1?}{}", votes.reasons());
}

pub(crate) fn unresponsive(node: &str) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "redlatch", node, "the node does not answer in time");
}

pub(crate) fn connected(node: &str) {
    #[cfg(feature = "tracing")]
    tracing::debug!(target: "redlatch", node, "connected");
}

pub(crate) fn not_connected(node: &str, error: &dyn Display) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "redlatch", node, %error, "not connected");
}

pub(crate) fn diagnostic(diagnostic: &Diagnostic) {
    #[cfg(feature = "tracing")]
    {
        let hint = diagnostic.problem.hint();
        tracing::warn!(target: "redlatch", hint, "{diagnostic}");
    }
}
