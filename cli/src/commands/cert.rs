//! `cert create`, `cert renew` and `cert inspect`. They work on files and do not contact a server.

mod context;
pub(super) mod create;
mod files;
pub(super) mod inspect;
mod names;
pub(super) mod renew;

use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use quorate_tls::pki::{Cert, IssueError, Rejection};
use quorate_tls::{Timestamp, TlsError};

use crate::expiry::{DAY, now};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::system_error;
use crate::line::Context;

const DAYS: Flag = Flag::uint("days", "365", "validity of member and client certificates, in days");
const CA_DAYS: Flag = Flag::uint("ca-days", "3650", "validity of certificate authorities (CAs), in days");

/// The largest value of a flag that counts days.
const DAYS_MAX: i64 = 36_500;
/// A certificate is valid from this long ago, so that a machine whose clock is behind accepts it.
const BACKDATE_SECONDS: i64 = 3600;

/// Why certificates cannot be created, renewed or inspected.
#[derive(Debug, thiserror::Error)]
enum CertError {
    #[error(transparent)]
    File(#[from] TlsError),
    #[error("could not sign a certificate: {0}")]
    Issue(#[from] IssueError),
    #[error("could not {action} {path} ({})", system_error(.error))]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("another process is changing the certificates in {0}")]
    Locked(PathBuf),
    #[error("no certificates found in {0}")]
    NoCertificates(PathBuf),
    #[error(
        "{missing} is missing, but {found} exists: put the CA's certificate and key there, or use a new directory for a new CA"
    )]
    MissingCa { missing: PathBuf, found: PathBuf },
    #[error("{cert} is not a CA certificate for the key in {key}")]
    NotCa { cert: PathBuf, key: PathBuf },
    #[error("the CA \"{0}\" expired at {1}: extend it with \"cert renew --ca\"")]
    ExpiredCa(String, Timestamp),
    #[error("{0} already exists, but {1}: add --replace to issue a new key and certificate")]
    Exists(PathBuf, create::Conflict),
    #[error("{0} has no CA certificate with its private key: pass the directory with the CA as the first argument")]
    NoCa(PathBuf),
    #[error("cannot renew {0}, because the certificate and key of its CA \"{1}\" were not found")]
    UnknownIssuer(PathBuf, String),
    #[error("cannot renew {0}, because its PEM block is not labelled CERTIFICATE")]
    Label(PathBuf),
    #[error("no file was changed, because {0} would be {1}")]
    Rejected(PathBuf, Box<Rejection>),
}

impl From<CertError> for Failure {
    fn from(error: CertError) -> Self {
        Self::error(error.to_string())
    }
}

/// The validity periods that the flags ask for. All times are Unix times.
struct Validity {
    now: i64,
    leaf_end: i64,
    ca_end: i64,
}

impl Validity {
    fn from_flags(context: &Context) -> Result<Self> {
        let now = now();
        Ok(Self { now, leaf_end: now + seconds(context, DAYS.name)?, ca_end: now + seconds(context, CA_DAYS.name)? })
    }

    fn until(&self, end: i64) -> RangeInclusive<i64> {
        self.now - BACKDATE_SECONDS..=end
    }

    /// Returns the period until `end`, or until `ca` expires if that is earlier.
    fn within(&self, ca: &Cert, end: i64) -> std::result::Result<RangeInclusive<i64>, CertError> {
        if ca.not_after < self.now {
            return Err(CertError::ExpiredCa(ca.subject.clone(), Timestamp(ca.not_after)));
        }
        Ok(self.until(end.min(ca.not_after)))
    }

    /// Describes the expiry of `cert`, which has just been signed.
    fn describe(&self, cert: &Cert) -> String {
        let is_shortened = !cert.is_ca && cert.not_after < self.leaf_end;
        let note = if is_shortened { ", when its CA expires (see \"cert renew --ca\")" } else { "" };
        format!("valid until {}{note}", Timestamp(cert.not_after))
    }
}

/// Converts a flag that counts days to seconds.
fn seconds(context: &Context, flag: &str) -> Result<i64> {
    match i64::try_from(context.args.uint(flag)) {
        Ok(days @ 1..=DAYS_MAX) => Ok(days * DAY),
        _ => Err(Failure::bad_args(format!("--{flag} must be between 1 and {DAYS_MAX}"))),
    }
}
