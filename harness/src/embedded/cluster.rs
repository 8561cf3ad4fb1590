//! A group of independent embedded nodes.

use std::io;
use std::ops::Index;
use std::slice;

use super::node::Node;
use super::shared::{Behaviour, Snapshot};

/// Independent nodes on this machine.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
}

/// Configures a cluster; made by [`Cluster::builder`].
#[derive(Clone, Copy, Debug)]
#[must_use = "a builder does nothing until `start`"]
pub struct Builder {
    count: usize,
    port: Option<u16>,
    behaviour: Behaviour,
}

impl Builder {
    /// Sets the port of the first node; the others follow. The default is any free ports.
    pub fn port(self, port: u16) -> Self {
        Self { port: Some(port), ..self }
    }

    /// Replaces the nodes' command handler, to plant a bug.
    pub fn behaviour(self, behaviour: Behaviour) -> Self {
        Self { behaviour, ..self }
    }

    /// Starts the nodes.
    ///
    /// # Errors
    /// If a port is in use, or the system is out of threads or sockets.
    pub fn start(self) -> io::Result<Cluster> {
        let nodes = (0..self.count).map(|index| Node::start(self.port_of(index)?, self.behaviour));
        Ok(Cluster { nodes: nodes.collect::<io::Result<_>>()? })
    }

    /// Returns the port of a node, or 0 for any free port.
    fn port_of(self, index: usize) -> io::Result<u16> {
        let Some(first) = self.port else { return Ok(0) };

        let port = u16::try_from(index).ok().and_then(|index| first.checked_add(index));
        port.ok_or_else(|| io::Error::other("there are no ports beyond 65535"))
    }
}

impl Cluster {
    /// Starts `count` nodes on free ports.
    ///
    /// # Errors
    /// If the system is out of threads or sockets.
    pub fn embedded(count: usize) -> io::Result<Self> {
        Self::builder(count).start()
    }

    /// Configures `count` nodes.
    pub fn builder(count: usize) -> Builder {
        Builder { count, port: None, behaviour: redlatch_node::Node::run }
    }

    /// Returns the `redis://` URL of each node.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.iter().map(Node::url).collect()
    }

    /// Returns an iterator over the nodes, in order.
    pub fn iter(&self) -> slice::Iter<'_, Node> {
        self.nodes.iter()
    }

    /// Returns the number of nodes, running or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns `true` if there are no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Calls `look` with a snapshot of all nodes. No node runs a command meanwhile.
    pub fn look<T>(&self, look: impl FnOnce(&[Snapshot<'_>]) -> T) -> T {
        // Lock every node's `Machine`. The mutex guards block the nodes until this function
        // returns.
        let machines: Vec<_> = self.iter().map(Node::machine).collect();
        let snapshots: Vec<Snapshot<'_>> =
            machines.iter().map(|machine| machine.snapshot()).collect();
        look(&snapshots)
    }
}

impl Index<usize> for Cluster {
    type Output = Node;

    fn index(&self, index: usize) -> &Node {
        &self.nodes[index]
    }
}

impl<'a> IntoIterator for &'a Cluster {
    type Item = &'a Node;
    type IntoIter = slice::Iter<'a, Node>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
