//! TLS with the certificates of the system.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use redlatch_core::Instant;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::clock;
use crate::stream::Stream;
use crate::sync::lock;

/// The minimum time between two reloads of the root certificates. A reload blocks the thread for
/// milliseconds, and a server whose certificate stays untrusted is retried many times a second.
const MIN_RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the system's root certificates on first use. Reloads them after a server's certificate was
/// rejected, because that certificate may come from a new CA.
#[derive(Default)]
pub(crate) struct Tls(Mutex<Option<Roots>>);

struct Roots {
    config: Arc<ClientConfig>,
    read_at: Instant,
    has_refused: bool,
}

impl Tls {
    pub(crate) async fn connect(&self, host: &str, tcp: TcpStream) -> io::Result<TlsStream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connected = TlsConnector::from(self.config(read_config)?).connect(name, tcp).await;
        if connected.as_ref().is_err_and(is_refusal) {
            self.note_refusal();
        }

        let (tcp, session) = connected?.into_inner();
        Ok(TlsStream { tcp, session: Mutex::new(session) })
    }

    fn config(
        &self,
        read: impl FnOnce() -> io::Result<ClientConfig>,
    ) -> io::Result<Arc<ClientConfig>> {
        let now = clock::now();
        let mut roots = lock(&self.0);
        let config = match &*roots {
            None => Arc::new(read()?),
            Some(old)
                if old.has_refused && now >= old.read_at.saturating_add(MIN_RELOAD_INTERVAL) =>
            {
                // Keep the old roots if the reload fails: the other nodes still need them.
                read().map_or_else(|_| old.config.clone(), Arc::new)
            }
            Some(old) => return Ok(old.config.clone()),
        };

        *roots = Some(Roots { config: config.clone(), read_at: now, has_refused: false });
        Ok(config)
    }

    fn note_refusal(&self) {
        if let Some(roots) = &mut *lock(&self.0) {
            roots.has_refused = true;
        }
    }
}

/// Makes redis-rs reload the root certificates, if its `error` is a rejected certificate.
///
/// redis-rs 1.8.5 makes the connections of a cluster, and keeps the roots for the life of the
/// process (`NATIVE_CERTS` in its `connection.rs`). So it would never accept a new CA.
pub(crate) fn note_error_of_redis_rs(error: &redis::RedisError) {
    static NEXT_READING: Mutex<Instant> = Mutex::new(Instant::ZERO);

    // A fallback for builds in which redis-rs lacks `invalidate_cert_bundle`. redis-rs 1.8.5 has
    // that function only if no crate has enabled `tls-native-tls` or `tls-rustls-webpki-roots`
    // (`lib.rs`), and our `cfg` cannot see those features. If redis-rs has the function, the import
    // below shadows this stub.
    #[expect(dead_code, reason = "our own features leave redis-rs its function")]
    const fn invalidate_cert_bundle() {}

    let now = clock::now();
    let mut next_reading = lock(&NEXT_READING);
    // redis-rs 1.8.5 gives a rejected certificate the same `ErrorKind::Io` as a server that is
    // down, and its `as_io_error` is private (`errors/redis_error.rs`). So match the text of rustls
    // 0.23.49, "invalid peer certificate" (`Display` in its `error.rs`). If that text changes, a
    // new CA needs a restart of the process.
    if now >= *next_reading && error.to_string().contains("certificate") {
        // Use a glob import, which compiles even if redis-rs lacks `invalidate_cert_bundle`.
        use redis::*;

        invalidate_cert_bundle();
        *next_reading = now.saturating_add(MIN_RELOAD_INTERVAL);
    }
}

fn is_refusal(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

fn read_config() -> io::Result<ClientConfig> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _invalid) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        // Print only the error's `context`. Its `Display` prints the bad line of a PEM file as byte
        // values, and if the file has lost its line breaks, that line is the whole file. See
        // `IllegalSectionStart` in `pem.rs` of rustls-pki-types 1.16.
        let reason = found.errors.first().map(|error| format!(": {}", error.context));
        return Err(io::Error::other(format!(
            "the system has no certificates{} (SSL_CERT_FILE must name a file, and that must \
             keep its line breaks)",
            reason.unwrap_or_default()
        )));
    }
    config_with(roots)
}

fn config_with(roots: RootCertStore) -> io::Result<ClientConfig> {
    let provider = CryptoProvider::get_default().cloned();
    let provider = provider.ok_or_else(|| io::Error::other("rustls has no crypto provider"))?;
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

pub(crate) struct TlsStream {
    tcp: TcpStream,
    session: Mutex<ClientConnection>,
}

impl Stream for TlsStream {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut session = lock(&self.session);
        loop {
            match session.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            session.read_tls(&mut NonBlocking(&self.tcp))?;
            session.process_new_packets().map_err(io::Error::other)?;
        }
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut session = lock(&self.session);
        send(&mut session, &self.tcp)?;
        let taken = session.writer().write(bytes)?;
        match send(&mut session, &self.tcp) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Wait for the socket only if the TLS session needs more input. It may already hold
        // decrypted bytes, even if the socket has none.
        if lock(&self.session).wants_read() {
            self.tcp.poll_read_ready(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_write_ready(cx)
    }

    fn has_unsent(&self) -> bool {
        lock(&self.session).wants_write()
    }
}

fn send(session: &mut ClientConnection, tcp: &TcpStream) -> io::Result<()> {
    while session.wants_write() {
        session.write_tls(&mut NonBlocking(tcp))?;
    }
    Ok(())
}

struct NonBlocking<'a>(&'a TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn roots_are_read_again_only_after_a_refusal_and_a_pause_and_outlast_a_broken_file() {
        let address = redis::ConnectionAddr::TcpTls {
            host: String::new(),
            port: 0,
            insecure: false,
            tls_params: None,
        };
        crate::node::choose_crypto_provider(&address).unwrap();
        let config = config_with(RootCertStore::empty()).unwrap();

        let tls = Tls::default();
        let first = tls.config(|| Ok(config.clone())).unwrap();
        for (has_refused, read_at, is_readable, is_new) in [
            (false, Instant::ZERO, true, false),
            (true, Instant::MAX, true, false),
            (true, Instant::ZERO, false, false),
            (true, Instant::ZERO, true, true),
        ] {
            *lock(&tls.0) = Some(Roots { config: first.clone(), read_at, has_refused });
            let read = || is_readable.then(|| config.clone()).ok_or(io::ErrorKind::NotFound.into());
            assert_eq!(!Arc::ptr_eq(&tls.config(read).unwrap(), &first), is_new);
        }
    }
}
