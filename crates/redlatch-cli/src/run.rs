//! `run` and `lead`: run a command while holding a lock.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use redlatch::{Guard, Loss, Options, Redlatch};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::acquire;
use crate::args::{LeadArgs, ProgramFlags, RunArgs};
use crate::child::{self, Running};
use crate::config::{NODES, Settings};
use crate::exit::{Exit, Failure};
use crate::lease::{AFTER_FAILURE, AFTER_SUCCESS};
use crate::output::{Log, human};
use crate::signals::{self, STOPS, Signals, Terminal};

/// The default time between SIGTERM and SIGKILL, if it fits the lease. `docker stop` has the same.
const GRACE: Duration = Duration::from_secs(10);
/// How long to wait for a majority to confirm the release, so that slow nodes do not delay the
/// result of the command.
const MAX_RELEASE: Duration = Duration::from_secs(1);
/// How long `lead` waits before it joins the queues of the nodes again.
const CAMPAIGN: Duration = Duration::from_secs(3_600);
/// How long `lead` waits after an error.
const PAUSE: Duration = Duration::from_secs(1);
/// When to explain why redlatch goes on after the command has ended.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);
/// How long to wait for processes that were killed.
const AFTER_KILL: Duration = Duration::from_secs(1);

/// How long the lock may be held, and when the command has to be stopped before it is lost.
#[derive(Clone, Copy)]
struct Limits {
    max_hold: Duration,
    /// From SIGTERM to SIGKILL.
    grace: Duration,
    /// From SIGTERM to the end of the lock, if it cannot be renewed. The lock is renewed when a
    /// third of it is used up, so with at most a third, a lock that can be renewed never stops the
    /// command.
    lead: Duration,
}

impl Limits {
    fn new(settings: &Settings, max_hold: Duration) -> Self {
        let fits = settings.ttl().min(max_hold) / 3;
        let grace = settings.grace.unwrap_or(GRACE.min(fits));
        Self { max_hold, grace, lead: grace.min(fits) }
    }
}

/// Runs a command while holding a lock.
pub(crate) async fn run(args: RunArgs) -> Result<Exit, Failure> {
    if args.acquire.shared && args.once.is_some() {
        return Err(Failure::usage("a job that runs --once cannot be --shared"));
    }
    let mut settings = Settings::load(&args.nodes)?.with(&args.acquire).with_ttl(args.once);
    let max_hold = args.max_hold.or(settings.max_hold).unwrap_or(Options::MAX_HOLD);
    if let Some(keep) = args.once {
        let wait = args.acquire.wait.unwrap_or_default();
        if wait >= keep {
            return Err(Failure::usage(
                "--wait must be shorter than --once, or the command runs again",
            ));
        }
        settings.wait = Some(wait);
    }
    let log = Log::new(&args.verbosity);
    let mut runner = Runner::new(settings, args.resources, args.program, max_hold, log)?;
    let (redlatch, name) = (runner.redlatch.clone(), runner.resources.iter().collect());
    let acquired = tokio::select! {
        acquired = runner.acquire(args.limit) => acquired,
        Ok(()) = redlatch.until_done(name), if args.once.is_some() => {
            Err(Failure::new(Exit::Contended, "the command is done"))
        }
    };
    let guard = match acquired {
        Ok(Ok(guard)) => guard,
        Ok(Err(interrupted)) => return runner.end(AFTER_FAILURE, Ok(interrupted)).await,
        Err(failure) if args.once.is_some() && failure.exit == Exit::Contended => {
            log.info("not started: another client runs the command, or has run it");
            return runner.end(AFTER_FAILURE, Ok(Exit::Done)).await;
        }
        Err(failure) => return runner.end(AFTER_FAILURE, Err(failure)).await,
    };
    let mut result = runner.run(&guard).await;
    if args.once.is_some() && matches!(result, Ok(Exit::Command(0))) {
        redlatch.mark_done(guard).await;
    } else if let Err(lost) = release(guard, log).await {
        result = result.and(Err(lost));
    }
    runner.end(AFTER_SUCCESS, result).await
}

/// Runs a command whenever this host is elected.
pub(crate) async fn lead(args: LeadArgs) -> Result<Exit, Failure> {
    let mut settings = Settings::load(&args.nodes)?.with_ttl(args.ttl);
    settings.is_shared = args.shared;
    settings.wait = Some(CAMPAIGN);
    let log = Log::new(&args.verbosity);
    let mut runner = Runner::new(settings, vec![args.role], args.program, Duration::MAX, log)?;
    loop {
        match runner.acquire(None).await {
            Ok(Ok(guard)) => {
                let result = runner.run(&guard).await;
                if let Err(failure) = release(guard, log).await {
                    log.fail(&failure);
                }
                match result {
                    Err(failure) if matches!(failure.exit, Exit::Lost | Exit::Contended) => {
                        log.fail(&failure);
                    }
                    result => return runner.end(AFTER_SUCCESS, result).await,
                }
            }
            Ok(Err(interrupted)) => return runner.end(AFTER_FAILURE, Ok(interrupted)).await,
            Err(failure) if failure.exit == Exit::Contended => {}
            Err(failure) if failure.exit == Exit::NoQuorum => {
                log.fail(&failure);
                tokio::select! {
                    signal = runner.signals.next_ending() => {
                        return runner.end(AFTER_FAILURE, Ok(signals::exit(signal))).await;
                    }
                    () = sleep(PAUSE) => {}
                }
            }
            Err(failure) => return runner.end(AFTER_FAILURE, Err(failure)).await,
        }
    }
}

/// Acquires a lock and runs a command, once or more often.
struct Runner {
    redlatch: Redlatch,
    resources: Vec<String>,
    program: ProgramFlags,
    limits: Limits,
    options: Options,
    terminal: Terminal,
    signals: Signals,
    log: Log,
}

impl Runner {
    fn new(
        settings: Settings,
        resources: Vec<String>,
        program: ProgramFlags,
        max_hold: Duration,
        log: Log,
    ) -> Result<Self, Failure> {
        let settings = settings.with_grace(program.grace);
        let limits = Limits::new(&settings, max_hold);
        let terminal = Terminal::find();
        Ok(Self {
            redlatch: settings.connect_to_lock(log)?,
            resources,
            program,
            limits,
            // The lock has to be valid for long enough to be renewed.
            options: settings.options().renew_up_to(max_hold).min_validity(limits.lead),
            terminal,
            // Before the lock is taken, so that a signal cannot end redlatch while it holds the
            // lock.
            signals: Signals::for_command(terminal)?,
            log,
        })
    }

    /// Acquires the lock, or one of so many permits. Returns an exit code if a signal ends the
    /// wait.
    async fn acquire(&mut self, permits: Option<usize>) -> Result<Result<Guard, Exit>, Failure> {
        let begun = Instant::now();
        let options = self.options.clone();
        let acquire = acquire::acquire(&self.redlatch, &self.resources, permits, options, self.log);
        let guard = tokio::select! {
            biased;
            signal = self.signals.next_ending() => return Ok(Err(signals::exit(signal))),
            guard = acquire => guard?,
        };
        let fence = guard.fence().map(|fence| format!(", with fence {fence}")).unwrap_or_default();
        let elapsed = human(begun.elapsed());
        self.log.info(format_args!("acquired {} after {elapsed}{fence}", guard.resources()));
        Ok(Ok(guard))
    }

    /// Runs the command until it ends or the lock is lost.
    async fn run(&mut self, guard: &Guard) -> Result<Exit, Failure> {
        if !guard.is_valid() {
            // Redlatch was paused after it acquired the lock.
            let why = "the lock expired before the command was started; try again";
            return Err(Failure::new(Exit::Contended, why));
        }
        let nodes = if self.program.keep_nodes { env::var_os(NODES) } else { None };
        let environment = [
            ("REDLATCH_RESOURCE", Some(OsString::from(self.resources.join("\n")))),
            ("REDLATCH_FENCE", guard.fence().map(|fence| fence.to_string().into())),
            (NODES, nodes),
        ];
        match Running::start(&self.program.command, &environment, self.terminal) {
            Ok(child) => {
                let supervisor = Supervisor {
                    child,
                    guard,
                    limits: self.limits,
                    close: self.program.close,
                    held_since: Instant::now(),
                    log: self.log,
                };
                supervisor.supervise(&mut self.signals).await
            }
            Err(error) => Ok(child::exit_not_started(&self.program.command, &error)),
        }
    }

    /// Waits for releases, for a limited time.
    async fn end(self, within: Duration, result: Result<Exit, Failure>) -> Result<Exit, Failure> {
        self.redlatch.shutdown_within(within).await;
        result
    }
}

/// Releases the lock, without waiting long for slow nodes. Fails if it turns out to be lost.
async fn release(guard: Guard, log: Log) -> Result<(), Failure> {
    let resources = guard.resources().clone();
    if guard.is_valid() {
        match timeout(MAX_RELEASE, guard.release()).await {
            Ok(Ok(())) => log.info(format_args!("released {resources}")),
            Ok(Err(error)) if error.loss() == Some(Loss::Rejected) => return Err(error.into()),
            Ok(Err(error)) => log.warn(error),
            Err(_) => {
                log.warn("too few nodes confirmed the release; the lock is free when its ttl ends")
            }
        }
    }
    Ok(())
}

/// Watches a running command, what it starts, and its lock.
struct Supervisor<'a> {
    child: Running,
    guard: &'a Guard,
    limits: Limits,
    /// Whether processes that the command has started may go on without the lock.
    close: bool,
    /// When the lock was granted, or a little later.
    held_since: Instant,
    log: Log,
}

/// Whether the command and what it has started were asked to stop.
#[derive(Clone, Copy)]
enum Stage {
    Running,
    /// SIGTERM was sent.
    Terminated {
        why: Why,
        kill_at: Instant,
    },
    /// SIGKILL was sent.
    Killed {
        why: Why,
    },
}

#[derive(Clone, Copy)]
enum Why {
    /// A signal has ended the command, or asked it to end.
    Signal,
    Lost(Loss),
}

impl Supervisor<'_> {
    /// Waits until the command has ended, and all that it has started, and stops them if the lock
    /// is being lost.
    async fn supervise(mut self, signals: &mut Signals) -> Result<Exit, Failure> {
        let mut stage = Stage::Running;
        let mut latest = None;
        let status = loop {
            tokio::select! {
                biased;
                status = self.child.wait() => break status,
                signal = signals.next() => {
                    latest = Some(signal);
                    self.relay(signal, signals);
                }
                next = next_stage(self.guard, self.limits, self.held_since, stage) => {
                    stage = self.enter(next);
                }
            }
        };
        let status = status.map_err(|error| {
            Failure::new(Exit::Internal, format!("cannot wait for the command: {error}"))
        })?;
        match stage {
            Stage::Running => {
                if let Some(signal) = latest.filter(|signal| has_ended_it(*signal, status)) {
                    stage = self.terminate_rest(signal);
                }
            }
            // At a terminal, only the command itself has had it.
            Stage::Terminated { .. } => self.child.terminate_rest(Signal::TERM),
            Stage::Killed { .. } => self.child.kill(),
        }
        if !self.close || stage.loss().is_some() {
            stage = self.wait_for_rest(stage, signals).await;
        }
        match stage.loss() {
            Some(loss) => Err(stopped(loss, self.limits)),
            None if self.guard.is_valid() => Ok(child::exit(status)),
            None => Err(Failure::new(
                Exit::Lost,
                "the lock was lost just before the command ended; another client may have held it",
            )),
        }
    }

    /// Keeps the lock until all that the command has started has ended. Then the next holder can
    /// begin.
    async fn wait_for_rest(&mut self, mut stage: Stage, signals: &mut Signals) -> Stage {
        let mut explain = pin!(sleep(EXPLAIN_AFTER));
        let mut is_explained = false;
        loop {
            tokio::select! {
                biased;
                () = self.child.wait_for_rest() => return stage,
                signal = signals.next() => {
                    self.relay(signal, signals);
                    if STOPS.contains(&signal) && matches!(stage, Stage::Running) {
                        stage = self.terminate_rest(signal);
                    }
                }
                next = next_stage(self.guard, self.limits, self.held_since, stage) => {
                    stage = self.enter(next);
                }
                // What belongs to another user cannot be killed. The lock is lost anyway.
                () = sleep(AFTER_KILL), if matches!(stage, Stage::Killed { why: Why::Lost(_) }) => {
                    self.log.warn(format_args!("cannot stop {}", self.child.rest()));
                    return stage;
                }
                () = &mut explain, if !is_explained => {
                    is_explained = true;
                    self.log.warn(format_args!(
                        "the command has ended; the lock is held until what it has started ends, too: {} \
                         (to start a daemon, use --close)",
                        self.child.rest()
                    ));
                }
            }
        }
    }

    fn relay(&mut self, signal: Signal, signals: &Signals) {
        if !signals.is_from_terminal(signal) {
            self.child.signal(signal);
        }
    }

    fn terminate_rest(&mut self, signal: Signal) -> Stage {
        self.child.terminate_rest(signal);
        Stage::Terminated { why: Why::Signal, kill_at: Instant::now() + self.limits.grace }
    }

    fn enter(&mut self, stage: Stage) -> Stage {
        match stage {
            Stage::Running => {}
            Stage::Terminated { .. } => {
                if let Some(why) = stage.loss() {
                    self.warn_of(why);
                }
                self.child.terminate();
                if self.child.has_ended() {
                    self.child.terminate_rest(Signal::TERM);
                }
            }
            Stage::Killed { .. } => {
                self.log.warn("the command did not stop in time; killing it");
                self.child.kill();
            }
        }
        stage
    }

    fn warn_of(&self, why: Loss) {
        let left = self.guard.remaining();
        self.log.warn(match why {
            _ if left.is_zero() => "the lock was lost; stopping the command".to_owned(),
            Loss::Expired => format!(
                "the lock could not be renewed and will be lost in {}; stopping the command",
                human(left)
            ),
            Loss::Rejected => {
                "most nodes do not have the lock any more; stopping the command".to_owned()
            }
            Loss::MaxHold => format!(
                "the lock reaches its limit of {} (--max-hold) in {}; stopping the command",
                human(self.limits.max_hold),
                human(left)
            ),
        });
    }
}

impl Stage {
    /// Why the lock is lost, if that is why the command was stopped.
    fn loss(self) -> Option<Loss> {
        match self {
            Self::Terminated { why: Why::Lost(loss), .. }
            | Self::Killed { why: Why::Lost(loss) } => Some(loss),
            Self::Running | Self::Terminated { .. } | Self::Killed { .. } => None,
        }
    }
}

/// Whether the command has ended because of the latest signal that it got.
fn has_ended_it(signal: Signal, status: ExitStatus) -> bool {
    // A command that handles these may exit with any code. HUP often means that it reads its
    // settings.
    [Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal)
        || status.signal() == Some(signal.as_raw())
}

/// Waits until the command has to be terminated or killed.
async fn next_stage(guard: &Guard, limits: Limits, held_since: Instant, stage: Stage) -> Stage {
    let lost = async || Why::Lost(about_to_be_lost(guard, limits, held_since).await);
    match stage {
        Stage::Running => {
            let why = lost().await;
            Stage::Terminated { why, kill_at: Instant::now() + limits.grace }
        }
        Stage::Terminated { why: Why::Signal, kill_at } => tokio::select! {
            why = lost() => Stage::Killed { why },
            () = sleep_until(kill_at) => Stage::Killed { why: Why::Signal },
        },
        Stage::Terminated { why, kill_at } => {
            sleep_until(kill_at).await;
            Stage::Killed { why }
        }
        Stage::Killed { why: Why::Signal } => Stage::Killed { why: lost().await },
        Stage::Killed { why: Why::Lost(_) } => std::future::pending().await,
    }
}

/// Waits until the command has to be stopped because the lock is being lost. Returns the reason.
async fn about_to_be_lost(guard: &Guard, limits: Limits, held_since: Instant) -> Loss {
    let mut lost = pin!(guard.lost());
    loop {
        let left = guard.remaining();
        if left <= limits.lead {
            // The lock is not renewed beyond its longest hold.
            let end = held_since.elapsed() + left;
            return if end >= limits.max_hold.saturating_sub(limits.lead / 2) {
                Loss::MaxHold
            } else {
                Loss::Expired
            };
        }
        tokio::select! {
            loss = &mut lost => return loss,
            // The lock may be renewed in the meantime.
            () = sleep(left - limits.lead) => {}
        }
    }
}

fn stopped(why: Loss, limits: Limits) -> Failure {
    Failure::new(
        Exit::Lost,
        match why {
            Loss::Expired | Loss::Rejected => {
                format!("command stopped: its lock was lost, because {}", why.reason())
            }
            Loss::MaxHold => format!(
                "command stopped: it reached the limit of {} (--max-hold)",
                human(limits.max_hold)
            ),
        },
    )
}
