//! Why a connection could not be established. The messages are Go's where Go has one.

use std::io;

pub use rustls::AlertDescription as Alert;
use rustls::Error;

use crate::refusal::Refusal;

/// Why a TLS handshake failed. It travels inside an [`io::Error`]; use [`HandshakeError::of`] to extract it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// This side rejected the other side's certificate.
    #[error("tls: failed to verify certificate: {0}")]
    Refused(Refusal),
    /// The client did not present a certificate, although the server requires one.
    #[error("tls: client didn't provide a certificate")]
    NoCertificate,
    /// The other side does not use TLS.
    #[error("tls: first record does not look like a TLS handshake: {0}")]
    NotTls(String),
    /// The other side aborted the handshake with this alert.
    #[error("remote error: tls: {}", alert_text(*.0))]
    Alert(Alert),
    /// Any other TLS failure, as rustls describes it.
    #[error("tls: {0}")]
    Protocol(String),
}

impl HandshakeError {
    /// The TLS failure inside `error`, or `None` if it is a plain I/O error.
    ///
    /// This also works for errors from reading a TLS stream. In TLS 1.3, a client learns only from its first read that
    /// the server rejected its certificate.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        let inner = error.get_ref()?;
        if let Some(this) = inner.downcast_ref::<Self>() {
            return Some(this.clone());
        }
        Some(match inner.downcast_ref::<Error>()? {
            Error::NoCertificatesPresented => Self::NoCertificate,
            cause @ Error::InvalidMessage(_) => Self::NotTls(cause.to_string()),
            Error::AlertReceived(alert) => Self::Alert(*alert),
            cause => Self::Protocol(cause.to_string()),
        })
    }
}

/// The error for a handshake that exceeds its time limit.
pub(crate) fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out")
}

/// The message for a failed handshake.
pub(crate) fn explain(error: &io::Error) -> String {
    match HandshakeError::of(error) {
        Some(cause) => cause.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    }
}

/// Replaces the content of a failed handshake's `error` with a [`HandshakeError`], or with Go's message for an I/O error.
pub(crate) fn translate(error: &io::Error) -> io::Error {
    match HandshakeError::of(error) {
        Some(cause) => io::Error::new(error.kind(), cause),
        None => io::Error::new(error.kind(), explain(error)),
    }
}

/// Go's name for `alert`.
fn alert_text(alert: Alert) -> String {
    let text = match alert {
        Alert::BadCertificate => "bad certificate",
        Alert::UnsupportedCertificate => "unsupported certificate",
        Alert::CertificateRevoked => "revoked certificate",
        Alert::CertificateExpired => "expired certificate",
        Alert::CertificateUnknown => "unknown certificate",
        Alert::UnknownCA => "unknown certificate authority",
        Alert::CertificateRequired => "certificate required",
        Alert::HandshakeFailure => "handshake failure",
        Alert::ProtocolVersion => "protocol version not supported",
        Alert::NoApplicationProtocol => "no application protocol",
        other => return format!("{other:?}"),
    };
    text.to_owned()
}
