//! Runs the table's operations with an `Endpoint`, on the blocking driver that users copy.

#[expect(dead_code, reason = "the driver has a `main` of its own")]
#[path = "../../../../crates/redlatch-core/examples/blocking_transport.rs"]
mod driver;

use std::sync::Arc;
use std::thread;

use redlatch_core::embed::{self, Endpoint};
use redlatch_core::internal::recipes::once::OBSTACLES;
use redlatch_core::{Cause, Config, Loss, Renewal, Retry, Ttl};

use self::driver::{Driver, Error};
use crate::operation::Arguments;

/// The work under a lock. It receives the fence, and returns how it ended.
type Work = fn(u64) -> String;

pub(crate) fn run(arguments: &Arguments, work: Work) -> String {
    let outcome = start(arguments).and_then(|(driver, config)| {
        let outcome = operate(&driver, config, arguments, work);
        if !arguments.has("exits") {
            driver.wait_until_quiet();
        }
        outcome
    });
    outcome.unwrap_or_else(|error| format!("{} {error}", outcome_of(&error)))
}

fn start(arguments: &Arguments) -> Result<(Arc<Driver>, Config), Error> {
    let endpoint = Endpoint::new(&arguments.all("node").collect::<Vec<_>>())?;
    let mut endpoint = endpoint.with_key_prefix(arguments.all("keyPrefix").next().unwrap_or(""));
    if let Some(max_ttl) = arguments.time("restartGuard") {
        endpoint = endpoint.with_restart_guard(Ttl::new(max_ttl)?);
    }
    if let Some(retention) = arguments.time("fenceRetention") {
        endpoint = endpoint.with_fence_retention(retention)?;
    }

    let time = |name| arguments.time(name).unwrap_or_default();
    let ttl = arguments.time("recoverAfter").unwrap_or(time("ttl"));
    let mut config = Config::new(endpoint.quorum(), Ttl::new(ttl)?)?
        .with_retry(arguments.time("wait").map_or(Retry::never(), Retry::within))
        .with_node_timeout(time("nodeTimeout"))?;
    if let Some(max_hold) = arguments.time("renewUpTo") {
        config = config.with_renewal(Renewal::up_to(max_hold));
    }
    if arguments.has("shared") {
        config = config.shared();
    }
    Ok((Driver::start(endpoint), config))
}

fn operate(
    driver: &Arc<Driver>,
    config: Config,
    arguments: &Arguments,
    work: Work,
) -> Result<String, Error> {
    let name = arguments.all("name").next().unwrap_or_default();
    let using = |name: &str| -> Result<String, Error> {
        let guard = driver.acquire(name, config)?;
        let ending = work(guard.fence);
        guard.release()?;
        Ok(ending)
    };

    match arguments.all("op").next().unwrap_or_default() {
        "crowd" => thread::scope(|scope| {
            let calls: Vec<_> =
                arguments.crowd().map(|it| scope.spawn(move || using(&it))).collect();
            for call in calls {
                call.join().map_err(|_| "a call has panicked")??;
            }
            Ok("ran".to_owned())
        }),
        "once" => {
            let keep = arguments.time("ttl").unwrap_or_default();
            let guard = driver.begin(|endpoint, now, random, unix_time| {
                endpoint.compete(now, name, config, keep, random, unix_time)
            })?;

            let ending = work(guard.fence);
            if ending == "ran" {
                guard.with(Endpoint::finish);
            }
            guard.release()?;
            Ok(ending)
        }
        "extend" => {
            let mut guard = driver.acquire(name, config)?;
            guard.extend_for(Ttl::new(arguments.time("duration").unwrap_or_default())?)?;
            guard.extend_for(config.ttl())?;
            Ok(work(guard.fence))
        }
        _ => using(name),
    }
}

fn outcome_of(error: &Error) -> &'static str {
    let Some(error) = error.downcast_ref::<embed::Error>() else {
        return if error.is::<Loss>() { "lost" } else { "invalid" };
    };
    match error.cause() {
        _ if error.is_denied() => "denied",
        _ if error.is_done() => "done",
        _ if error.is_running() => "running",
        _ if OBSTACLES.iter().any(|it| error.to_string().contains(it)) => "blocked",
        None => "invalid",
        Some(Cause::Contended { .. }) => "contended",
        Some(Cause::NoQuorum) => "outage",
        Some(Cause::DeadlineExceeded) => "deadline",
        Some(_) => "unexpected",
    }
}
