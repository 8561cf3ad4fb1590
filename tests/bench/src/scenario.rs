//! The benchmark's scenarios: the workload, and the nodes' faults.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The number of nodes in every scenario, except the single-node scenarios.
pub const NODES: usize = 5;
/// The majority of [`NODES`].
pub const QUORUM: usize = 3;
/// The number of locks in [`Shape::Held`].
pub const HELD: usize = 1_000;
/// The duration of the work under a contended lock.
pub const WORK: Duration = Duration::from_millis(1);

/// The round trip to nodes in the same data centre.
pub const FAR: Duration = Duration::from_millis(1);

/// One scenario. It is written `one`, `many`, `far-one`, `held`, `hung1`, `down2`, `contention-8`,
/// `contention-8-own`, `contention-8-own-hung1`, `single-far-one` and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Scenario {
    /// The workload.
    pub shape: Shape,
    /// How many nodes the client uses.
    pub nodes: usize,
    /// How many nodes are paused.
    pub hung: usize,
    /// How many nodes refuse connections.
    pub down: usize,
    /// Whether a round trip to the nodes takes [`FAR`] longer.
    pub is_far: bool,
}

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Shape {
    /// Workers that each lock and unlock their own resource.
    Pairs {
        /// The number of workers.
        workers: usize,
    },
    /// [`HELD`] locks that are held and renewed.
    Held,
    /// Workers that contend for one resource.
    Contention {
        /// The number of workers.
        workers: usize,
        /// Whether the workers share a client.
        clients: Clients,
    },
}

/// How many clients the contending workers have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Clients {
    /// All workers share one client.
    Shared,
    /// Each worker has its own client and connections.
    Own,
}

impl Scenario {
    const fn healthy(shape: Shape) -> Self {
        Self { shape, nodes: NODES, hung: 0, down: 0, is_far: false }
    }

    /// Returns all scenarios, in the order of the report.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let one = Self::healthy(Shape::Pairs { workers: 1 });
        let mut all = vec![one, Self::healthy(Shape::Pairs { workers: 64 })];
        all.extend([all[0], all[1]].map(|near| Self { is_far: true, ..near }));
        all.extend(all.clone().into_iter().map(|healthy| Self { nodes: 1, ..healthy }));
        all.extend([1, 2].map(|hung| Self { hung, ..one }));
        all.extend([1, 2].map(|down| Self { down, ..one }));
        all.push(Self::healthy(Shape::Held));
        for clients in [Clients::Shared, Clients::Own] {
            let crowds = [2, 8, 16, 64].map(|workers| Shape::Contention { workers, clients });
            all.extend(crowds.map(Self::healthy));
            all.push(Self { hung: 1, ..Self::healthy(Shape::Contention { workers: 8, clients }) });
        }
        all
    }

    /// Returns `true` if `filter` is this scenario's name, or a prefix of it that ends at a dash.
    #[must_use]
    pub fn matches(&self, filter: &str) -> bool {
        let name = self.to_string();
        let rest = name.strip_prefix(filter);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    }

    /// Returns the number of phases. Contention has two, because it begins with a single worker.
    #[must_use]
    pub const fn phases(&self) -> usize {
        match self.shape {
            Shape::Pairs { .. } | Shape::Held => 1,
            Shape::Contention { .. } => 2,
        }
    }

    /// Returns `true` if any node is hung or down.
    #[must_use]
    pub const fn is_faulty(&self) -> bool {
        self.hung + self.down > 0
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 1 {
            f.write_str("single-")?;
        }
        if self.is_far {
            f.write_str("far-")?;
        }
        match (self.shape, self.hung, self.down) {
            (Shape::Pairs { workers: 1 }, 0, 0) => f.write_str("one"),
            (Shape::Pairs { workers: 64 }, 0, 0) => f.write_str("many"),
            (Shape::Pairs { .. }, hung, 0) => write!(f, "hung{hung}"),
            (Shape::Pairs { .. }, _, down) => write!(f, "down{down}"),
            (Shape::Held, ..) => f.write_str("held"),
            (Shape::Contention { workers, clients }, hung, _) => {
                write!(f, "contention-{workers}")?;
                match clients {
                    Clients::Shared => {}
                    Clients::Own => f.write_str("-own")?,
                }
                if hung > 0 { write!(f, "-hung{hung}") } else { Ok(()) }
            }
        }
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known = Self::all().into_iter().find(|scenario| scenario.to_string() == name);
        known.ok_or_else(|| format!("there is no scenario {name}"))
    }
}

impl TryFrom<String> for Scenario {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        name.parse()
    }
}

impl From<Scenario> for String {
    fn from(scenario: Scenario) -> Self {
        scenario.to_string()
    }
}
