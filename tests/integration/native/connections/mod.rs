//! How the client reaches its nodes and sends commands to them.

mod addresses;
mod batches;
mod idle;
mod security;
