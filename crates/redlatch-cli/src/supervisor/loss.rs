//! The messages for a supervised command that loses its lock.

use redlatch::{Guard, Loss};

use super::Limits;
use crate::exit::{Exit, Failure};
use crate::output::format_duration;

/// Returns the warning that explains why the command is about to be stopped.
pub(super) fn loss_warning(guard: &Guard, loss: Loss, limits: Limits) -> String {
    let time_left = guard.remaining();
    match loss {
        _ if time_left.is_zero() => "the lock was lost; stopping the command".to_owned(),
        Loss::Expired => format!(
            "the lock could not be renewed and will be lost in {}; stopping the command",
            format_duration(time_left)
        ),
        Loss::Shutdown => "redlatch is shutting down; stopping the command".to_owned(),
        Loss::Rejected => {
            "most nodes do not have the lock any more; stopping the command".to_owned()
        }
        Loss::MaxHold => format!(
            "the lock reaches its limit of {} (--max-hold) in {}; stopping the command",
            format_duration(limits.max_hold),
            format_duration(time_left)
        ),
    }
}

/// Creates the error for a command that was stopped because it lost its lock.
pub(super) fn loss_failure(guard: &Guard, loss: Loss, limits: Limits) -> Failure {
    let lock = guard.resources();
    let message = match loss {
        Loss::Expired | Loss::Rejected | Loss::Shutdown => {
            format!("command stopped: its lock was lost ({lock}), because {}", loss.reason())
        }
        Loss::MaxHold => {
            let limit = format_duration(limits.max_hold);
            format!("command stopped: it reached the limit of {limit} (--max-hold) for {lock}")
        }
    };
    Failure::new(Exit::Lost, message)
}
