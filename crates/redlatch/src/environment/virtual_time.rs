//! Lets the clients on a runtime read that runtime's timer clock, which a test can pause.
//!
//! The override is per runtime and not per thread, so that it also applies in `spawn_blocking`, and
//! does not affect other tests in the process.

use std::sync::Mutex;
use std::time::Duration;

use redlatch_core::Instant;
use tokio::runtime::{Handle, Id};

use super::{Environment, System};
use crate::sync::lock;

static ORIGINS: Mutex<Vec<Origin>> = Mutex::new(Vec::new());

/// The time on tokio's clock, the monotonic clock and the wall clock when `follow` was called for a
/// runtime. Later readings add the time that has elapsed on tokio's clock.
#[derive(Clone, Copy)]
struct Origin {
    runtime: Id,
    of_tokio: tokio::time::Instant,
    now: Instant,
    wall: Duration,
}

pub(super) struct TokioClock;

impl Environment for TokioClock {
    fn now(&self) -> Instant {
        origin().map_or_else(|| System.now(), |it| it.now.saturating_add(it.of_tokio.elapsed()))
    }

    fn wall(&self) -> Duration {
        origin().map_or_else(|| System.wall(), |it| it.wall.saturating_add(it.of_tokio.elapsed()))
    }
}

/// Makes the clients on `runtime`, which must be the current runtime, read its clock until it shuts
/// down.
pub(crate) fn follow(runtime: &Handle) {
    if is_active() {
        return;
    }

    lock(&ORIGINS).push(Origin {
        runtime: runtime.id(),
        of_tokio: tokio::time::Instant::now(),
        now: System.now(),
        wall: System.wall(),
    });

    let forget = ForgetOnDrop(runtime.id());
    runtime.spawn(async move {
        let _forget = forget;
        std::future::pending::<()>().await;
    });
}

pub(super) fn is_active() -> bool {
    origin().is_some()
}

fn origin() -> Option<Origin> {
    let runtime = Handle::try_current().ok()?.id();
    lock(&ORIGINS).iter().find(|it| it.runtime == runtime).copied()
}

/// Forgets the origin of a runtime when the runtime shuts down and drops its tasks.
///
/// tokio may give the same id to a later runtime, whose clients would then read a wrong time. See
/// the documentation of `tokio::runtime::Id` in tokio 1.54.
struct ForgetOnDrop(Id);

impl Drop for ForgetOnDrop {
    fn drop(&mut self) {
        lock(&ORIGINS).retain(|it| it.runtime != self.0);
    }
}
