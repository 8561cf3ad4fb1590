//! A holder that renews its lock in the background, and has to notice that it has lost it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{MAX_START, RunError, Setup};
use crate::check::Invariant;
use crate::live::PATIENCE;
use crate::live::adapter::check::Bugs;
use crate::live::adapter::{Adapter, AdapterCommand, Init, Options};
use crate::live::node::{Node, ask};
use crate::live::problem::Problem;
use crate::live::proxy::Link;
use crate::plan::Direction;

/// Some libraries renew no lock that is shorter than a second.
pub(in crate::live) const TTL: Duration = Duration::from_secs(3);

/// How the holder loses its lock.
#[derive(Clone, Copy)]
pub(in crate::live) enum Loss {
    /// Its links go silent.
    Silent,
    /// Another holder gets its keys.
    Taken,
    /// Its keys are deleted.
    Gone,
}

pub(in crate::live) enum Outcome {
    Reported,
    Violated(String),
    /// The adapter lacks `acquire_renewed`, or that has failed for this reason.
    NotAcquired(String),
    /// The holder did not keep its lock until the fault.
    LostEarly,
}

pub(in crate::live) const LOST_EARLY: &str = "c0 ended or lost its lock on healthy nodes";

pub(in crate::live) struct Trial<'a> {
    pub(in crate::live) adapter: &'a AdapterCommand,
    pub(in crate::live) nodes: &'a [Arc<dyn Node>],
    pub(in crate::live) resource: String,
    pub(in crate::live) ttl: Duration,
}

/// Tries renewals for `calm`. The findings are warnings: some libraries cannot report a loss.
pub(super) async fn find_bugs(setup: &Setup, nodes: &[Arc<dyn Node>], usual_ttl: Duration) -> Bugs {
    // A multiple of the run's ttl is one that the client can set.
    let ttl = (1..).map(|it| usual_ttl * it).find(|it| *it >= TTL).unwrap_or(TTL);
    let confirmed = async |loss, name| {
        let trial = |number| {
            let resource = format!("{}-{name}-{number}", setup.prefix);
            Trial { adapter: &setup.adapter, nodes, resource, ttl: ttl * number }
        };
        match trial(1).play(loss).await {
            outcome @ Ok(Outcome::Reported) => (name, outcome),
            // The machine may have stalled.
            Ok(Outcome::Violated(_) | Outcome::NotAcquired(_) | Outcome::LostEarly) | Err(_) => {
                (name, trial(2).play(loss).await)
            }
        }
    };
    let (taken, silent) = tokio::join!(
        confirmed(Loss::Taken, "renewal-taken"),
        confirmed(Loss::Silent, "renewal-silent")
    );

    let mut bugs = Bugs::default();
    for (name, outcome) in [taken, silent] {
        let seen = match outcome {
            Ok(Outcome::Reported) => continue,
            Ok(Outcome::NotAcquired(why)) => {
                bugs.skipped.push(format!("`scripted {name}` was skipped: {why}."));
                continue;
            }
            Ok(Outcome::Violated(seen)) => seen,
            Ok(Outcome::LostEarly) => LOST_EARLY.to_owned(),
            Err(error) => {
                bugs.skipped.push(format!("`scripted {name}` was skipped: {error}."));
                continue;
            }
        };
        let story =
            format!("with renewal in the background, {seen} (`scripted {name}` repeats this)");
        bugs.doubtful.push(((Invariant::Termination, Problem::LossLate), story));
    }
    bugs
}

impl Trial<'_> {
    pub(in crate::live) async fn play(&self, loss: Loss) -> Result<Outcome, RunError> {
        let Self { adapter, nodes, ref resource, ttl } = *self;
        // On a busy machine, a holder may report the loss later than its keys end.
        let limit = ttl + ttl / 3;

        let links = nodes.iter().map(|node| Link::alone(&node.url(), node.addr()));
        let links = links.collect::<Result<Vec<_>, _>>()?;
        let options =
            Options { max_ttl: ttl, node_timeout: Some(ttl * 2 / 15), ..Options::default() };
        let init =
            Init { nodes: links.iter().map(Link::url).collect(), client: "c0".into(), options };
        let (mut holder, hello) = Adapter::start(adapter, &init, MAX_START).await?;

        let answer = holder.acquire_renewed(resource, ttl, ttl, ttl + PATIENCE).await?;
        if let Err(failure) = answer.outcome {
            return Ok(Outcome::NotAcquired(failure.to_string()));
        }

        let key = hello.key_of(resource);
        let has_key = |node: &Arc<dyn Node>| node.query::<bool>(&["EXISTS", &key]).unwrap_or(true);
        if !nodes.iter().any(has_key) {
            return Ok(Outcome::NotAcquired(
                "no node has the `key` that the reply to init names".to_owned(),
            ));
        }

        if timeout(limit, holder.lost()).await.is_ok() {
            return Ok(Outcome::LostEarly);
        }

        if !nodes.iter().any(has_key) {
            let seen = "the keys of c0 expired on healthy nodes, and it reported no loss";
            return Ok(Outcome::Violated(seen.to_owned()));
        }

        // The others are just short of a majority, so the holder has to count its votes.
        let struck = match loss {
            Loss::Silent | Loss::Taken => nodes.len().div_ceil(2),
            Loss::Gone => nodes.len(),
        };
        for (node, link) in nodes.iter().zip(&links).take(struck) {
            loss.strike(&**node, link, &key, limit * 2)?;
        }
        let (fault, advice) = loss.words();
        Ok(match timeout(limit, holder.lost()).await {
            Ok(Some(_)) => Outcome::Reported,
            Ok(None) => {
                Outcome::Violated(format!("c0 ended after {fault}, instead of reporting the loss"))
            }
            Err(_) => Outcome::Violated(format!(
                "c0 still believed in its lock {} s after {fault}, with a ttl of {} s. {advice}",
                limit.as_secs(),
                ttl.as_secs()
            )),
        })
    }
}

impl Loss {
    fn strike(
        self,
        node: &dyn Node,
        link: &Link,
        key: &str,
        lasts: Duration,
    ) -> Result<(), RunError> {
        let send = |args: &[&str]| {
            ask::<()>(node.url(), args, PATIENCE).map_err(|it| RunError::Plan(it.to_string()))
        };
        match self {
            Self::Silent => link.cut(Some(Direction::Both)),
            Self::Taken => {
                send(&["SET", key, "the next holder", "EX", &lasts.as_secs().to_string()])?
            }
            Self::Gone => send(&["DEL", key])?,
        }
        Ok(())
    }

    /// Returns what has happened, and the advice for a client that has not noticed it.
    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Silent => (
                "its links to most nodes went silent",
                "Give each renewal a deadline, and report the loss by a timer when the validity ends",
            ),
            Self::Taken => (
                "another holder got its keys on most nodes",
                "Compare the token in each renewal, and report the loss if no majority accepts it",
            ),
            Self::Gone => (
                "its keys were deleted",
                "Never set a key again that is gone: another client may have had the lock since",
            ),
        }
    }
}
