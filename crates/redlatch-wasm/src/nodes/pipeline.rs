//! Lets the commands for one HTTP node share few requests. On Cloudflare, the seventh request of an
//! invocation waits for a connection while its timeout runs.

use std::boxed::Box;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use std::vec::Vec;

use futures_channel::oneshot;
use futures_util::future::LocalBoxFuture;
use js_sys::Array;
use redlatch_core::load::{MAX_OPEN_REQUESTS, MAX_PIPELINE};
use redlatch_types::Vote;
use wasm_bindgen_futures::spawn_local;

use super::{NodeError, Value};
use crate::invocation::{end_of_turn, steady};

/// The result of each command of a request.
pub(super) type Results = Vec<Result<Value, NodeError>>;
/// Sends commands in one request with this timeout.
type Post = Box<dyn Fn(Vec<Array>, Duration) -> LocalBoxFuture<'static, Results>>;

pub(super) struct Pipeline {
    post: Post,
    waiting: RefCell<VecDeque<Command>>,
    /// The tasks that send requests, one at a time each.
    senders: Cell<usize>,
}

struct Command {
    args: Array,
    deadline: Duration,
    caller: oneshot::Sender<Result<Value, NodeError>>,
}

impl Pipeline {
    pub(super) fn new(post: Post) -> Self {
        Self { post, waiting: RefCell::default(), senders: Cell::new(0) }
    }

    pub(super) async fn send(
        self: Rc<Self>,
        args: Array,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        let (caller, answer) = oneshot::channel();
        let deadline = steady().saturating_add(timeout);
        self.waiting.borrow_mut().push_back(Command { args, deadline, caller });
        if self.senders.get() < MAX_OPEN_REQUESTS {
            self.senders.set(self.senders.get() + 1);
            spawn_local(self.send_all());
        }
        answer.await.unwrap_or_else(|_| Err(NodeError::new(Vote::TIMED_OUT)))
    }

    async fn send_all(self: Rc<Self>) {
        loop {
            end_of_turn().await;
            let now = steady();
            let commands = self.take(now);
            let Some(deadline) = commands.iter().map(|it| it.deadline).max() else { break };
            let (args, callers): (_, Vec<_>) =
                commands.into_iter().map(|it| (it.args, it.caller)).unzip();
            for (caller, result) in callers.into_iter().zip((self.post)(args, deadline - now).await)
            {
                let _gone = caller.send(result);
            }
        }
        self.senders.set(self.senders.get() - 1);
    }

    /// Takes the commands of the next request, and drops those whose time is over.
    fn take(&self, now: Duration) -> Vec<Command> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|command| now < command.deadline);
        let count = waiting.len().min(MAX_PIPELINE);
        waiting.drain(..count).collect()
    }
}
