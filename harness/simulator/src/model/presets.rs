//! The models that are explored on every commit, and the larger models that run nightly.
//!
//! Each model varies one of two bases: `Bounds::exclusion(nodes, clients)` checks mutual exclusion
//! with bounded clocks, and `Bounds::fencing(nodes, clients)` checks fences with arbitrary clocks.
//! Most models add only one kind of fault, because each kind multiplies the number of states.

use super::bounds::{Bounds, Fences, Keep, Reductions, Time};
use crate::check::Invariant;

/// Returns models that together take less than a minute on two cores.
#[must_use]
pub fn every_commit() -> Vec<Bounds> {
    let exclusion = || Bounds::exclusion(3, 2);
    let fencing = || Bounds::fencing(3, 2);

    vec![
        exclusion(),
        Bounds { validity_ticks: 4, quarantine_ticks: 4, ..exclusion() },
        Bounds { crashes: 2, ..exclusion() },
        Bounds { requests_twice: 1, replies_twice: 1, ..exclusion() },
        Bounds { unknowns: 1, ..exclusion() },
        Bounds { time: Time::TimedLate, ..exclusion() },
        Bounds { extensions: 2, ..exclusion() },
        Bounds::exclusion(4, 2),
        fencing(),
        Bounds { requests_twice: 1, ..fencing() },
        Bounds { crashes: 1, keep: Keep::Fences, ..fencing() },
        Bounds { crashes: 1, keep: Keep::All, ..exclusion() },
        Bounds { queues: true, ..exclusion() },
        Bounds { queues: true, ..fencing() },
        two_waiters(),
        Bounds {
            crashes: 1,
            validity_ticks: 1,
            quarantine_ticks: 1,
            cancels: false,
            ..two_waiters()
        },
        Bounds {
            fences: Some(Fences { initial: [5, 1, 1, 0, 0], ..Fences::COUNTED }),
            ..fencing()
        },
        cleanup(),
    ]
}

/// Returns the models of [`every_commit`], and larger models that need minutes and up to 8 GB.
///
/// Fences on five nodes are omitted, because that model has more than 110 million states.
#[must_use]
pub fn nightly() -> Vec<Bounds> {
    let mut models = every_commit();
    models.extend([
        combined_faults(),
        Bounds { crashes: 1, ..Bounds::exclusion(5, 2) },
        Bounds { crashes: 1, ..Bounds::exclusion(3, 3) },
        Bounds { tries: [2, 1, 1], ..Bounds::exclusion(3, 2) },
    ]);
    models
}

/// Returns models for `Shared`, in which the first client writes and the
/// other clients read.
#[must_use]
pub fn with_readers() -> Vec<Bounds> {
    let without_fence_checks = |bounds| Bounds {
        invariants: vec![Invariant::Witness, Invariant::Mutex],
        ..without_client_symmetry(bounds)
    };

    vec![
        without_fence_checks(Bounds { crashes: 1, ..Bounds::exclusion(3, 2) }),
        without_fence_checks(Bounds {
            extensions: 1,
            requests_twice: 1,
            ..Bounds::exclusion(1, 3)
        }),
        reader_and_writer(),
        without_client_symmetry(Bounds::fencing(2, 3)),
        only_readers(),
        poller_and_reader(),
    ]
}

/// Returns a model that checks that a reader never gets the writer's fence, whatever clocks do.
pub(crate) fn reader_and_writer() -> Bounds {
    without_client_symmetry(Bounds::fencing(3, 2))
}

/// Returns a model in which two readers must agree on a fence, although each node starts with a
/// different fence number.
pub(crate) fn only_readers() -> Bounds {
    without_client_symmetry(Bounds {
        acquires: [0, 1, 1],
        fences: Some(Fences { initial: [5, 3, 1, 0, 0], ..Fences::COUNTED }),
        validity_ticks: 1,
        cancels: false,
        invariants: vec![Invariant::FenceOrder, Invariant::HoldOrder],
        ..Bounds::exclusion(3, 3)
    })
}

/// Returns a model in which a writer listens or polls while a reader holds the lock.
pub(crate) fn poller_and_reader() -> Bounds {
    without_client_symmetry(Bounds { cancels: false, ..two_waiters() })
}

/// Disables the symmetry reduction for clients, because a reader and a writer are not
/// interchangeable.
fn without_client_symmetry(bounds: Bounds) -> Bounds {
    Bounds { reductions: Reductions { clients: false, ..bounds.reductions }, ..bounds }
}

/// Returns a model of three nodes and two clients, with a fence, an extension, a crash and a
/// duplicated request.
fn combined_faults() -> Bounds {
    let mut invariants = Bounds::exclusion(3, 2).invariants;
    invariants.extend([Invariant::FenceUnique, Invariant::FenceOrder]);
    Bounds {
        invariants,
        fences: Some(Fences::COUNTED),
        extensions: 1,
        crashes: 1,
        requests_twice: 1,
        ..Bounds::exclusion(3, 2)
    }
}

/// Returns a model of two waiters on one node. The first waiter tries twice, as a poller or a
/// listener; the second listens.
fn two_waiters() -> Bounds {
    Bounds { queues: true, tries: [2, 1, 1], ..Bounds::exclusion(1, 2) }
}

/// Returns a model of one client on one node, to check cleanup: the client is never rejected, every
/// operation terminates, and no failed attempt leaves a key.
///
/// The model has only one node because these checks are incompatible with the reductions that drop
/// messages. Without those reductions, two nodes give too many states.
fn cleanup() -> Bounds {
    let reductions = Reductions { nodes: true, lazy: true, ..Reductions::NONE };
    Bounds {
        requests_twice: 1,
        invariants: vec![Invariant::NoGhost, Invariant::Progress, Invariant::Termination],
        reductions,
        ..Bounds::exclusion(1, 1)
    }
}
