//! The results that callers get when a turn is over.

use redlatch_core::Lease;
use redlatch_types::Error;
use tokio::sync::oneshot;

/// Gets the result of a call.
pub(crate) type Caller<T> = oneshot::Sender<Result<T, Error>>;

/// Sends the result to a caller, which may be gone.
pub(super) fn respond<T>(caller: Caller<T>, result: Result<T, Error>) {
    let _gone = caller.send(result);
}

/// Grants and confirmed releases, which their callers get when this is dropped. A caller that was
/// woken during the turn would find the engine's mutex taken, and go to sleep a second time.
#[derive(Default)]
pub(crate) struct Results {
    pub(super) granted: Vec<(Caller<Lease>, Lease)>,
    pub(super) released: Vec<Caller<()>>,
}

impl Drop for Results {
    fn drop(&mut self) {
        self.granted.drain(..).for_each(|(caller, lease)| respond(caller, Ok(lease)));
        self.released.drain(..).for_each(|caller| respond(caller, Ok(())));
    }
}
