//! Times the rounds of a [`Marking`], and the report of its result.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::query::{Query, QueryKind};
use crate::config::Config;
use crate::lease::{Lease, Token};
use crate::quorum::{NodeId, NodeSet};
use crate::recipes::mark::{MarkEnd, MarkRound, Marking};
use crate::settings::ASK_TIMEOUT;
use crate::time::Instant;

/// How a job is to end.
#[derive(Clone, Copy)]
pub(super) struct Finish {
    pub(super) keep: Duration,
    /// How long the caller waits for slower nodes once the result is decided.
    pub(super) patience: Duration,
}

pub(super) struct Mark {
    marking: Marking,
    token: Token,
    since: Instant,
    /// When the lock expires if no mark replaces it.
    pub(super) expires_at: Instant,
    timeout: Duration,
    in_flight: u32,
    /// The next round, and when it is sent. `None` while a round runs, and after the last one.
    next: Option<(Instant, MarkRound)>,
    /// The result for the caller. Later rounds run in the background, and do not change it.
    pub(super) end: Option<MarkEnd>,
    patience: Duration,
    report_at: Instant,
    pub(super) is_reported: bool,
    /// Whether a round that has failed is repeated.
    retries: bool,
    has_rounds: bool,
}

impl Mark {
    pub(super) fn new(
        now: Instant,
        config: &Config,
        is_http: bool,
        lease: &Lease,
        Finish { keep, patience }: Finish,
        on_probation: NodeSet,
    ) -> Self {
        let timeout = config.node_timeout().max(ASK_TIMEOUT);
        let validity = lease.valid_until.saturating_duration_since(now);
        let marking = Marking::new(config.quorum(), keep, validity, is_http);
        Self {
            marking: Marking { on_probation, first_timeout: Some(timeout), ..marking },
            token: lease.token,
            since: now,
            expires_at: lease.valid_until,
            timeout,
            in_flight: 0,
            next: None,
            end: None,
            patience,
            report_at: Instant::MAX,
            is_reported: false,
            retries: true,
            has_rounds: true,
        }
    }

    /// Records whether `node` has the mark, or `None` if its command has failed.
    pub(super) fn handle_result(&mut self, node: NodeId, is_stored: Option<bool>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some(is_stored) = is_stored {
            self.marking.handle_answer(node, is_stored);
        }
    }

    /// Sends what is due. Returns the result once, when the caller is to get it.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        queries: &mut VecDeque<Query>,
    ) -> Option<MarkEnd> {
        let elapsed = now.saturating_duration_since(self.since);
        loop {
            if let Some((_, round)) = self.next.take_if(|(at, _)| now >= *at) {
                self.send(round, queries);
            }
            if self.next.is_some() {
                break;
            }

            let fills = self.marking.take_fills(elapsed, self.in_flight == 0);
            self.send(fills, queries);
            let is_round_over = self.in_flight == 0 || self.marking.end().is_some();
            if !is_round_over || !self.has_rounds {
                break;
            }

            let next = if self.retries {
                self.marking.next(elapsed, self.end.is_none())
            } else {
                Err(self.marking.end().unwrap_or(MarkEnd::Unconfirmed))
            };
            match next {
                Ok(round) => self.next = Some((now.saturating_add(round.after), round)),
                Err(end) if self.end.is_none() => {
                    self.end = Some(end);
                    self.report_at = now.saturating_add(self.patience);
                }
                Err(_) => self.has_rounds = false,
            }
        }

        let is_due = !self.is_reported && (self.in_flight == 0 || now >= self.report_at);
        let end = self.end.filter(|_| is_due)?;
        self.is_reported = true;
        Some(end)
    }

    pub(super) fn timeout(&self) -> Instant {
        let report_at = if self.is_reported { Instant::MAX } else { self.report_at };
        self.next.map_or(report_at, |(at, _)| at.min(report_at))
    }

    /// Sends no further round.
    pub(super) const fn stop(&mut self) {
        self.next = None;
        self.retries = false;
    }

    pub(super) const fn is_over(&self) -> bool {
        self.is_reported && !self.has_rounds && self.in_flight == 0
    }

    fn send(&mut self, round: MarkRound, queries: &mut VecDeque<Query>) {
        if round.nodes.is_empty() {
            return;
        }

        // A fill is no repetition either: no node gets two.
        let is_urgent = self.marking.rounds <= 1 || round.is_fill;
        let kind = QueryKind::Mark { op: round.op(self.token), is_urgent };
        self.in_flight += round.nodes.len() as u32;
        queries.push_back(Query { nodes: round.nodes, timeout: self.timeout, kind });
    }
}
