//! Recipes on top of locks.

mod lead;
mod names;
mod once;
mod queries;
mod revoke;
mod semaphore;

pub use self::semaphore::Semaphore;
