//! TLS for the server and its tools: rustls configurations that follow their files, connections with and without TLS, and
//! the names in certificates.
//!
//! The only place that knows rustls and its one provider of cryptography, aws-lc-rs.

mod certificate;
mod chain;
mod cipher;
mod client;
mod constraints;
mod der;
#[cfg(test)]
mod differential;
mod files;
mod handshake;
mod name;
pub mod pem;
mod policy;
mod refusal;
mod reload;
mod revocation;
mod self_signed;
mod server;
mod syntax;
mod verifier;

pub use cipher::CipherSuites;
pub use client::{Connector, Trust};
pub use files::{Files, TlsError, TlsVersion};
pub use handshake::{Alert, HandshakeError, UnresolvedHost};
pub use name::{AllowedNames, common_name};
pub use refusal::{Refusal, Timestamp};
pub use self_signed::self_signed;
pub use server::{Accepted, Acceptor, Rejected};
pub use verifier::verify_client;

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection of any kind: over TCP or a unix socket, with or without TLS.
pub type Stream = Box<dyn Socket>;

/// What can carry a connection.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

/// What is asked of connections, beside certificates from trusted authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The oldest version of TLS.
    pub min: TlsVersion,
    /// The newest version of TLS.
    pub max: TlsVersion,
    /// What TLS 1.2 may be encrypted with.
    pub cipher_suites: CipherSuites,
    /// Whose certificates are accepted.
    pub allowed: AllowedNames,
    /// A file with revoked certificates, PEM or DER.
    pub crl: Option<PathBuf>,
    /// Whether a client's certificate must be for the address that it connects from. (etcd: checkCertSAN)
    pub checks_address: bool,
}

impl Options {
    /// These versions of TLS, and nothing else.
    #[must_use]
    pub fn versions(min: TlsVersion, max: TlsVersion) -> Self {
        let (cipher_suites, allowed) = (CipherSuites::default(), AllowedNames::Any);
        Self { min, max, cipher_suites, allowed, crl: None, checks_address: false }
    }

    /// The provider of cryptography with the cipher suites that may be used, and the versions.
    fn protocol(&self) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), TlsError> {
        let mut versions = TlsVersion::between(self.min, self.max)?;
        if !self.cipher_suites.allow_tls12() {
            versions.retain(|version| **version != rustls::version::TLS12);
        }
        if versions.is_empty() {
            return Err(TlsError::CipherSuites);
        }
        let mut provider = provider().as_ref().clone();
        provider.cipher_suites.retain(|suite| self.cipher_suites.contain(*suite));
        Ok((Arc::new(provider), versions))
    }
}

/// The provider of cryptography for all configurations.
fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    &PROVIDER
}

/// How signatures can be verified.
fn provider_algorithms() -> &'static WebPkiSupportedAlgorithms {
    &provider().signature_verification_algorithms
}
