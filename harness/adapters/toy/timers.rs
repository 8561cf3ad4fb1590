//! The background timers of the toy client.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use redlatch_adapters::Events;

use crate::lock::{Lock, Redlock};
use crate::traits::{Bug, Style, Traits};

/// The handle of a timer thread. Dropping the handle stops the thread.
pub(crate) type Timer = Sender<()>;

impl Redlock {
    pub(crate) fn renew(&self, lock: &Lock, ttl: Duration, events: Events) -> Timer {
        let (mut client, lock, (timer, cancelled)) =
            (self.clone_client(), lock.clone(), mpsc::channel());
        if Traits::of_arguments().has(Bug::NoRenewal) {
            return timer;
        }

        let is_silent = Traits::of_arguments().has(Bug::SilentRenewal);
        thread::spawn(move || {
            while cancelled.recv_timeout(ttl / 3) == Err(RecvTimeoutError::Timeout) {
                if client.extend(&lock, ttl).is_none() && !is_silent {
                    return events.lost();
                }
            }
        });
        timer
    }

    pub(crate) fn delete_at_end(&self, lock: &Lock, valid: Duration) -> Option<Timer> {
        Traits::of_arguments().is(Style::DeletesAtEnd).then(|| {
            let (mut client, lock, (timer, cancelled)) =
                (self.clone_client(), lock.clone(), mpsc::channel());
            thread::spawn(move || {
                cancelled.recv_timeout(valid) == Err(RecvTimeoutError::Timeout)
                    && client.release(&lock)
            });
            timer
        })
    }
}
