//! The process of a simulated client: a tokio runtime, the real client, and an application.
//!
//! Simulated time stands still while a client works. So after each input, the simulator runs the
//! runtime until all its tasks wait. Tokio shows that moment by *parking* its thread.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};

use redlatch::Redlatch;
use redlatch_core::{Config, Instant};
use tokio::runtime::Runtime;

use super::application::Application;
use super::machine::Machine;
use super::servers::Servers;
use super::{Bug, Command};
use crate::system::Outbox;

/// The state that a crash destroys. The order of the fields matters: the runtime is dropped after
/// those that have tasks on it.
pub(super) struct Process {
    pub(super) application: Application,
    pub(super) redlatch: Redlatch,
    runtime: Runtime,
    idle_detector: Arc<IdleDetector>,
}

impl Process {
    pub(super) fn start(config: &Config, bug: Option<Bug>) -> Self {
        let idle_detector = Arc::new(IdleDetector::default());
        let park_hook = idle_detector.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .on_thread_park(move || park_hook.on_park())
            .build()
            .expect("a runtime without a driver needs nothing of the system");

        let mut builder = Redlatch::builder();
        for node in 0..config.quorum().nodes().len() {
            builder = builder.node(format!("redis://n{node}"));
        }
        let redlatch = builder
            // Simulated nodes do not store the list of nodes that the client would compare.
            .accept_other_nodes()
            .runtime(runtime.handle().clone())
            .build()
            .expect("the settings are valid");

        Self {
            application: Application::new(bug, config.validity()),
            redlatch,
            runtime,
            idle_detector,
        }
    }

    /// Runs all tasks until each waits for something.
    pub(super) fn run(
        &mut self,
        now: Instant,
        machine: &Machine,
        servers: &Servers,
        out: &mut Outbox<Command>,
    ) {
        let Self { application, runtime, idle_detector, .. } = self;
        // The client's tasks run while this future is pending. When they all wait, the runtime
        // parks, and the detector has this future polled again.
        runtime.block_on(poll_fn(|cx| {
            let mut has_finished_call = false;
            while application.poll(cx, now, machine, servers, out) {
                has_finished_call = true;
            }

            // A call that has finished may have given the client's tasks new work.
            let was_idle = idle_detector.take_has_parked();
            if was_idle && !has_finished_call {
                return Poll::Ready(());
            }

            idle_detector.wake_on_park(cx.waker());
            Poll::Pending
        }));
    }
}

/// Detects when a runtime becomes idle.
#[derive(Default)]
struct IdleDetector {
    has_parked: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl IdleDetector {
    /// Returns whether the runtime has parked since the last call.
    fn take_has_parked(&self) -> bool {
        self.has_parked.swap(false, Ordering::Relaxed)
    }

    fn wake_on_park(&self, waker: &Waker) {
        *self.waker.lock().unwrap_or_else(PoisonError::into_inner) = Some(waker.clone());
    }

    /// Wakes `Process::run` when the runtime is about to park, so that the thread never sleeps.
    fn on_park(&self) {
        self.has_parked.store(true, Ordering::Relaxed);
        let waker = self.waker.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
