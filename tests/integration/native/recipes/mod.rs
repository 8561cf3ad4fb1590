//! Jobs that run once, leader election, semaphores and revocation.

mod failing_nodes;
mod healthy_nodes;
