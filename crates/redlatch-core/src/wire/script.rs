//! The Lua scripts and their SHA-1 digests.

use super::assemble::{MAX_LEN, assemble, utf8};

/// A script that nodes run: each is one atomic step of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Script {
    /// The Lua source, for `EVAL` and `SCRIPT LOAD`. It is minified (no comments, spaces or long
    /// names), because edge workers carry it in their bundles.
    pub text: &'static str,
    /// Its SHA-1 in lowercase hexadecimal digits, for `EVALSHA`.
    pub sha1: &'static str,
}

/// Assembles a [`Script`] from a file in `lua/`. A test checks that `$sha1` matches.
macro_rules! script {
    ($file:literal, $sha1:literal) => {{
        const SOURCE: &[u8] = include_bytes!(concat!("lua/", $file));
        const PADDED: ([u8; MAX_LEN], usize) = assemble(SOURCE);
        const BYTES: [u8; PADDED.1] = *PADDED.0.first_chunk().expect("the script fits");
        // Keep the source in a `static`. A `const` would be evaluated again for each crate that
        // uses it, which takes seconds.
        static TEXT: &str = utf8(&BYTES);
        Script { text: TEXT, sha1: $sha1 }
    }};
}

// Several lines of the scripts work around server quirks:
//
// - `string.format('%.0f', …)`: when a script passes a round number to a command, Redis 7.2.4
//   formats it with an exponent, which `PXAT` rejects as not an integer (`fpconv_dtoa` in
//   `script_lua.c`; fixed in 7.2.5). Lua's own conversion to a string is no alternative: it keeps
//   14 digits (`LUA_NUMBER_FMT`), and a fence has 16.
// - `math.floor` in `parts/queue.lua` and `parts/standing.lua`: Dragonfly has Lua 5.4, and returns
//   a float as a string, which the client would not understand (dragonflydb/dragonfly#2672).
// - `now + 1` in `shared.lua`: Valkey 8.0 does not keep a key whose `PXAT` has been reached
//   (`checkAlreadyExpired` in `t_string.c`), so the readers' key would vanish within the script.
// - `tonumber` around the fence of readers: that fence is stored with a leading zero, which marks
//   it as the readers'. In arithmetic, gopher-lua reads such a string as octal (its `parseNumber`),
//   which would give a wrong fence.
// - The trial `PUBLISH` in `parts/join.lua`: a listener that the script cannot notify would lose
//   its turn, so it is queued as a poller. This happens if its user lacks the ACL permission to
//   publish, or if it has subscribed on another server of a cluster: `PUBSUB NUMSUB` counts only
//   the subscribers of one server (`pubsub.c` of Redis 7.0.15).

/// Takes the key for a token and raises its fence number.
pub const ACQUIRE: Script = script!("acquire.lua", "4019164f20f81682c0b72aead4daa195f1b10b42");
/// Raises the fence number of a key that holds a token.
pub const SEAL: Script = script!("seal.lua", "f8d3430479c85d6458ffdb0bd1565509de94df80");
/// Extends the expiry of a key that holds a token.
pub const EXTEND: Script = script!("extend.lua", "da42168846efc4d1cfd06c7772963346735ad244");
/// Deletes a key that holds a token. Also adds the client to the lock's queue or removes it, and
/// reserves a free key for the next waiter.
pub const RELEASE: Script = script!("release.lua", "91ba3f38d6488914b59d88d1101ee91ddc0e7548");
/// Reads who holds a key, and its remaining ttl.
pub const INSPECT: Script = script!("inspect.lua", "f22c5223e79ee80603653748c4d105a9edc9b90b");

// The next five scripts are the same operations for several keys. They compute their indexes into
// `KEYS`. Clusters of Alibaba Cloud reject such a script with "bad lua script for redis cluster …
// KEYS should not be in expression" (redisson/redisson#4221, April 2022), unless their
// `script_check_enable` is off (<https://help.aliyun.com/document_detail/92942.html>). So a lock on
// one key uses the separate scripts above, which are also faster.

/// [`ACQUIRE`] for several keys.
pub const ACQUIRE_SEVERAL: Script =
    script!("acquire_several.lua", "3ba37affe073f87e591045b81cb0e1880068e7f6");
/// [`SEAL`] for several keys.
pub const SEAL_SEVERAL: Script =
    script!("seal_several.lua", "16003061287fc54ca798b6a96b5003895d13d881");
/// [`EXTEND`] for several keys.
pub const EXTEND_SEVERAL: Script =
    script!("extend_several.lua", "c118a4ff8d4c5a9c6c7370963ecc054b5e8e8a4a");
/// [`RELEASE`] for several keys.
pub const RELEASE_SEVERAL: Script =
    script!("release_several.lua", "7df0c4ea6b4de0723ceb0d7c6b305699d149728f");
/// [`INSPECT`] for several keys.
pub const INSPECT_SEVERAL: Script =
    script!("inspect_several.lua", "48722e01b00911ef59015dd2ff2e9ab63e1b01d3");

/// Returns a poller's position in a queue (R18).
pub const PEEK: Script = script!("peek.lua", "94a0c9058a18c4c61eecb19ad3f57a8a7091b4ab");

/// Every command of a reader (R19).
pub const SHARED: Script = script!("shared.lua", "7435cd2146dd03e5af9b9a4d47fd44aa883382a8");

/// Replaces the value of a lock's key, to revoke the lock.
pub const REPLACE: Script = script!("replace.lua", "766db2f37742fb51f15e5e04604ef51907ab548a");

/// Marks a job as done, and keeps that mark for a given time.
pub const MARK: Script = script!("mark.lua", "3fe4daf322fc8189843f78bb39808fb05c7e7239");

/// [`RELEASE`], [`EXTEND`] and the usual cases of [`ACQUIRE`], for several locks at once.
pub const BATCH: Script = script!("batch.lua", "c0292428917f0efa53a68e3b6b3f34608ce00025");

/// Exempts a new node from quarantine (R16). Has no effect if the restart guard has seen the node
/// before.
pub const DECLARE_FRESH: Script =
    script!("declare_fresh.lua", "e3e3cbbc1552e0f7b166a0304f396de47602318b");

/// Reads the node lists that clients have registered, and registers one: see `lists.rs`.
pub const LISTS: Script = script!("lists.lua", "c346dfe47042dacc874b52d3aa5ff0aca62d0cdb");

/// The scripts that clients need, with their names. [`BATCH`] is optional, so it stays out of this
/// table, and out of the bundles of edge workers.
pub static REQUIRED_SCRIPTS: &[(&str, Script)] = &[
    ("acquire", ACQUIRE),
    ("seal", SEAL),
    ("extend", EXTEND),
    ("release", RELEASE),
    ("inspect", INSPECT),
    ("acquire_several", ACQUIRE_SEVERAL),
    ("seal_several", SEAL_SEVERAL),
    ("extend_several", EXTEND_SEVERAL),
    ("release_several", RELEASE_SEVERAL),
    ("inspect_several", INSPECT_SEVERAL),
    ("declare_fresh", DECLARE_FRESH),
    ("peek", PEEK),
    ("replace", REPLACE),
    ("mark", MARK),
    ("shared", SHARED),
    ("lists", LISTS),
];

/// Returns every script of this version, for `SCRIPT LOAD`. Users who may not send scripts call
/// them by their SHAs.
pub fn all_scripts() -> impl Iterator<Item = Script> {
    REQUIRED_SCRIPTS.iter().map(|(_, script)| *script).chain([BATCH])
}
