//! Tests a process that forks after it has created a client, as some daemons do. This is a separate
//! binary, because no other thread may be busy during the fork.
#![cfg(unix)]

use std::ffi::c_int;
use std::time::Duration;

use redlatch::{Error, Options, blocking::Redlatch};
use redlatch_tests::{Owner, PATIENCE, RedisServer};
use rustix::process::{Pid, WaitOptions, waitpid};

unsafe extern "C" {
    fn fork() -> c_int;
    fn alarm(seconds: u32) -> u32;
    fn _exit(code: c_int) -> !;
}

#[test]
fn a_forked_process_is_told_to_make_its_own_client_and_does_not_touch_the_locks_of_its_parent() {
    let server = RedisServer::start();
    let options = Options::new(Duration::from_secs(600)).node_timeout(PATIENCE);
    let redlatch = Redlatch::new([server.url()]).expect("a client");
    let guard = redlatch.acquire("parent's", options.clone()).expect("a free lock");
    // SAFETY: the child uses memory and locks only as any daemon does after `fork`, and exits
    // explicitly.
    let child = unsafe { fork() };
    if child == 0 {
        // SAFETY: the alarm only kills the child if it hangs.
        unsafe { alarm(60) };
        let is_told = matches!(redlatch.acquire("child's", options), Err(Error::System(_)));
        let is_refused = guard.extend().is_err();
        drop(guard);
        // SAFETY: `_exit` runs no cleanup, so it touches none of the parent's resources.
        unsafe { _exit(c_int::from(!(is_told && is_refused))) };
    }
    let child = Pid::from_raw(child).expect("a child");
    let (_, status) =
        waitpid(Some(child), WaitOptions::empty()).expect("a child").expect("its end");
    assert_eq!(status.exit_status(), Some(0), "{status:?}");
    assert!(matches!(server.owner_of("parent's"), Owner::Token(_)));
    guard.release().expect("it is still there");
}
