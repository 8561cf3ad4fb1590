//! The simulated node that runs the commands of the real Rust client.
//!
//! [`NativeNode`] passes lock commands to a [`Cell`], and accepts all others, such as
//! authentication.

use redlatch_core::{Reply, Token};
use redlatch_node::internal::{Cell, Readers};
use redlatch_node::{Notify, WallMillis};

use super::command::{Command, Kind};
use crate::system::Node;

/// One node's data for one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NativeNode(Cell);

impl Node for NativeNode {
    type Request = Command;

    fn apply(&mut self, now: WallMillis, request: &Command, notify: Notify<'_>) -> Reply {
        match request.kind {
            Kind::Lock(op) => self.0.apply(now, &op, notify),
            Kind::Connect(_) => Reply::Accepted { fence: None },
        }
    }

    fn add_hints(&self, now: WallMillis, request: &mut Command) {
        if let Kind::Lock(op) = &request.kind {
            // Tell a polling client where it stands in the queue. The method for this, `standing`,
            // belongs to `Readers`. This node has no readers, so call it on an empty list.
            let no_readers = Readers::<0>::default();
            request.standing = no_readers.standing(&self.0, now, op);
        }
    }

    fn expire_fence(&mut self, now: WallMillis) {
        Node::expire_fence(&mut self.0, now);
    }

    fn owner(&self, now: WallMillis) -> Option<Token> {
        self.0.owner(now)
    }

    fn fence(&self) -> u64 {
        self.0.fence
    }

    fn has_waiters(&self) -> bool {
        Node::has_waiters(&self.0)
    }

    fn drop_key(&mut self) {
        self.0.drop_key();
    }

    fn drop_all(&mut self) {
        self.0.drop_all();
    }
}
