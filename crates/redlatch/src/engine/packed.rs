//! A command as the bytes for a socket. They are the same for all nodes of one dialect, so it is
//! encoded once, into buffers that are used again.

use redlatch_core::Op;
use redlatch_core::wire::{Dialect, Form};

use super::context::LockContext;
use crate::node::inbox::LockId;
use crate::node::resp::{put_array, put_bulk};
use crate::node::{NodeError, Parts};

#[derive(Default)]
pub(crate) struct Packed {
    of: Option<(LockId, Dialect, Op)>,
    bytes: Vec<u8>,
    parts: Parts,
    /// For the numbers and keys of its arguments.
    buffer: Vec<u8>,
}

impl Packed {
    pub(super) fn set(
        &mut self,
        lock: LockId,
        context: &LockContext,
        dialect: Dialect,
        op: Op,
    ) -> Result<(), NodeError> {
        if self.of == Some((lock, dialect, op)) {
            return Ok(());
        }
        let wire = context.wire(dialect).map_err(NodeError::new)?;
        self.buffer.resize(self.buffer.len().max(wire.buffer_len()), 0);
        let args = wire.encode(&op, Form::Sha1, &mut self.buffer).map_err(NodeError::new)?;
        let args = args.as_slice();
        self.of = Some((lock, dialect, op));
        self.bytes.clear();
        put_array(&mut self.bytes, args.len());
        args.iter().for_each(|arg| put_bulk(&mut self.bytes, arg));
        self.parts.clear();
        // A later attempt most likely finds the lock taken, which a batch does not answer.
        if !matches!(op, Op::Acquire { token, .. } if token.attempt() > 1) {
            self.parts.push(args);
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns its form in a batch, if it can be in one.
    pub(super) fn parts(&self) -> Option<&Parts> {
        Some(&self.parts).filter(|parts| !parts.is_empty())
    }
}
