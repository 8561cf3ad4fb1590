//! Certificates for servers under test.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

/// Whether a TLS server requires a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients may connect without a certificate.
    Optional,
    /// The server rejects clients without a certificate.
    Required,
}

/// A certificate authority with one server and one client certificate, as PEM files.
#[derive(Debug)]
pub struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    /// Generates all keys and certificates, and writes them into `directory`.
    ///
    /// The server's certificate is for `localhost` and 127.0.0.1. Each call creates a new CA, so
    /// the certificates of one call are not valid under the CA of another.
    ///
    /// # Panics
    ///
    /// If a file cannot be written.
    #[must_use]
    pub fn generate(directory: &Path) -> Self {
        Self::generate_for(directory, &["localhost".to_owned(), "127.0.0.1".to_owned()])
    }

    /// Like [`generate`](Self::generate), but for a server with these names.
    ///
    /// # Panics
    ///
    /// If a file cannot be written.
    #[must_use]
    pub fn generate_for(directory: &Path, names: &[String]) -> Self {
        let certificates = Self { directory: directory.to_owned() };
        let authority = authority();
        write(&certificates.ca(), &authority.pem());
        let (certificate, key) = leaf(&authority, names, ExtendedKeyUsagePurpose::ServerAuth);
        write(&certificates.server(), &certificate);
        write(&certificates.server_key(), &key);
        let (certificate, key) = leaf(&authority, &[], ExtendedKeyUsagePurpose::ClientAuth);
        write(&certificates.client(), &certificate);
        write(&certificates.client_key(), &key);
        certificates
    }

    /// Returns the path of the CA's certificate, which a client must trust.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// Returns the path of the server's certificate.
    #[must_use]
    pub fn server(&self) -> PathBuf {
        self.directory.join("server.pem")
    }

    /// Returns the path of the server's private key.
    #[must_use]
    pub fn server_key(&self) -> PathBuf {
        self.directory.join("server-key.pem")
    }

    /// Returns the path of the client's certificate, for [`ClientAuth::Required`].
    #[must_use]
    pub fn client(&self) -> PathBuf {
        self.directory.join("client.pem")
    }

    /// Returns the path of the client's private key.
    #[must_use]
    pub fn client_key(&self) -> PathBuf {
        self.directory.join("client-key.pem")
    }
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    // The CA needs a distinct name: a leaf whose subject equals its issuer counts as self-signed.
    params.distinguished_name.push(DnType::CommonName, "redlatch test authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().expect("a key for the authority");
    CertifiedIssuer::self_signed(params, key).expect("the authority signs itself")
}

/// Makes a certificate and its private key, both as PEM text.
fn leaf(
    authority: &CertifiedIssuer<'_, KeyPair>,
    names: &[String],
    purpose: ExtendedKeyUsagePurpose,
) -> (String, String) {
    let mut params = CertificateParams::new(names).expect("names that a certificate can carry");
    params.distinguished_name.push(DnType::CommonName, "redlatch test peer");
    params.extended_key_usages = vec![purpose];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().expect("a key for a peer");
    let certificate = params.signed_by(&key, authority).expect("the authority signs");
    (certificate.pem(), key.serialize_pem())
}

fn write(path: &Path, text: &str) {
    fs::write(path, text)
        .unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
}
