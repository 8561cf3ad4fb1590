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
    /// Only the nodes that answer count.
    MajorityOfAnswers,
    /// A majority and one more is needed.
    OneVoteTooMany,
    /// Every node has to grant the lock.
    AllNodes,
    /// Despite `AllNodes`, one attempt of one client succeeds while a node fails.
    LuckyOnce,
    /// An acquire fails as soon as one node answers with an error.
    GivesUpAtError,
    /// An acquire makes only one attempt, however long it may wait.
    NoWait,
    /// Acquiring overwrites the key of another client.
    Overwrite,
    /// Releasing deletes the key of another client.
    DeleteAny,
    /// A new connection deletes the keys that the client knows, because it may have left them.
    DeleteOnConnect,
    /// Acquiring a lock twice with the same token releases it.
    Toggle,
    /// The key never expires.
    NoTtl,
    /// The validity is not reduced by the drift of clocks.
    NoDriftMargin,
    /// The validity is counted from the last reply, not from the first request.
    ValidityFromReply,
    /// The validity of a lock that took longer than its ttl becomes negative, and so very long.
    EndlessValidity,
    /// An extension counts however few nodes confirm it.
    BlindExtension,
    /// A node may take as long as it likes.
    NoTimeout,
    /// A connection that broke is not replaced.
    NoReconnect,
    /// A connection is reused after a timeout, so the next command reads the late reply.
    StaleReply,
    /// Scripts are loaded once, and NOSCRIPT is an error.
    NoRetryOnNoscript,
    /// Claims `cleanup`, but does not remove the keys of a failed attempt.
    NoCleanup,
    /// Claims `cleanup`, but removes the keys of a failed attempt only once, however late its
    /// commands arrive.
    DropLateReplies,
    /// Claims `guard`, but counts the votes of nodes that have lost their data.
    NoGuard,
    /// Claims `fence`, but each client counts on its own.
    OwnFences,
    /// Claims `fence`, but takes the time of any node for one.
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
    /// Only the nodes that answer at the start are used.
    MajorityAtStart,
    /// An acquire waits for all nodes, and is granted however long that has taken.
    GrantExpired,
    /// The same for an extension.
    ExtendExpired,
    /// A node that refuses counts as one that has accepted.
    RefusalsAsVotes,
    /// The votes of attempts that have failed still count.
    StaleVotes,
    /// The time of the attempt is taken off the validity in seconds, as if they were milliseconds.
    ElapsedInSeconds,
    /// All locks have the same token.
    SameToken,
    /// Renewal goes on without a word when it fails.
    SilentRenewal,
    /// A node that is read-only beside one that is down is taken for a failover, during which the
    /// client goes on without the lock. It takes two faults at once.
    FailOpen,
    /// Renewal is never started.
    NoRenewal,
    /// The key has a deadline by its holder's wall clock. A client whose own clock is past that
    /// takes the lock over.
    TakeoverByWallClock,
    /// The key expires at a time that the client has read from its wall clock.
    ExpiryByWallClock,
    /// Acquires are correct: the bugs of the majority and of the validity are only in extensions.
    InExtension,
}

/// Ways in which a correct client may differ from Redlatch. Without any, it has no timer.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Hash)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Style {
    /// Nodes are asked one after the other.
    OneByOne,
    /// The key on the last node is never released, and left to expire.
    LeavesKey,
    /// A timer deletes the keys when the validity ends.
    DeletesAtEnd,
    /// It waits for up to 200 ms between two attempts.
    SlowRetries,
    /// The key is a hash, and the token its field.
    Hash,
    /// The key has the time of the node after the token.
    Stamped,
    /// The token has a deadline by the client's wall clock, on which nobody acts.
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
    /// Reads the arguments of this program, and ends it if one is unknown.
    pub(crate) fn of_arguments() -> Self {
        let parse = |name: String| {
            serde_json::from_value(name.as_str().into()).unwrap_or_else(|_| {
                eprintln!("{name} is neither a bug nor a style of the toy client");
                std::process::exit(2);
            })
        };
        Self(std::env::args().skip(1).map(parse).collect())
    }

    /// The capabilities that its bugs claim.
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
