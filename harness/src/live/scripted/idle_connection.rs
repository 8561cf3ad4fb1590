//! A load balancer that forgets idle connections, and tells neither end.
//!
//! A proxy (`Link`) before each server plays the load balancer. The servers stay healthy, so a
//! client passes this scenario if it repeats its call on a new connection.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::sleep;

use super::{NO_WAIT, NODES, RESOURCE};
use crate::live::PATIENCE;
use crate::live::adapter::{Ability, Adapter, AdapterCommand, Init, Options};
use crate::live::node::{Backend, Processes};
use crate::live::proxy::{Fault, Link, Match, Then};
use crate::live::run::{MAX_START, RunError};

const TTL: Duration = Duration::from_secs(120);
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long connections idle before they are dropped. A real load balancer waits for minutes.
const IDLE: Duration = Duration::from_millis(1500);

/// Lets the connections of a client die silently before an acquire, an extension and a release,
/// while new ones work. Returns the violation, if there is one.
///
/// # Errors
/// [`RunError`] if the client gets no lock on its first connections.
pub async fn idle_connection_dropped(adapter: &AdapterCommand) -> Result<Option<String>, RunError> {
    let servers = Processes::new().without_clocks().start(NODES)?;
    let links = servers.iter().map(|server| Link::alone(&server.url(), server.addr()));
    let links = links.collect::<Result<Vec<_>, _>>()?;

    let options = Options { node_timeout: Some(NODE_TIMEOUT), ..Options::default() };
    let init = Init { nodes: links.iter().map(Link::url).collect(), client: "c0".into(), options };
    let (mut client, hello) = Adapter::start(adapter, &init, MAX_START).await?;

    // A lock on another resource makes the client open its connections.
    if let Err(failure) = client.acquire("first", TTL, NO_WAIT, PATIENCE).await?.outcome {
        return Err(RunError::Plan(format!("c0 got no lock on healthy nodes: {failure}")));
    }

    forget_connections(&links).await;
    let grant = match client.acquire(RESOURCE, TTL, NO_WAIT, PATIENCE).await?.outcome {
        Ok(grant) => grant,
        Err(failure) => return Ok(Some(describe_violation("an acquire", failure))),
    };

    if hello.abilities.contains(&Ability::Extend) {
        forget_connections(&links).await;
        if let Err(failure) = client.extend(&grant.handle, TTL, PATIENCE).await?.outcome {
            return Ok(Some(describe_violation("an extension", failure)));
        }
    }

    forget_connections(&links).await;
    if let Err(failure) = client.release(&grant.handle, PATIENCE).await?.outcome {
        return Ok(Some(describe_violation("a release", failure)));
    }
    Ok(None)
}

fn describe_violation(call: &str, failure: impl Display) -> String {
    format!(
        "{call} failed although all nodes were healthy: {failure}. If an idle connection stays \
         silent while a new one answers, repeat the call on the new one"
    )
}

/// Lets the existing connections idle, and then drops all requests on them.
async fn forget_connections(links: &[Link]) {
    sleep(IDLE).await;
    for link in links {
        // A link numbers its connections from 1 upwards, so future ones get numbers above `newest`.
        let commands = link.log().commands;
        let newest = commands.iter().map(|command| command.connection).max().unwrap_or(0);
        let on_existing_connections =
            Match::any().when(move |command| command.connection() <= newest);
        link.inject(on_existing_connections, Fault::DropRequest(Then::Hang));
    }
}
