//! Recipes on top of locks.

mod lead;
mod mark;
mod names;
mod once;
mod revoke;
mod semaphore;

pub use self::semaphore::Semaphore;
