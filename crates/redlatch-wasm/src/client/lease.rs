//! Passes a lock to another invocation or process, in the format of the CLI's lease files.

use std::time::Duration;

use redlatch_core::internal::LeaseText;
use redlatch_core::internal::settings::MAX_REQUESTS;
use redlatch_core::{Loss, Session};
use redlatch_types::{Error, Options, Resources};

use super::host::Host;
use super::{Guard, Redlatch};
use crate::driver::Driver;

const NOT_A_LEASE: &str = "the text is not a lease; pass what `hand_over` returned or \
                           `redlatch acquire` printed, unchanged";
const OTHER_VERSION: &str = "this client reads only leases of version 1; upgrade it";
const NOT_UTF8: &str = "a lease is text; to hand a lock over, name its resources in UTF-8";

impl Guard {
    /// Exports the lease as a line of text, for [`Redlatch::adopt`], `adopt` in JavaScript,
    /// `redlatch extend` or `redlatch release`. The lock is neither renewed nor released until one
    /// of these uses the text. Keep the text secret: anyone who has it can release the lock.
    ///
    /// An extension does not update text that was exported earlier: call this again, and store the
    /// new text.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock is not held any more. [`Error::Invalid`] if the name of a
    /// resource is not UTF-8; the guard is dropped then, which releases the lock.
    pub fn hand_over(self) -> Result<String, Error> {
        let names = self.resources().names().map(|name| String::from_utf8(name.to_vec()));
        let names = names.collect::<Result<_, _>>().map_err(|_| Error::refused(NOT_UTF8))?;
        let ttl = self.driver().session().config().ttl();
        let client = self.driver().host.client();
        let probation = self.driver().session().probation(&client.list.borrow());
        let lease = self.take_lease()?;

        // Read the wall clock before `client.now()`. If the process pauses between the two
        // readings, the exported lease then ends too early rather than too late.
        let wall = client.runtime.wall();
        Ok(LeaseText::of(names, ttl, &lease, probation, client.now(), wall).to_string())
    }
}

impl Redlatch {
    /// Takes over a lock from [`Guard::hand_over`], `handOver` in JavaScript or `redlatch acquire`,
    /// as a line or as JSON. The nodes and the key prefix must match the previous owner's.
    ///
    /// This method contacts no node, so a lock that was released or revoked looks held: confirm it
    /// with [`Guard::extend`]. The wall clocks of both machines must agree to within the allowance
    /// for drift. Adopting subtracts that allowance from the lease a second time.
    ///
    /// **Dropping the guard releases the lock**, also when `?` leaves a workflow's step early. If a
    /// retry needs the lock, call [`Guard::hand_over`] before you return the error.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/doctest.rs"));
    /// # fn main() -> Done { run(async |redlatch| {
    /// let lease = redlatch.acquire("order", Duration::from_mins(10)).await?.hand_over()?;
    ///
    /// // In the invocation that receives `lease`:
    /// let guard = redlatch.adopt(&lease)?;
    /// guard.extend().await?;
    /// guard.release().await?;
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease has expired, even if the lock was extended since.
    /// [`Error::Invalid`] if the text is not a lease, or this client's settings forbid its lock.
    pub fn adopt(&self, lease: &str) -> Result<Guard, Error> {
        self.adopt_with(lease, |options| options)
    }

    /// Like [`adopt`](Self::adopt), with options, as in `adopt_with(&lease, |it|
    /// it.renew_up_to(limit))`. The ttl always comes from the lease, and the renewal limit starts
    /// over.
    ///
    /// # Errors
    /// As [`adopt`](Self::adopt), and [`Error::Invalid`] for invalid options.
    pub fn adopt_with(
        &self,
        lease: &str,
        set: impl FnOnce(Options) -> Options,
    ) -> Result<Guard, Error> {
        let inner = &self.inner;
        let text = LeaseText::read(lease).ok_or(Error::refused(NOT_A_LEASE))?;
        if text.version != LeaseText::VERSION {
            return Err(Error::refused(OTHER_VERSION));
        }

        let ttl = Duration::from_millis(text.ttl_ms);
        let config = inner.config(&self.options(set(Options::new(ttl))).ttl(ttl))?;
        let resources = Resources::from(text.resources.clone());
        let target = inner.target(&resources)?;
        if text.token.is_shared() {
            target.wire()?.check_shared()?;
        }
        if text.fence.is_some() {
            target.check_fence()?;
        }
        inner.check_runtime()?;

        let now = inner.now();
        let Some(lease) = text.lease(&config, now, inner.runtime.wall()) else {
            return Err(Error::Lost { resources, loss: Loss::Expired });
        };
        let mut session =
            Session::adopt_on(config, now, &inner.list.borrow(), &lease, text.probation);
        if inner.is_http {
            session.set_max_commands(MAX_REQUESTS);
        }

        let driver = Driver::new(Host::adopting(inner.clone(), resources, &lease), target, session);
        inner.note_grant(&driver);
        Ok(Guard::new(driver))
    }
}
