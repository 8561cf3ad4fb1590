//! `run` and `lead`: run a command while holding a lock.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use redlatch::{Guard, Loss, Options, Outcome, Redlatch};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::acquire;
use crate::args::{LeadArgs, ProgramFlags, RunArgs};
use crate::child::{self, Running};
use crate::config::{NODES, RESOURCE, Settings};
use crate::exit::{Exit, Failure};
use crate::lease::{AFTER_FAILURE, AFTER_SUCCESS};
use crate::output::{Log, human};
use crate::signals::{self, STOPS, Signals, Terminal};

/// The default time between SIGTERM and SIGKILL, if it fits the lease. `docker stop` has the same.
const GRACE: Duration = Duration::from_secs(10);
/// How long to wait for a majority to confirm the release, so that slow nodes do not delay the
/// result of the command.
const MAX_RELEASE: Duration = Duration::from_secs(1);
/// When to explain why redlatch goes on after the command has ended.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);
/// How long a signal that has arrived may take to reach the event loop.
const SIGNAL_DELAY: Duration = Duration::from_millis(2);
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
    let mut settings = Settings::load(&args.nodes)?.with(&args.acquire).with_ttl(args.once);
    let max_hold = args.max_hold.or(settings.max_hold).unwrap_or(Options::MAX_HOLD);
    if args.once.is_some() {
        // The wait of the configuration file is for locks.
        settings.wait = Some(args.acquire.wait.unwrap_or_default());
    }
    let log = Log::new(&args.verbosity);
    let mut runner = Runner::new(settings, args.resources, args.program, max_hold, log)?;
    let result = match args.once {
        Some(_) => runner.run_once(args.exit_if_done, args.exit_if_running).await,
        None => runner.run(args.limit).await,
    };
    runner.end(result).await
}

/// Runs a command whenever this host is elected.
pub(crate) async fn lead(args: LeadArgs) -> Result<Exit, Failure> {
    let mut settings = Settings::load(&args.nodes)?.with_ttl(args.ttl);
    settings.is_shared = args.shared;
    let log = Log::new(&args.verbosity);
    let mut runner = Runner::new(settings, vec![args.role], args.program, Duration::MAX, log)?;
    let result = runner.lead().await;
    runner.end(result).await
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
    /// Whether it has had a lock.
    has_run: bool,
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
            has_run: false,
            log,
        })
    }

    /// Runs the command under the lock, or under one of so many permits.
    async fn run(&mut self, permits: Option<usize>) -> Result<Exit, Failure> {
        let (begun, options) = (Instant::now(), self.options.clone());
        let acquire = acquire::acquire(&self.redlatch, &self.resources, permits, options, self.log);
        let guard = match self.signals.unless_stopped(acquire).await {
            Ok(guard) => guard?,
            Err(signal) => return Ok(signals::exit(signal)),
        };
        let ended = self.run_command(&guard, begun).await;
        let released = release(guard, self.log).await;
        ended.and_then(|ended| released.map(|()| ended.exit))
    }

    /// Runs the command unless another host has run it or is running it. Returns these codes then.
    async fn run_once(
        &mut self,
        if_done: Option<u8>,
        if_running: Option<u8>,
    ) -> Result<Exit, Failure> {
        let (begun, log) = (Instant::now(), self.log);
        let compete = acquire::compete(&self.redlatch, &self.resources, self.options.clone(), log);
        let skip = |why, code: Option<u8>| {
            log.info(format_args!("not started: another client {why} the command"));
            Ok(code.map_or(Exit::Done, Exit::Command))
        };
        let guard = match self.signals.unless_stopped(compete).await {
            Ok(Ok(Outcome::Ran(guard))) => guard,
            Ok(Ok(Outcome::DoneElsewhere)) => return skip("has run", if_done),
            Ok(Ok(Outcome::RunningElsewhere)) => return skip("is running", if_running),
            Ok(Err(failure)) => return Err(failure),
            Err(signal) => return Ok(signals::exit(signal)),
        };
        let result = match self.run_command(&guard, begun).await {
            Ok(Ended { exit: Exit::Command(0), stopped_by: None }) => {
                self.redlatch.mark_done(guard).await?;
                return Ok(Exit::Command(0));
            }
            // Many programs stop half-way and exit with 0.
            Ok(Ended { exit: Exit::Command(0), stopped_by: Some(signal) }) => {
                Err(Failure::new(signals::exit(signal), "the job was stopped, so it is not done"))
            }
            ended => ended.map(|ended| ended.exit),
        };
        let released = release(guard, log).await;
        result.and_then(|exit| released.map(|()| exit))
    }

    async fn lead(&mut self) -> Result<Exit, Failure> {
        loop {
            let (begun, options, log) = (Instant::now(), self.options.clone(), self.log);
            let elect = acquire::elect(&self.redlatch, &self.resources, options, self.has_run, log);
            let guard = match self.signals.unless_stopped(elect).await {
                Ok(guard) => guard?,
                Err(signal) => return Ok(signals::exit(signal)),
            };
            let ended = self.run_command(&guard, begun).await;
            if let Err(failure) = release(guard, log).await {
                log.fail(&failure);
            }
            match ended {
                Err(failure) if matches!(failure.exit, Exit::Lost | Exit::Contended) => {
                    log.fail(&failure);
                }
                ended => return ended.map(|ended| ended.exit),
            }
        }
    }

    /// Runs the command until it ends or the lock is lost. The wait for the lock had `begun` then.
    async fn run_command(&mut self, guard: &Guard, begun: Instant) -> Result<Ended, Failure> {
        self.has_run = true;
        let fence = guard.fence().map(|fence| format!(", with fence {fence}")).unwrap_or_default();
        let elapsed = human(begun.elapsed());
        self.log.info(format_args!("acquired {} after {elapsed}{fence}", guard.resources()));
        if !guard.is_valid() {
            // Redlatch was paused after it acquired the lock.
            let why = "the lock expired before the command was started; try again";
            return Err(Failure::new(Exit::Contended, why));
        }
        let nodes = if self.program.keep_nodes { env::var_os(NODES) } else { None };
        let environment = [
            (RESOURCE, Some(OsString::from(self.resources.join("\n")))),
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
                    stopped_by: None,
                    log: self.log,
                };
                supervisor.supervise(&mut self.signals).await
            }
            Err(error) => Ok(Ended {
                exit: child::exit_not_started(&self.program.command, &error),
                stopped_by: None,
            }),
        }
    }

    /// Waits for releases, for a limited time.
    async fn end(self, result: Result<Exit, Failure>) -> Result<Exit, Failure> {
        let within = if self.has_run { AFTER_SUCCESS } else { AFTER_FAILURE };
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

/// The end of a command that has kept its lock.
struct Ended {
    exit: Exit,
    /// The signal that asked it, or what it had started, to stop.
    stopped_by: Option<Signal>,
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
    stopped_by: Option<Signal>,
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
    async fn supervise(mut self, signals: &mut Signals) -> Result<Ended, Failure> {
        let mut stage = Stage::Running;
        let mut latest = None;
        let status = loop {
            tokio::select! {
                biased;
                status = self.child.wait() => break status,
                signal = signals.next() => {
                    // `timeout` and systemd send CONT after TERM.
                    if STOPS.contains(&signal) {
                        self.stopped_by = Some(signal);
                    }
                    latest = latest.filter(|_| signal == Signal::CONT).or(Some(signal));
                    self.relay(signal, signals);
                }
                next = next_stage(self.guard, self.limits, self.held_since, stage) => {
                    stage = self.enter(next);
                }
            }
        };
        // The terminal and systemd signal both processes, and the command may be the quicker one.
        if let Ok(signal) = timeout(SIGNAL_DELAY, signals.next_ending()).await {
            (latest, self.stopped_by) = (Some(signal), Some(signal));
        }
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
            None if self.guard.is_valid() => {
                Ok(Ended { exit: child::exit(status), stopped_by: self.stopped_by })
            }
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
        self.stopped_by = Some(signal);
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
