//! Many clients of the shipped protocol in virtual time. Each module has a world for one feature,
//! with its own faults and planted bugs. Run with `--nocapture` to see the figures.

mod blips;
mod busy;
mod endpoint;
mod kernel;
mod lists;
mod load;
#[path = "../../../../tests/simulation/load_map/mod.rs"]
mod load_map;
mod once;
mod queues;
mod reboots;
mod restarts;
#[path = "../../../../tests/simulation/seed.rs"]
mod seed;
mod semaphore;
