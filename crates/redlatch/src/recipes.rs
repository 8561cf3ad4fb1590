//! Jobs, leaders, semaphores and revocation, which are built on plain locks.

mod lead;
mod once;
mod revoke;
pub(crate) mod semaphore;
