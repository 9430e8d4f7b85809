//! The error of one request to the storage.

use std::io::ErrorKind;
use std::path::PathBuf;

use quorate_member::archive::{Failure, Reply};

/// The code with which S3 refuses to read an object in cold storage.
pub(crate) const COLD_STORAGE: &str = "InvalidObjectState";

/// The codes with which providers refuse a request for the wrong region.
pub(crate) const REGION_CODES: [&str; 5] = [
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
    "InvalidRegion",
    "InvalidRegionName",
    "PermanentRedirect",
];

/// Why a request has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Fault {
    pub(crate) text: String,
    /// S3's name for the error, such as `NoSuchKey`. It is empty for other errors.
    pub(crate) code: String,
    /// Whether the storage has refused the request in a way that waiting does not change.
    pub(crate) is_permanent: bool,
    /// The path and the error, if a file system has refused the request.
    pub(crate) file: Option<(PathBuf, ErrorKind)>,
}

impl From<String> for Fault {
    fn from(text: String) -> Self {
        Self { text, code: String::new(), is_permanent: false, file: None }
    }
}

impl From<Fault> for Reply {
    fn from(fault: Fault) -> Self {
        Self::Failed(Failure { reason: fault.text, is_cold: fault.code == COLD_STORAGE, file: fault.file })
    }
}
