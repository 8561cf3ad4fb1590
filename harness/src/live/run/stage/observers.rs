//! Observes a run on real servers, and joins the observations when it has ended.
//!
//! There are four sources. The workers record the clients' calls, the proxies log their commands, a
//! `Watch` polls the keys on the nodes, and a `Pulse` notices *stalls*, in which the machine is too
//! busy to run the harness. The judge's input goes into a `Record`, and the rest into a `Context`.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::Stage;
use super::phases::{FaultPhase, FinishedWorkload};
use crate::history::Event;
use crate::live::adapter::{Ability, Hello};
use crate::live::observe::{Guard, Watch};
use crate::live::record::{End, Record};
use crate::live::run::RunError;
use crate::live::run::context::Context;
use crate::live::run::pulse::Pulse;
use crate::live::traffic::Traffic;
use crate::live::workload::{Output, Worker};
use crate::plan::FaultKind;

/// The threads that watch the keys on the nodes, and detect stalls of the harness and its proxies.
pub(super) struct Observers {
    watch: Watch,
    pulse: Pulse,
    proxy_pulse: Pulse,
}

impl Stage<'_> {
    /// Starts polling `keys` on all nodes, and watching for stalls.
    pub(super) fn start_observers(
        &self,
        keys: &[String],
        hello: &Hello,
    ) -> Result<Observers, RunError> {
        let guard = if hello.can(Ability::Guard) { Guard::On } else { Guard::Off };
        let origin = self.recorder.instant(Duration::ZERO);
        let watch = Watch::start(&self.nodes, keys.to_vec(), origin, guard)?;
        let pulse = Pulse::start(Arc::clone(&self.recorder));

        // The scheduler favors a mostly idle thread, so `pulse` can miss stalls of the busy thread
        // that runs all proxies. Ping that thread through any two links, since a command needs it
        // twice: for the request and for the reply.
        let proxies = Arc::clone(&self.network);
        let round_trip = move || proxies.links().take(2).for_each(|link| drop(link.ping()));
        let proxy_pulse = Pulse::start_with_probe(Arc::clone(&self.recorder), round_trip);

        Ok(Observers { watch, pulse, proxy_pulse })
    }

    /// Stops the observers, and joins what they, the proxies and the clients have seen.
    pub(super) async fn collect(
        &self,
        observers: Observers,
        workload: FinishedWorkload,
        keys: &[String],
        hello: &Hello,
    ) -> (Record, Context) {
        let events = self.recorder.events();
        let harness_stalls = observers.pulse.stop();
        let poll_times = observers.watch.looks();
        let proxy_stalls = observers.proxy_pulse.stop();

        let mut record = Record {
            // The judge excuses only the stalls of the harness.
            stalls: harness_stalls.clone(),
            demands: workload.demands,
            ..self.read_calls(events, workload.fault_phase, hello)
        };
        // Require no grants during the faults if a correct client may have had none: a failed
        // warm-up may be due to a busy machine, and a stretched delay may exceed a fixed timeout.
        if workload.warm_up_error.is_some() || self.has_stretched_delay() {
            record.waive_progress();
        }

        let watch = observers.watch;
        let key_changes = spawn_blocking(move || watch.stop()).await.unwrap_or_default();
        let polls = (&key_changes[..], &poll_times[..]);
        // A batch carries the commands of several locks. This splits each batch into those.
        let log = self.network.log().without_batches();
        // `Traffic` matches the polls with the commands, to learn which client owns each key.
        let traffic =
            Traffic::new(&self.plan, keys, polls, &log.commands, &record.acquires, &record.faults);
        self.add_evidence(&mut record, &traffic);

        let mut context = self.describe_traffic(&record, &traffic);
        context.outputs = workload.workers.into_iter().map(Worker::into_output).collect();
        context.warm_up_error = workload.warm_up_error;
        context.is_log_truncated = log.missed > 0;
        context.stalls = [proxy_stalls, harness_stalls].concat();

        add_errors(&mut record, &context.outputs);
        (record, context)
    }

    /// Begins a record with the clients' calls and the faults. The run ends now.
    fn read_calls(&self, events: Vec<Event>, fault_phase: FaultPhase, hello: &Hello) -> Record {
        let FaultPhase { faults, during } = fault_phase;
        let record =
            Record::read(self.scenario, &self.plan, &hello.abilities, events, faults, during);
        Record { ended: self.recorder.now(), ..record }
    }

    /// Begins a context with what the commands and the keys reveal.
    fn describe_traffic(&self, record: &Record, traffic: &Traffic<'_>) -> Context {
        Context {
            traffic_events: traffic.events(&record.acquires, record.ended),
            foreign_writes: traffic.foreign_writes(record),
            unsafe_commands: if self.is_calm() { traffic.mistakes() } else { Vec::new() },
            keys: traffic.key_kind,
            ..Context::default()
        }
    }

    /// Whether a link is slower than planned, because all times were stretched for a slow machine.
    fn has_stretched_delay(&self) -> bool {
        // A scale has a ttl only if it changes the default one.
        let is_stretched = self.scale.ttl().is_some();
        let mut faults = self.plan.faults.iter();
        is_stretched && faults.any(|fault| matches!(fault.kind, FaultKind::Slow { .. }))
    }

    /// Adds what was seen on the nodes and in the proxies: the states of the keys, more exact times
    /// for each acquire, and the evidence that each fault has affected a client.
    fn add_evidence(&self, record: &mut Record, traffic: &Traffic<'_>) {
        // A library for a single server uses only the first node, which is then its majority.
        record.nodes = traffic.used_nodes();
        record.kept = traffic.certain_intervals();

        for acquire in &mut record.acquires {
            traffic.record_majority_times(acquire);
            // The harness imitates a slow client clock by recording longer leases. Undo that if the
            // client's timer, which runs at normal speed, has ended the lock sooner.
            traffic.unstretch_if_ended_by_timer(acquire);
        }

        for (fault, injected) in self.plan.faults.iter().zip(&mut record.faults) {
            let was_injected = injected.trouble.is_none();
            if was_injected && injected.evidence.is_none() {
                injected.evidence = traffic.evidence(fault, injected);
            }
        }
    }
}

/// Adds the clients' reasons to the acquires that failed.
fn add_errors(record: &mut Record, outputs: &[Output]) {
    for acquire in &mut record.acquires {
        let End::Rejected { at, kind, text } = &mut acquire.end else { continue };
        let failed_calls = &outputs[acquire.client].failed_calls;

        // The worker gave the event and its error the same time, which identifies the call.
        if let Some(call) = failed_calls.iter().find(|call| call.at == *at) {
            *kind = call.failure.kind;
            text.clone_from(&call.failure.text);
        }
    }
}
