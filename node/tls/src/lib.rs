//! etcd-compatible TLS for the Quorate server and its tools.
//!
//! [`Acceptor`] is the server side and [`Connector`] is the client side. Both reload their certificates when the files
//! change, and both verify certificates by the rules of Go's `crypto/x509`.
//!
//! The implementation uses rustls with the aws-lc-rs cryptography provider.

mod certificate;
mod chain;
mod cipher;
mod client;
mod der;
#[cfg(test)]
mod differential;
mod files;
mod handshake;
pub mod http1;
mod name;
pub mod pem;
pub mod pki;
mod read_ahead;
mod refusal;
mod reload;
mod revocable;
mod revocation;
mod self_signed;
mod server;
mod syntax;
mod verifier;

pub use cipher::CipherSuites;
pub use client::{Connector, Trust};
pub use files::{Files, TlsError, TlsVersion};
pub use handshake::{Alert, HandshakeError};
pub use name::{AllowedNames, common_name};
pub use refusal::{Refusal, Timestamp};
pub use self_signed::self_signed;
pub use server::{Accepted, Acceptor, Rejected};
pub use verifier::verify_client;

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio::io::{AsyncRead, AsyncWrite};

/// The time limit of a TLS handshake, on both sides.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection of any kind: over TCP or a unix socket, with or without TLS.
pub type Stream = Box<dyn Socket>;

/// A bidirectional byte stream.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

/// Requirements for connections, in addition to a certificate from a trusted certificate authority (CA).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The minimum TLS version.
    pub min: TlsVersion,
    /// The maximum TLS version.
    pub max: TlsVersion,
    /// The cipher suites that TLS 1.2 may use.
    pub cipher_suites: CipherSuites,
    /// The names that the other side's certificate may have.
    pub allowed: AllowedNames,
    /// A certificate revocation list (CRL) file, in PEM or DER format.
    pub crl: Option<PathBuf>,
    /// Whether a client's certificate must be for the address that it connects from. (etcd: checkCertSAN)
    pub checks_address: bool,
    /// Whether the other side is a member of the same cluster. Removing a CA then ends no open connection while this
    /// side's own certificate is not trusted either, so that a wrong CA file does not cost the quorum.
    pub is_for_peers: bool,
}

impl Default for Options {
    /// Allows TLS 1.2 and 1.3, without further restrictions.
    fn default() -> Self {
        Self::versions(TlsVersion::Tls12, TlsVersion::Tls13)
    }
}

impl Options {
    /// Options that restrict only the TLS version.
    #[must_use]
    pub fn versions(min: TlsVersion, max: TlsVersion) -> Self {
        let (cipher_suites, allowed) = (CipherSuites::default(), AllowedNames::Any);
        Self { min, max, cipher_suites, allowed, crl: None, checks_address: false, is_for_peers: false }
    }

    /// Returns a cryptography provider that has only the allowed cipher suites, and the usable TLS versions.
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

/// The cryptography provider for all configurations.
fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    &PROVIDER
}

/// The supported signature algorithms.
fn provider_algorithms() -> &'static WebPkiSupportedAlgorithms {
    &provider().signature_verification_algorithms
}
