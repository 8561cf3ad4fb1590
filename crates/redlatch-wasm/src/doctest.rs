// The hidden set-up that the rustdoc examples `include!`. It is not a module of the crate.
//
// One node in memory, and virtual time. Each example compiles its own copy, so this is much smaller
// than `tests/world`.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redlatch_node::Value as Reply;
use redlatch_wasm::{NodeError, Runtime, Task, Value};

type Done = Result<(), Box<dyn std::error::Error>>;

thread_local! {
    static NOW: Cell<Duration> = Cell::default();
    static DRAWS: Cell<u8> = Cell::default();
    static TASKS: RefCell<Vec<Task>> = RefCell::default();
    static NODE: RefCell<redlatch_node::Node> = RefCell::new(redlatch_node::Node::new(1));
}

/// Polls the example and all tasks once per virtual millisecond.
fn run(example: impl AsyncFnOnce(redlatch_wasm::Redlatch) -> Done) -> Done {
    let redlatch = redlatch_wasm::Redlatch::builder().node(Memory).runtime(Memory).build()?;
    let mut example = Box::pin(example(redlatch));
    let mut context = Context::from_waker(Waker::noop());

    while NOW.get() < Duration::from_secs(120) {
        if let Poll::Ready(result) = example.as_mut().poll(&mut context) {
            // A task may read the thread locals when it is dropped.
            drop(TASKS.take());
            return result;
        }

        for mut task in TASKS.take() {
            if task.as_mut().poll(&mut context).is_pending() {
                Memory.spawn(task);
            }
        }
        NOW.set(NOW.get() + Duration::from_millis(1));
    }
    Err("the example did not finish in 120 s of virtual time".into())
}

struct Memory;

impl Runtime for Memory {
    fn wall(&self) -> Duration {
        Duration::from_secs(1_800_000_000) + NOW.get()
    }

    fn steady(&self) -> Duration {
        NOW.get()
    }

    fn sleep(&self, duration: Duration) -> Task {
        let end = NOW.get().saturating_add(duration);
        Box::pin(std::future::poll_fn(move |_| match NOW.get() < end {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }))
    }

    fn spawn(&self, task: Task) {
        TASKS.with_borrow_mut(|tasks| tasks.push(task));
    }

    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        DRAWS.set(DRAWS.get() + 1);
        bytes.fill(DRAWS.get());
        Ok(())
    }
}

impl redlatch_wasm::Node for Memory {
    fn send(
        &self,
        command: Vec<Vec<u8>>,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Value, NodeError>> + 'static {
        let args: Vec<_> = command.iter().map(Vec::as_slice).collect();
        let now = self.wall().as_millis() as u64;
        let reply =
            NODE.with_borrow_mut(|node| node.execute(now, &args, &mut redlatch_node::no_listener));
        std::future::ready(convert(reply))
    }
}

fn convert(reply: Reply) -> Result<Value, NodeError> {
    Ok(match reply {
        Reply::Nil => Value::Nil,
        Reply::Int(int) => Value::Int(int),
        Reply::Status(text) => Value::Text(text.into()),
        Reply::Bytes(text) => Value::Text(text),
        Reply::Array(items) => {
            let mut values = Vec::new();
            for item in items {
                values.push(convert(item)?);
            }
            Value::Array(values)
        }
        Reply::Error(text) => return Err(NodeError::new(text)),
    })
}
