//! Runs a job once, although many replicas of a program start it.

use std::fmt;
use std::format;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlatch_core::Config;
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
    /// done; with any other, `work` was not started.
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
        let (target, nodes) = (inner.target(&name)?, inner.nodes.len() as u32);
        let give_up_at = inner.now().saturating_add(options.max_wait());
        let is_won = |left: Option<Duration>| !is_claim || left.is_none_or(|it| it > options.ttl);
        // The winner needs four more rounds: to acquire, to extend twice, and to mark the job.
        let (mut requests, mut expired_at) = (4 * nodes, None);
        loop {
            let error = match self.try_acquire(&name, options).await {
                Ok(guard) => return Ok(Some(guard)),
                Err(error) => error,
            };
            requests += 2 * nodes;
            if !error.is_contended() {
                let left = give_up_at.saturating_duration_since(inner.now());
                if error.votes().is_none() || left.is_zero() {
                    return Err(error);
                }
                // The lock knows best whether and when to ask nodes that fail.
                return match self.start(name, &options.clone().wait(left), requests).await {
                    Err(error) if error.is_contended() => Ok(None),
                    result => result.map(Some),
                };
            }
            let expired_at = *expired_at
                .get_or_insert_with(|| inner.now().saturating_add(options.ttl + inspect::TIMEOUT));
            let mut watched = Inner::rejecting(&error);
            let mut is_running = error.votes().into_iter().flat_map(Votes::iter).any(
                |(_, vote)| matches!(vote, Vote::Rejected { remaining } if is_won(*remaining)),
            );
            for turn in usize::from(inner.random_byte()?).. {
                let until = if is_running { give_up_at } else { give_up_at.max(expired_at) };
                let left = until.saturating_duration_since(inner.now());
                if left.is_zero() {
                    return if is_running { Ok(None) } else { Err(error) };
                }
                let spent = if inner.is_http { requests } else { 0 };
                inner.runtime.sleep(once::look_after(spent, left, inner.random_byte()?)).await;
                let Some(place) = turn.checked_rem(watched.len()) else { break };
                requests += 1;
                match inner.sight(watched[place], &target).await {
                    Ok(seen) if seen.key.holder.is_none() => break,
                    // Only a client that has finished the job writes this, so one node is proof.
                    Ok(seen) if seen.token.is_some_and(|token| token.is_done()) => return Ok(None),
                    Ok(seen) => is_running = is_won(seen.key.remaining),
                    Err(_) => drop(watched.remove(place)),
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
