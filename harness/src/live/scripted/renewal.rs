//! A holder that renews its lock in the background, and has to notice that it has lost it.
//!
//! The three scenarios differ in how the lock is lost. `run::renewal::Trial` has their steps; this
//! module starts the servers, and translates the outcome for `redlatch-harness scripted`.

use super::{NODES, RESOURCE};
use crate::live::adapter::AdapterCommand;
use crate::live::node::{Backend, Processes};
use crate::live::run::RunError;
use crate::live::run::renewal::{LOST_EARLY, Loss, Outcome, TTL, Trial};

/// Lets the links of a renewing holder go silent. Returns the violation, if there is one.
///
/// # Errors
/// [`RunError`] if the client cannot renew, or loses its lock on healthy nodes.
pub async fn renewal_silent(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    run_trial(adapter, Loss::Silent).await
}

/// Gives the keys of a renewing holder to another one. Returns the violation, if there is one.
///
/// # Errors
/// As [`renewal_silent`].
pub async fn renewal_taken(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    run_trial(adapter, Loss::Taken).await
}

/// Deletes the keys of a renewing holder. Returns the violation, if there is one.
///
/// # Errors
/// As [`renewal_silent`].
pub async fn renewal_gone(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    run_trial(adapter, Loss::Gone).await
}

async fn run_trial(adapter: &AdapterCommand, loss: Loss) -> Result<Option<String>, RunError> {
    let nodes = Processes::new().without_clocks().start(NODES)?;
    let trial = Trial { adapter, nodes: &nodes, resource: RESOURCE.to_owned(), ttl: TTL };
    match trial.inject_loss(loss).await? {
        Outcome::Correct => Ok(None),
        Outcome::Missed(violation) | Outcome::Violated(violation) => Ok(Some(violation)),
        Outcome::LostEarly => Err(RunError::Plan(LOST_EARLY.to_owned())),
        Outcome::NotAcquired(why) => Err(RunError::Plan(format!(
            "c0 got no lock by the op `acquire_renewed`, on healthy nodes: {why}"
        ))),
    }
}
