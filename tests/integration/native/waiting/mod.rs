//! The queue of waiters on the nodes (R18).

mod listeners;
mod pollers;
