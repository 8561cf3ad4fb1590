//! Sends the reads and the marks of a job, and passes their results to its session.

use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use redlatch_core::internal::inspection::Sighting;
use redlatch_core::internal::recipes::job::{Query, QueryKind};
use redlatch_core::{NodeId, NodeSet};

use crate::client::host::Host;
use crate::client::{Inner, Task};
use crate::driver::{Driver, Target};
use crate::nodes::NodeError;

pub(super) fn send(driver: Rc<Driver<Host>>, Query { nodes, timeout, kind }: Query) -> Task {
    Box::pin(async move {
        let client = driver.host.client();
        driver.host.invocation.recall();

        match kind {
            QueryKind::Read(read) => {
                let is_enough = |node, result| driver.handle_sighting((read, node), result);
                read_key(client, &driver.target, nodes, timeout, is_enough).await;
            }
            QueryKind::Mark { op, .. } => {
                let name = driver.host.resources().names().next().unwrap_or_default();
                let mark = async |node: NodeId| {
                    driver.handle_mark(node, client.run(timeout, node.index(), name, op).await);
                };
                join_all(nodes.iter().map(mark)).await;
            }
        }
    })
}

/// Reads a lock's key on these nodes, until `is_enough` returns `true`, or every node has replied
/// or timed out.
pub(super) async fn read_key(
    client: &Inner,
    target: &Target,
    nodes: NodeSet,
    timeout: Duration,
    mut is_enough: impl FnMut(NodeId, Result<Sighting, NodeError>) -> bool,
) {
    let read =
        async |node: NodeId| (node, client.inspect_node(timeout, node.index(), target).await);
    let mut results: FuturesUnordered<_> = nodes.iter().map(read).collect();

    while let Some((node, result)) = results.next().await {
        if is_enough(node, result) {
            break;
        }
    }
}
