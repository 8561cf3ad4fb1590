//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::format;
use std::mem;
use std::time::Duration;
use std::vec::Vec;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlatch_core::{Config, wire};
use redlatch_types::{Error, Options, Resources, Vote, Votes};

use crate::client::{Guard, Inner, LeaseView, Redlatch, inspect};
use crate::once;

impl Redlatch {
    /// Runs `work` unless another client has run `job` for the same `run`, or is running it. Then
    /// returns `None`; with [`Options::wait`], when the job is done or that time has passed.
    ///
    /// `run` names the scheduled time, so that all replicas mean the same run. `keep` is how long
    /// the nodes remember it: longer than replicas can be late, clocks that differ and
    /// [`Options::wait`] included.
    ///
    /// If `work` returns an error, or its future is dropped, another replica that waits or asks
    /// later runs the job. If the program crashes, no replica runs the job until `keep` is over.
    ///
    /// # Errors
    /// The error of `work`, or an [`Error`]: [`Error::Lost`] if the lock was lost before `work` was
    /// done; with any other, `work` was not started. [`Error::Contended`] means that keys are in
    /// the way, but no majority shows who has won the run.
    pub async fn once<T, E: From<Error>>(
        &self,
        job: &str,
        run: impl fmt::Display,
        keep: impl Into<Options>,
        work: impl AsyncFnOnce(LeaseView) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let options = keep.into().for_run()?;
        let config = self.inner.config(&options)?;
        let ttl = once::claim_ttl(options.ttl);
        let is_claim = ttl < options.ttl;
        let first = if is_claim { options.ttl(ttl).min_validity(Duration::ZERO) } else { options };
        let Some(mut guard) = self.compete(format!("{job}@{run}").into(), &first, is_claim).await?
        else {
            return Ok(None);
        };
        if is_claim {
            guard = self.prolong(guard, config).await?;
        }
        match guard.run(work(guard.view())).await? {
            Ok(output) => {
                self.inner.finish(guard.mark_done()).await;
                Ok(Some(output))
            }
            Err(error) => {
                self.inner.finish(guard.release()).await;
                Err(error)
            }
        }
    }

    /// Whether a client has finished `job` for this `run`. Ask after [`once`](Self::once) has
    /// returned `None`: otherwise the other client is still at work, and may fail.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the names cannot be locked.
    pub async fn is_done(&self, job: &str, run: impl fmt::Display) -> Result<bool, Error> {
        let inner = &self.inner;
        let target = inner.target(&format!("{job}@{run}").into())?;
        let (nodes, majority) = (inner.nodes.len(), inner.quorum.majority());
        let asked = (0..nodes).map(|node| inner.sight(node, &target));
        let mut sightings: FuturesUnordered<_> = asked.collect();
        let (mut done, mut others) = (0, 0);
        while done < majority
            && others <= nodes - majority
            && let Some(sighting) = sightings.next().await
        {
            let is_done = sighting.is_ok_and(|it| it.token.is_some_and(|token| token.is_done()));
            *(if is_done { &mut done } else { &mut others }) += 1;
        }
        Ok(done >= majority)
    }

    /// Takes the lock of a run, or returns `None` if another client has won it. A key of the ttl in
    /// the `options` is no sign of that if it `is_claim`: its attempt may have failed.
    async fn compete(
        &self,
        name: Resources,
        options: &Options,
        is_claim: bool,
    ) -> Result<Option<Guard>, Error> {
        let inner = &self.inner;
        let (target, nodes, ttl) = (inner.target(&name)?, inner.nodes.len(), options.ttl);
        let give_up_at = inner.now().saturating_add(options.max_wait());
        let is_won = |left: Option<Duration>| left.is_none_or(|left| left > ttl);
        // The winner needs four more rounds: to acquire, to extend twice, and to mark the job.
        let mut requests = 4 * nodes as u32;
        loop {
            let error = match self.start(name.clone(), &options.clone().once(), requests).await {
                Ok(guard) => return Ok(Some(guard)),
                Err(error) => error,
            };
            let Some(votes) = error.votes().filter(|votes| !is_hopeless(votes)) else {
                return Err(error);
            };
            requests += 2 * nodes as u32;
            let is_taken = error.is_contended();
            let mut watched =
                if is_taken { Inner::rejecting(&error) } else { (0..nodes).collect() };
            let has_winner = |(_, vote): (_, &Vote)| matches!(vote, Vote::Rejected { remaining } if is_won(*remaining));
            let mut won: Vec<_> = votes.iter().map(has_winner).collect();
            // Until then, the claims that are in the way get a winner or expire.
            let decided_at = inner.now().min(give_up_at.saturating_add(2 * ttl));
            let decided_at = decided_at.saturating_add(ttl + inspect::TIMEOUT);
            let mut has_news = false;
            for turn in usize::from(inner.random_byte()?).. {
                let count = won.iter().filter(|it| **it).count();
                let is_running = if is_claim { 2 * count > nodes } else { is_taken || count > 0 };
                let is_undecided = is_taken && !is_running;
                let until = if is_undecided { give_up_at.max(decided_at) } else { give_up_at };
                let left = until.saturating_duration_since(inner.now());
                if left.is_zero() {
                    return if is_running { Ok(None) } else { Err(error) };
                }
                let most = if is_undecided { left.min(inspect::TIMEOUT) } else { left };
                if is_running || !has_news {
                    let spent = if inner.is_http { requests } else { 0 };
                    let random = if is_running { 0 } else { inner.random_byte()? };
                    inner.runtime.sleep(once::look_after(spent, most, random)).await;
                }
                let Some(place) = turn.checked_rem(watched.len()) else { break };
                let node = watched[place];
                (requests, has_news) = (requests + 1, false);
                match inner.sight(node, &target).await {
                    Err(_) => drop(watched.remove(place)),
                    Ok(seen) if seen.key.holder.is_none() => break,
                    // Only a client that has finished the job writes this, so one node is proof.
                    Ok(seen) if seen.token.is_some_and(|token| token.is_done()) => return Ok(None),
                    Ok(seen) if !is_claim || is_won(seen.key.remaining) => {
                        has_news = !mem::replace(&mut won[node], true);
                    }
                    // A new claim, of which only an attempt tells more.
                    Ok(_) if won[node] || !is_taken => break,
                    Ok(_) => {}
                }
            }
        }
    }

    /// Turns a claim into a lock of this `config`. If that fails, the claim is released.
    async fn prolong(&self, claim: Guard, config: Config) -> Result<Guard, Error> {
        let guard = claim.with_config(config)?;
        let Err(error) = guard.extend().await else { return Ok(guard) };
        let resources = guard.resources().clone();
        self.inner.finish(guard.release()).await;
        Err(match error.votes() {
            Some(votes) => Error::NoQuorum { resources, votes: votes.clone() },
            None => error,
        })
    }
}

/// Whether so many nodes deny access that waiting is of no use.
fn is_hopeless(votes: &Votes) -> bool {
    let is_denied =
        |part: &str| matches!(part, "HTTP 401" | "HTTP 403") || wire::is_denied(part.as_bytes());
    let denies =
        |vote: &Vote| matches!(vote, Vote::Failed(text) if text.split(": ").any(is_denied));
    2 * votes.iter().filter(|(_, vote)| denies(vote)).count() >= votes.iter().len()
}
