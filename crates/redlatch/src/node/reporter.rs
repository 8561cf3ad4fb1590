//! Reports problems that are found while nodes are used.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use crate::diagnostic::{Diagnostic, Problem};
use crate::sync::lock;
use crate::trace;

pub(crate) type Listener = Arc<dyn Fn(&Diagnostic) + Send + Sync>;

/// Reports each kind of problem once per node.
pub(crate) struct Reporter {
    listener: Option<Listener>,
    reported: Mutex<HashSet<(Arc<str>, &'static str)>>,
}

impl Reporter {
    pub(crate) fn new(listener: Option<Listener>) -> Self {
        Self { listener, reported: Mutex::default() }
    }

    pub(crate) fn report(&self, node: &Arc<str>, problem: Problem) {
        if lock(&self.reported).insert((node.clone(), problem.kind())) {
            self.report_always(Diagnostic { node: Some(node.clone()), problem });
        }
    }

    pub(crate) fn report_always(&self, diagnostic: Diagnostic) {
        trace::diagnostic(&diagnostic);
        if let Some(listener) = self.listener.clone() {
            // Use another thread, so that a listener that blocks or panics cannot harm a lock.
            tokio::task::spawn_blocking(move || listener(&diagnostic));
        }
    }
}
