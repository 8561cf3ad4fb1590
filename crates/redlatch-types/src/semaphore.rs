//! The part of a semaphore that both drivers and the simulator share.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use redlatch_core::names::{PERMIT_COUNT, PERMIT_SEPARATOR};
use redlatch_core::recipes::semaphore::{self, Search, Step};
use redlatch_core::{Cause, NodeId};

use crate::{Error, Options, Resources, Vote, Votes};

/// The locks of a semaphore.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Permits {
    pub name: Arc<str>,
    pub count: usize,
    is_compared: Arc<AtomicBool>,
}

impl Permits {
    pub fn new(name: Arc<str>, count: usize) -> Result<Self, Error> {
        match count {
            1..=semaphore::MAX_PERMITS => Ok(Self { name, count, is_compared: Arc::default() }),
            _ => Err(Error::refused(semaphore::PERMITS_OUT_OF_RANGE)),
        }
    }

    /// The lock of the permit with this number.
    pub fn lock(&self, permit: usize) -> Resources {
        format!("{}{PERMIT_SEPARATOR}{permit}", self.name).into()
    }

    /// The command that reads all permits.
    pub fn read_command(&self, key_prefix: &[u8]) -> Vec<Vec<u8>> {
        let keys = (1..=self.count).map(|permit| self.key(key_prefix, permit));
        [b"MGET".to_vec()].into_iter().chain(keys).collect()
    }

    /// The command that stores the number of permits, and returns that of the client before. Only
    /// the first call gets it.
    pub fn comparison(&self, key_prefix: &[u8]) -> Option<[Vec<u8>; 6]> {
        let (key, seconds) = (self.key(key_prefix, PERMIT_COUNT), semaphore::COUNT_RETENTION);
        let [count, seconds] = [self.count as u64, seconds.as_secs()].map(|it| it.to_string());
        let command = ["SET".into(), key, count.into(), "EX".into(), seconds.into(), "GET".into()];
        (!self.is_compared.swap(true, Ordering::Relaxed)).then_some(command)
    }

    fn key(&self, key_prefix: &[u8], which: impl std::fmt::Display) -> Vec<u8> {
        [key_prefix, format!("{}{PERMIT_SEPARATOR}{which}", self.name).as_bytes()].concat()
    }
}

/// Carries out a `search`, whose wait the `options` have. Returns the permit, and how many HTTP
/// requests its lock may make in all.
///
/// `acquire` takes the permit with a number, with at most so many HTTP requests; dropping its
/// future cancels that. `read` gets the values of all permits from a node, after a pause.
#[doc(hidden)]
pub async fn find_permit<G, A, R>(
    mut search: Search,
    options: &Options,
    elapsed: impl Fn() -> Duration,
    acquire: impl Fn(usize, Options, u32) -> A,
    read: impl Fn(NodeId, Duration) -> R,
) -> Result<(G, u32), Error>
where
    A: Future<Output = Result<G, Error>>,
    R: Future<Output = Option<Vec<Vec<u8>>>>,
{
    let (mut waits, mut refusal) = ([(0, None), (0, None)], None::<Error>);
    loop {
        let (elapsed, max_requests) = (elapsed(), search.max_requests(false));
        let step = search.next(elapsed);
        for ((queue, wait), permit) in waits.iter_mut().zip(search.queues) {
            if *queue != permit || wait.is_none() {
                let join = || Box::pin(acquire(permit, options.for_search(elapsed), max_requests));
                (*queue, *wait) = (permit, (permit > 0).then(join));
            }
        }
        let (mut attempt, mut reads) = (pin!(None), Vec::new());
        match step {
            Step::Try(permit) => {
                // The application sees the first attempt, and whichever is granted.
                let own = refusal.as_ref().map(|_| options.for_search(Duration::ZERO));
                let own = own.unwrap_or(options.clone()).for_try();
                attempt.set(Some(acquire(permit, own, max_requests)));
            }
            Step::Read { after, nodes } => {
                reads.extend(nodes.iter().map(|node| (node, Box::pin(read(node, after)))));
            }
            Step::Full if !matches!(refusal, Some(Error::Contended { .. })) => {
                let cause = Cause::Contended { retry_after: None };
                return Err(Error::of(cause, "".into(), Votes::new(Vec::new())));
            }
            Step::Full | Step::Fail => return Err(refusal.unwrap_or(Error::Closed)),
        }
        // Ready at the end of the step, and with a result if that also ends the call.
        let end = poll_fn(|context| {
            for (_, wait) in &mut waits {
                match wait.as_mut().map_or(Poll::Pending, |wait| wait.as_mut().poll(context)) {
                    Poll::Ready(Err(error)) if error.failure().is_worth_waiting() => *wait = None,
                    Poll::Ready(result) => return Poll::Ready(Some(result)),
                    Poll::Pending => {}
                }
            }
            if let Some(attempt) = attempt.as_mut().as_pin_mut() {
                return attempt.poll(context).map(|result| {
                    let Err(error) = result else { return Some(result) };
                    search.handle_failure(error.failure(), voters(&error).collect());
                    refusal = Some(error);
                    None
                });
            }
            let mut is_enough = false;
            reads.retain_mut(|(node, read)| {
                let Poll::Ready(values) = read.as_mut().poll(context) else { return true };
                is_enough |= values.is_some_and(|values| search.handle_keys(*node, &values));
                false
            });
            if is_enough || reads.is_empty() { Poll::Ready(None) } else { Poll::Pending }
        });
        if let Some(result) = end.await {
            return Ok((result?, search.max_requests(true)));
        }
    }
}

fn voters(error: &Error) -> impl Iterator<Item = NodeId> {
    let votes = error.votes().into_iter().flat_map(Votes::iter).enumerate();
    let has_voted = |vote: &Vote| matches!(vote, Vote::Accepted | Vote::Rejected { .. });
    votes.filter_map(move |(index, (_, vote))| NodeId::new(index).filter(|_| has_voted(vote)))
}
