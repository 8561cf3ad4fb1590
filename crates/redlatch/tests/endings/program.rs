//! A program that makes one call, and exits when that call or its `shutdown` has ended.

use std::collections::BTreeSet;
use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use redlatch::{LeaseView, Options, Redlatch};
use tokio::time::sleep;

use crate::judge::{Breach, Judge};
use crate::world::{Layout, World};

/// The latest stop time. By then, most calls have waited for the lock, worked and ended.
pub(crate) const LAST_MOMENT_MS: u64 = 560;
const TTL: Duration = Duration::from_secs(9);
const NODE_TIMEOUT: Duration = ms(300);
/// The timeout of `shutdown`. It is enough for a release on the slow node, even if that node lacks
/// the scripts.
const SHUTDOWN: Duration = ms(300);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Case {
    pub(crate) call: Call,
    pub(crate) ending: Ending,
    pub(crate) layout: Layout,
    pub(crate) has_scripts: bool,
    /// Whether another client holds the lock for the first 200 ms.
    pub(crate) is_taken: bool,
    /// When the call is stopped, or the client shut down.
    pub(crate) moment_ms: u64,
    pub(crate) seed: u64,
    pub(crate) bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Call {
    Acquire,
    Using,
    Shared,
    Semaphore,
    Once,
    Lead,
}

impl Call {
    pub(crate) const ALL: [Self; 6] =
        [Self::Acquire, Self::Using, Self::Shared, Self::Semaphore, Self::Once, Self::Lead];

    const fn names(self) -> &'static [&'static str] {
        match self {
            Self::Semaphore => &["it#1", "it#2"],
            Self::Once => &["it@1"],
            Self::Acquire | Self::Using | Self::Shared | Self::Lead => &["it"],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ending {
    Returns,
    Fails,
    Panics,
    /// The work outlasts `renew_up_to`.
    Limit,
    LostAtRenewal,
    LostAtRelease,
    /// A leader's `stop` completes. Any other call is dropped, and `shutdown` follows.
    Stop,
    /// The call is neither polled nor dropped, and `shutdown` follows.
    Unpolled,
    /// The program exits when `shutdown` returns. Its work is short enough to finish.
    Shutdown,
    /// The program exits when its call returns. Its work would run forever.
    ShutdownAndJoin,
}

/// Planted bugs. Each imitates a client that breaks one of the rules that `Judge` checks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    ExitsWithWork,
    HidesFailure,
    ReleasesFirst,
    DetachesWork,
    IgnoresStop,
    Lingers,
    IgnoresRelease,
}

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

impl Case {
    pub(crate) fn run(self) -> BTreeSet<Breach> {
        World::run(self.layout, self.seed, async |world| {
            self.prepare(&world).await;
            let client = world.client(true);
            let program = Program { case: self, world, client, judge: Arc::default() };

            let ended = tokio::select! {
                biased;
                ended = program.main() => Some(ended),
                () = sleep(2 * TTL) => None,
                () = program.watch() => unreachable!("it never ends"),
            };
            program.world.exit();
            program.judge().breaches.extend(ended.is_none().then_some(Breach::EndedLate));
            program.judge().program_exits(matches!(ended, Some(Ok(()))), self.max_ending());

            sleep(ms(1_000)).await;
            for name in self.call.names() {
                program.judge().read_nodes(&program.world, name, self.call == Call::Once);
            }
            program.judge().breaches.clone()
        })
    }

    async fn prepare(self, world: &Arc<World>) {
        if !self.has_scripts {
            world.flush_scripts();
        }
        let mut guards = Vec::new();
        for name in self.call.names() {
            world.obstruct(name);
            if self.is_taken {
                guards.push(world.client(false).acquire(*name, TTL).await.expect("a free lock"));
            }
        }
        tokio::spawn(sleep(ms(200)).map(|()| drop(guards)));
    }

    /// Returns how long the program may keep running after its work has ended or its call was
    /// stopped.
    fn max_ending(self) -> Duration {
        // Allow more time for `Unpolled`: `shutdown` first waits a moment to see whether the future
        // is still polled.
        let slack = if self.ending == Ending::Unpolled { 300 } else { 50 };
        2 * NODE_TIMEOUT + ms(slack)
    }
}

#[derive(Clone)]
struct Program {
    case: Case,
    world: Arc<World>,
    client: Redlatch,
    judge: Arc<Mutex<Judge>>,
}

impl Program {
    async fn main(&self) -> Ended {
        let mut call = Box::pin(self.call());
        let ending = self.case.ending;
        let shuts_down = match ending {
            Ending::Stop => self.case.call != Call::Lead,
            Ending::Unpolled | Ending::Shutdown | Ending::ShutdownAndJoin => true,
            Ending::Returns
            | Ending::Fails
            | Ending::Panics
            | Ending::Limit
            | Ending::LostAtRenewal
            | Ending::LostAtRelease => false,
        };
        tokio::select! {
            biased;
            () = self.stop(), if shuts_down => {}
            ended = &mut call => return ended,
        }

        // Don't let `shutdown` wait for work that is not polled, which cannot finish.
        let is_stuck = ending == Ending::Unpolled && self.judge().is_working();
        let within = if is_stuck { Duration::ZERO } else { SHUTDOWN };
        let shutdown = self.client.shutdown_within(within).map(|_| Err("shut down".into()));
        if ending == Ending::Stop {
            drop(call);
            return shutdown.await;
        }
        tokio::select! {
            biased;
            ended = never_unless(ending != Ending::ShutdownAndJoin, shutdown) => {
                // Exit before `call` is dropped, because a real exit runs no destructors.
                self.world.exit();
                ended
            }
            ended = never_unless(ending == Ending::ShutdownAndJoin, &mut call),
                if ending != Ending::Unpolled => ended,
        }
    }

    async fn stop(&self) {
        sleep(ms(self.case.moment_ms)).await;
        self.judge().call_is_stopped();
    }

    async fn call(&self) -> Ended {
        let ended = AssertUnwindSafe(self.lock_and_work()).catch_unwind().await;
        if self.has(Bug::Lingers) {
            sleep(3 * NODE_TIMEOUT).await;
        }
        ended.unwrap_or(Err("the work has panicked".into()))
    }

    async fn lock_and_work(&self) -> Ended {
        let Self { client, case, .. } = self;
        let limit = if case.ending == Ending::Limit { ms(1_000) } else { 10 * TTL };
        let options = Options::new(TTL).wait(TTL / 2).node_timeout(NODE_TIMEOUT).renew_up_to(limit);
        let work = async |lease| self.planted_work(lease).await;

        match case.call {
            Call::Acquire => self.work_with_guard(options).await,
            Call::Using => client.using("it", options, work).await?,
            Call::Shared => client.using("it", options.shared(), work).await?,
            Call::Semaphore => client.semaphore("it", 2)?.using(options, work).await?,
            Call::Once => client.once("it", 1, options, work).await?.ok_or("skipped".into()),
            Call::Lead => {
                let stop = async {
                    never_unless(case.ending == Ending::Stop, async {}).await;
                    never_unless(!self.has(Bug::IgnoresStop), self.stop()).await;
                };
                client.lead("it", options, stop, &work).await?.ok_or("stopped")?
            }
        }
    }

    async fn work_with_guard(&self, options: Options) -> Ended {
        let guard = self.client.acquire("it", options).await?;
        let work = AssertUnwindSafe(self.clone().work(guard.view())).catch_unwind();
        let work = work.map(|ended| ended.unwrap_or(Err("the work has panicked".into())));
        if self.has(Bug::ReleasesFirst) {
            drop(guard);
            return work.await;
        }

        let ended = tokio::select! {
            biased;
            // Ignore the loss here, to test that the release reports it too.
            _ = guard.lost() => Ok(()),
            ended = work => ended,
        };
        let released = guard.release().await;
        if self.has(Bug::IgnoresRelease) { ended } else { released.map(|()| ended)? }
    }

    async fn planted_work(&self, lease: LeaseView) -> Ended {
        let work = self.clone().work(lease);
        let ended =
            if self.has(Bug::DetachesWork) { tokio::spawn(work).await? } else { work.await };
        if self.has(Bug::ExitsWithWork) {
            self.world.exit();
        }
        if self.has(Bug::HidesFailure) { Ok(()) } else { ended }
    }

    async fn work(self, lease: LeaseView) -> Ended {
        self.judge().work_begins(lease);
        let _working = Working(&self);
        sleep(ms(150)).await;

        // Apply the case's ending only to the first term. If a leader is elected again after a
        // loss, its work returns normally.
        let ending = if self.judge().terms == 1 { self.case.ending } else { Ending::Returns };
        if let Ending::LostAtRenewal | Ending::LostAtRelease = ending {
            self.world.flush_majority();
            self.judge().lock_is_lost();
        }
        match ending {
            Ending::Fails => return Err("the work has failed".into()),
            // Unlike `panic!`, this prints nothing.
            Ending::Panics => resume_unwind(Box::new(())),
            Ending::Limit | Ending::LostAtRenewal | Ending::ShutdownAndJoin => pending().await,
            Ending::Returns
            | Ending::LostAtRelease
            | Ending::Stop
            | Ending::Unpolled
            | Ending::Shutdown => self.judge().work_finishes(),
        }
        Ok(())
    }

    async fn watch(&self) {
        let can_go_on = self.case.ending != Ending::Unpolled;
        loop {
            self.world.has_executed.notified().await;
            self.judge().watch(&self.world, self.case.call.names(), can_go_on);
        }
    }

    fn has(&self, bug: Bug) -> bool {
        self.case.bug == Some(bug)
    }

    fn judge(&self) -> MutexGuard<'_, Judge> {
        // Ignore poisoning: `Working` locks this mutex while a panic of the work unwinds.
        self.judge.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Notifies the judge when the work has returned or been dropped.
struct Working<'a>(&'a Program);

impl Drop for Working<'_> {
    fn drop(&mut self) {
        if !self.0.world.has_exited() {
            self.0.judge().work_ends();
        }
    }
}

/// Runs `future` to completion. Returns its output if `counts` is `true`, and otherwise stays
/// pending forever.
async fn never_unless<T>(counts: bool, future: impl Future<Output = T>) -> T {
    let output = future.await;
    if counts { output } else { pending().await }
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}
