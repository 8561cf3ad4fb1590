//! Failing nodes, lost locks and misbehaving clients.

mod attacks;
mod lists;
mod loss;
mod nodes;
mod restart_guard;
mod restarts;
