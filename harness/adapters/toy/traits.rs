//! The arguments of the toy client: bugs, and styles that are correct.

use std::collections::HashSet;

use serde::Deserialize;

/// A planted bug. Each is a real or a plausible mistake in a lock client.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Hash)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Bug {
    /// One vote is a majority.
    OneNode,
    /// Half of the nodes are a majority.
    Half,
    /// The majority is computed only from the nodes that reply.
    MajorityOfAnswers,
    /// The quorum is one vote more than a majority.
    OneVoteTooMany,
    /// Every node has to grant the lock.
    AllNodes,
    /// Despite `AllNodes`, one attempt of one client succeeds while a node fails.
    LuckyOnce,
    /// An acquire fails as soon as one node replies with an error.
    GivesUpAtError,
    /// An acquire makes only one attempt, however long it may wait.
    NoWait,
    /// Acquiring overwrites the key of another client.
    Overwrite,
    /// Releasing deletes the key of another client.
    DeleteAny,
    /// On connecting, the client deletes all keys that it has used, in case it left them behind.
    DeleteOnConnect,
    /// Acquiring a lock twice with the same token releases it.
    Toggle,
    /// The key never expires.
    NoTtl,
    /// The validity is not reduced to allow for clock drift.
    NoDriftMargin,
    /// The validity is counted from the last reply, not from the first request.
    ValidityFromReply,
    /// The validity is always one day. This imitates an underflow, as when an acquire takes longer
    /// than the ttl.
    EndlessValidity,
    /// An extension succeeds however few nodes confirm it.
    BlindExtension,
    /// Commands have no timeout.
    NoTimeout,
    /// The client does not reconnect after a connection breaks.
    NoReconnect,
    /// A connection is reused after a timeout, so the next command reads the late reply.
    StaleReply,
    /// Scripts are loaded once, and `NOSCRIPT` is an error.
    NoRetryOnNoscript,
    /// Declares `cleanup`, but does not remove the keys of a failed attempt.
    NoCleanup,
    /// Declares `cleanup`, but sends only one release for a failed attempt. An acquire that arrives
    /// after that release leaves its key behind.
    DropLateReplies,
    /// Declares `guard`, but counts the votes of nodes that have lost their data.
    NoGuard,
    /// Declares `fence`, but each client has a separate counter.
    OwnFences,
    /// Declares `fence`, but uses the time of an arbitrary node as the fence.
    FenceFromNodeClock,
    /// Releasing reads the token, and deletes the key with a second command.
    GetThenDelete,
    /// Extending reads the token, and sets the ttl with a second command.
    GetThenExpire,
    /// Acquiring sets the key, and its ttl with a second command.
    SetThenExpire,
    /// Extending does not compare the token.
    ExtendAny,
    /// The ttl in milliseconds is sent as seconds.
    TtlInSeconds,
    /// The ttl in seconds is sent as milliseconds.
    TtlInMilliseconds,
    /// The allowance for drift is added to the validity.
    DriftAdded,
    /// The client uses only the nodes that reply at startup.
    MajorityAtStart,
    /// An acquire waits for all nodes, and succeeds however long that took.
    GrantExpired,
    /// An extension waits for all nodes, and succeeds however long that took.
    ExtendExpired,
    /// A rejection counts as a vote.
    RefusalsAsVotes,
    /// Votes from failed attempts still count.
    StaleVotes,
    /// The elapsed time is subtracted from the validity in seconds, as if they were milliseconds.
    ElapsedInSeconds,
    /// All locks have the same token.
    SameToken,
    /// Renewal does not report a failure, and keeps running.
    SilentRenewal,
    /// The client mistakes one read-only node plus one node that is down for a failover, and then
    /// proceeds without the lock. This bug needs two concurrent faults.
    FailOpen,
    /// Renewal is never started.
    NoRenewal,
    /// The key holds a deadline by its holder's wall clock. A client whose own clock is past that
    /// deadline takes over the lock.
    TakeoverByWallClock,
    /// The key expires at a time that the client has read from its wall clock.
    ExpiryByWallClock,
    /// Restricts the quorum and validity bugs to extensions. Acquires are correct.
    InExtension,
}

/// A way in which a correct client may differ from Redlatch. By default, the toy does not delete
/// its keys when the validity ends (see `DeletesAtEnd`).
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Hash)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Style {
    /// The client queries the nodes sequentially.
    OneByOne,
    /// The key on the last node is never released, and left to expire.
    LeavesKey,
    /// A timer deletes the keys when the validity ends.
    DeletesAtEnd,
    /// The client waits for up to 200 ms between two attempts.
    SlowRetries,
    /// The key is a Redis hash, and the token is its field.
    Hash,
    /// The key's value is the token followed by the node's time.
    Stamped,
    /// The token contains a deadline by the client's wall clock, which no client acts on.
    Dated,
    /// All locks of a process have one token, as a reentrant lock has for each thread.
    OneToken,
    /// A lock that another client holds is reported as an outage.
    BusyIsError,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Hash)]
#[serde(untagged)]
enum Trait {
    Bug(Bug),
    Style(Style),
}

#[derive(Clone)]
pub(crate) struct Traits(HashSet<Trait>);

impl Traits {
    /// Parses the command-line arguments. Exits the process if an argument is unknown.
    pub(crate) fn of_arguments() -> Self {
        let parse = |name: String| {
            serde_json::from_value(name.as_str().into()).unwrap_or_else(|_| {
                eprintln!("{name} is neither a bug nor a style of the toy client");
                std::process::exit(2);
            })
        };
        Self(std::env::args().skip(1).map(parse).collect())
    }

    /// Returns the capabilities that the planted bugs falsely declare.
    pub(crate) fn false_claims(self) -> impl Iterator<Item = &'static str> {
        let claims = [
            (Bug::NoCleanup, "cleanup"),
            (Bug::DropLateReplies, "cleanup"),
            (Bug::NoGuard, "guard"),
            (Bug::OwnFences, "fence"),
            (Bug::FenceFromNodeClock, "fence"),
        ];
        claims.into_iter().filter(move |(bug, _)| self.has(*bug)).map(|(_, claim)| claim)
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.0.contains(&Trait::Bug(bug))
    }

    pub(crate) fn is(&self, style: Style) -> bool {
        self.0.contains(&Trait::Style(style))
    }
}
