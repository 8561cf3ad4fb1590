//! The constants and enums that TypeScript shares with Rust. The compiler of each side checks the
//! names that are listed here.

use std::time::Duration;

use redlatch_core::internal::recipes::{self, lead, mark, once, revoke, semaphore};
use redlatch_core::internal::wire::{self, batch};
use redlatch_core::internal::{
    connecting, inspection, lists, load, names, restarts, settings, silence,
};
use redlatch_core::wire::{Script, ScriptCall};
use redlatch_core::{MAX_NODES, Retry, Ttl};

#[path = "../../src/npm/constants.rs"]
mod module;

macro_rules! constants {
    ($($module:ident: $($name:ident)+;)+) => {
        [$($((stringify!($name), $module::$name.literal()),)+)+]
    };
}

macro_rules! enums {
    ($($module:ident::$name:ident: $($variant:ident)+;)+) => {
        [$((stringify!($name), vec![$((stringify!($variant), $module::$name::$variant as u32),)+]),)+]
    };
}

/// Returns the source of `constants.ts`. Bundlers drop unused constants.
pub(crate) fn source() -> String {
    let listed = constants! {
        module: FREE SCRIPT_FAILED SCRIPT_MISSING UNDECIDED;
        names: CLIENT_KEY DONE_MARK NOTIFY_CHANNEL PERMIT_COUNT PERMIT_SEPARATOR
            QUEUE READER_DIGIT READERS_MARK REVOKED_MARK RUN_SEPARATOR SETTINGS_KEY TOKEN_DIGITS;
        settings: ABOVE_GUARD ASK_TIMEOUT HELD_LONG MAX_COMPUTATION MAX_REQUESTS
            DRIFT_PPM MIN_MARGIN REPLICA_PAUSE WAIT;
        silence: MAX_REORDERING;
        load: ASSUMED_TRIP FRESH MAX_ADMISSION MAX_BACKLOG MAX_BODY_KIB MAX_FULL_REQUESTS MAX_INVOCATIONS
            MAX_OPEN_REQUESTS MAX_PIPELINE MAX_PIPELINE_KIB NO_PIPELINE_STATUSES OVERLOADED
            PIPELINE_PAUSE SWEEP_INTERVAL WAITING_TRIPS;
        inspection: FOREIGN_HOLDER FOREIGN_TEXT LATE_TEXT QUARANTINE_TEXT RECORD_HOLDER RECORD_TEXT
            WRONG_TYPE;
        restarts: VETO_ADVICE VETO_TEXT;
        recipes: NOT_SHARED QUOTA_WORDS;
        connecting: CHECK_NAME CHECK_NETWORK CHECK_SERVER CONNECTION_STRING OMIT_USER
            TRY_TLS TRY_WITHOUT_TLS
            TURNS_TLS_ON USE_SENTINELS WITHOUT_TLS WORKER_CLUSTER WORKER_HELD_IDLE WORKER_IDLE
            INFO_PAUSE WORKER_SERVERS
            WORKER_HANDSHAKES WORKER_INVOCATIONS WORKER_MAX_PAUSE WORKER_MIN_PAUSE WORKER_NETWORK
            WORKER_SHORT_TIMEOUT WORKER_TLS CHECK_BINDING CLOSED_HANDSHAKE DISCONNECTION_WORDS;
        lead: CAMPAIGN;
        mark: NOT_MARKED;
        once: MIN_KEEP OBSTACLES RUNS_AGAIN_IN WAIT_TOO_LONG;
        revoke: RELEASE_TTL;
        semaphore: COUNT_REFRESH_PERCENT COUNT_RETENTION EXTRA_SEARCHES MAX_PERMITS
            PERMITS_OUT_OF_RANGE SEARCHES_PER_PERMIT;
        wire: ACQUIRE ACQUIRE_SEVERAL BATCH EXTEND EXTEND_SEVERAL INSPECT INSPECT_SEVERAL MARK
            MISSING_SCRIPT RELEASE RELEASE_SEVERAL REPLACE SHARED STALE_CONNECTION;
        batch: MAX_CHECK_PAUSE MAX_LEN MIN_CHECK_PAUSE MIN_LEN REFUSALS SHARD_SAMPLES;
    };
    let renamed = [
        ("END_OF_TEXT", module::END_OF_TEXT.to_string()),
        ("BY_HASH", ScriptCall::HASH.to_bits().literal()),
        ("BY_TEXT", ScriptCall::TEXT.to_bits().literal()),
        ("MAX_RETRY_DELAY", Retry::MAX_DELAY.literal()),
        ("MAX_TTL", Ttl::LIMIT.as_duration().literal()),
        ("FENCE_RETENTION", wire::Dialect::FENCE_RETENTION.literal()),
        ("MAX_KEYS", wire::Keys::MAX.literal()),
        ("MAX_NAME", wire::Keys::MAX_NAME.literal()),
        ("MAX_NODES", MAX_NODES.literal()),
        ("LISTS_TIMEOUT", lists::TIMEOUT.literal()),
        ("LISTS_GRACE", lists::GRACE.literal()),
        ("RESTART_GRACE", restarts::GRACE.literal()),
        ("NO_SIGN_OF_LIFE", (once::Obstacle::NoSignOfLife as usize).literal()),
        ("BATCH_TEXT", wire::BATCH.text.literal()),
        ("BATCH_KINDS", batch::KINDS.literal()),
    ];
    let enums = enums! {
        load::Lane: First Retry;
        load::Link: Sockets Pipelines Requests Unordered;
        load::SlotUse: InFlight Replied Idle;
        inspection::Content: Free Reserved Lock Done Readers Revoked Foreign Record;
        recipes::Failure: Contended Outage Suspended Denied Invalid;
        revoke::RevocationEnd: Revoked Free NoQuorum;
    };
    let mut lines = vec!["// Made by redlatch-glue. Do not edit.".to_owned()];
    let mut constants: Vec<_> = listed.into_iter().chain(renamed).collect();
    // Put the numbers first, because esbuild inlines only the numbers at the top of a file.
    constants.sort_by_key(|(_, value)| value.parse::<i64>().is_err());
    lines.extend(constants.iter().map(|(name, value)| format!("export const {name} = {value};")));
    lines.extend(enums.map(|(name, variants)| {
        let variants: Vec<_> = variants.iter().map(|(it, at)| format!("{it} = {at}")).collect();
        format!("export enum {name} {{ {} }}", variants.join(", "))
    }));
    lines.join("\n") + "\n"
}

/// Formats a value as a TypeScript literal.
trait Literal {
    fn literal(&self) -> String;
}

/// Implements [`Literal`] with Rust's `Debug` format. Our strings are ASCII, so a Rust string
/// literal is also a valid TypeScript literal.
macro_rules! as_in_rust {
    ($($type:ty),+) => {$(
        impl Literal for $type {
            fn literal(&self) -> String {
                format!("{self:?}")
            }
        }
    )+};
}
as_in_rust!(u16, u32, u64, i32, usize, str);

impl Literal for [u8] {
    fn literal(&self) -> String {
        format!("{:?}", String::from_utf8_lossy(self))
    }
}

impl<T: Literal + ?Sized> Literal for &T {
    fn literal(&self) -> String {
        T::literal(self)
    }
}

impl Literal for Duration {
    fn literal(&self) -> String {
        self.as_millis().to_string()
    }
}

impl Literal for Script {
    fn literal(&self) -> String {
        self.sha1.literal()
    }
}

impl Literal for batch::Kind {
    fn literal(&self) -> String {
        let (letter, sha1, keys) = (char::from(self.letter), self.script.sha1, self.keys);
        format!(
            "{{ letter: {letter:?}, sha1: {sha1:?}, keys: {keys}, args: {} }}",
            self.args.literal()
        )
    }
}

impl<T: Literal> Literal for [T] {
    fn literal(&self) -> String {
        format!("[{}]", self.iter().map(T::literal).collect::<Vec<_>>().join(", "))
    }
}
