//! Splits the environment variable `REDLATCH_NODES` into the URLs of nodes. The library parses each
//! URL.
//!
//! Spaces or commas separate URLs, but a comma can also appear inside a URL, as in
//! `redis+cluster://a,b`. This module also tells `doctor` whether a node is on this machine.

use std::net::IpAddr;

use redlatch_core::internal::address::{Address, Form, Target};

use super::{NODES_VARIABLE, non_empty_env};
use crate::exit::Failure;

/// The address of a node. It may contain a password, so it is not `Debug` and never printed.
pub(super) struct NodeAddress {
    pub(super) name: Option<String>,
    pub(super) url: String,
}

impl NodeAddress {
    pub(super) fn unnamed(url: &str) -> Self {
        Self { name: None, url: url.to_owned() }
    }
}

/// Returns `true` if the URL names a node on this machine.
pub(super) fn is_local(url: &str) -> bool {
    match Address::parse(url, |_| None).map(|address| address.target) {
        Ok(Target::Socket(_)) => true,
        Ok(Target::Server(host)) => {
            host.name == "localhost" || host.name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        }
        // The host in a Sentinel or cluster URL need not be the node itself.
        Ok(Target::Sentinels { .. } | Target::Cluster(_)) | Err(_) => false,
    }
}

/// Returns the nodes in `REDLATCH_NODES`, or an empty list if the variable is not set.
pub(super) fn nodes_from_environment() -> Result<Vec<NodeAddress>, Failure> {
    let Some(value) = non_empty_env(NODES_VARIABLE) else { return Ok(Vec::new()) };
    let text = value.into_string().map_err(|_| {
        Failure::usage("REDLATCH_NODES is not UTF-8; percent-encode other characters")
    })?;

    if text.lines().skip(1).any(continues_previous_line) {
        return Err(Failure::usage(
            "an address in REDLATCH_NODES has a line break. If a part of it comes from a secret, \
             store that without one: use `printf %s` instead of `echo`",
        ));
    }

    let urls = strip_quotes(&text).split_whitespace().flat_map(split_at_commas);
    Ok(urls.map(|url| NodeAddress::unnamed(&url)).collect())
}

/// Removes the quotation marks that some env file parsers keep in the value.
fn strip_quotes(text: &str) -> &str {
    let strip_pair = |quote: char| text.trim().strip_prefix(quote)?.strip_suffix(quote);
    strip_pair('"').or_else(|| strip_pair('\'')).unwrap_or(text)
}

/// Splits a word into URLs. A comma separates URLs, or hosts within a URL.
fn split_at_commas(word: &str) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for part in word.split(',').filter(|part| !part.is_empty()) {
        match urls.last_mut() {
            Some(url) if continues_after_comma(url, part) => {
                *url += ",";
                *url += part;
            }
            Some(_) | None => urls.push(part.to_owned()),
        }
    }
    urls
}

/// Returns `true` if a line continues an address instead of starting a new address.
///
/// For example, a password that ends in a line break leaves `@host:6379` on the next line.
fn continues_previous_line(line: &str) -> bool {
    let supposed_scheme = line.split(":/").next().unwrap_or_default();
    line.starts_with([':', '/', '?', '&']) || supposed_scheme.contains('@')
}

/// Returns `true` if the `part` after a comma continues `url`.
///
/// This is the case if `part` is another sentinel or cluster host, or an option of a .NET
/// connection string, as in `host:6379,ssl=true`. Connection strings are not supported, but the
/// library recognizes an unsplit one, and says so in its error.
fn continues_after_comma(url: &str, part: &str) -> bool {
    let is_option =
        part.split_once('=').is_some_and(|(key, _)| key.chars().all(char::is_alphabetic));
    (Form::lists_hosts(url) || is_option) && !part.contains("://")
}
