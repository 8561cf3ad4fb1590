//! The requests and replies of version 1 of the line protocol, as defined in `docs/adapters.md`.
//!
//! This is the harness's side. It reads a reply in two steps:
//! `Line::parse` checks the general form, and a method of `Fields` extracts what the request needs.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::redact::redact;
use crate::live::quotes::quote;
use crate::live::secrets::hide_secrets;

/// The version of the protocol that this harness speaks.
pub(crate) const VERSION: u32 = 1;

/// The first request to a client.
#[derive(Clone, Debug)]
pub struct Init {
    /// The URLs of the nodes, in the same order for all clients.
    pub nodes: Vec<String>,
    /// The client's name, for use in its log.
    pub client: String,
    /// The lock settings.
    pub options: Options,
}

/// The lock settings of a run. A client ignores any setting that it does not support.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The longest ttl that the harness will request.
    pub max_ttl: Duration,
    /// Whether a node that restarted without its keys should grant nothing for the longest ttl.
    pub restart_guard: bool,
    /// The timeout for one node. If absent, the client uses its default.
    pub node_timeout: Option<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self { max_ttl: Duration::from_secs(30), restart_guard: false, node_timeout: None }
    }
}

/// A client's description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Name and version of the lock library.
    pub name: String,
    /// Its abilities beyond acquire and release.
    pub abilities: Vec<Ability>,
    /// The template for a lock's Redis key, in which `{resource}` stands for the resource's name.
    pub key: String,
    /// The limits that the client declares.
    pub limits: Limits,
    /// Whether a process may acquire a lock that it already holds.
    pub is_reentrant: bool,
    /// The keys that the client has named in its grants, by resource. They override `key`.
    named_keys: HashMap<String, String>,
}

impl Hello {
    /// Creates a hello for a client that sends none. Its keys are the names of its resources.
    pub(in crate::live) fn new(name: &str, abilities: &[Ability]) -> Self {
        Self {
            name: name.into(),
            abilities: abilities.into(),
            key: "{resource}".into(),
            limits: Limits::default(),
            is_reentrant: false,
            named_keys: HashMap::new(),
        }
    }

    /// Returns whether the client declares `ability`.
    pub fn can(&self, ability: Ability) -> bool {
        self.abilities.contains(&ability)
    }

    /// Returns the key of a resource's lock on each node. Call it after the lock was granted,
    /// because a client that hashes its names reveals the key only then.
    pub fn key_of(&self, resource: &str) -> String {
        match self.named_keys.get(resource) {
            Some(key) => key.clone(),
            None => self.key.replace("{resource}", resource),
        }
    }

    /// Remembers the key that a grant of `resource` names, if any.
    pub(super) fn learn_key(&mut self, resource: &str, grant: &Grant) {
        if let Some(key) = &grant.key {
            self.named_keys.insert(resource.to_owned(), key.clone());
        }
    }
}

/// The limits of a client, to which the harness adapts its runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Whether the client uses only the first node.
    pub is_one_server: bool,
    /// Each ttl has to be a multiple of this; 0 allows any.
    pub ttl_step_ms: u32,
}

impl Limits {
    /// Rounds a ttl up to one that the client can set.
    #[must_use]
    pub fn round_up(self, ttl_ms: u32) -> u32 {
        ttl_ms.checked_next_multiple_of(self.ttl_step_ms).unwrap_or(ttl_ms)
    }
}

/// An ability of a client beyond acquire and release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ability {
    /// Can extend a lock.
    Extend,
    /// Can report the remaining validity of a lock.
    Check,
    /// Issues fencing tokens.
    Fence,
    /// Sends a `lost` event when a lock is lost.
    LostEvent,
    /// Has a restart guard, which ignores the vote of a node that may have lost its keys.
    Guard,
    /// Leaves no key behind on nodes that it can reach.
    Cleanup,
}

/// The client's name for a lock that it holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Handle(String);

impl Handle {
    /// Creates a handle with this name.
    pub fn new(name: impl Into<String>) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact(&self.0))
    }
}

/// A lock as it was granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The client's name for the lock.
    pub handle: Handle,
    /// The lock's validity, counted from when the client wrote its reply.
    pub valid: Duration,
    /// The fencing token. `None` if the client reported none.
    pub fence: Option<u64>,
    /// The lock's Redis key. `None` if the template in the reply to `init` applies.
    pub key: Option<String>,
}

/// A client's error for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The kind of the error.
    pub kind: FailureKind,
    /// The reason in the client's own words, in quotation marks and without secrets.
    pub text: String,
}

/// The kind of a client's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// Another client holds the lock.
    Contended,
    /// Too few nodes replied.
    Unavailable,
    /// The lock was held, but has been lost.
    Lost,
    /// The operation timed out.
    Timeout,
    /// Any other error, or one whose cause the library does not report.
    Other,
}

impl FailureKind {
    /// Returns the name of this kind in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            Self::Contended => "contended",
            Self::Unavailable => "unavailable",
            Self::Lost => "lost",
            Self::Timeout => "timeout",
            Self::Other => "other",
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.text, self.kind.name())
    }
}

/// A request with its id, sent to the client as one line.
#[derive(Debug, Serialize)]
pub(super) struct Request<'a> {
    pub(super) id: u64,
    #[serde(flatten)]
    pub(super) op: Op<'a>,
}

/// A request to a client.
#[derive(Debug, Serialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub(super) enum Op<'a> {
    Init {
        v: u32,
        nodes: &'a [String],
        client: &'a str,
        options: OptionsLine,
    },
    Acquire {
        resource: &'a str,
        ttl_ms: u64,
        wait_ms: u64,
    },
    AcquireRenewed {
        resource: &'a str,
        ttl_ms: u64,
        wait_ms: u64,
    },
    Extend {
        handle: &'a Handle,
        ttl_ms: u64,
    },
    Check {
        handle: &'a Handle,
    },
    Release {
        handle: &'a Handle,
    },
    Quit,
    /// An undefined op, which tests that the adapter rejects unknown requests.
    Dance {
        future_field: bool,
    },
}

#[derive(Debug, Serialize)]
pub(super) struct OptionsLine {
    ttl_max_ms: u64,
    restart_guard: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_timeout_ms: Option<u64>,
}

impl From<&Options> for OptionsLine {
    fn from(options: &Options) -> Self {
        Self {
            ttl_max_ms: to_ms(options.max_ttl),
            restart_guard: options.restart_guard,
            node_timeout_ms: options.node_timeout.map(to_ms),
        }
    }
}

/// Converts a duration to whole milliseconds. No duration that the harness uses would overflow.
pub(super) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A line that the client has written: a reply or an event.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Line {
    Reply { id: u64, body: Body },
    Lost { handle: Handle },
}

/// The body of a reply, before it is matched to its request.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Body {
    Done(Fields),
    Failed(Failure),
}

/// All fields that a reply may have.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields {
    id: Option<u64>,
    ok: Option<bool>,
    event: Option<String>,
    name: Option<String>,
    caps: Option<Vec<Ability>>,
    key: Option<String>,
    one_server: Option<bool>,
    ttl_step_ms: Option<u32>,
    reentrant: Option<bool>,
    handle: Option<Handle>,
    valid_ms: Option<f64>,
    fence: Option<u64>,
    error: Option<String>,
    kind: Option<FailureKind>,
}

/// The reason why a line is invalid. It does not quote the line.
pub(super) type Flaw = String;

impl Line {
    /// Parses one line, which has to be a complete reply or event without unknown fields.
    pub(super) fn parse(line: &str) -> Result<Self, Flaw> {
        if !line.trim_start().starts_with('{') {
            return Err(
                "not a JSON object: stdout is for the protocol alone, print to stderr".into()
            );
        }
        // Redact the error, because serde's errors quote the rejected value.
        let fields: Fields =
            serde_json::from_str(line).map_err(|error| quote(&redact(&error.to_string())))?;

        if let Some(event) = &fields.event {
            return match (event.as_str(), &fields) {
                ("lost", Fields { handle: Some(handle), id: None, ok: None, .. }) => {
                    Ok(Self::Lost { handle: handle.clone() })
                }
                ("lost", _) => Err("the event `lost` has a `handle`, and no `id` or `ok`".into()),
                _ => Err("the only event is `lost`".into()),
            };
        }

        let id = fields.id.ok_or("a reply has the `id` of its request")?;
        match fields.ok {
            None => Err("a reply has `ok`, true or false".into()),
            Some(true) => Ok(Self::Reply { id, body: Body::Done(fields) }),
            Some(false) => Ok(Self::Reply { id, body: Body::Failed(fields.failure()?) }),
        }
    }
}

/// The cap on a validity that a client reports: one day, which is longer than any ttl that the
/// harness requests.
const VALID_MAX_MS: f64 = 86_400_000.0;

impl Fields {
    fn failure(self) -> Result<Failure, Flaw> {
        let text = self.error.ok_or("a reply with `ok` false has `error`, a text")?;
        let kind = self.kind.ok_or(
            "a reply with `ok` false has `kind`: contended, unavailable, lost, timeout or other",
        )?;
        Ok(Failure { kind, text: quote(&redact(&text)) })
    }

    fn limits(&self) -> Result<Limits, Flaw> {
        // By default, a client can set any whole number of milliseconds.
        let ttl_step_ms = self.ttl_step_ms.unwrap_or(1);
        let divides_a_second = 1_000_u32.checked_rem(ttl_step_ms) == Some(0);
        if !divides_a_second {
            return Err("`ttl_step_ms` divides 1000; it is 1000 for whole seconds".into());
        }
        Ok(Limits { is_one_server: self.one_server == Some(true), ttl_step_ms })
    }

    pub(super) fn hello(self) -> Result<Hello, Flaw> {
        let limits = self.limits()?;
        let name = self.name.filter(|name| !name.is_empty());
        let name = name.ok_or("the reply to init has `name`: library and version")?;
        let abilities = self.caps.ok_or("the reply to init has `caps`, a list; [] is one")?;

        let key = self.key.unwrap_or_else(|| "{resource}".into());
        if !key.contains("{resource}") {
            return Err("`key` has `{resource}` where the resource's name stands".into());
        }
        let is_reentrant = self.reentrant == Some(true);
        Ok(Hello { key, limits, is_reentrant, ..Hello::new(&hide_secrets(&name), &abilities) })
    }

    pub(super) fn grant(self) -> Result<Grant, Flaw> {
        let valid = self.valid()?;
        let handle = self.handle.filter(|handle| !handle.0.is_empty());
        let handle = handle.ok_or("the reply to acquire has `handle`, a name for this lock")?;
        let key = self.key.filter(|key| !key.is_empty());
        Ok(Grant { handle, valid, fence: self.fence, key })
    }

    /// Returns the reported validity, capped at `VALID_MAX_MS`. The cap is needed because a library
    /// can report a huge value if its calculation of the remaining time has underflowed.
    pub(super) fn valid(&self) -> Result<Duration, Flaw> {
        let ms = self.valid_ms.ok_or("the reply has `valid_ms`, how long the lock is good for")?;
        if !ms.is_finite() || ms < 0.0 {
            return Err("`valid_ms` is not below 0; a lock that is over already has 0".into());
        }
        Ok(Duration::from_secs_f64(ms.min(VALID_MAX_MS) / 1000.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(line: &str) -> Fields {
        match Line::parse(line) {
            Ok(Line::Reply { body: Body::Done(fields), .. }) => fields,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn a_line_is_all_of_the_protocol_or_refused_with_the_reason() {
        for (line, reason) in [
            ("Connected to redis", "stdout is for the protocol alone"),
            ("", "not a JSON object"),
            ("{\"id\":1", "EOF"),
            ("{\"ok\":true}", "`id`"),
            ("{\"id\":1}", "`ok`"),
            ("{\"id\":1,\"ok\":true,\"valid\":5}", "unknown field `valid`"),
            ("{\"id\":-1,\"ok\":true}", "u64"),
            ("{\"id\":1,\"ok\":false,\"kind\":\"lost\"}", "`error`"),
            ("{\"id\":1,\"ok\":false,\"error\":\"x\"}", "`kind`"),
            ("{\"id\":1,\"ok\":false,\"error\":\"x\",\"kind\":\"busy\"}", "`busy`"),
            ("{\"event\":\"gone\",\"handle\":\"h\"}", "only event"),
            ("{\"event\":\"lost\"}", "`handle`"),
            ("{\"event\":\"lost\",\"handle\":\"h\",\"id\":1}", "no `id`"),
        ] {
            let flaw = Line::parse(line).expect_err(line);
            assert!(flaw.contains(reason), "{line}: {flaw}");
        }
        assert!(done("{\"id\":1,\"ok\":true}").grant().is_err());
        assert!(done("{\"id\":1,\"ok\":true,\"handle\":\"h\",\"valid_ms\":-1}").grant().is_err());
        assert!(done("{\"id\":1,\"ok\":true,\"handle\":\"\",\"valid_ms\":1}").grant().is_err());
        assert!(
            done("{\"id\":1,\"ok\":true,\"name\":\"x\",\"caps\":[],\"key\":\"k\"}")
                .hello()
                .is_err()
        );
    }

    #[test]
    fn an_overflown_validity_is_a_long_one_and_no_panic() {
        let line = "{\"id\":1,\"ok\":true,\"handle\":\"h\",\"valid_ms\":18446744073709551399}";
        let grant = done(line).grant().expect("a grant");
        assert_eq!(grant.valid, Duration::from_hours(24));
    }

    #[test]
    fn failures_are_shown_without_secrets() {
        let line = "{\"id\":1,\"ok\":false,\"error\":\"redis://a:b@h down\",\"kind\":\"other\"}";
        let Ok(Line::Reply { body: Body::Failed(failure), .. }) = Line::parse(line) else {
            panic!("a failure");
        };
        assert_eq!(failure.to_string(), "“redis://***@h down” (other)");
    }
}
