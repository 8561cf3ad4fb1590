//! Failing nodes, lost locks, misbehaving clients, and the cleanup after them.

mod attacks;
mod cleanup;
mod lists;
mod loss;
mod nodes;
mod restart_guard;
