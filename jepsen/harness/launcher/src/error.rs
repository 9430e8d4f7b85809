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
    /// `ci/lib/etcd.sh` failed.
    #[error("cannot build {program} 3.7:\n{stderr}")]
    BuildEtcd { program: String, stderr: String },
}

/// Prints the message, because tests report errors with `unwrap`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
