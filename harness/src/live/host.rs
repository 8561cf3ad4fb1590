//! A runtime on a separate thread, whose tasks keep running while a test or its runtime is blocked.
//!
//! The proxies in front of the Redis nodes, the polling of keys and the Docker client run on such a
//! runtime.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;
#[cfg(feature = "containers")]
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::PATIENCE;

/// One thread with one runtime. `Drop` ends all its tasks and closes all their sockets.
#[derive(Debug)]
pub(crate) struct Host {
    handle: Handle,
    /// Dropping this tells the thread to stop.
    stop: Option<oneshot::Sender<()>>,
    /// Disconnects when the thread has dropped its runtime. The mutex only makes `Host` `Sync`.
    ended: std::sync::Mutex<Receiver<()>>,
}

impl Host {
    /// Starts a thread with this name, which runs tasks until the host is dropped.
    pub(crate) fn start(name: &str) -> io::Result<Arc<Self>> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();

        // Neither channel ever carries a message. Each one signals by having its sender dropped.
        let (stop, stop_receiver) = oneshot::channel::<()>();
        let (ended_sender, ended) = mpsc::channel::<()>();

        thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _ = runtime.block_on(stop_receiver);
            // Drops all tasks, which closes their sockets.
            drop(runtime);
            drop(ended_sender);
        })?;

        Ok(Arc::new(Self { handle, stop: Some(stop), ended: ended.into() }))
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Detach the task by dropping its `JoinHandle`. The task ends with the thread at the
        // latest.
        drop(self.handle.spawn(task));
    }

    /// Runs work on the host's thread and waits for the result. Any thread may call this.
    #[cfg(feature = "containers")]
    pub(crate) fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        job: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = mpsc::sync_channel(1);
        let task = self.handle.spawn(async move {
            let _ = done.send(job.await);
        });

        result.recv_timeout(timeout).map_err(|_| {
            task.abort();
            io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {timeout:?}"))
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.stop.take());
        // Wait with a timeout, because a proxy calls user-supplied closures, which may block
        // forever.
        if let Ok(ended) = self.ended.lock() {
            let _ = ended.recv_timeout(PATIENCE);
        }
    }
}
