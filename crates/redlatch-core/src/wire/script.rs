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

/// A script as an earlier Redlatch release shipped it. Nodes know it by its SHA, so its source must
/// never change.
macro_rules! released {
    ($file:literal, $sha1:literal) => {
        Script { text: include_str!(concat!("lua/released/", $file)), sha1: $sha1 }
    };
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
pub const ACQUIRE: Script = script!("acquire.lua", "2f3eb6cb720d190eb7273fdad7f9d520e742c134");
/// Raises the fence number of a key that holds a token.
pub const SEAL: Script = script!("seal.lua", "f8d3430479c85d6458ffdb0bd1565509de94df80");
/// Extends the expiry of a key that holds a token.
pub const EXTEND: Script = script!("extend.lua", "5ff0837103e3bcc54d13b83e8dff6fc73f4ba7e1");
/// Deletes a key that holds a token. Also adds the client to the lock's queue or removes it, and
/// reserves a free key for the next waiter.
pub const RELEASE: Script = script!("release.lua", "46981448638edf8db03bc43d54940a34a0f57071");
/// Reads who holds a key, and its remaining ttl.
pub const INSPECT: Script = script!("inspect.lua", "888cd407dda2f2514783f4e99b1043937023bb96");

// The next five scripts are the same operations for several keys. They compute their indexes into
// `KEYS`. Clusters of Alibaba Cloud reject such a script with "bad lua script for redis cluster …
// KEYS should not be in expression" (redisson/redisson#4221, April 2022), unless their
// `script_check_enable` is off (<https://help.aliyun.com/document_detail/92942.html>). So a lock on
// one key uses the separate scripts above, which are also faster.

/// [`ACQUIRE`] for several keys.
pub const ACQUIRE_SEVERAL: Script =
    script!("acquire_several.lua", "e9e4092a54a29c20e85963c0661b3332e985d83f");
/// [`SEAL`] for several keys.
pub const SEAL_SEVERAL: Script =
    script!("seal_several.lua", "16003061287fc54ca798b6a96b5003895d13d881");
/// [`EXTEND`] for several keys.
pub const EXTEND_SEVERAL: Script =
    script!("extend_several.lua", "c118a4ff8d4c5a9c6c7370963ecc054b5e8e8a4a");
/// [`RELEASE`] for several keys.
pub const RELEASE_SEVERAL: Script =
    script!("release_several.lua", "4b690c99037bda89c1da68a218ccc380f90f366d");
/// [`INSPECT`] for several keys.
pub const INSPECT_SEVERAL: Script =
    script!("inspect_several.lua", "48722e01b00911ef59015dd2ff2e9ab63e1b01d3");

/// Returns a poller's position in a queue (R18).
pub const PEEK: Script = script!("peek.lua", "94a0c9058a18c4c61eecb19ad3f57a8a7091b4ab");

/// Every command of a reader (R19).
pub const SHARED: Script = script!("shared.lua", "fb717ae213b05b1d2acfbae385a0ccee7ef730c7");

/// Replaces the value of a lock's key, either to revoke the lock or to mark its job as done.
#[doc(hidden)]
pub const REPLACE: Script = script!("replace.lua", "195ef54a5e5b5cf92008436135af54eba3fea670");

/// Marks a job as done, and keeps that mark for a given time.
#[doc(hidden)]
pub const MARK: Script = script!("mark.lua", "9c731ed56b86abcd674466c0bfb23c59a547de6b");

/// [`RELEASE`], [`EXTEND`] and the usual cases of [`ACQUIRE`], for several locks at once.
#[doc(hidden)]
pub const BATCH: Script = script!("batch.lua", "901d7e3d87e8b614cbab0829a90a6fe1ad32633b");

/// Exempts a new node from quarantine (R16). Has no effect if the restart guard has seen the node
/// before.
pub const DECLARE_FRESH: Script =
    script!("declare_fresh.lua", "e3e3cbbc1552e0f7b166a0304f396de47602318b");

/// Reads the node lists that clients have registered, and registers one: see [`crate::lists`].
pub const LISTS: Script = script!("lists.lua", "82d3cf7503a6afb967b8b934912a25b5b277f367");

/// The legacy version of [`RELEASE`], from commit 45a02a2.
#[doc(hidden)]
pub const RELEASE_45A02A2: Script =
    released!("45a02a2/release.lua", "9772260308e329349600b825eae12d5cf077808d");

/// [`BATCH`], and its released versions.
pub(super) const BATCHES: [Script; 3] = [
    BATCH,
    released!("f9afa440/batch.lua", "12b6846db4ccc77447aff56e9ee8450f8c2f4422"),
    released!("d5ddf26/batch.lua", "61b4ef292f6d1b523be1af0e3e0acec116695ff4"),
];

/// The current version of a script, and its versions in earlier Redlatch releases. All of them take
/// the same arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Versions {
    pub name: &'static str,
    pub current: Script,
    /// How many of the latest released script sets have this script unchanged. 0 means that it has
    /// changed since the latest set.
    pub unchanged_in: u8,
    /// The SHAs of the other versions, newest first. Only the SHAs are listed, so that the bundles
    /// of edge workers need not contain the sources.
    pub released: &'static [&'static str],
}

macro_rules! versions {
    ($($name:literal: $current:expr, $unchanged_in:literal => $($released:expr),*;)+) => {
        #[doc(hidden)]
        pub static VERSIONS: &[Versions] = &[$(Versions {
            name: $name,
            current: $current,
            unchanged_in: $unchanged_in,
            released: &[$($released.sha1),*],
        }),+];

        /// Every script that a client of any release calls, for `SCRIPT LOAD`. Users who may not
        /// send scripts call them by their SHAs.
        pub fn all_scripts() -> impl Iterator<Item = Script> {
            // `BATCH` is optional, so it stays out of `VERSIONS` and the bundles of edge workers.
            [$($current, $($released,)*)+].into_iter().chain(BATCHES)
        }
    };
}

versions! {
    "acquire": ACQUIRE, 0
        => released!("f9afa440/acquire.lua", "599d4f1261656936d14a8130890bb964cb672ff1"),
           released!("d5ddf26/acquire.lua", "686fab4d5c3eb079220f21bd754903b2ce2d0c43"),
           released!("45a02a2/acquire.lua", "cd02c3f57ec9e6c0dd6e0096f81fa3dfd8ce39d0");
    "seal": SEAL, 3
        => released!("45a02a2/seal.lua", "ea093289f575a40b3e8e7edc98e8961c4516ebfb");
    "extend": EXTEND, 3
        => released!("45a02a2/extend.lua", "c3028851cd9718089b74507e739418f13038a43a");
    "release": RELEASE, 0
        => released!("f9afa440/release.lua", "7b4f73e35844b1c401ccc46e6c7f1c150a769163"),
           released!("d5ddf26/release.lua", "49cd042ee6e2c39a04b1b4ad388bb632bc52432c"),
           released!("7a7df3d/release.lua", "e11b0eb45f741b18c08949e094c43445cf590c5c"),
           RELEASE_45A02A2;
    "inspect": INSPECT, 3
        => released!("45a02a2/inspect.lua", "c31a2dda29f7437b6cc8de9418df2a4de1f6d54e");
    "acquire_several": ACQUIRE_SEVERAL, 0
        => released!("f9afa440/acquire_several.lua", "6127670b7fd67d57966239590309238e640f9f2f"),
           released!("d5ddf26/acquire_several.lua", "7499c17c805e5e3ce90518d376c31a1dfaf22531"),
           released!("45a02a2/acquire_several.lua", "19a6a5c1fac42b0c180ab94a1ce0387eff3645b6");
    "seal_several": SEAL_SEVERAL, 3
        => released!("45a02a2/seal_several.lua", "98ba4fe2a955efa21106194724bda62809c1ce10");
    "extend_several": EXTEND_SEVERAL, 3
        => released!("45a02a2/extend_several.lua", "45198baf56bcacf73ec1626c16a0616e1c872bc9");
    "release_several": RELEASE_SEVERAL, 0
        => released!("f9afa440/release_several.lua", "838d5993a14663900d69e210849ac4ade26288ca"),
           released!("d5ddf26/release_several.lua", "e4e586dad0e67e0d73ea147baa344ab93768a974"),
           released!("45a02a2/release_several.lua", "014f8f85c822fd7cce666e26e0808006795e0cc9");
    "inspect_several": INSPECT_SEVERAL, 3
        => released!("45a02a2/inspect_several.lua", "f2772eb7f79499f1febc4ae40675ac8f98180b82");
    "declare_fresh": DECLARE_FRESH, 2
        => released!("d5ddf26/declare_fresh.lua", "4a0cf7a24d2e9dd14e82da68f156f0e764368399"),
           released!("45a02a2/declare_fresh.lua", "c0cd3e8ef2819ac5f0e888c4a5ad997c54ea3d8e");
    "peek": PEEK, 2
        => released!("d5ddf26/peek.lua", "c6fa47ed36d3ae6b8f30fbaefbe9a4cdc6c6a11a");
    "replace": REPLACE, 3 =>;
    "mark": MARK, 2 =>;
    "shared": SHARED, 0
        => released!("f9afa440/shared.lua", "4af366ec1ed1b1b0fbaacd6faa017053bb351e7b"),
           released!("04acbc6/shared.lua", "6382fa930fc32e6def254772b9b76543cfad437e"),
           released!("d5ddf26/shared.lua", "1efeaf2ff24e8b5c27d3b96415e52c868b810130"),
           released!("7a7df3d/shared.lua", "4c26d1e2235b945eee32d86a42c8afdf2aabec00");
    "lists": LISTS, 3
        => released!("7a7df3d/lists.lua", "6b78554251c03d9f94c8268f3f8b002f5ead0957");
}

/// The basic scripts of exclusive locks, without others such as `PEEK` and `BATCH`. See also
/// [`all_scripts`].
pub const SCRIPTS: [Script; 11] = [
    ACQUIRE,
    SEAL,
    EXTEND,
    RELEASE,
    INSPECT,
    ACQUIRE_SEVERAL,
    SEAL_SEVERAL,
    EXTEND_SEVERAL,
    RELEASE_SEVERAL,
    INSPECT_SEVERAL,
    DECLARE_FRESH,
];
