//! Nodes without Redis, for tests on a machine that has nothing installed, and with faults that a
//! real server cannot simulate.
//!
//! Each node has its own port, wall clock and `run_id`. It runs [`redlatch_node::Node`], so it
//! understands the commands of Redlatch's clients and no others: use `redis-server` for other lock
//! clients. Dropping the cluster stops all nodes.
//!
//! ```
//! use redlatch_harness::embedded::Cluster;
//! use redlatch_harness::plan::Keep;
//!
//! let cluster = Cluster::embedded(5)?;
//! println!("REDLATCH_NODES={}", cluster.urls().join(","));
//!
//! cluster[0].hang();                  // connections stay, replies do not come
//! cluster[1].kill();                  // connections break, new ones are refused
//! cluster[2].jump(-30_000);           // its wall clock steps back half a minute
//! cluster[1].restart(Keep::Nothing)?; // with another run_id and without its keys
//! cluster[0].resume();                // it now replies to all pending commands
//! # Ok::<(), std::io::Error>(())
//! ```

mod cluster;
mod node;
mod server;
mod shared;

pub use cluster::{Builder, Cluster};
pub use node::Node;
pub use shared::{Behaviour, Snapshot, State};
