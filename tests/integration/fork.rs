//! A process that is forked after it has made a client, as some daemons are. A program of its own,
//! because no other thread may be busy then.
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
    // SAFETY: the child uses memory and locks only as after the `fork` of any daemon, and ends
    // itself.
    let child = unsafe { fork() };
    if child == 0 {
        // SAFETY: it ends a child that hangs.
        unsafe { alarm(60) };
        let is_told = matches!(redlatch.acquire("child's", options), Err(Error::System(_)));
        let is_refused = guard.extend().is_err();
        drop(guard);
        // SAFETY: nothing of the parent's is cleaned up.
        unsafe { _exit(c_int::from(!(is_told && is_refused))) };
    }
    let child = Pid::from_raw(child).expect("a child");
    let (_, status) =
        waitpid(Some(child), WaitOptions::empty()).expect("a child").expect("its end");
    assert_eq!(status.exit_status(), Some(0), "{status:?}");
    assert!(matches!(server.owner_of("parent's"), Owner::Token(_)));
    guard.release().expect("it is still there");
}
