//! Decides whether and when the proxy forwards a command, and what happens to its reply.
//!
//! Two things affect a command: the delay of the whole link between its client and its node, and at
//! most one *rule*, a fault that a test has injected for certain commands.

use std::sync::Arc;

use super::{Due, PendingReply, ReplyAction, Request};
use crate::live::proxy::log::Fate;
use crate::live::proxy::rule::{Command, Fault, Then};
use crate::live::proxy::shared::Shared;

/// How often the server receives a command.
pub(super) enum Route {
    Once(Request),
    Twice {
        original: Request,
        duplicate: Request,
    },
    /// Never. The connection then hangs or is reset.
    Lost(Then),
}

/// Logs `command`, and routes `frame`, its raw bytes, by the rule that matches it.
pub(super) fn route(frame: Vec<u8>, command: Command, shared: &Shared) -> Route {
    let (log_entry, rule) = shared.apply_rules(command.clone());

    // Start with a request that no rule affects. A rule then changes one part of it.
    let link_delay = shared.request_delay();
    let pending = PendingReply { log_entry, action: ReplyAction::Pass, rule: None };
    let mut request = Request { frame, due: Due::after(link_delay), pending };
    let Some(rule) = rule else { return Route::Once(request) };

    match rule.fault {
        Fault::DelayRequest(delay) => request.due = Due::after(delay + link_delay),
        Fault::HoldRequest => request.due = Due::Released(Arc::clone(&rule)),
        Fault::DelayReply(delay) => request.pending.action = ReplyAction::Delay(delay),
        Fault::HoldReply => request.pending.action = ReplyAction::Hold(Arc::clone(&rule)),
        Fault::DropReply(then) => request.pending.action = ReplyAction::Lose(then),
        Fault::DropRequest(then) => return Route::Lost(then),
        Fault::Duplicate => {
            // The rule counts only the duplicate's reply, which shows that both copies have run.
            let pending = PendingReply {
                log_entry: shared.log_command(command, Fate::Copied),
                action: ReplyAction::Discard,
                rule: Some(rule),
            };
            let frame = request.frame.clone();
            let duplicate = Request { frame, due: Due::after(link_delay), pending };
            return Route::Twice { original: request, duplicate };
        }
    }

    // The rule counts the reply, so that a test can wait until the server has run the command.
    request.pending.rule = Some(rule);
    Route::Once(request)
}
