//! The native client on real servers. One program, because each takes long to link.

mod api;
mod connections;
mod faults;
mod recipes;
mod support;
mod waiting;
