//! Injects one fault of a plan into real servers, links or clients, and ends it again.
//!
//! `Injection::run` calls one method for each kind of fault. These live in the submodules, and most
//! have three steps: begin the fault, `sustain` it for its planned duration, and undo it.
//!
//! Each returns *evidence*: phrases such as "n1 lost its keys", which show that the fault had an
//! effect. Faults that aim at one lock use the *first key*, the key of the run's first resource.

mod clients;
mod clocks;
mod keys;
mod links;
mod servers;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::FaultContext;
use crate::live::node::{Node, NodeError};
use crate::live::plan::Fault;
use crate::live::proxy::{LinkId, Then};
use crate::plan::{FaultKind, Tier};

/// The delay between retries.
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// How long to try to occupy a key, or to wait for the command that a fault targets.
const TARGET_TIMEOUT: Duration = Duration::from_secs(2);

/// Immediate evidence that a fault took effect. Evidence from the command log is added later.
type Evidence = Vec<String>;

/// A fault, and the nodes, clients and links that it targets.
pub(super) struct Injection<'a> {
    context: &'a FaultContext,
    /// The index of the fault in its plan.
    index: u16,
    kind: FaultKind,
    duration: Duration,
    /// The indices of the targeted nodes. `on_node` provides the server for an index.
    nodes: Vec<usize>,
    /// The indices of the targeted clients.
    clients: Vec<usize>,
    /// The targeted link, or all links of the targeted nodes and clients. A *link* is the proxy
    /// between one client and one node.
    link_ids: Vec<LinkId>,
    /// Whether a jump has changed the `TIME` of its nodes, and not only the ttls of their keys.
    pub(super) has_moved_clocks: AtomicBool,
}

impl<'a> Injection<'a> {
    /// Expands the fault's target into lists of nodes, clients and links.
    pub(super) fn new(context: &'a FaultContext, index: u16, fault: Fault) -> Self {
        let target = fault.target;

        let mut link_ids = Vec::new();
        for client in 0..context.clients {
            for node in 0..context.nodes_in_use {
                if target.is_link(client, node) {
                    link_ids.push(LinkId { client, node });
                }
            }
        }

        Self {
            context,
            index,
            kind: fault.kind,
            duration: Duration::from_millis(fault.for_ms.into()),
            nodes: (0..context.nodes_in_use).filter(|node| target.is_node(*node)).collect(),
            clients: (0..context.clients).filter(|client| target.is_client(*client)).collect(),
            link_ids,
            has_moved_clocks: AtomicBool::new(false),
        }
    }

    /// Injects the fault, and returns when it has ended.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other faults exist only in simulations"
    )]
    pub(super) async fn run(&self) -> Result<Evidence, NodeError> {
        // A crash or a pause hits either clients or nodes. With `Target::All`, it hits the clients.
        let targets_clients = !self.clients.is_empty();

        match self.kind {
            FaultKind::Crash { .. } if targets_clients => Ok(self.kill_clients().await),
            FaultKind::Crash { keep } => self.crash_nodes(keep).await,
            FaultKind::Pause if targets_clients => Ok(self.pause_clients().await),
            FaultKind::Pause => self.pause_nodes().await,
            FaultKind::Cut { direction } => Ok(self.cut_links(direction).await),
            FaultKind::Slow { by_us } => Ok(self.delay_links(by_us).await),
            FaultKind::Refuse => self.refuse_connections().await,
            FaultKind::Rate { ppm } => self.change_clock_rates(ppm).await,
            FaultKind::Jump { by_us } => self.jump_clocks(by_us).await,
            FaultKind::WallSkew { .. } => Ok(self.keep_wall_clocks().await),
            FaultKind::Evict => self.evict().await,
            FaultKind::Flush => self.flush().await,
            FaultKind::Failover => self.fail_over().await,
            FaultKind::ForgetScripts => self.forget_scripts().await,
            FaultKind::ReadOnly => self.make_read_only().await,
            FaultKind::Duplicate { permille } => Ok(self.duplicate_commands(permille).await),
            FaultKind::HoldRequest { reset } => self.hold_request(reset).await,
            FaultKind::DropReply => self.drop_reply(Then::Hang).await,
            FaultKind::ResetReply => self.drop_reply(Then::Reset).await,
            FaultKind::OccupyKey => self.occupy_key().await,
            // `check` explains why real servers cannot have such a fault.
            other => match other.check(Tier::Live) {
                Ok(()) => Err(injection_error("the plan", &"nothing injects this fault")),
                Err(error) => Err(injection_error("the plan", &error)),
            },
        }
    }

    /// Tells a rehearsal that waits for its initial faults that this one is in effect. Does nothing
    /// in other runs. Repeated calls are harmless.
    pub(super) fn announce_in_effect(&self) {
        if let Some(sender) = &self.context.effect_sender {
            // The receiver is dropped once the initial faults are in effect.
            let _ = sender.send(self.index);
        }
    }

    /// Reports that the fault is in effect, and waits for its planned duration.
    async fn sustain(&self) {
        self.announce_in_effect();
        sleep(self.duration).await;
    }

    /// Runs a blocking operation on the server of node number `node`, on another thread.
    async fn on_node<T: Send + 'static>(
        &self,
        node: usize,
        operation: impl FnOnce(&(dyn Node + 'static)) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        let server = Arc::clone(&self.context.nodes[node]);
        let name = server.name().to_owned();
        let joined = spawn_blocking(move || operation(&*server)).await;
        joined.unwrap_or_else(|error| Err(injection_error(&name, &error)))
    }
}

/// Creates the error for a fault that could not be injected. `culprit` names a node or the plan.
fn injection_error(culprit: &str, error: &impl ToString) -> NodeError {
    let node = culprit.to_owned();
    NodeError::Failed { node, what: "a fault".to_owned(), why: error.to_string() }
}
