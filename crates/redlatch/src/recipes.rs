//! Jobs, leaders, semaphores and revocation, which are built on plain locks.

mod lead;
mod mark;
mod once;
mod revoke;
pub(crate) mod semaphore;
