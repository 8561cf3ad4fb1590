//! The operations of the conformance table, and the names of their outcomes.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::try_join_all;

use crate::api::{Builder, Error, LeaseView, LockState, Options, Outcome, Redlatch};
#[cfg(not(target_arch = "wasm32"))]
use crate::lease::{adopt, hand_over};

pub(crate) struct Arguments(pub(crate) Vec<String>);

impl Arguments {
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(move |argument| argument.strip_prefix(name)?.strip_prefix('='))
    }

    pub(crate) fn configure(&self, mut builder: Builder) -> Builder {
        if self.has("plain") {
            builder = builder.plain();
        }
        if let Some(prefix) = self.all("keyPrefix").next() {
            builder = builder.key_prefix(prefix.as_bytes());
        }
        if let Some(max_ttl) = self.time("restartGuard") {
            builder = builder.restart_guard(max_ttl);
        }
        if let Some(retention) = self.time("fenceRetention") {
            builder = builder.fence_retention(retention);
        }
        if let Some(wait) = self.time("defaultWait") {
            builder = builder.defaults(|options| options.wait(wait));
        }
        if let Some(max_hold) = self.time("defaultHold") {
            builder = builder.defaults(|options| options.renew_up_to(max_hold));
        }
        builder
    }

    fn options(&self) -> Options {
        let mut options = Options::new(self.time("ttl").unwrap_or_default());
        if let Some(wait) = self.time("wait") {
            options = options.wait(wait);
        }
        if let Some(count) = self.number("maxAttempts").and_then(|it| (it as u32).try_into().ok()) {
            options = options.max_attempts(count);
        }
        if let Some(node_timeout) = self.time("nodeTimeout") {
            options = options.node_timeout(node_timeout);
        }
        if let Some(max_hold) = self.time("renewUpTo") {
            options = options.renew_up_to(max_hold);
        }
        if let Some(time) = self.time("recoverAfter") {
            options = options.recover_after(time);
        }
        if self.all("fence").any(|value| value == "false") {
            options = options.without_fence();
        }
        if self.has("shared") { options.shared() } else { options }
    }

    /// Returns the name for each call of the operation `crowd`.
    pub(crate) fn crowd(&self) -> impl Iterator<Item = String> {
        let name = self.all("name").next().unwrap_or_default();
        let names = self.number("names").unwrap_or(1);
        (0..self.number("calls").unwrap_or(1)).map(move |call| format!("{name}:{}", call % names))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.all(name).any(|value| value == "true")
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.all(name).next()?.parse().ok()
    }

    pub(crate) fn time(&self, name: &str) -> Option<Duration> {
        self.number(name).map(Duration::from_millis)
    }
}

/// Runs one operation. `work` receives the fence, and returns one of the endings in clients.js.
pub(crate) async fn run(
    client: Result<Redlatch, Error>,
    arguments: &Arguments,
    work: impl AsyncFn(Option<u64>) -> String,
) -> String {
    let result = async { operate(&client?, arguments, work).await };
    match result.await {
        Ok(outcome) => outcome,
        Err(error) => format!("{} {error}", outcome_of(&error)),
    }
}

async fn operate(
    client: &Redlatch,
    arguments: &Arguments,
    work: impl AsyncFn(Option<u64>) -> String,
) -> Result<String, Error> {
    let name = arguments.all("name").next().unwrap_or_default();
    let (names, options) = (arguments.all("name").collect::<Vec<_>>(), arguments.options());
    let (job, run) = name.split_once('@').unwrap_or_default();
    let is_stopped = Cell::new(false);
    let work = async |lock: LeaseView| match &*work(lock.fence()).await {
        "ran" => "ran",
        "failed" => "failed",
        ending => {
            is_stopped.set(ending == "stop");
            // Wake the task, so that it checks the flag again.
            poll_fn(|context| Poll::Ready(context.waker().clone())).await.wake();
            pending().await
        }
    };
    // `Err(None)` stands for a failure of the work itself.
    let fallible = async |lock| if work(lock).await == "ran" { Ok("ran") } else { Err(None) };
    let outcome = match arguments.all("op").next().unwrap_or_default() {
        "lock" => client.using(names, options, work).await?,
        "crowd" => {
            let calls = arguments.crowd().map(|name| client.using(name, options.clone(), work));
            try_join_all(calls).await?;
            "ran"
        }
        "extend" => {
            let guard = client.acquire(names, options).await?;
            guard.extend_for(arguments.time("duration").unwrap_or_default()).await?;
            guard.extend().await?;
            work(guard.view()).await
        }
        "acquire" => {
            let lease = hand_over(client.acquire(names, options).await?)?;
            return Ok(format!("ran {lease}"));
        }
        "adopt" => {
            let guard = adopt(client, arguments.all("lease").next().unwrap_or_default(), options)?;
            guard.extend().await?;
            let ending = work(guard.view()).await;
            guard.release().await?;
            ending
        }
        "nested" => {
            let outer = Options::new(options.ttl).node_timeout(options.ttl);
            let outer = if arguments.has("outerShared") { outer.shared() } else { outer };
            let inner = async |_| client.using(name, options, work).await;
            client.using(name, outer, inner).await??
        }
        "once" => match client.run_once(job, run, options, fallible).await {
            Ok(Outcome::Ran(output)) => output,
            Ok(Outcome::DoneElsewhere) => "done",
            Ok(Outcome::RunningElsewhere) => "running",
            Err(error) => error.map_or(Ok("failed"), Err)?,
        },
        "onceOrSkip" => match client.once(job, run, options, fallible).await {
            Ok(output) => output.unwrap_or("skipped"),
            Err(error) => error.map_or(Ok("failed"), Err)?,
        },
        "isDone" if client.is_done(job, run).await? => "done",
        "isDone" => "undone",
        "lead" => {
            let stop = poll_fn(|_| if is_stopped.get() { Poll::Ready(()) } else { Poll::Pending });
            client.lead(name, options, stop, &work).await?.unwrap_or("stopped")
        }
        "permit" => {
            let permits = arguments.number("permits").unwrap_or_default() as usize;
            client.semaphore(name, permits)?.using(options, work).await?
        }
        "revoke" => {
            let is_revoked = match (arguments.has("foreign"), arguments.has("now")) {
                (true, now) => client.revoke_foreign(names, now).await?,
                (false, true) => client.revoke_now(names).await?,
                (false, false) => client.revoke(names).await?,
            };
            if is_revoked { "revoked" } else { "free" }
        }
        _ => match client.inspect(names).await?.state {
            LockState::Free => "free",
            LockState::Held { .. } => "held",
            LockState::Shared { .. } => "shared",
            LockState::Revoked { .. } => "revoked",
            LockState::Done { .. } => "done",
            LockState::Undecided | _ => "undecided",
        },
    };
    Ok(outcome.to_owned())
}

#[cfg(target_arch = "wasm32")]
fn hand_over(guard: crate::api::Guard) -> Result<String, Error> {
    guard.hand_over()
}

#[cfg(target_arch = "wasm32")]
fn adopt(client: &Redlatch, text: &str, options: Options) -> Result<crate::api::Guard, Error> {
    client.adopt_with(text, |_| options)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "no row expects another error")]
fn outcome_of(error: &Error) -> &'static str {
    match error {
        _ if error.is_denied() => "denied",
        Error::Contended { .. } => "contended",
        Error::NoQuorum { .. } | Error::AtRisk { .. } => "outage",
        Error::DeadlineExceeded { .. } => "deadline",
        Error::Blocked { .. } => "blocked",
        Error::Lost { .. } => "lost",
        Error::Invalid(_) => "invalid",
        Error::NotALock { .. } => "refused",
        _ => "unexpected",
    }
}
