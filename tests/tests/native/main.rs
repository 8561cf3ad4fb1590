//! The native client on real servers. One program, because each takes long to link.

mod addresses;
mod api;
mod attacks;
mod batches;
mod blocking;
mod bursts;
mod cleanup;
mod contention;
mod dialects;
mod fake;
mod faults;
mod health;
mod idle;
mod lists;
mod loss;
mod peers;
mod pollers;
mod reach;
mod reach_tls;
mod restart_guard;
mod runtime;
mod security;
mod shared;
mod support;
mod uses;
mod uses_faults;
