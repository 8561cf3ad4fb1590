//! The fallback for calling a script on a node that lacks it, or whose ACL forbids sending it.

use redlatch_core::internal::wire::RELEASE;
use redlatch_core::wire::{Script, ScriptCall, ScriptFailure};

const NO_SCRIPT: &[u8] = b"NOSCRIPT No matching script. Please use EVAL.";
const FORBIDDEN: &[u8] = b"NOPERM this user has no permissions to run the command";
const BOTH: &[&str] = &["EVAL", "EVALSHA"];

/// Calls `script` on a simulated node, whose ACL allows only the given commands and whose cache has
/// the given SHAs. Returns the call that succeeded, and the number of tries.
fn run(
    mut call: ScriptCall,
    script: Script,
    allowed: &[&str],
    loaded: &[&str],
) -> Result<(ScriptCall, usize), ScriptFailure> {
    let sha1 = script.sha1.as_bytes();
    for tries in 1..10 {
        let error = match call.head(sha1).expect("a script of ours") {
            [command, _] if !allowed.contains(&command) => FORBIDDEN,
            ["EVALSHA", hash] if !loaded.contains(&hash) => NO_SCRIPT,
            [_, _] => return Ok((call, tries)),
        };
        // Drivers keep a call as a number.
        call = ScriptCall::from_bits(call.after(sha1, error)?.to_bits());
    }
    panic!("the ways never end");
}

#[test]
fn a_call_finds_the_way_that_a_node_allows_and_remembers_it() {
    let (hash, text) = (["EVALSHA", RELEASE.sha1], ["EVAL", RELEASE.text]);
    for (first, allowed, loaded, tries, next) in [
        (ScriptCall::HASH, BOTH, &[RELEASE.sha1][..], 1, hash),
        // After one `EVAL` the node has cached the script, so the next call uses `EVALSHA` again.
        (ScriptCall::HASH, BOTH, &[], 2, hash),
        (ScriptCall::HASH, &["EVAL"], &[], 2, text),
        (ScriptCall::TEXT, BOTH, &[], 1, text),
        (ScriptCall::TEXT, &["EVALSHA"], &[RELEASE.sha1], 2, hash),
    ] {
        let (call, needed) = run(first, RELEASE, allowed, loaded).expect("a way");
        let head = call.remembered().head(RELEASE.sha1.as_bytes());
        assert_eq!((needed, head), (tries, Some(next)), "{allowed:?}, {loaded:?}");
    }
}

#[test]
fn a_script_is_missing_when_no_way_is_left() {
    for first in [ScriptCall::HASH, ScriptCall::TEXT] {
        assert_eq!(run(first, RELEASE, &["EVALSHA"], &[]), Err(ScriptFailure::Missing));
        assert_eq!(run(first, RELEASE, &[], &[]), Err(ScriptFailure::Forbidden));
    }
}

#[test]
fn only_errors_about_the_script_or_the_command_lead_to_another_way() {
    for (error, failure) in [
        ("ERR upstream: NOSCRIPT No matching script", None),
        ("ERR unknown command 'EVALSHA'", None),
        ("NOPERM No permissions to access a key", Some(ScriptFailure::Other)),
        ("LOADING Redis is loading the dataset in memory", Some(ScriptFailure::Other)),
        ("", Some(ScriptFailure::Other)),
    ] {
        let next = ScriptCall::HASH.after(RELEASE.sha1.as_bytes(), error.as_bytes());
        assert_eq!(next.err(), failure, "{error}");
    }
    assert_eq!(ScriptCall::HASH.head(b"not ours"), None);
    assert_eq!(ScriptCall::HASH.after(b"not ours", NO_SCRIPT), Err(ScriptFailure::Other));
}
