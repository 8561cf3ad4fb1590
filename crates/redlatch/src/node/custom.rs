//! Adapts the application's [`Transport`] to a [`Channel`].

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use redis::{RedisResult, Value};

use super::error::NodeError;
use super::script::args;
use super::socket::{Channel, Subscriber};
use crate::transport::{Messages, Reply, Transport};

pub(crate) struct Custom<T> {
    transport: Arc<T>,
    /// `true` until the transport reports that it cannot subscribe.
    may_subscribe: AtomicBool,
}

impl<T: Transport> Custom<T> {
    pub(crate) fn new(transport: T) -> Self {
        Self { transport: Arc::new(transport), may_subscribe: AtomicBool::new(true) }
    }
}

impl<T: Transport> Channel for Custom<T> {
    fn send(&self, command: Arc<redis::Cmd>) -> BoxFuture<'static, RedisResult<Value>> {
        let transport = self.transport.clone();
        Box::pin(async move {
            // Catch panics: a panic would end the task, and the lock would time out with no
            // reported cause.
            let send = AssertUnwindSafe(async { transport.send(&args(&command)).await });
            let reply = send.catch_unwind().await.unwrap_or(Err("the transport panicked".into()));
            // Report a transport error as a broken connection: the command may have run, and the
            // server may have restarted.
            let broken = |error| io::Error::new(io::ErrorKind::ConnectionAborted, error);
            value_of(reply.map_err(broken)?)
        })
    }

    fn subscriber(&self) -> Option<&dyn Subscriber> {
        self.may_subscribe.load(Ordering::Relaxed).then_some(self)
    }
}

impl<T: Transport> Subscriber for Custom<T> {
    fn subscribe<'a>(&'a self, channel: &'a str) -> BoxFuture<'a, Result<Messages, NodeError>> {
        Box::pin(async move {
            let messages = self.transport.subscribe(channel).await.map_err(NodeError::new)?;
            messages.ok_or_else(|| {
                self.may_subscribe.store(false, Ordering::Relaxed);
                NodeError::new("its transport cannot subscribe")
            })
        })
    }
}

fn value_of(reply: Reply) -> RedisResult<Value> {
    Ok(match reply {
        Reply::Nil => Value::Nil,
        Reply::Int(int) => Value::Int(int),
        Reply::Bytes(bytes) => Value::BulkString(bytes),
        Reply::Array(items) => {
            Value::Array(items.into_iter().map(value_of).collect::<Result<_, _>>()?)
        }
        // Run the error through the parser, which splits it into code and detail as for a real
        // connection. `Node::note_reply` needs the code to see a `READONLY`.
        //
        // `make_extension_error` of redis-rs 1.8.5 (`errors/redis_error.rs`) would work too, if we
        // split the text ourselves. It leaves out the `ServerErrorKind`, but nothing here depends
        // on that kind.
        Reply::Error(text) => {
            let line = text.trim_start_matches('-').trim_end().replace(['\r', '\n'], " ");
            redis::parse_redis_value(format!("-{line}\r\n").as_bytes())?
        }
    })
}
