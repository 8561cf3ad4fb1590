//! The subcommands `status` and `revoke`, with which an operator inspects or revokes a lock.
//!
//! Both print an *inspection*: the lock's state on each node, and the state on which a majority
//! agrees.

use std::time::SystemTime;

use redlatch::{Error, Found, Holder, Inspection, LockState, NodeInspection, NodeState, Resources};
use serde::Serialize;

use crate::acquire::{has_quorum, no_quorum_failure};
use crate::args::{RevokeArgs, StatusArgs};
use crate::config::Settings;
use crate::document::VERSION;
use crate::exit::{Exit, Failure};
use crate::output::{self, format_duration, millis};

/// The JSON output of `status`.
#[derive(Serialize)]
struct Status<'a> {
    version: u32,
    resources: &'a [String],
    /// `held`, `free`, `revoked` or `undecided`.
    state: &'static str,
    /// Whether the lock only marks a `run --once` job as done.
    done: bool,
    /// Whether readers hold the lock.
    shared: bool,
    /// Milliseconds until the lock expires; null if it is not held, or never expires.
    remaining_ms: Option<u64>,
    /// The client that holds the lock; null if there is no holder, or the holder is anonymous.
    holder: Option<HolderStatus<'a>>,
    /// The names of the waiters, in queue order.
    waiters: Vec<&'a str>,
    nodes: Vec<NodeStatus<'a>>,
}

#[derive(Serialize)]
struct HolderStatus<'a> {
    name: &'a str,
    /// When the lock was acquired, in RFC 3339 format; null for a lock without a fencing token.
    since: Option<String>,
}

#[derive(Serialize)]
struct NodeStatus<'a> {
    node: &'a str,
    /// `held`, `free` or `unknown`.
    state: &'static str,
    /// The key's remaining ttl; null if there is no key, or the key never expires.
    remaining_ms: Option<u64>,
    /// The lock's latest fencing token on this node; null if the node has none, or its state is
    /// unknown.
    fence: Option<u64>,
    /// Why the node's state is unknown.
    error: Option<&'a str>,
}

/// Shows whether a lock is held.
pub(crate) async fn status(args: StatusArgs) -> Result<Exit, Failure> {
    let redlatch = Settings::load(&args.common)?.connect().await?;
    let inspection = redlatch.inspect(args.resources.clone()).await?;

    let report = if args.json {
        output::json(&document(&args.resources, &inspection))?
    } else {
        format_report(&args.resources, &inspection)
    };
    output::print(&report)?;

    exit_for_state(&inspection)
}

/// Returns the exit code of `status`: 0 if the lock is held, 1 if it is free, or else a failure.
fn exit_for_state(inspection: &Inspection) -> Result<Exit, Failure> {
    match inspection.state {
        LockState::Shared { .. }
        | LockState::Held { .. }
        | LockState::Revoked { .. }
        | LockState::Done { .. } => Ok(Exit::Done),
        LockState::Free => Ok(Exit::Free),
        // Here and below, `_` covers the states that the library may add: its enums are
        // non-exhaustive.
        LockState::Undecided | _ => Err(if has_quorum(inspection) {
            let why = "no majority of the nodes agrees; if the lock is changing hands, try again";
            Failure::new(Exit::Contended, why)
        } else {
            no_quorum_failure(inspection)
        }),
    }
}

fn document<'a>(resources: &'a [String], inspection: &'a Inspection) -> Status<'a> {
    let (state, remaining_ms) = match inspection.state {
        LockState::Free => ("free", None),
        LockState::Shared { remaining }
        | LockState::Held { remaining }
        | LockState::Done { remaining } => ("held", remaining.map(millis)),
        LockState::Revoked { remaining } => ("revoked", remaining.map(millis)),
        LockState::Undecided | _ => ("undecided", None),
    };
    let holder = inspection.holder.as_ref();

    Status {
        version: VERSION,
        resources,
        state,
        done: matches!(inspection.state, LockState::Done { .. }),
        shared: matches!(inspection.state, LockState::Shared { .. }),
        remaining_ms,
        holder: holder.map(|holder| HolderStatus {
            name: &holder.name,
            since: holder.since.map(format_time),
        }),
        waiters: inspection.waiters.iter().map(|name| &**name).collect(),
        nodes: inspection.nodes.iter().map(node_status).collect(),
    }
}

fn node_status(node: &NodeInspection) -> NodeStatus<'_> {
    let unknown = NodeStatus {
        node: &node.node,
        state: "unknown",
        remaining_ms: None,
        fence: None,
        error: None,
    };

    match &node.state {
        Ok(NodeState::Free { fence }) => NodeStatus { state: "free", fence: *fence, ..unknown },
        Ok(NodeState::Held { remaining, fence }) => {
            let remaining_ms = remaining.map(millis);
            NodeStatus { state: "held", remaining_ms, fence: *fence, ..unknown }
        }
        Ok(_) => unknown,
        Err(error) => NodeStatus { error: Some(error.as_str()), ..unknown },
    }
}

fn format_time(at: SystemTime) -> String {
    humantime::format_rfc3339_seconds(at).to_string()
}

/// Formats a human-readable report: the lock's state, its waiters, and a line for each node.
fn format_report(resources: &[String], inspection: &Inspection) -> String {
    let lock: Resources = resources.iter().collect();
    let mut text = format!("{lock}: {}\n", describe_lock(inspection));

    let waiters = &inspection.waiters;
    if !waiters.is_empty() {
        text += &format!("  {} waiting: {}\n", waiters.len(), waiters.join(", "));
    }

    for node in &inspection.nodes {
        text += &format!("  {}: {}\n", node.node, describe_node(node));
    }
    text
}

fn describe_lock(inspection: &Inspection) -> String {
    let holder = match &inspection.holder {
        Some(Holder { name, since: Some(since), .. }) => {
            format!(" by {name} since {}", format_time(*since))
        }
        Some(Holder { name, since: None, .. }) => format!(" by {name}"),
        None => String::new(),
    };

    match inspection.state {
        LockState::Free => "free".to_owned(),
        LockState::Held { remaining: Some(remaining) } => {
            format!("held{holder}, expires in {} unless it is renewed", format_duration(remaining))
        }
        LockState::Held { remaining: None } => format!("held{holder} without end"),
        LockState::Revoked { remaining: Some(remaining) } => {
            format!("revoked, and free in {}", format_duration(remaining))
        }
        LockState::Shared { remaining } => format!(
            "held by readers, expires in {} unless they renew it",
            format_duration(remaining.unwrap_or_default())
        ),
        LockState::Revoked { remaining: None } => "revoked".to_owned(),
        LockState::Done { remaining: Some(remaining) } => {
            let left = format_duration(remaining);
            format!("done; the job can run again in {left}, or after `revoke --now`")
        }
        LockState::Done { remaining: None } => {
            "done; the job can run again after `revoke --now`".to_owned()
        }
        LockState::Undecided | _ => "undecided".to_owned(),
    }
}

fn describe_node(node: &NodeInspection) -> String {
    let (status, fence) = match &node.state {
        Ok(NodeState::Free { fence }) => ("free".to_owned(), *fence),
        Ok(NodeState::Held { remaining: Some(remaining), fence }) => {
            (format!("held for {} more", format_duration(*remaining)), *fence)
        }
        Ok(NodeState::Held { remaining: None, fence }) => ("held without end".to_owned(), *fence),
        Ok(_) => ("unknown".to_owned(), None),
        Err(error) => (format!("unknown ({error})"), None),
    };

    match fence {
        Some(fence) => format!("{status}; last fence {fence}"),
        None => status,
    }
}

/// Takes a lock away from its holder.
pub(crate) async fn revoke(args: RevokeArgs) -> Result<Exit, Failure> {
    let redlatch = Settings::load(&args.common)?.connect().await?;

    let resources = args.resources.clone();
    let result = if args.foreign {
        redlatch.revoke_foreign(resources, args.now).await
    } else if args.now {
        redlatch.revoke_now(resources).await
    } else {
        redlatch.revoke(resources).await
    };
    let is_revoked = result.map_err(|error| {
        // Suggest `--foreign` if the key holds a string with a ttl, which may be the lock of
        // another library.
        if let Error::NotALock { found: Found::ExpiringText, .. } = error {
            return Failure::new(Exit::Data, format!("{error}; if it is one, add --foreign"));
        }
        error.into()
    })?;

    let inspection = redlatch.inspect(args.resources.clone()).await?;
    output::print(&format_report(&args.resources, &inspection))?;
    Ok(if is_revoked { Exit::Done } else { Exit::Free })
}
