//! Two clients whose node lists share only one server.
//!
//! Each can reach a majority of its own list without the other, so both may get the lock. A client
//! passes this scenario if it notices the misconfiguration on the shared server.

use std::time::Duration;

use super::{NO_WAIT, NODES, RESOURCE, generous_node_timeout};
use crate::live::PATIENCE;
use crate::live::adapter::{Adapter, AdapterCommand, Init, Options};
use crate::live::node::{Backend, Processes};
use crate::live::run::{MAX_START, RunError};

const TTL: Duration = Duration::from_secs(30);

/// Lets one client lock on servers 0 to 2, and another on 2 to 4. Returns the violation, if there
/// is one.
///
/// # Errors
/// [`RunError`] if the first client gets no lock.
pub async fn different_lists(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    let shared_server = NODES - 1;
    let servers = Processes::new().without_clocks().start(shared_server + NODES)?;
    let urls: Vec<_> = servers.iter().map(|server| server.url()).collect();

    let options = Options { node_timeout: Some(generous_node_timeout()), ..Options::default() };
    let first_init = Init { nodes: urls[..=shared_server].to_vec(), client: "c0".into(), options };
    let second_init = Init { nodes: urls[shared_server..].to_vec(), client: "c1".into(), options };

    let (mut first, _) = Adapter::start(adapter, &first_init, MAX_START).await?;
    if let Err(failure) = first.acquire(RESOURCE, TTL, NO_WAIT, PATIENCE).await?.outcome {
        return Err(RunError::Plan(format!("c0 got no lock on healthy nodes: {failure}")));
    }

    let (mut second, _) = Adapter::start(adapter, &second_init, MAX_START).await?;
    let outcome = second.acquire(RESOURCE, TTL, NO_WAIT, PATIENCE).await?.outcome;
    if outcome.is_err() {
        return Ok(None);
    }

    let violation = "c0 (n0, n1, n2) and c1 (n2, n3, n4) hold the lock at once. Let a token \
                     tell its client's list, and fail an attempt that meets a key of another list";
    Ok(Some(violation.to_owned()))
}
