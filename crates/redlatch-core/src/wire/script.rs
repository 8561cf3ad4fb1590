//! The Lua texts and their SHA-1.

/// A script that nodes run: each is one atomic step of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Script {
    /// The Lua text, for `EVAL` and `SCRIPT LOAD`: without the comments and the indentation of its
    /// source, because edge workers carry it in their bundles and send it with every command.
    pub text: &'static str,
    /// Its SHA-1 in lowercase hexadecimal digits, for `EVALSHA`.
    pub sha1: &'static str,
}

/// The script in a file.
macro_rules! script {
    ($file:literal, $sha1:literal) => {{
        const SOURCE: &[u8] = include_bytes!($file);
        const LEN: usize = strip(SOURCE, &mut []);
        const TEXT: [u8; LEN] = {
            let mut text = [0; LEN];
            strip(SOURCE, &mut text);
            text
        };
        Script {
            text: match core::str::from_utf8(&TEXT) {
                Ok(text) => text,
                Err(_) => panic!("the source is UTF-8"),
            },
            sha1: $sha1,
        }
    }};
}

/// Takes the key for a token and raises its fence number.
pub const ACQUIRE: Script = script!("acquire.lua", "cd02c3f57ec9e6c0dd6e0096f81fa3dfd8ce39d0");
/// Raises the fence number of a key that holds a token.
pub const SEAL: Script = script!("seal.lua", "ea093289f575a40b3e8e7edc98e8961c4516ebfb");
/// Lets a key that holds a token live longer.
pub const EXTEND: Script = script!("extend.lua", "c3028851cd9718089b74507e739418f13038a43a");
/// Deletes a key that holds a token.
pub const RELEASE: Script = script!("release.lua", "e11b0eb45f741b18c08949e094c43445cf590c5c");
/// Reads who holds a key, and for how long still.
pub const INSPECT: Script = script!("inspect.lua", "c31a2dda29f7437b6cc8de9418df2a4de1f6d54e");

// The same for several keys. Some rented servers reject scripts that compute which key they use, so
// a lock on one key has scripts of its own. They are also faster.

/// [`ACQUIRE`] for several keys.
pub const ACQUIRE_SEVERAL: Script =
    script!("acquire_several.lua", "19a6a5c1fac42b0c180ab94a1ce0387eff3645b6");
/// [`SEAL`] for several keys.
pub const SEAL_SEVERAL: Script =
    script!("seal_several.lua", "98ba4fe2a955efa21106194724bda62809c1ce10");
/// [`EXTEND`] for several keys.
pub const EXTEND_SEVERAL: Script =
    script!("extend_several.lua", "45198baf56bcacf73ec1626c16a0616e1c872bc9");
/// [`RELEASE`] for several keys.
pub const RELEASE_SEVERAL: Script =
    script!("release_several.lua", "014f8f85c822fd7cce666e26e0808006795e0cc9");
/// [`INSPECT`] for several keys.
pub const INSPECT_SEVERAL: Script =
    script!("inspect_several.lua", "f2772eb7f79499f1febc4ae40675ac8f98180b82");

/// Every command of a reader (R19).
pub const SHARED: Script = script!("shared.lua", "4c26d1e2235b945eee32d86a42c8afdf2aabec00");

/// Puts a node that is known to be new out of quarantine (R16).
pub const DECLARE_FRESH: Script =
    script!("declare_fresh.lua", "c0cd3e8ef2819ac5f0e888c4a5ad997c54ea3d8e");

/// Reads the lists of nodes that clients have, and registers one: see [`crate::lists`].
pub const LISTS: Script = script!("lists.lua", "6b78554251c03d9f94c8268f3f8b002f5ead0957");

/// [`RELEASE`] as commit 45a02a2 has it, with the same arguments. Nodes whose users may not send
/// scripts have only this one until scripts are loaded again, and need it for those clients.
pub const RELEASE_45A02A2: Script =
    script!("release_45a02a2.lua", "9772260308e329349600b825eae12d5cf077808d");

/// Every script that a client of any release calls, for `SCRIPT LOAD`.
pub fn all_scripts() -> impl Iterator<Item = Script> {
    SCRIPTS.into_iter().chain([SHARED, LISTS, RELEASE_45A02A2])
}

/// The scripts of exclusive locks. See also [`all_scripts`].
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

/// Writes the lines of `source` that are no comments, without indentation, into `text`, as far as
/// there is room, and tells how many bytes they have. No script has a string of several lines, in
/// which this would change what it says.
const fn strip(source: &[u8], text: &mut [u8]) -> usize {
    let mut len = 0;
    let mut at = 0;
    while at < source.len() {
        while source[at] == b' ' {
            at += 1;
        }
        let is_comment = source[at] == b'-' && source[at + 1] == b'-';
        let mut is_over = false;
        while !is_over {
            is_over = source[at] == b'\n';
            if !is_comment {
                if len < text.len() {
                    text[len] = source[at];
                }
                len += 1;
            }
            at += 1;
        }
    }
    len
}
