//! Varies how the simulated application uses the real client, so that runs reach more of its code.
//!
//! A system under test may not draw random numbers, because runs must be deterministic. So each
//! choice reads a few bits of the acquire's nonce. Which bits a choice reads is arbitrary, but
//! changing them would change the history of every seed.
//!
//! The client forms batches only under load, and the simulated application uses one lock at a time.
//! So the load comes from releases of *bystanders*: locks that have nothing to do with the test.

use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::{Duration, SystemTime};

use redlatch::{LeaseParts, Options, Redlatch};
use redlatch_core::Token;
use redlatch_node::Nonce;
use tokio::runtime::Handle;

/// An unrelated resource, whose releases only serve to fill batches. Nodes accept them all.
pub(super) const BYSTANDER: &str = "bystander";

/// The number of unrelated releases that force a batch. The client sends the first three
/// immediately, and the others with its next command.
const BYSTANDERS: u32 = 7;

/// How the application releases a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseStyle {
    /// It calls `Guard::release`, and waits for the result.
    Explicit,
    /// It drops the guard, and the client releases the lock in the background.
    DropGuard,
}

/// Chooses how to release a lock. Each style is used for half of the locks.
pub(super) fn release_style(nonce: &Nonce) -> ReleaseStyle {
    if random_bits(nonce) & 0b1 == 0 { ReleaseStyle::Explicit } else { ReleaseStyle::DropGuard }
}

/// Returns `true` if the acquire is sent in a batch with other commands. One in eight acquires is.
pub(super) fn batches_acquire(nonce: &Nonce) -> bool {
    random_bits(nonce) & 0b111 == 0b010
}

/// Returns `true` if the lock's extensions and its release are sent in batches. This applies to one
/// in eight locks.
pub(super) fn batches_extend_and_release(nonce: &Nonce) -> bool {
    // Ignore the lowest bit, which selects the `ReleaseStyle`, so that both styles get batches.
    random_bits(nonce) & 0b1110 == 0b0100
}

/// Returns the random second half of a nonce. The first half is only partly random, because it
/// identifies the acquire.
pub(super) fn random_bits(nonce: &Nonce) -> u64 {
    u128::from_be_bytes(*nonce) as u64
}

/// How the *bystanders* release their locks. They are unrelated callers, whose releases create the
/// load that makes the client form a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bystanders {
    /// They drop their guards.
    Leaves,
    /// Each waits for the result of its release, and then all start a second release together. One
    /// bystander then writes all of these releases to the socket.
    Waits,
    /// Like `Waits`, but each drops its second release at the first `await`. So the bystander that
    /// was to write the commands is gone.
    Vanishes,
}

/// Chooses the bystanders' behaviour: `Leaves` for half of all nonces, and the others for a quarter
/// each.
pub(super) fn bystanders(nonce: &Nonce) -> Bystanders {
    match random_bits(nonce) >> 4 & 0b11 {
        0b00 => Bystanders::Waits,
        0b01 => Bystanders::Vanishes,
        _ => Bystanders::Leaves,
    }
}

/// Releases other locks, so that the client's next command travels in a batch.
pub(super) fn force_batch(
    redlatch: &Redlatch,
    runtime: &Handle,
    bystanders: Bystanders,
    wall: Duration,
    options: &Options,
) {
    for attempt in 1..=BYSTANDERS {
        let parts = LeaseParts {
            resources: BYSTANDER.into(),
            token: Token::new([0; 16], attempt),
            fence: None,
            ttl: options.ttl,
            valid_until: SystemTime::UNIX_EPOCH + wall + options.ttl,
            probation: 0,
        };
        let (redlatch, options) = (redlatch.clone(), options.clone());
        // Adopting a lease returns a guard, and dropping the guard releases it.
        let adopt = move || redlatch.adopt(&parts, &options).ok();

        let mut bystander = Box::pin(async move {
            let first = adopt().filter(|_| bystanders != Bystanders::Leaves)?;
            first.release().await.ok()?;

            let second = adopt()?.release();
            if bystanders == Bystanders::Vanishes {
                poll_once(pin!(second));
                return None;
            }
            second.await.ok()
        });
        // Poll once now, so that the bystander's first release precedes the client's next command.
        if poll_once(bystander.as_mut()) {
            runtime.spawn(bystander);
        }
    }
}

/// Returns whether the call is still pending.
fn poll_once(call: Pin<&mut impl Future>) -> bool {
    call.poll(&mut Context::from_waker(Waker::noop())).is_pending()
}
