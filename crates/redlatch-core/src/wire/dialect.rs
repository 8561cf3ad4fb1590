//! The sets of Redis commands that a client can use.

use core::time::Duration;

use crate::command::Op;
use crate::lease::Ttl;

/// The set of Redis commands that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Each command is one script. Fences, several keys and the restart guard need this dialect. It
    /// reports how long another client's key still lives, and recognises a repeated acquire.
    Scripts {
        /// The longest ttl that any client uses. If set, a node that may have lost keys does not
        /// vote for that long (R16). Every client of the nodes must use the same value.
        restart_guard: Option<Ttl>,
        /// How long a node keeps a fence number, 100 years at most. A fence is a timestamp, and
        /// expires when the node's clock is this far past it.
        ///
        /// Fences stay in order unless a node's clock is set back by more than this time (R15).
        fence_retention: Duration,
    },
    /// `SET key token NX PX ttl` to acquire: one key, no fence, for servers and proxies that forbid
    /// scripts.
    Plain {
        /// How to compare the token on extend and release.
        compare: Compare,
    },
}

impl Dialect {
    /// How long fence numbers are kept by default: five minutes.
    pub const FENCE_RETENTION: Duration = Duration::from_mins(5);
    /// Scripts without a restart guard.
    pub const SCRIPTS: Self =
        Self::Scripts { restart_guard: None, fence_retention: Self::FENCE_RETENTION };

    /// Returns `true` if `op` is executed by a script.
    pub(super) const fn is_script(self, op: &Op) -> bool {
        match (self, op) {
            (_, Op::Mark { is_fill: true, .. }) => false,
            (Self::Scripts { .. }, _) | (_, Op::Peek { .. } | Op::Replace { .. }) => true,
            (Self::Plain { .. }, Op::Acquire { .. } | Op::Seal { .. } | Op::Repair { .. }) => false,
            (Self::Plain { compare }, Op::Extend { .. } | Op::Release { .. } | Op::Mark { .. }) => {
                matches!(compare, Compare::Script)
            }
        }
    }
}

/// How the plain dialect extends or deletes a key only if it holds the lock's token. The comparison
/// and the write are always one atomic step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    /// By a script; works on every server that allows scripts.
    Script,
    /// `SET … IFEQ` and `DELEX … IFEQ`, of Redis 8.4 and Valkey 9.2 on.
    Delex,
    /// `SET … IFEQ` and `DELIFEQ`, of Valkey 9.0 on.
    Delifeq,
}

impl Compare {
    /// Returns the best method that a server supports, from its reply to `INFO server`.
    #[must_use]
    pub fn of_server(info: &[u8]) -> Self {
        // Check `valkey_version` first. Valkey also reports a `redis_version`, frozen at 7.2
        // (`REDIS_VERSION` in `version.h` of Valkey 8.0). Going by that field, we would never use
        // Valkey's own commands.
        if version(info, b"valkey_version:") >= Some((9, 0)) {
            Self::Delifeq
        } else if version(info, b"redis_version:") >= Some((8, 4)) {
            Self::Delex
        } else {
            Self::Script
        }
    }
}

/// Returns the major and minor version after `field`.
fn version(info: &[u8], field: &[u8]) -> Option<(u32, u32)> {
    let line = info.split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(field))?;
    let mut numbers = line.split(|&byte| byte == b'.').map(|number| {
        number.iter().take_while(|byte| byte.is_ascii_digit()).fold(0_u32, |sum, &digit| {
            sum.saturating_mul(10).saturating_add(u32::from(digit - b'0'))
        })
    });
    Some((numbers.next()?, numbers.next()?))
}
