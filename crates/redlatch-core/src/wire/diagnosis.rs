//! Recognises the errors of servers, for all clients and the health check.

use super::call::contains;

/// The known cause of an error reply from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnosis {
    /// The password or token is missing or wrong.
    Login,
    /// The user lacks the ACL permission for a command or a key.
    Rights,
    /// An HTTP proxy or a gateway refuses the request, for a reason that is not from Redis.
    Gateway,
    /// Scripts may not call `TIME`.
    NoTime,
    /// Scripts may not call `INFO`.
    NoInfo,
    /// Scripts may not call another command, or use a key.
    ScriptRefused,
    /// The node lacks a script, and the user may not send it.
    NoScripts,
    /// A managed service has suspended the database.
    Quota,
    /// The server is a cluster shard, and another shard has the key.
    Cluster,
    /// A cluster is moving the key's slot.
    Moving,
    /// The keys of one script are in different slots of a cluster.
    CrossSlot,
    Full,
    /// The server is a replica.
    ReadOnly,
    Loading,
    Busy,
    CannotSave,
    NoReplicas,
    TooManyClients,
    /// A key of the lock holds a value that is not a string.
    WrongType,
    /// The server does not have the database of the address.
    Database,
    /// The user may not use the database of the address. Valkey 9.1 has such permissions.
    DatabaseDenied,
    /// The server has no password, and so serves only its own machine.
    Protected,
    /// The server lacks `SET … PXAT`.
    OldServer,
}

/// Phrases that identify an error; the first match wins.
///
/// Matching the error code at the start of the message is not enough. Redis 6.2 puts
/// `ERR Error running script` before an error within a script (`scripting.c` of 6.2.14). Proxies
/// and client libraries add prefixes too, and some replace the code.
const SIGNS: &[(&str, Diagnosis)] = {
    use Diagnosis::*;
    &[
        ("protected mode", Protected),
        ("has no scripts", NoScripts),
        ("permissions to access database", DatabaseDenied),
        ("may not call TIME", NoTime),
        ("may not call INFO", NoInfo),
        ("user executing the script", ScriptRefused),
        ("ACL failure", ScriptRefused),
        ("command is not allowed from", ScriptRefused),
        ("command called from", ScriptRefused),
        // Upstash's daily, monthly and storage limits. Without these phrases, a call would keep
        // retrying until its wait ends. Per-second limits are transient, so they are not listed.
        // See `max_daily_request_limit`, `max_requests_limit` and `db_capacity_quota_exceeded` in
        // `redis/troubleshooting` of upstash/docs.
        ("request limit exceeded", Quota),
        ("requests limit exceeded", Quota),
        ("quota exceeded", Quota),
        // An Upstash error, as quoted in AmoabaKelvin/ishortn.ink#223 (July 2025). We take it to
        // mean that the spending limit was reached, which is unconfirmed.
        ("temporarily rate-limited", Quota),
        ("NOAUTH", Login),
        ("WRONGPASS", Login),
        ("Authentication required", Login),
        // Some servers reject authentication with the generic code `ERR`. Match their text, or a
        // call would retry as in an outage. The next two phrases and "Client sent AUTH" are in
        // twemproxy 0.5.0 (`nc_redis.c`), Envoy (`redis_proxy/proxy_filter.cc`, commit 022e700) and
        // Kvrocks (`cmd_server.cc`, commit 0057cb2). It is unconfirmed whether services that are
        // built on Redis 5 use the same phrases.
        ("invalid password", Login),
        ("Invalid password", Login),
        // The next three phrases avoid the word "password". Clients redact the password from an
        // error, so if the password is literally "password", a phrase with that word would not
        // match.
        ("invalid username", Login),
        ("Client sent AUTH", Login),
        ("called without any", Login),
        ("but no password is set", Login),
        // A server without ACL users replies this to `AUTH USER PASSWORD`. None of our other
        // commands gets this error.
        ("wrong number of arguments", Login),
        // Before authentication, Redis rejects a command of more than 10 arguments with a protocol
        // error, not with `NOAUTH` (redis/redis#9588; redis/node-redis#2286 quotes Redis 7.0.4).
        ("error: unauthenticated", Login),
        // It is unconfirmed which server or proxy sends this phrase.
        ("authentication failed", Login),
        ("without any password configured", Login),
        ("HTTP 401", Login),
        ("NOPERM", Rights),
        ("has no permissions", Rights),
        ("MOVED", Cluster),
        ("ASK", Cluster),
        ("TRYAGAIN", Moving),
        ("CROSSSLOT", CrossSlot),
        ("OOM", Full),
        ("READONLY", ReadOnly),
        // A replica that has no link to its primary.
        ("MASTERDOWN", ReadOnly),
        ("stale replica", ReadOnly),
        // Match redis-rs's spelling of the codes too. Version 1.8 prints the name of its
        // `ServerErrorKind` in place of the code (`Display` in its `errors/server_error.rs`).
        ("NoPerm:", Rights),
        ("Moved:", Cluster),
        ("Ask:", Cluster),
        ("TryAgain:", Moving),
        ("CrossSlot:", CrossSlot),
        ("ReadOnly:", ReadOnly),
        ("MasterDown:", ReadOnly),
        ("LOADING", Loading),
        ("is loading the dataset", Loading),
        ("BUSY", Busy),
        ("MISCONF", CannotSave),
        ("NOREPLICAS", NoReplicas),
        ("max number of clients", TooManyClients),
        ("WRONGTYPE", WrongType),
        ("HTTP 403:", Gateway),
        // Webdis refuses a command that its ACL forbids with a bare 403, without a Redis error
        // (`CMD_ACL_FAIL` in `src/worker.c`, commit 0a27fc7). A 403 that has a text matches the
        // previous entry instead.
        ("HTTP 403", Rights),
        ("DB index", Database),
        ("SELECT is not allowed", Database),
        // Upstash's reply to `SELECT`, according to its users. tbphp/gpt-load#124 (August 2025)
        // quotes the error, without naming the service.
        ("Only 0th database", Database),
        // The npm package's message for any other failure of `SELECT`.
        ("cannot select database", Database),
        // `SET` has had `PXAT` only since Redis 6.2 (`t_string.c`). An older server replies with
        // this error, which does not name the unknown option.
        ("ERR syntax error", OldServer),
    ]
};

impl Diagnosis {
    /// Returns `None` for an error that is not known. Such an error is quoted, and gets no advice.
    #[must_use]
    pub fn of(error: &[u8]) -> Option<Self> {
        let (_, diagnosis) = SIGNS.iter().find(|(sign, _)| has_words(error, sign.as_bytes()))?;
        // The advice for `Cluster` is to use a cluster client. But an error that mentions
        // redirections already comes from a cluster client, which follows `MOVED` and `ASK`.
        let is_followed = *diagnosis == Self::Cluster && contains(error, b"redirections");
        Some(if is_followed { Self::Moving } else { *diagnosis })
    }

    /// Returns `true` if the error is persistent: a retry gets the same reply.
    #[must_use]
    pub const fn is_lasting(self) -> bool {
        self.is_suspension()
            || matches!(
                self,
                Self::Login
                    | Self::Rights
                    | Self::Gateway
                    | Self::NoTime
                    | Self::NoInfo
                    | Self::ScriptRefused
                    | Self::Database
                    | Self::DatabaseDenied
                    | Self::OldServer
            )
    }

    /// Returns `true` if a quota is used up, or the scripts are not loaded. Such an error persists
    /// for a while, but can end without any change to the client or to its Redis user.
    #[must_use]
    pub const fn is_suspension(self) -> bool {
        matches!(self, Self::Quota | Self::NoScripts)
    }

    /// Returns the advice for a known error. Returns `None` if the error is unknown, or already
    /// contains advice for a Cloudflare Worker ("a Worker cannot …").
    #[must_use]
    pub fn advice_on(error: &[u8]) -> Option<&'static str> {
        Self::of(error).filter(|_| !contains(error, b"a Worker cannot")).map(Self::advice)
    }

    /// Returns advice on how to fix the error.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Login => "correct the user and the password, or the token",
            Self::Rights => "give the user the rights that docs/permissions.md lists",
            Self::Gateway => "check the URL, and the access rules of the proxy and its gateway",
            Self::NoTime => "allow TIME (+time), or use the plain dialect, which does not need it",
            Self::NoInfo => "allow INFO (+info), or leave the restart guard out",
            Self::ScriptRefused => {
                "allow the commands that docs/permissions.md lists; `ACL LOG` names a missing right"
            }
            Self::NoScripts => {
                "load the scripts of each version in use, after each start of the server"
            }
            Self::Quota => "raise the limit of the database, or wait until it is reset",
            Self::Cluster => "list the whole Redis Cluster as one node, with a cluster client",
            Self::Moving => "wait until the cluster has moved the key's slot",
            Self::CrossSlot => {
                "the restart guard does not work with a Redis Cluster, and resources of one lock need the same {hash tag}"
            }
            Self::Full => {
                "free memory, or raise `maxmemory`; the fence of each name stays for five minutes by default (`fence_retention`, `fenceRetention`, `--fence-retention`)"
            }
            Self::Protected => {
                "give the server a password (`requirepass`), and put it into the address"
            }
            Self::OldServer => {
                "fences need Redis 6.2 or later: upgrade the server, or choose the plain dialect (the option `plain`), which has no fences"
            }
            Self::ReadOnly => {
                "it is a replica: wait for the end of a failover, or else connect to a primary"
            }
            Self::Loading => "wait until it has loaded its data",
            Self::Busy => "end the script that blocks it (`SCRIPT KILL`)",
            Self::CannotSave => {
                "let the server write to its disk again: its log says why it cannot"
            }
            Self::NoReplicas => {
                "wait for its replicas, or repair them: `min-replicas-to-write` stops a primary that has none, so that a replaced one grants no locks"
            }
            Self::TooManyClients => "raise `maxclients`, or close connections that are not used",
            Self::Database => "correct the number of the database in the address",
            Self::DatabaseDenied => {
                "put the user's database into the address, or allow this one (`db=N` in `ACL SETUSER`)"
            }
            Self::WrongType => "the key has other data: give locks a key prefix",
        }
    }
}

/// Returns `true` if a retry would get the same error from the node: it denies access, has used up
/// a quota, lacks the scripts or the database, or is too old.
#[must_use]
pub fn is_denied(error: &[u8]) -> bool {
    Diagnosis::of(error).is_some_and(Diagnosis::is_lasting)
}

/// Returns `true` if an error is transient: the node is loading its data, is busy with a slow
/// script, is a replica, has too few replicas, or redirects to another cluster shard. The node has
/// not run the command, and a retry may soon succeed.
#[must_use]
pub fn is_passing(error: &[u8]) -> bool {
    use Diagnosis::{Busy, Cluster, Loading, NoReplicas, ReadOnly};
    matches!(Diagnosis::of(error), Some(Loading | ReadOnly | NoReplicas | Busy | Cluster))
}

/// Error codes after which the client should reconnect to the same address, as it does after a
/// replica's errors. A new connection may reach the new primary, and it authenticates again.
pub const STALE_CONNECTION: &[&str] = &["MOVED", "REDIRECT", "CLUSTERDOWN", "NOREPLICAS", "NOAUTH"];

/// Returns `true` if `words` occur in `error`, and not inside longer words.
fn has_words(error: &[u8], words: &[u8]) -> bool {
    let is_letter = |at: usize| error.get(at).is_some_and(u8::is_ascii_alphabetic);
    error.windows(words.len()).enumerate().any(|(at, window)| {
        window == words && !is_letter(at.wrapping_sub(1)) && !is_letter(at + words.len())
    })
}
