//! The lock as a WebAssembly plug-in. A call reads its text from the `inbox`, and reports an error
//! to `fail`. The host makes one call at a time. See `host.py` and `README.md`.

use std::cell::RefCell;
use std::time::Duration;

use redlatch_core::embed::Endpoint;
use redlatch_core::{Config, Instant, Renewal, Retry, Ttl};

#[link(wasm_import_module = "host")]
unsafe extern "C" {
    /// A monotonic clock that counts suspended time.
    safe fn steady_nanos() -> u64;
    safe fn unix_nanos() -> u64;
    safe fn random(bytes: &mut [u8; 16]);
    /// Adds an argument to the next request.
    safe fn argument(bytes: *const u8, length: usize);
    /// Starts a request, and returns immediately. The host calls `reply` by the deadline.
    safe fn request(id: u64, node: usize, deadline_nanos: u64);
    /// Asks the host to call `timeout` at this time. The host must round its delay up: after an
    /// early call, the plug-in sets the same timer again, and can spin.
    safe fn set_timer(at_nanos: u64);
    safe fn fail(text: *const u8, length: usize);
}

type Output = Result<u64, Box<dyn std::error::Error>>;
thread_local!(static INBOX: RefCell<Vec<u8>> = RefCell::default());
thread_local!(static ENDPOINT: RefCell<Option<Endpoint>> = RefCell::default());

#[unsafe(no_mangle)]
extern "C" fn inbox(length: usize) -> *mut u8 {
    INBOX.set(vec![0; length]);
    INBOX.with_borrow_mut(Vec::as_mut_ptr)
}

/// Creates the endpoint. The text has the key prefix and the nodes, one per line. A restart guard
/// of 0 ms is off.
#[unsafe(no_mangle)]
extern "C" fn start(guard_ms: u64) -> u64 {
    with_text(|text| {
        let lines: Vec<_> = text.split('\n').collect();
        let mut endpoint = Endpoint::new(&lines[1..])?.with_key_prefix(lines[0]);
        if guard_ms > 0 {
            endpoint = endpoint.with_restart_guard(Ttl::from_millis(guard_ms)?);
        }

        ENDPOINT.set(Some(endpoint));
        Ok(0)
    })
}

/// Starts to acquire the resource in the text. Returns the lock, which the host must `release` in
/// any case.
#[unsafe(no_mangle)]
extern "C" fn acquire(ttl_ms: u64, wait_ms: u64, renew_ms: u64, timeout_ms: u64) -> u64 {
    drive(|endpoint, now, resource| {
        let mut config = Config::new(endpoint.quorum(), Ttl::from_millis(ttl_ms)?)?
            .with_retry(Retry::within(Duration::from_millis(wait_ms)))
            .with_node_timeout(Duration::from_millis(timeout_ms))?;
        if renew_ms > 0 {
            config = config.with_renewal(Renewal::up_to(Duration::from_millis(renew_ms)));
        }

        let mut bytes = [0; 16];
        let time = Duration::from_nanos(unix_nanos());
        random(&mut bytes);
        Ok(endpoint.acquire(now, resource, config, bytes, time)?.into())
    })
}

/// Returns the lock's fence, or 0 while the acquire is pending.
#[unsafe(no_mangle)]
extern "C" fn fence(lock: u64) -> u64 {
    drive(|endpoint, _, _| match endpoint.outcome(lock.into()) {
        Some(outcome) => Ok(outcome?.fence_number()),
        None => Ok(0),
    })
}

#[unsafe(no_mangle)]
extern "C" fn remaining_ms(lock: u64) -> u64 {
    drive(|endpoint, now, _| Ok(endpoint.remaining(now, lock.into()).as_millis().try_into()?))
}

/// Releases the lock. Returns 0 until a majority has confirmed the release, or it has timed out.
#[unsafe(no_mangle)]
extern "C" fn release(lock: u64) -> u64 {
    drive(|endpoint, now, _| {
        endpoint.release(now, lock.into());
        Ok((!endpoint.is_releasing(lock.into())).into())
    })
}

#[unsafe(no_mangle)]
extern "C" fn is_quiet() -> u64 {
    drive(|endpoint, _, _| Ok(endpoint.is_quiet().into()))
}

/// Returns the next lock that has had an event, or 0. Wake only the task that waits for that lock.
#[unsafe(no_mangle)]
extern "C" fn changed_lock() -> u64 {
    let event = ENDPOINT.with_borrow_mut(|endpoint| endpoint.as_mut()?.poll_event());
    event.map_or(0, |(lock, _)| lock.into())
}

/// Handles a reply. The text has the reply's integers, separated by spaces, or else an error.
#[unsafe(no_mangle)]
extern "C" fn reply(id: u64) -> u64 {
    drive(|endpoint, now, text| {
        match text.split(' ').map(str::parse).collect::<Result<Vec<i64>, _>>() {
            Ok(integers) => endpoint.handle_reply(now, id.into(), &integers),
            Err(_) => endpoint.handle_error(now, id.into(), text),
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn timeout() -> u64 {
    drive(|endpoint, now, _| {
        endpoint.handle_timeout(now);
        Ok(0)
    })
}

fn drive(input: impl FnOnce(&mut Endpoint, Instant, &str) -> Output) -> u64 {
    let Some(mut endpoint) = ENDPOINT.take() else { return with_text(|_| Err("not started")?) };
    let output = with_text(|text| input(&mut endpoint, Instant::from_nanos(steady_nanos()), text));

    while let Some(next) = endpoint.poll_request() {
        for arg in &next.args {
            argument(arg.as_ptr(), arg.len());
        }
        request(next.id.into(), next.node, next.deadline.as_nanos());
    }
    if let Some(at) = endpoint.poll_timeout() {
        set_timer(at.as_nanos());
    }

    ENDPOINT.set(Some(endpoint));
    output
}

fn with_text(call: impl FnOnce(&str) -> Output) -> u64 {
    let output = call(&String::from_utf8_lossy(&INBOX.take())).map_err(|error| error.to_string());
    match output {
        Ok(number) => number,
        Err(error) => {
            fail(error.as_ptr(), error.len());
            0
        }
    }
}
