//! The rules that `adapter check` tests, and the state and helpers that their tests share.
//!
//! A *rule* is one requirement of `docs/adapters.md` for an *adapter*, the program through which
//! the harness drives a lock library. Each rule has one test, a method of `Checker` in a submodule.
//! A test starts adapter processes, sends them requests, and reads the keys on the Redis nodes.

mod client;
mod expiry;
mod lifecycle;
mod locking;
mod lost_keys;
mod outcome;
mod waiting;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use self::client::Client;
pub(super) use self::outcome::{Harm, Outcome, RuleError, RuleResult};
use self::outcome::{KEY_OUTLIVES_TTL, NO_PROGRESS, NOT_ON_MAJORITY, client_bug};
use super::nodes::{KeyState, Nodes};
use crate::live::adapter::{Ability, Adapter, AdapterCommand, AdapterError, Hello, Init, Options};

/// The ttl of locks that must not expire during a test.
const LONG_TTL: Duration = Duration::from_secs(120);
/// A ttl that also outlasts a test, but whose keys are easily told from those with `LONG_TTL`.
const MEDIUM_TTL: Duration = Duration::from_secs(30);
/// The minimum ttl of locks that a test lets expire.
pub(super) const SHORT_TTL_MS: u32 = 500;
/// Enough time for a command to reach all nodes, or for a waiting client to retry.
const SHORT_WAIT: Duration = Duration::from_millis(300);
/// The polling interval. Each poll blocks the rules that run concurrently with this one.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The rule whose test has to run first, because it records the client's abilities and limits.
pub(super) const START_RULE: &str = "start";

// The rules that `live` treats specially.
/// A lock that is granted after a long wait is valid.
pub(super) const LONG_WAIT_RULE: &str = "long-wait";
/// A waiter gets a lock that expires. The test gives it several seconds for that.
pub(super) const WAKE_RULE: &str = "wake";
/// A background renewal does not restore a deleted key.
pub(super) const RENEWAL_RULE: &str = "renewal";
/// No lock is granted while all nodes are unreachable.
pub(super) const NO_NODES_RULE: &str = "nobody";

/// The name and the text of every rule, in the order in which they are tried.
#[rustfmt::skip]
pub(super) const RULES: &[(&str, &str)] = &[
    ("start", "the reply to init has `ok` true, `name` and `caps`"),
    ("free", "a free lock is granted; handles differ; `valid_ms` is above 0 and at most `ttl_ms`"),
    ("key", "the nodes store a held lock under `key`, for at most `ttl_ms`"),
    ("taken", "a lock that another client holds is not granted"),
    ("wait", "acquire waits up to `wait_ms` for a lock that another client holds, and gets it when it is free"),
    ("long-wait", "a lock that is granted after a wait of more than its ttl is valid"),
    ("wake", "a waiter gets a lock that expires without a release"),
    ("refused", "nothing of an acquire that has failed takes the lock later"),
    ("release", "release deletes the lock on the nodes, and other clients can acquire it"),
    ("handle", "the reply for an unknown handle has `ok` false"),
    ("extend", "extend sets the ttl of the keys to `ttl_ms` again, on a majority"),
    ("revive", "extend of an expired lock fails"),
    ("check", "check returns how long the lock is still valid, and fails after its ttl"),
    ("fence", "`fence` grows with each grant"),
    ("expiry", "a lock that is not extended expires after its ttl"),
    ("stale", "extend and release of an expired lock leave the keys of its next holder alone"),
    ("own-next", "release of an expired lock leaves the next lock of the same process alone"),
    ("renewal", "a renewal in the background does not set a key again that is gone"),
    ("lost", "the event `lost` reports a lock that has expired"),
    ("nobody", "init or acquire fails if no node can be reached"),
    ("unknown", "the reply to an unknown op has `ok` false, and unknown fields are ignored"),
    ("pause", "SIGSTOP pauses the client, and it continues after SIGCONT"),
    ("quit", "the client replies to quit, and then exits with status 0"),
    ("end", "the process ends when stdin ends"),
];

/// Tests rules against one adapter.
#[derive(Clone)]
pub(super) struct Checker<'a> {
    pub(super) command: &'a AdapterCommand,
    /// The URLs that each client is given.
    pub(super) servers: &'a [String],
    /// How long a reply may take, beyond any time for which the client was asked to wait.
    pub(super) reply_timeout: Duration,
    /// How long a process may take to start and to reply to `init`.
    pub(super) start_timeout: Duration,
    /// On how many nodes a release may leave its key.
    pub(super) max_leftover_keys: usize,
    /// Direct access to the servers that the client really uses.
    pub(super) nodes: Nodes,
    /// The client's reply to `init`. `None` until the rule `start` has passed.
    pub(super) hello: Option<Hello>,
    /// The ttl of locks that a test lets expire. The rule `start` raises it to at least
    /// `SHORT_TTL_MS`, rounded up to a value that the client can set.
    pub(super) short_ttl: Duration,
}

impl Checker<'_> {
    /// Runs the test of the rule with this name once.
    pub(super) async fn test_rule(&mut self, rule: &str) -> RuleResult {
        match rule {
            "start" => self.test_start().await,
            "free" => self.test_free_lock().await,
            "key" => self.test_stored_key().await,
            "taken" => self.test_exclusion().await,
            "wait" => self.test_wait().await,
            "long-wait" => self.test_long_wait().await,
            "wake" => self.test_wake_at_expiry().await,
            "refused" => self.test_failed_acquire().await,
            "release" => self.test_release().await,
            "handle" => self.test_unknown_handle().await,
            "extend" => self.test_extend().await,
            "revive" => self.test_extend_after_expiry().await,
            "check" => self.test_check().await,
            "fence" => self.test_fence().await,
            "expiry" => self.test_expiry().await,
            "stale" => self.test_stale_holder().await,
            "own-next" => self.test_late_release().await,
            "renewal" => self.test_renewal_of_deleted_key().await,
            "lost" => self.test_lost_event().await,
            "nobody" => self.test_unreachable_nodes().await,
            "unknown" => self.test_unknown_op().await,
            "pause" => self.test_pause().await,
            "quit" => self.test_quit().await,
            "end" => self.test_end_of_stdin().await,
            _ => Err(RuleError::Skipped("there is no such rule".to_owned())),
        }
    }

    /// Fails with `Unsupported` unless the client claims `ability`, whose name in `caps` is `word`.
    fn require(&self, ability: Ability, word: &str) -> Result<(), RuleError> {
        match &self.hello {
            Some(hello) if hello.can(ability) => Ok(()),
            Some(_) | None => {
                Err(RuleError::Unsupported(format!("`caps` does not have \"{word}\"")))
            }
        }
    }

    /// Starts a process of the adapter for the real nodes.
    async fn start_client(&self) -> Result<Client, RuleError> {
        Ok(self.start_client_for(self.servers, self.start_timeout).await?)
    }

    /// Starts a process of the adapter, and sends it `init` with these URLs.
    async fn start_client_for(
        &self,
        nodes: &[String],
        start_timeout: Duration,
    ) -> Result<Client, AdapterError> {
        let init = Init {
            nodes: nodes.to_vec(),
            client: "check".into(),
            options: Options { max_ttl: LONG_TTL, ..Options::default() },
        };
        let (adapter, hello) = Adapter::start(self.command, &init, start_timeout).await?;
        Ok(Client { adapter, hello, reply_timeout: self.reply_timeout })
    }

    /// Waits until a lock with the short ttl has expired on all nodes.
    async fn wait_for_expiry(&mut self, key: &str) -> Result<(), RuleError> {
        // If the client stores its lock under another key, all we can do is wait out the ttl.
        if !has_key(&self.nodes.read(key)?) {
            tokio::time::sleep(self.short_ttl + SHORT_WAIT).await;
        }

        let left = self.wait_for_removal(key, 0).await?;
        if left > 0 {
            return Err(client_bug(
                KEY_OUTLIVES_TTL,
                format!(
                    "{left} nodes still have the key long after the ttl of {} ms",
                    self.short_ttl.as_millis()
                ),
                "turn off what renews locks by itself: the harness asks for every extension",
            ));
        }
        Ok(())
    }

    fn is_on_majority(&self, key: &str) -> Result<bool, RuleError> {
        self.lasts_on_majority(key, Duration::ZERO)
    }

    /// Whether a majority of the nodes has `key` with at least `min_ttl` left.
    fn lasts_on_majority(&self, key: &str, min_ttl: Duration) -> Result<bool, RuleError> {
        Ok(count_lasting(&self.nodes.read(key)?, min_ttl) >= self.nodes.majority())
    }

    /// Waits until at most `max_left` nodes have the key, or until `reply_timeout` has passed.
    /// Returns how many still have it.
    async fn wait_for_removal(&self, key: &str, max_left: usize) -> Result<usize, RuleError> {
        let deadline = Instant::now() + self.reply_timeout;
        loop {
            let left = count_present(&self.nodes.read(key)?);
            if left <= max_left || Instant::now() >= deadline {
                return Ok(left);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Checks the validity that a client has reported for a fresh lock with `LONG_TTL`.
fn check_validity(valid: Duration) -> Result<(), RuleError> {
    if valid <= LONG_TTL && !valid.is_zero() {
        return Ok(());
    }

    // A lock without validity is useless, and one that outlasts its keys is unsafe.
    let harm = if valid.is_zero() { NO_PROGRESS } else { NOT_ON_MAJORITY };
    Err(client_bug(
        harm,
        format!("valid_ms {} for ttl_ms {}", ms(valid), LONG_TTL.as_millis()),
        "return for how many milliseconds the lock is valid from now; the ttl less what has \
         passed, if the library does not tell",
    ))
}

/// Checks that the key has no more than the requested `ttl` left on any node.
fn check_ttl(states: &[KeyState], ttl: Duration) -> Result<(), RuleError> {
    let is_too_long = |state: &KeyState| match *state {
        KeyState::Absent => false,
        KeyState::NoExpiry => true,
        KeyState::ExpiresIn(remaining) => remaining > ttl,
    };
    if states.iter().any(is_too_long) {
        return Err(client_bug(
            KEY_OUTLIVES_TTL,
            "a key that lives for longer than ttl_ms, or for ever",
            "let the library set the ttl that it is asked for, in milliseconds; if it knows only \
             whole seconds, reply to init with \"ttl_step_ms\":1000",
        ));
    }
    Ok(())
}

/// Whether any node has the key. `states` has the state of that key on each node.
fn has_key(states: &[KeyState]) -> bool {
    count_present(states) > 0
}

/// Counts the nodes that have the key.
fn count_present(states: &[KeyState]) -> usize {
    states.iter().filter(|state| **state != KeyState::Absent).count()
}

/// Counts the nodes on which the key has at least `min_ttl` left.
fn count_lasting(states: &[KeyState], min_ttl: Duration) -> usize {
    let lasts = |state: &&KeyState| match state {
        KeyState::Absent => false,
        KeyState::NoExpiry => true,
        KeyState::ExpiresIn(ttl) => *ttl >= min_ttl,
    };
    states.iter().filter(lasts).count()
}

/// Returns a resource name that has not been used before.
fn fresh_resource() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("check:{}:{}", std::process::id(), now.as_nanos())
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
