//! The native client's whole interface, on real servers.

mod acquiring;
mod blocking;
mod executors;
mod fake;
mod fences;
mod handover;
mod health;
mod holding;
mod inspect;
mod neighbours;
mod nodes;
mod peers;
mod resources;
mod runtime;
mod secrets;
mod shared;
mod shutdown;
mod using;
