//! How the client reaches its nodes and sends commands to them.

mod addresses;
mod batches;
mod bursts;
mod discovery;
mod discovery_tls;
mod idle;
mod security;
mod transports;
