//! The launcher's error type.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fmt, io};

/// The result of an operation of the launcher.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a server could not be started or controlled.
#[derive(thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum Error {
    /// All ports in the launcher's range are reserved or in use.
    #[error("no loopback port is free")]
    NoFreePort,
    /// A file or a directory could not be created.
    #[error("cannot create {}: {error}", path.display())]
    Create { path: PathBuf, error: io::Error },
    /// A data directory could not be deleted.
    #[error("cannot delete {}: {error}", path.display())]
    Delete { path: PathBuf, error: io::Error },
    /// A relay could not bind its address.
    #[error("cannot listen on {address}: {error}")]
    Listen { address: String, error: io::Error },
    /// The program could not be executed.
    #[error("cannot start {}: {error}", program.display())]
    Start { program: PathBuf, error: io::Error },
    /// The system call to signal a process or to wait for it failed.
    #[error("cannot signal or wait for {name}: {error}")]
    Control { name: String, error: io::Error },
    /// The operation needs a process that has been started.
    #[error("{name} is not running")]
    NotRunning { name: String },
    /// A process exited while it was expected to run.
    #[error("{name} exited unexpectedly with {status}: see {}", log.display())]
    Exited { name: String, status: ExitStatus, log: PathBuf },
    /// A process did not become ready, or did not exit, in time.
    #[error("timed out after {timeout:?} waiting for {name} ({reason}): see {}", log.display())]
    Timeout { name: String, timeout: Duration, reason: String, log: PathBuf },
    /// A key or a certificate could not be generated.
    #[error("cannot generate a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// Prints the message, because tests report errors with `unwrap`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
