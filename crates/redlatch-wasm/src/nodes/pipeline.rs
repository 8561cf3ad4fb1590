//! Batches the commands for one HTTP node into few requests.
//!
//! Cloudflare lets an invocation wait for only six responses at a time, and queues the seventh
//! request while its timeout runs. With a request for each command, one hung node would make the
//! healthy ones time out. See "Simultaneous open connections" in
//! <https://developers.cloudflare.com/workers/platform/limits/>.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;
use js_sys::Array;
use redlatch_core::internal::load::{
    ASSUMED_TRIP, MAX_FULL_REQUESTS, MAX_OPEN_REQUESTS, MAX_PIPELINE, WAITING_TRIPS,
};
use redlatch_types::Vote;
use wasm_bindgen_futures::spawn_local;

use super::{NodeError, Value};
use crate::invocation::{end_of_tick, has_isolated_requests, steady};

/// The result of each command of a request.
pub(super) type Results = Vec<Result<Value, NodeError>>;
/// A function that sends the given commands in one HTTP request, with the given timeout.
type Post = Box<dyn Fn(Vec<Array>, Duration) -> LocalBoxFuture<'static, Results>>;

pub(super) struct Pipeline {
    post: Post,
    waiting: RefCell<VecDeque<Command>>,
    open: Cell<usize>,
    /// How many requests may be in flight while at least `MAX_PIPELINE` commands are waiting.
    max_full: Cell<usize>,
    is_scheduled: Cell<bool>,
    /// Whether the next flush ignores the limit on in-flight requests. Set when a new command's
    /// timeout is too short to wait for an earlier request to finish.
    is_urgent: Cell<bool>,
    /// The node's latest round-trip time, from any invocation.
    trip: Rc<Cell<Option<Duration>>>,
}

struct Command {
    args: Array,
    deadline: Duration,
    caller: oneshot::Sender<Result<Value, NodeError>>,
}

impl Pipeline {
    pub(super) fn new(post: Post, trip: Rc<Cell<Option<Duration>>>) -> Self {
        Self {
            post,
            waiting: RefCell::default(),
            open: Cell::new(0),
            max_full: Cell::new(MAX_OPEN_REQUESTS),
            is_scheduled: Cell::new(false),
            is_urgent: Cell::new(false),
            trip,
        }
    }

    pub(super) async fn send(
        self: Rc<Self>,
        args: Array,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let (caller, reply) = oneshot::channel();
        let deadline = steady().saturating_add(timeout);
        self.waiting.borrow_mut().push_back(Command { args, deadline, caller });

        if timeout < WAITING_TRIPS * self.trip.get().unwrap_or(ASSUMED_TRIP) {
            self.is_urgent.set(true);
        }
        self.flush_soon();
        reply.await.unwrap_or_else(|_| Err(NodeError::new(Vote::TIMED_OUT)))
    }

    fn flush_soon(self: Rc<Self>) {
        if self.waiting.borrow().is_empty() || self.is_scheduled.get() {
            return;
        }
        self.is_scheduled.set(true);

        spawn_local(async move {
            end_of_tick().await;
            self.is_scheduled.set(false);

            let now = steady();
            let mut waiting = self.waiting.borrow_mut();
            waiting.retain(|command| now < command.deadline && !command.caller.is_canceled());
            while let count @ 1.. = waiting.len().min(MAX_PIPELINE)
                && self.has_room(count)
            {
                self.open.update(|open| open + 1);
                spawn_local(self.clone().request(waiting.drain(..count).collect()));
            }
            self.is_urgent.set(false);
        });
    }

    /// Returns `true` if a request may be sent now. `commands` is the number of commands in it.
    fn has_room(&self, commands: usize) -> bool {
        let max = if commands < MAX_PIPELINE { MAX_OPEN_REQUESTS } else { self.max_full.get() };
        self.is_urgent.get() || self.open.get() < max
    }

    async fn request(self: Rc<Self>, commands: Vec<Command>) {
        let deadline = commands.iter().map(|it| it.deadline).max().unwrap_or_default();
        let (args, callers): (_, Vec<_>) =
            commands.into_iter().map(|it| (it.args, it.caller)).unzip();

        let sent_at = steady();
        let results = (self.post)(args, deadline.saturating_sub(sent_at)).await;

        if results.iter().all(Result::is_err) {
            self.max_full.update(|max| (max - 1).max(MAX_OPEN_REQUESTS));
        } else {
            self.trip.set(Some(steady().saturating_sub(sent_at)));
            if results.len() == MAX_PIPELINE && !has_isolated_requests() {
                self.max_full.update(|max| (max + 1).min(MAX_FULL_REQUESTS));
            }
        }

        for (caller, result) in callers.into_iter().zip(results) {
            let _gone = caller.send(result);
        }

        self.open.update(|open| open - 1);
        self.flush_soon();
    }
}
