//! Publishes the name of a client.

use redlatch_core::Token;
use redlatch_core::internal::wire::CLIENT_NAME_RETENTION;
use redlatch_types::Error;

use crate::client::Redlatch;

impl Redlatch {
    /// Publishes this client's name, which [`inspect`](Self::inspect) and `redlatch status` show
    /// while the client holds a lock. The nodes keep the name for a day, so a program that runs for
    /// longer calls this again.
    ///
    /// # Errors
    /// [`Error::System`] if there are no random bytes for the id of the client.
    pub async fn announce(&self, name: &str) -> Result<(), Error> {
        self.inner.check_runtime()?;
        let token = Token::new(self.inner.nonce()?, 0);
        let retention = CLIENT_NAME_RETENTION.as_secs().to_string();
        let key = self.inner.name_key(&token);
        let command = [b"SET", &*key, name.as_bytes(), b"EX", retention.as_bytes()];
        // Ignore errors: names only appear in messages.
        drop(self.inner.query_all(&command).await);
        Ok(())
    }
}
