//! A lock that is held: the nodes' promises, and their extension.

use super::attempt::Attempt;
use super::repair::Repairs;
use super::round::Round;
use crate::command::{Command, CommandId, Kind, Op, Reply};
use crate::config::Config;
use crate::event::{Event, Loss};
use crate::lease::{Fence, Lease, Promises, Token, Ttl};
use crate::quorum::{NodeId, NodeSet, Tally, Verdict, Vote};
use crate::renewal::{self, Heartbeats};
use crate::restarts;
use crate::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Hold {
    token: Token,
    fence: Option<Fence>,
    /// Nodes that may have the token.
    sent_to: NodeSet,
    promises: Promises,
    /// Nodes that rejected an extension or a seal: the token is gone there.
    rejected: NodeSet,
    /// When the maximum hold time ends (R14); `Instant::MAX` without automatic renewal.
    hold_until: Instant,
    /// When the last key will have expired.
    expires_at: Instant,
    extension: Extension,
    /// How many commands the heartbeats have sent. Saturates.
    heartbeat_commands: u8,
    long: Option<LongExtension>,
    repairs: Repairs,
    /// From this time on, the application's next extension counts as a renewal, and so leads to
    /// repairs (R22). Each extension postpones the timer's renewal, which might otherwise never
    /// come. `Instant::MAX` for a lock that makes no repairs.
    renewal_due_at: Instant,
    /// Set from a node's restart until a majority has accepted an extension. Meanwhile, a failed
    /// extension is retried soon (R23). The instant is when the next failure is reported, so that
    /// the application hears of no more failures than without the restart.
    after_restart: Option<Instant>,
    double: Option<DoubleExtension>,
}

/// An adopter's own extension during an inherited probation (R22). It has two rounds, and waits for
/// the nodes on probation, because a probation takes two extensions. It would otherwise never end
/// if each owner extends the lease once and passes it on, as `redlatch extend` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct DoubleExtension {
    is_second: bool,
    /// The nodes on probation that have not replied in this round.
    awaited: NodeSet,
}

/// The latest extension that `extend_for` has requested with a ttl longer than the lock's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LongExtension {
    ttl: Ttl,
    /// The latest round that used `ttl`.
    round: u32,
    /// Set until a majority has accepted the extension. While it is set, each new round uses `ttl`.
    is_pending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Extension {
    Idle,
    /// As `Idle`, but not even a restart starts an extension.
    Stopped,
    /// The next extension starts at this instant.
    Due(Instant),
    /// As `Due`, but only the heartbeats need this extension so soon.
    Heartbeat(Instant),
    Running(Round),
}

impl Hold {
    /// Creates the hold for an attempt that won a majority.
    pub(crate) fn granted(
        config: &Config,
        now: Instant,
        attempt: &Attempt,
        fence: Option<Fence>,
        expires_at: Instant,
    ) -> Self {
        let mut promises = Promises::NONE;
        for node in attempt.holding() {
            promises.extend(node, attempt.valid_until(config));
        }
        Self::start(config, now, attempt.token(), fence, attempt.sent_to(), promises, expires_at)
    }

    /// Creates the hold for a lease that was granted elsewhere. It is not known which nodes granted
    /// it, so every node that is not on probation is recorded as promising to keep the key until
    /// the lease ends, and no longer.
    pub(crate) fn adopted(
        config: &Config,
        now: Instant,
        lease: &Lease,
        suspects: NodeSet,
        expires_at: Instant,
    ) -> Self {
        let nodes = config.quorum().nodes();
        let repairs = Repairs::adopted(config.quorum(), suspects);
        let mut promises = Promises::NONE;
        for node in nodes.minus(repairs.on_probation()) {
            promises.extend(node, lease.valid_until);
        }

        let hold = Self::start(config, now, lease.token, lease.fence, nodes, promises, expires_at);
        Self { repairs, ..hold }
    }

    fn start(
        config: &Config,
        now: Instant,
        token: Token,
        fence: Option<Fence>,
        sent_to: NodeSet,
        promises: Promises,
        expires_at: Instant,
    ) -> Self {
        let hold_until = match config.renewal() {
            Some(renewal) => now.plus_nanos(renewal.max_hold_nanos()),
            None => Instant::MAX,
        };

        let mut hold = Self {
            token,
            fence,
            sent_to,
            promises,
            rejected: NodeSet::EMPTY,
            hold_until,
            expires_at,
            extension: Extension::Idle,
            heartbeat_commands: 0,
            long: None,
            repairs: Repairs::default(),
            renewal_due_at: Instant::MAX,
            after_restart: None,
            double: None,
        };
        if hold.makes_repairs(config) {
            hold.renewal_due_at = renewal::after(now, config.validity_nanos());
        }
        hold.schedule_renewal(config, now);
        hold
    }

    pub(crate) const fn token(&self) -> Token {
        self.token
    }

    pub(crate) const fn sent_to(&self) -> NodeSet {
        self.sent_to
    }

    /// Returns the nodes that may have the token only from a repair (R22).
    pub(crate) const fn on_probation(&self) -> NodeSet {
        self.repairs.on_probation()
    }

    /// Returns the nodes that the next owner must treat as being on probation.
    pub(crate) const fn suspects(&self, config: &Config) -> NodeSet {
        self.repairs.suspects(config.quorum())
    }

    pub(crate) const fn repairs_in_flight(&self) -> NodeSet {
        self.repairs.in_flight()
    }

    pub(crate) const fn expires_at(&self) -> Instant {
        self.expires_at
    }

    /// Returns when the lease ends. Computed from the promises each time, never stored (R11).
    pub(crate) fn valid_until(&self, config: &Config) -> Instant {
        self.promises.valid_until(config.quorum()).min(self.hold_until)
    }

    pub(crate) fn lease(&self, config: &Config) -> Lease {
        Lease { token: self.token, fence: self.fence, valid_until: self.valid_until(config) }
    }

    /// Returns the reason for the loss, if the lease has ended by `now` (R11).
    pub(crate) fn timed_out(&self, config: &Config, now: Instant) -> Option<Loss> {
        if now >= self.hold_until {
            Some(Loss::MaxHold)
        } else if self.is_backed(config, now) {
            None
        } else {
            Some(Loss::Expired)
        }
    }

    /// Returns `true` if a majority's promises last beyond `now`.
    pub(crate) fn is_backed(&self, config: &Config, now: Instant) -> bool {
        self.promises.hold(config.quorum(), now)
    }

    pub(crate) const fn has_commands(&self) -> bool {
        match &self.extension {
            Extension::Running(round) => !round.unsent.is_empty(),
            Extension::Idle | Extension::Stopped | Extension::Due(_) | Extension::Heartbeat(_) => {
                !self.repairs.due().intersection(self.rejected).is_empty()
            }
        }
    }

    pub(crate) fn poll_command(&mut self, config: &Config, now: Instant) -> Option<Command> {
        let ttl = config.key_ttl(self.wanted_ttl(config));
        let Extension::Running(round) = &mut self.extension else {
            return self.poll_repair(config, now);
        };
        let op = Op::Extend { token: self.token, ttl };
        round.poll(self.token, Kind::Extend, op)
    }

    fn poll_repair(&mut self, config: &Config, now: Instant) -> Option<Command> {
        let (node, round) = self.repairs.pop_due(self.rejected)?;
        let expiry_nanos = config.drift().expiry_nanos(config.ttl());
        self.expires_at = self.expires_at.max(now.plus_nanos(expiry_nanos));

        if let Extension::Due(at) = &mut self.extension {
            *at = self.repairs.renew_by(now, config.validity_nanos()).min(*at);
        }

        let token = self.token;
        Some(Command {
            id: CommandId::new(token, now, round, node, Kind::Repair),
            op: Op::Repair { token, ttl: config.ttl() },
            deadline: now.plus_nanos(config.node_timeout_nanos()),
        })
    }

    /// Returns the round of the extension in flight.
    pub(crate) const fn round(&self) -> Option<&Round> {
        if let Extension::Running(round) = &self.extension { Some(round) } else { None }
    }

    /// R9: waits for the extensions of the `busy` nodes until `until`.
    pub(crate) fn prolong(&mut self, config: &Config, now: Instant, busy: NodeSet, until: Instant) {
        let until = until.min(self.valid_until(config));
        if let Extension::Running(round) = &mut self.extension {
            round.prolong(now, config.quorum(), busy, until);
        }
    }

    /// Returns `true` if the extension `id` is still in flight, or the lease relies on it. A failed
    /// extension is retried instead.
    pub(crate) fn wants(&self, config: &Config, id: &CommandId) -> bool {
        let promised_until = self.promises.valid_until(config.quorum());
        let is_won = promised_until >= id.sent.plus_nanos(config.validity_nanos());
        let is_running = self.round().is_some_and(|round| round.number == id.round);
        self.extension != Extension::Stopped && (is_running || is_won)
    }

    /// Returns the hold's next timer deadline.
    pub(crate) fn timeout(&self, config: &Config) -> Instant {
        let extension = match &self.extension {
            Extension::Idle | Extension::Stopped => Instant::MAX,
            Extension::Due(at) | Extension::Heartbeat(at) => *at,
            Extension::Running(round) => round.deadline,
        };
        extension.min(self.valid_until(config))
    }

    /// Returns when the next extension starts, if one is scheduled.
    #[cfg(feature = "alloc")]
    pub(crate) const fn renewal_at(&self) -> Option<Instant> {
        match self.extension {
            Extension::Due(at) | Extension::Heartbeat(at) => Some(at),
            Extension::Idle | Extension::Stopped | Extension::Running(_) => None,
        }
    }

    /// Makes the next extension due, if [that is allowed](renewal::may_hasten).
    #[cfg(feature = "alloc")]
    pub(crate) fn hasten_renewal(&mut self, config: &Config, now: Instant) {
        let renewed_at =
            self.promises.valid_until(config.quorum()).minus_nanos(config.validity_nanos());
        if let Extension::Due(at) | Extension::Heartbeat(at) = &mut self.extension
            && renewal::may_hasten(now, renewed_at, *at)
        {
            *at = now.min(*at);
        }
    }

    /// Starts an extension, unless one is in flight. `is_due` means that the timer starts it,
    /// rather than the application.
    pub(crate) fn extend(&mut self, config: &Config, now: Instant, number: u32, is_due: bool) {
        if !is_due && let Some(report_at) = &mut self.after_restart {
            // The application waits for the result.
            *report_at = now;
        }
        if matches!(self.extension, Extension::Running(_)) {
            return;
        }

        let is_heartbeat = is_due && matches!(self.extension, Extension::Heartbeat(_));
        if is_heartbeat {
            let commands = self.sent_to.len() as u8;
            self.heartbeat_commands = self.heartbeat_commands.saturating_add(commands);
        }

        let deadline = now.plus_nanos(config.node_timeout_nanos()).min(self.valid_until(config));
        let mut round = Round::new(number, now, deadline, self.sent_to);
        // Count two kinds of node as unknown from the start, so that the round does not wait for
        // them. Nodes that were never sent an acquire have no key, and nodes on probation do not
        // vote (R22).
        round.tally.unknown =
            config.quorum().nodes().minus(self.sent_to).union(self.on_probation());
        self.extension = Extension::Running(round);

        let awaited = self.repairs.inherited(config.quorum());
        let is_second = is_due && self.double.is_some_and(|it| it.is_second);
        let is_double = is_second || !is_due && !awaited.is_empty();
        self.double = is_double.then_some(DoubleExtension { is_second, awaited });

        if self.makes_repairs(config) {
            // Only a renewal triggers repairs. The application may hand the lock over right after
            // an extension of its own, and then no client would release a late repair. The timer
            // also retries a failed `extend_for`, which has a longer ttl.
            let is_timed = is_due && !is_second && self.wanted_ttl(config) == config.ttl();
            let is_renewal = is_timed || now >= self.renewal_due_at;
            if is_renewal {
                self.renewal_due_at = renewal::after(now, config.validity_nanos());
            }

            // Repairs would exceed the budget of metered heartbeats.
            let is_metered = is_heartbeat && config.heartbeats() == Some(Heartbeats::Metered);
            self.repairs.on_extension(now, number, is_renewal && !is_metered);
        } else if !self.on_probation().is_empty() {
            // The lease was adopted during a probation, which any extension can end.
            self.repairs.on_extension(now, number, false);
        }

        if let Some(long) = &mut self.long
            && long.is_pending
        {
            long.round = number;
        }

        let expiry_nanos = config.drift().expiry_nanos(config.key_ttl(self.wanted_ttl(config)));
        self.expires_at = self.expires_at.max(now.plus_nanos(expiry_nanos));
    }

    /// Returns `true` for a writer's lock that is renewed. A repair is an acquire, and a reader's
    /// acquire has two problems: nodes reject it while a writer is waiting, and it raises the
    /// fence.
    const fn makes_repairs(&self, config: &Config) -> bool {
        config.renewal().is_some() && !self.token.is_shared()
    }

    /// Makes the extension that begins now, as round `number`, use the longer `ttl`. Returns
    /// `false` and changes nothing if the extension would use at least that ttl anyway.
    pub(crate) fn lengthen(&mut self, config: &Config, ttl: Ttl, number: u32) -> bool {
        let is_longer = ttl > self.wanted_ttl(config);
        if is_longer {
            self.long = Some(LongExtension { ttl, round: number, is_pending: true });
            // Abandon a round in flight: its ttl is shorter, so it must not count for this
            // extension.
            self.extension = Extension::Idle;
        }
        is_longer
    }

    /// Returns the ttl of the extension in flight, or else of the next extension.
    fn wanted_ttl(&self, config: &Config) -> Ttl {
        self.long.filter(|long| long.is_pending).map_or(config.ttl(), |long| long.ttl)
    }

    /// Cancels the extension that is in flight or scheduled. Only a completed extension schedules
    /// the next, so renewal stops.
    pub(crate) const fn stop_renewing(&mut self) {
        self.repairs.stop();
        self.extension = Extension::Stopped;
    }

    /// Returns the nodes whose restart makes this hold renew: those with a promise beyond `now`.
    pub(crate) fn watched(&self, config: &Config, now: Instant) -> NodeSet {
        let renews = config.renewal().is_some() && self.extension != Extension::Stopped;
        if renews { self.promised(now) } else { NodeSet::EMPTY }
    }

    /// Returns the nodes that have promised to keep the key beyond `now`.
    pub(crate) fn promised(&self, now: Instant) -> NodeSet {
        self.sent_to.iter().filter(|node| self.promises.of(*node) > now).collect()
    }

    /// Returns `true` if a node has restarted since the latest successful extension.
    pub(crate) const fn has_seen_restart(&self) -> bool {
        self.after_restart.is_some()
    }

    /// R23: makes a renewal due, because `node` has restarted.
    pub(crate) fn on_restart(&mut self, config: &Config, now: Instant, node: NodeId) {
        if !self.watched(config, now).contains(node) {
            return;
        }

        self.after_restart.get_or_insert(match self.extension {
            Extension::Idle | Extension::Stopped => Instant::MAX,
            Extension::Due(at) | Extension::Heartbeat(at) => at,
            Extension::Running(_) => now,
        });
        // Abandon a round in flight, in which the node may have voted before its restart.
        self.extension = Extension::Due(now);
    }

    /// Returns `true` if the next extension is due.
    pub(crate) fn extension_due(&self, now: Instant) -> bool {
        matches!(self.extension, Extension::Due(at) | Extension::Heartbeat(at) if now >= at)
    }

    pub(crate) fn on_reply(
        &mut self,
        config: &Config,
        now: Instant,
        id: &CommandId,
        reply: &Reply,
    ) {
        self.repairs.on_reply(id, reply);

        match (id.kind, reply) {
            // R22: record no promise for a node on probation. But its acceptance may be the one
            // that ends the probation.
            (_, Reply::Accepted { .. }) if self.suspects(config).contains(id.node) => {
                self.end_probation(config);
            }
            // R1: each acceptance is a promise that counts from when its command was sent, even if
            // it is late or belongs to an earlier round.
            (Kind::Acquire | Kind::Extend, Reply::Accepted { .. }) => {
                // If the node has rejected an extension, ignore its acceptances of commands that
                // were sent before the rejection arrived: they do not prove that it has the key
                // now. For such a node, `promises.of` returns the time of the rejection.
                if !self.rejected.contains(id.node) || id.sent >= self.promises.of(id.node) {
                    self.rejected.remove(id.node);

                    // Compute the promise from the long extension's ttl if this reply belongs to
                    // its latest round. In any other case use the lock's ttl, which is the shortest
                    // that a command can have.
                    let long = self.long.filter(|long| long.round == id.round);
                    let ttl = long.map_or(config.ttl(), |long| long.ttl);
                    let validity_nanos = config.drift().validity_nanos(ttl);
                    self.promises.extend(id.node, id.sent.plus_nanos(validity_nanos));
                }
            }
            // R10: the node has lost the key, so its promise ends.
            (Kind::Extend | Kind::Seal, Reply::Rejected { .. }) => {
                self.rejected.insert(id.node);
                self.promises.end(id.node, now);
            }
            (
                Kind::Acquire
                | Kind::Extend
                | Kind::Repair
                | Kind::Seal
                | Kind::Release
                | Kind::Peek,
                _,
            ) => {}
        }

        let Extension::Running(round) = &mut self.extension else { return };
        if let Some(double) = self.double.as_mut().filter(|_| id.round == round.number) {
            double.awaited.remove(id.node);
        }

        // R7: a reply votes only in its own round. R22: a node on probation does not vote.
        let may_vote = !self.repairs.on_probation().contains(id.node);
        if id.kind == Kind::Extend && id.round == round.number && may_vote {
            let vote = match reply {
                Reply::Accepted { .. } => Vote::Accepted,
                Reply::Rejected { .. } => Vote::Rejected,
                Reply::Unknown | Reply::Quarantined { .. } => Vote::Unknown,
            };
            round.tally.record(id.node, vote);
        }
    }

    /// Counts the promises of the nodes that have passed their probation (R22).
    fn end_probation(&mut self, config: &Config) {
        let Some((passed, sent)) = self.repairs.take_passed() else { return };
        for node in passed {
            self.rejected.remove(node);
            self.promises.extend(node, sent.plus_nanos(config.validity_nanos()));
        }
    }

    /// Ends the running extension when its round is decided (R8, R9).
    pub(crate) fn settle(&mut self, config: &Config, now: Instant) -> Option<Event> {
        let Extension::Running(round) = &mut self.extension else { return None };
        round.expire(now);

        let Round { sent, tally, deadline, .. } = *round;
        let verdict = self.repairs.verdict(config.quorum(), &tally);
        let is_awaited = now < deadline && self.double.is_some_and(|it| !it.awaited.is_empty());
        if verdict == Verdict::Won && is_awaited {
            return None;
        }

        let double = self.double.take_if(|_| verdict != Verdict::Pending);
        match verdict {
            Verdict::Pending => None,
            // The first round has extended the lease.
            Verdict::Failed if double.is_some_and(|it| it.is_second) => {
                self.schedule_renewal(config, now);
                Some(Event::Extended(self.lease(config)))
            }
            Verdict::Won => {
                // R22: `on_reply` has recorded no promise, because any node might be on probation.
                if self.repairs.needs_all_nodes() {
                    let validity_nanos = config.drift().validity_nanos(self.wanted_ttl(config));
                    self.rejected = NodeSet::EMPTY;
                    for node in tally.accepted {
                        self.promises.extend(node, sent.plus_nanos(validity_nanos));
                    }
                }

                self.extension = Extension::Idle;
                if let Some(long) = &mut self.long {
                    long.is_pending = false;
                }
                self.after_restart = None;
                self.repairs.on_won();
                self.end_probation(config);
                if double.is_some_and(|it| !it.is_second) && self.repairs.can_pass() {
                    self.double =
                        Some(DoubleExtension { is_second: true, awaited: NodeSet::EMPTY });
                    self.extension = Extension::Due(now);
                    return None;
                }

                self.schedule_renewal(config, now);
                Some(Event::Extended(self.lease(config)))
            }
            Verdict::Failed => {
                let event = self.missed(config, now, tally);
                let is_reported = self.after_restart.is_none_or(|at| now >= at);
                self.hasten_retry(now, is_reported);
                is_reported.then_some(event)
            }
        }
    }

    /// R23: retries a failed extension soon after a restart. The server may be loading a snapshot,
    /// and the grace begins as soon as it has finished.
    fn hasten_retry(&mut self, now: Instant, was_reported: bool) {
        let Some(report_at) = &mut self.after_restart else { return };
        let usual = match self.extension {
            Extension::Due(at) | Extension::Heartbeat(at) => at,
            Extension::Idle | Extension::Stopped | Extension::Running(_) => Instant::MAX,
        };

        if was_reported {
            *report_at = usual;
        }
        self.extension =
            Extension::Due(usual.min(restarts::renew_again_at(now, &self.token.nonce())));
    }

    /// R10: an extension that misses its majority leaves the lease unchanged, and schedules a
    /// retry.
    fn missed(&mut self, config: &Config, now: Instant, tally: Tally) -> Event {
        let lease = self.lease(config);
        let promised_until = self.promises.valid_until(config.quorum());

        // Only heartbeats retry a heartbeat. The usual retries would exceed their budget.
        let is_only_heartbeat = config.heartbeats().is_some()
            && self.wanted_ttl(config) == config.ttl()
            && now < renewal::due_at(promised_until, config.validity_nanos());
        if is_only_heartbeat {
            self.schedule_renewal(config, now);
        } else {
            let at = renewal::try_again_at(now, lease.valid_until, config.validity_nanos());
            self.schedule(config, now, Some(at));
        }
        Event::AtRisk { lease, tally }
    }

    fn schedule_renewal(&mut self, config: &Config, now: Instant) {
        let promised_until = self.promises.valid_until(config.quorum());
        let is_needed = config.renewal().is_some() && promised_until < self.hold_until;
        let at = renewal::renew_at(now, promised_until, config.validity_nanos());
        let at = at.min(self.repairs.renew_by(now, config.validity_nanos()));
        self.schedule(config, now, is_needed.then_some(at));
    }

    /// Schedules the next extension for `due_at`, unless a heartbeat is due earlier (R14).
    fn schedule(&mut self, config: &Config, now: Instant, due_at: Option<Instant>) {
        self.extension = match (self.heartbeat_at(config, now), due_at) {
            (Some(heartbeat_at), Some(at)) if at <= heartbeat_at => Extension::Due(at),
            (Some(heartbeat_at), _) => Extension::Heartbeat(heartbeat_at),
            (None, Some(at)) => Extension::Due(at),
            (None, None) => Extension::Idle,
        };
    }

    fn heartbeat_at(&self, config: &Config, now: Instant) -> Option<Instant> {
        let commands = usize::from(self.heartbeat_commands) + self.sent_to.len();
        let heartbeats = config.heartbeats().filter(|it| it.allow(commands))?;

        let promised_until = self.promises.valid_until(config.quorum());
        Some(heartbeats.next_at(now, promised_until.minus_nanos(config.validity_nanos())))
    }
}
