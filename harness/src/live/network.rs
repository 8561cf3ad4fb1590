//! The network of a live run: a link between each client and each node.
//!
//! Clients get the URLs of their own links in place of the nodes' URLs. So a fault can cut off one
//! client from one node, and the log shows which client sent each command.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::host::Host;
use super::node::Node;
use super::proxy::{Link, LinkId, Log, Recorder};

/// One [`Link`] for each client and node, all on one dedicated thread, and the log of their
/// commands.
#[derive(Debug)]
pub struct Network {
    /// The links, indexed by client and then by node.
    links: Vec<Vec<Link>>,
    recorder: Recorder,
}

impl Network {
    /// Starts a link between each client and each node. `clients` is the number of clients. Times
    /// in the log are counted from `origin`.
    ///
    /// # Errors
    ///
    /// If there are not enough ports, or the thread cannot be started.
    pub fn start(nodes: &[Arc<dyn Node>], clients: usize, origin: Instant) -> io::Result<Self> {
        let thread = Host::start("network")?;
        let recorder = Recorder::new(origin);

        let mut links = Vec::new();
        for client in 0..clients {
            let mut client_links = Vec::new();
            for (index, node) in nodes.iter().enumerate() {
                let id = LinkId { client, node: index };
                let thread = Arc::clone(&thread);
                let link = Link::start(thread, id, &node.url(), node.addr(), recorder.clone())?;
                client_links.push(link);
            }
            links.push(client_links);
        }
        Ok(Self { links, recorder })
    }

    /// Returns the URLs by which this client reaches the nodes, in their order.
    ///
    /// # Panics
    ///
    /// If there is no such client.
    #[must_use]
    pub fn urls(&self, client: usize) -> Vec<String> {
        self.links[client].iter().map(Link::url).collect()
    }

    /// Returns the link from this client to this node.
    ///
    /// # Panics
    ///
    /// If there is no such client or node.
    #[must_use]
    pub fn link(&self, client: usize, node: usize) -> &Link {
        &self.links[client][node]
    }

    /// Returns all links, ordered by client, then by node.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().flatten()
    }

    /// Ends all faults, as [`Link::heal`].
    ///
    /// # Errors
    ///
    /// If a link cannot listen, or the network's thread is unresponsive. The other links are still
    /// healed.
    pub fn heal(&self) -> io::Result<()> {
        let mut result = Ok(());
        for link in self.links() {
            let healed = link.heal();
            result = result.and(healed);
        }
        result
    }

    /// Returns the commands that each node has received, with their senders.
    #[must_use]
    pub fn log(&self) -> Log {
        self.recorder.log()
    }
}
