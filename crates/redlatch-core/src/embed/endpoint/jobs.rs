//! Runs jobs: starts them, and carries their reads and marks as requests.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Endpoint, Entry};
use crate::command::Kind;
use crate::embed::error::{Error, Failure, NO_REPLY, UNEXPECTED};
use crate::embed::ids::LockId;
use crate::embed::requests::{MAX_LATE, Pending};
use crate::inspection::Sighting;
use crate::recipes::job::{Query, QueryKind};
use crate::recipes::once::{self, Terms};
use crate::silence::MAX_PROLONGED;
use crate::wire::Value;
use crate::{Command, CommandId, Config, Instant, Op, Retry, Token, Ttl, settings};

const JOB_TTL: &str = "a job's ttl must equal `keep` or be at least 10 s, and at most the restart \
    guard; `keep` must be 1 ms to 100 years, in whole ms";

/// For jobs that run once. They need a transport of byte streams.
impl Endpoint {
    /// Like [`acquire`](Self::acquire), but competes for one run of a job, such as
    /// `report@2026-12-24`. Other clients name that run `("report", "2026-12-24")`.
    ///
    /// If the [`outcome`](Self::outcome) is a lease, run the job, and [`finish`](Self::finish) it.
    /// Otherwise the error says whether it [is done](Error::is_done), or
    /// [is running](Error::is_running) elsewhere. Release the lock in any case.
    ///
    /// The nodes remember a finished run for `keep`. A crashed one can run again after the ttl,
    /// which is `keep`, or else at least 10 s. The lock is renewed until it is released. With
    /// [`Retry::within`], the call waits that long for another client's result. With the default,
    /// it waits only during an outage, for 10 s or half of `keep`.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire), or if the lock is shared, or the wait is not below `keep`.
    pub fn compete(
        &mut self,
        now: Instant,
        run: &str,
        config: Config,
        keep: Duration,
        random: [u8; 16],
        unix_time: Duration,
    ) -> Result<LockId, Error> {
        let wait = (config.retry().max_attempts() > 1).then(|| config.retry().wait());
        once::check_settings(keep, wait.unwrap_or_default(), config.is_shared())
            .map_err(Error::invalid)?;
        let recover_after = Some(config.ttl().as_duration()).filter(|ttl| *ttl != keep);
        let ttl = once::lock_ttl(keep, recover_after, self.restart_guard.map(Ttl::as_duration));
        let ttl = Ttl::new(ttl.map_err(|_| Error::invalid(JOB_TTL))?).map_err(Error::invalid)?;

        let config = if ttl < config.ttl() { config.with_short_ttl(ttl) } else { config };
        let config = if config.renewal().is_some() { config } else { settings::for_work(config) };
        let config = config.with_retry(Retry::never()).running_work();
        let terms = Terms { keep, wait, ..Terms::default() };
        self.start(now, run, config, Some(terms), random, unix_time)
    }

    /// Records that a job is done. Its [`release`](Self::release) then stores that on the nodes,
    /// and reports whether a majority has confirmed it. Without this call, or after
    /// [`hand_over`](Self::hand_over), the job can run again.
    pub fn finish(&mut self, lock: LockId) {
        if let Some(entry) = self.locks.get_mut(&lock)
            && let Some(terms) = entry.terms
        {
            entry.session.finish(terms.keep, false);
        }
    }

    pub(super) fn dispatch_query(&mut self, lock: LockId, entry: &mut Entry, query: Query) {
        let Query { nodes, timeout, kind } = query;
        // A read is no operation of the protocol, so its request has one only as a placeholder.
        let token = Token::READERS;
        let (op, is_urgent) = match kind {
            QueryKind::Read(_) => (Op::Release { token, position: None }, false),
            QueryKind::Mark { op, is_urgent } => (op, is_urgent),
        };

        for node in nodes {
            let (request, sent) = (self.next_id(), self.now);
            let round = request as u32;
            let id = CommandId::new(token, sent, round, node, Kind::Peek);
            let deadline = sent.saturating_add(timeout);
            entry.queries.push((id, kind, deadline));

            // A query that would only pile up is not sent, and times out.
            let is_behind = self.requests.is_behind(sent, node);
            if is_urgent || !is_behind || self.requests.needs_probe(sent, node) {
                let call = self.nodes[node.index()].call;
                let command = Command { id, op, deadline };
                let pending = Pending::new(lock, &entry.key, command, call, timeout, MAX_LATE);
                self.requests.add(sent, request.into(), Pending { query: Some(kind), ..pending });
            }
        }
    }

    /// Fails the overdue queries of a lock. While a node replies to earlier requests, its query is
    /// not overdue (R9).
    pub(super) fn time_out_queries(&mut self, lock: LockId) {
        let Some(entry) = self.locks.get_mut(&lock) else { return };
        let mut overdue = Vec::new();
        for (id, _, due) in entry.queries.iter_mut().filter(|(.., due)| self.now >= *due) {
            *due = self.requests.busy_until(id.node).min(id.sent.saturating_add(MAX_PROLONGED));
            overdue.extend((self.now >= *due).then_some(*id));
        }

        overdue.into_iter().for_each(|id| self.end_query(lock, id, Err(NO_REPLY)));
    }

    /// Passes a query's reply or error to its job, unless the query has timed out.
    pub(super) fn end_query(
        &mut self,
        lock: LockId,
        id: CommandId,
        result: Result<&Value<'_>, &str>,
    ) {
        let dialect = self.dialect();
        self.note_progress(lock);
        let Some(Entry { session, queries, .. }) = self.locks.get_mut(&lock).map(AsMut::as_mut)
        else {
            return;
        };
        let Some((_, kind, _)) = queries.extract_if(.., |(it, ..)| *it == id).next() else {
            return;
        };

        let failure = |error| Failure::new(error, &self.nodes);
        match kind {
            QueryKind::Read(read) => {
                let sighting = match result {
                    Ok(value) => Sighting::of(value).ok_or(UNEXPECTED),
                    Err(error) => Sighting::of_error(error.as_bytes()).ok_or(error),
                };
                let sighting = sighting.map_err(failure);
                if session.handle_sighting(self.now, &self.list, (read, id.node), sighting) {
                    queries.retain(|(_, other, _)| *other != kind);
                }
            }
            QueryKind::Mark { op, .. } => {
                let is_stored =
                    result.and_then(|it| dialect.decode(&op, it).is_accepted().ok_or(UNEXPECTED));
                session.handle_mark(self.now, id.node, is_stored.map_err(failure));
            }
        }
        self.advance(lock);
    }
}
