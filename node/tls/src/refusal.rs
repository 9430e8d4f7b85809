//! Why a certificate is rejected. The messages follow Go's `crypto/x509`, because etcd's operators search for them.

use std::fmt;

use rustls::CertificateError;
use x509_parser::time::ASN1Time;

/// Why a certificate is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The certificate cannot be parsed.
    #[error("x509: {0}")]
    Malformed(&'static str),
    /// The certificate has a critical extension that is not supported.
    #[error("x509: unhandled critical extension")]
    UnknownCriticalExtension,
    /// The validity period starts at this time, which is in the future.
    #[error("x509: certificate has expired or is not yet valid: valid from {0}")]
    NotYetValid(Timestamp),
    /// The validity period ended at this time.
    #[error("x509: certificate has expired or is not yet valid: valid until {0}")]
    Expired(Timestamp),
    /// No chain leads to a trusted certificate authority (CA).
    #[error("x509: certificate signed by unknown authority (issuer {issuer:?}){}", hint(.because))]
    UnknownAuthority {
        /// The issuer's name.
        issuer: String,
        /// Why the first CA with a matching name was not accepted as the issuer, and the name of that CA.
        because: Option<(Box<Refusal>, String)>,
    },
    /// The issuer is not a CA.
    #[error("x509: certificate is not authorized to sign other certificates")]
    NoAuthority,
    /// The issuer's key does not verify the signature.
    #[error("x509: certificate signature is invalid or uses an unsupported algorithm")]
    WrongSignature,
    /// The chain is longer than one of its CAs allows.
    #[error("x509: too many intermediates for path length constraint")]
    TooLong,
    /// The extended key usage does not allow this use.
    #[error("x509: certificate specifies an incompatible key usage")]
    OtherPurpose,
    /// The chain requires a certificate policy and has no valid one.
    #[error("x509: no valid chains built: the chain has invalid policies")]
    Policy,
    /// A name violates the name constraints of a CA.
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name: {0}")]
    Constraint(String),
    /// The certificate does not cover the host.
    #[error("x509: certificate is valid for {names}, not {host}")]
    OtherName {
        /// The names and addresses in the certificate, formatted as a list.
        names: String,
        /// The name or address that the certificate was expected to cover.
        host: String,
    },
    /// None of the DNS names in a peer's certificate corresponds to the address that the peer connects from.
    #[error("tls: \"{address}\" does not match any of DNSNames {names:?}")]
    OtherAddress {
        /// The peer's address.
        address: std::net::IpAddr,
        /// The DNS names in the certificate.
        names: Vec<String>,
    },
    /// A revocation list contains this serial number, which is in hexadecimal.
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    /// The certificate does not match [`AllowedNames`](crate::AllowedNames).
    #[error("client certificate authentication failed: {0}")]
    NotAllowed(String),
}

/// Go's suffix for [`Refusal::UnknownAuthority`].
fn hint(because: &Option<(Box<Refusal>, String)>) -> String {
    because.as_ref().map_or(String::new(), |(why, name)| {
        format!(" (possibly because of \"{why}\" while trying to verify candidate authority certificate {name:?})")
    })
}

/// A Unix time in seconds, displayed in RFC 3339 format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(pub i64);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(time) = ASN1Time::from_timestamp(self.0) else { return write!(f, "{} s after 1970", self.0) };
        let time = time.to_datetime();
        let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
        write!(f, "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", time.hour(), time.minute(), time.second())
    }
}

/// Chooses the error for which rustls sends the same alert as Go. Unlike Go, it reports a revoked certificate as revoked.
impl From<&Refusal> for CertificateError {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::NotYetValid(_) | Refusal::Expired(_) => Self::Expired,
            Refusal::UnknownAuthority { .. } => Self::UnknownIssuer,
            Refusal::Revoked(_) => Self::Revoked,
            _ => Self::BadEncoding, // "bad certificate"
        }
    }
}
