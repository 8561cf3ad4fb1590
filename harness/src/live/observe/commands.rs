//! The commands with which the harness polls the keys of a node, and the parsing of their replies.
//!
//! A poll also reads the two keys of Redlatch's *restart guard*, which keeps a node from voting
//! after it may have lost data. The *marker* stores the server's `run_id`, so it is stale or
//! missing after a restart or a flush. The *quarantine* key exists while the node has to wait.

use std::io;
use std::time::Duration;

use redis::IntoConnectionInfo;
use redlatch_core::wire::{MARKER, QUARANTINE};

use super::{Guard, Seen};
use crate::live::proxy::Answer;

/// The read-only script for one poll. Returns the value and `PTTL` of each key, whether the restart
/// guard's marker matches the server's `run_id`, and whether the node is in quarantine.
///
/// `KEYS` has the marker, the quarantine key, and then the watched keys. `ARGV` may have a database
/// for each watched key. A hash or a set is returned as its joined elements, and any other type as
/// its name. The script detects these by the error of `GET`, which `pcall` returns as a table.
const POLL_SCRIPT: &str = "
    local seen = {}
    for i = 3, #KEYS do
        if ARGV[i - 2] then redis.call('SELECT', ARGV[i - 2]) end
        local value = redis.pcall('GET', KEYS[i])
        if type(value) == 'table' then
            local kind = redis.call('TYPE', KEYS[i]).ok
            local read = ({hash = 'HGETALL', set = 'SMEMBERS'})[kind]
            value = read and table.concat(redis.call(read, KEYS[i]), ' ') or kind
        end
        seen[#seen + 1] = {value, redis.call('PTTL', KEYS[i])}
    end
    local marker = redis.call('GET', KEYS[1])
    local is_known = marker and string.find(redis.call('INFO', 'server'), 'run_id:' .. marker, 1, true)
    return {seen, is_known and 1 or 0, redis.call('EXISTS', KEYS[2])}";

/// Returns the command that authenticates with this node, if its URL has credentials.
pub(super) fn auth_command(url: &str) -> Option<Vec<u8>> {
    let info = url.into_connection_info().ok()?;
    let settings = info.redis_settings();
    let password = settings.password()?;
    Some(redis::cmd("AUTH").arg(settings.username()).arg(password).get_packed_command())
}

/// Encodes the call of `POLL_SCRIPT`. `databases` is empty, or has the database of each key.
pub(super) fn poll_command(databases: &[u32], keys: &[String]) -> Vec<u8> {
    let guard_keys = [MARKER, QUARANTINE];
    let key_count = guard_keys.len() + keys.len();

    let mut command = redis::cmd("EVAL");
    command.arg(POLL_SCRIPT).arg(key_count).arg(guard_keys.as_slice()).arg(keys).arg(databases);
    command.get_packed_command()
}

/// The reply to `POLL_SCRIPT`.
pub(super) struct PollReply {
    /// The state of each watched key, or an error if its part of the reply is malformed.
    pub(super) key_states: Vec<io::Result<Seen>>,
}

impl PollReply {
    pub(super) fn parse(reply: Answer, guard: Guard) -> io::Result<Self> {
        let [Answer::Array(keys), Answer::Integer(has_marker), Answer::Integer(is_quarantined)] =
            into_array(reply)?
        else {
            return Err(unexpected_reply());
        };

        let may_vote = guard == Guard::Off || (has_marker == 1 && is_quarantined == 0);
        let key_states = keys.into_iter().map(|key| parse_key_state(key, may_vote)).collect();
        Ok(Self { key_states })
    }
}

/// Parses the value and the `PTTL` of one key.
fn parse_key_state(reply: Answer, may_vote: bool) -> io::Result<Seen> {
    match into_array(reply)? {
        // The node grants no lock, so the value does not matter. On a former replica, it may still
        // be that of an earlier owner.
        [_, Answer::Integer(_)] if !may_vote => Ok(Seen::Withheld),
        [Answer::Text(value), Answer::Integer(pttl)] => {
            // `PTTL` is negative for a key that never expires.
            let remaining = u64::try_from(pttl).ok().map(Duration::from_millis);
            Ok(Seen::Value { value, remaining })
        }
        [Answer::Nil, Answer::Integer(_)] => Ok(Seen::Nobody),
        _ => Err(unexpected_reply()),
    }
}

/// Unpacks a reply that has to be an array of `N` elements.
fn into_array<const N: usize>(answer: Answer) -> io::Result<[Answer; N]> {
    let Answer::Array(elements) = answer else { return Err(unexpected_reply()) };
    elements.try_into().map_err(|_| unexpected_reply())
}

fn unexpected_reply() -> io::Error {
    io::ErrorKind::InvalidData.into()
}
