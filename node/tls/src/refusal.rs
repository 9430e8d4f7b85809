//! Why a certificate is refused, in the words of Go's `crypto/x509`: etcd's operators search for them.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};
use x509_parser::time::ASN1Time;

/// Why a certificate is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("x509: {0}")]
    Malformed(&'static str),
    #[error("x509: unhandled critical extension")]
    UnknownCriticalExtension,
    #[error("x509: certificate has expired or is not yet valid: valid {order} {}", time(.limit))]
    NotValidNow { order: &'static str, limit: i64 },
    #[error("x509: certificate signed by unknown authority (issuer {issuer:?}){}", hint(.because))]
    UnknownAuthority { issuer: String, because: Option<(Box<Refusal>, String)> },
    #[error("x509: certificate is not authorized to sign other certificates")]
    NoAuthority,
    #[error("x509: certificate signature is wrong, or of an algorithm that is not supported")]
    WrongSignature,
    #[error("x509: too many intermediates for path length constraint")]
    TooLong,
    #[error("x509: certificate specifies an incompatible key usage")]
    OtherPurpose,
    #[error("x509: no valid chains built: the chain has invalid policies")]
    Policy,
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name: {0}")]
    Constraint(String),
    #[error("x509: certificate is {0}")]
    OtherName(String),
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    #[error("client certificate authentication failed: {0}")]
    NotAllowed(String),
}

/// As Go tells it: of several authorities with the issuer's name, why the first was not the one.
fn hint(because: &Option<(Box<Refusal>, String)>) -> String {
    because.as_ref().map_or(String::new(), |(why, name)| {
        format!(" (possibly because of \"{why}\" while trying to verify candidate authority certificate {name:?})")
    })
}

/// RFC 3339.
pub(crate) fn time(seconds: &i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(*seconds) else { return format!("{seconds} s after 1970") };
    let time = time.to_datetime();
    let (date, month) = (time.date(), u8::from(time.month()));
    format!(
        "{:04}-{month:02}-{:02}T{:02}:{:02}:{:02}Z",
        date.year(),
        date.day(),
        time.hour(),
        time.minute(),
        time.second()
    )
}

/// Chosen for the alerts that rustls makes of them. They are Go's, with a revoked certificate told as such.
impl From<&Refusal> for CertificateError {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::NotValidNow { .. } => Self::Expired,
            Refusal::UnknownAuthority { .. } => Self::UnknownIssuer,
            Refusal::Revoked(_) => Self::Revoked,
            _ => Self::BadEncoding, // "bad certificate"
        }
    }
}

/// Why a handshake failed, in Go's words where it has any.
pub(crate) fn explain(error: &io::Error) -> String {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
            _ => error.to_string(),
        };
    };
    match cause {
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(_) => format!("tls: first record does not look like a TLS handshake: {cause}"),
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)),
        cause => format!("tls: {cause}"),
    }
}

/// What the other side complains about.
fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("{other:?}"),
    };
    text.to_owned()
}
