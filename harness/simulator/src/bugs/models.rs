//! The small worlds in which the model checker looks for planted bugs.
//!
//! The model checker tries every interleaving within some [`Bounds`]. To keep that search small,
//! each model allows only what its bugs need. The model checker's state-space reductions assume a
//! correct lock and correct nodes. If a bug makes a reduction unsound, the bug's model disables
//! that reduction.

use crate::check::Invariant;
use crate::model::{Bounds, Fences, Reductions};

const NODES: usize = 3;
const CLIENTS: usize = 2;

/// All reductions, for a bug that makes no reduction unsound.
pub(super) const ALL_REDUCTIONS: Reductions = Reductions::ALL;
/// Disables the pruning of no-op requests: on a faulty node, a request that is a no-op now may take
/// effect later.
pub(super) const KEEP_ALL_REQUESTS: Reductions = Reductions { dead: false, ..Reductions::ALL };
/// Disables node symmetry, for a faulty lock that does not treat nodes as interchangeable.
pub(super) const NO_NODE_SYMMETRY: Reductions = Reductions { nodes: false, ..Reductions::ALL };

/// The fence number with which each node starts. A model of three nodes reads the first three.
type InitialFences = [u64; 5];

/// The lock has never been granted.
pub(super) const FENCES_AT_ZERO: InitialFences = [0; 5];
/// The first grants get the fences 2 and 3, which `LockBug::SwappedFences` swaps.
pub(super) const FENCES_AT_ONE: InitialFences = [1; 5];
/// A failed attempt has raised the fence number of the first node only.
pub(super) const ONE_NODE_AHEAD: InitialFences = [1, 0, 0, 0, 0];
/// The first node is so far ahead that the other nodes cannot catch up by counting grants. They
/// have to learn its fence number from a client, and store it.
pub(super) const ONE_NODE_FAR_AHEAD: InitialFences = [5, 1, 1, 0, 0];

/// Returns a model of two clients on three nodes, the base of most models below.
pub(super) fn two_clients() -> Bounds {
    Bounds::exclusion(NODES, CLIENTS)
}

/// Returns a model in which the order of the nodes matters to the lock.
pub(super) fn distinct_nodes() -> Bounds {
    Bounds { reductions: NO_NODE_SYMMETRY, ..two_clients() }
}

/// Returns a model in which any request may change a node, even a request that a correct node would
/// reject.
pub(super) fn faulty_nodes() -> Bounds {
    Bounds { reductions: KEEP_ALL_REQUESTS, ..two_clients() }
}

/// Returns a model in which the first client may make a second attempt. `tries` has an entry for
/// each possible client.
pub(super) fn retrying() -> Bounds {
    Bounds { tries: [2, 1, 1], ..two_clients() }
}

/// Returns a model in which a holder may extend its lease `extensions` times.
pub(super) fn extending(extensions: u8) -> Bounds {
    Bounds { extensions, ..distinct_nodes() }
}

/// Returns a model in which one node may crash and lose its key.
pub(super) fn crashing() -> Bounds {
    Bounds { crashes: 1, ..two_clients() }
}

/// Returns a model in which clients wait in the queues of faulty nodes.
pub(super) fn queueing() -> Bounds {
    Bounds { queues: true, ..faulty_nodes() }
}

/// Returns a model in which clients request fences.
pub(super) fn fencing(reductions: Reductions, initial: InitialFences) -> Bounds {
    let fences = Fences { initial, ..Fences::COUNTED };
    Bounds { fences: Some(fences), reductions, ..Bounds::fencing(NODES, CLIENTS) }
}

/// Returns a model in which a client may extend its lease after its rival was granted a larger
/// fence.
pub(super) fn reviving() -> Bounds {
    Bounds { fences: Some(Fences::COUNTED), extensions: 1, ..two_clients() }
}

/// Returns a model of one client on two nodes, in which only `invariant` is checked.
pub(super) fn one_client(invariant: Invariant) -> Bounds {
    Bounds {
        invariants: vec![invariant],
        fences: None,
        reductions: Reductions::NONE,
        // Start from `Bounds::fencing` because it is untimed, unlike `Bounds::exclusion`. Fences
        // are not needed, and are disabled above.
        ..Bounds::fencing(2, 1)
    }
}

/// Returns a model in which a single client acquires the lock twice, and gets a fence each time.
pub(super) fn one_client_acquiring_twice() -> Bounds {
    Bounds { clients: 1, acquires: [2, 1, 1], ..fencing(ALL_REDUCTIONS, FENCES_AT_ZERO) }
}
