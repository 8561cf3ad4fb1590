//! Builds the Redlatch client that the built-in adapter, `native`, offers to the harness.
//!
//! The harness names each node by a URL. The client either connects to it as usual, or the URL is
//! parsed into a custom `Transport`, so that users can test theirs.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use redlatch::transport::Transport;
use redlatch::{Builder, Redlatch};

use super::serve::{Failure, Options};

/// A way to connect a client to its nodes.
pub(super) trait Connector {
    fn add_node(builder: Builder, url: &str) -> Result<Builder, Failure>;

    fn build_client(urls: &[String], options: &Options) -> Result<Redlatch, Failure> {
        let mut builder = Redlatch::builder();
        for url in urls {
            builder = Self::add_node(builder, url)?;
        }
        if options.restart_guard {
            builder = builder.restart_guard(Duration::from_millis(options.ttl_max_ms));
        }

        builder.build().map_err(|error| Failure::new("other", error))
    }
}

/// Connects with the transport that Redlatch uses by default.
pub(super) struct DefaultTransport;

impl Connector for DefaultTransport {
    fn add_node(builder: Builder, url: &str) -> Result<Builder, Failure> {
        Ok(builder.node(url))
    }
}

impl<T: Transport + FromStr<Err: Display>> Connector for T {
    fn add_node(builder: Builder, url: &str) -> Result<Builder, Failure> {
        let transport: T = url.parse().map_err(|error| Failure::new("other", error))?;
        // The name appears in errors, and the URL may have a password.
        let name = url.rsplit_once('@').map_or(url, |(_, host)| host);
        Ok(builder.transport(name, transport))
    }
}
