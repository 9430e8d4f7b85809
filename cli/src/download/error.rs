//! Why a snapshot could not be saved or verified. The messages are etcdctl's where etcdctl has one.

use std::io;
use std::path::PathBuf;

use quorate_etcd::snapshot::Discontinuity;
use quorate_member::status::is_etcd_error;
use quorate_storage::snapshot_file::FileError;
use tonic::Status;

use super::Pace;
use crate::failure::{rpc_error, status_text};
use crate::go::system_error;

/// Why a snapshot could not be saved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    #[error("{0} is a directory")]
    IsDirectory(PathBuf),
    #[error("could not open {path} (open {path}: {why})", path = .0.display(), why = system_error(.1))]
    Open(PathBuf, io::Error),
    #[error("could not open {0} (open {0}: another process is saving a snapshot there)")]
    Locked(PathBuf),
    #[error("could not open {0} (open {0}: another process has just saved a snapshot there)")]
    JustSaved(PathBuf),
    #[error("{}", call_text(.0))]
    Call(#[from] Status),
    #[error("{} data received for {} s", if *.0 == Pace::ANY { "no" } else { "little or no" }, .0.window.as_secs())]
    Stalled(Pace),
    #[error("the snapshot has revision {found}, but the cluster had already reached {expected}")]
    Outdated { found: i64, expected: i64 },
    #[error(
        "the member could not confirm with a quorum that its data is current ({}). If the quorum is lost, pass \
         --consistency s to save this member's view",
        status_text(.0)
    )]
    Unconfirmed(Status),
    #[error(
        "{} may have data that the new snapshot lacks, because {}. The cluster may have been rebuilt or restored, or this \
         member lags. Choose another file name, or pass --replace",
        .0.display(), .1
    )]
    WouldReplace(PathBuf, Discontinuity),
    #[error(
        "the cluster has a CORRUPT alarm, so the new snapshot may have wrong data, and {} is from before that alarm. Keep \
         that file for the repair, and choose another file name, or pass --replace",
        .0.display()
    )]
    Doubtful(PathBuf),
    #[error("could not compare the snapshot with the existing file ({0}). To replace that file, pass --replace")]
    Compare(#[from] FileError),
    #[error("the snapshot ended {0} bytes too early")]
    Truncated(u64),
    #[error("sha256 checksum not found [bytes: {0}]")]
    NoChecksum(u64),
    #[error("could not write snapshot: {}", system_error(.0))]
    Write(io::Error),
    #[error("could not fsync snapshot: {}", system_error(.0))]
    Sync(io::Error),
    #[error("{}", system_error(.0))]
    Relock(io::Error),
    #[error(transparent)]
    VerifierPanicked(#[from] tokio::task::JoinError),
    #[error("the downloaded snapshot is invalid: {0}")]
    Invalid(#[from] VerifyError),
    #[error("could not rename {from} to {to} ({})", system_error(.error))]
    Rename { from: PathBuf, to: PathBuf, error: io::Error },
    #[error("could not fsync {}: {}", .0.display(), system_error(.1))]
    SyncDirectory(PathBuf, io::Error),
}

impl DownloadError {
    /// Whether the endpoint or the network is at fault, so that another endpoint may succeed.
    pub(crate) fn is_remote(&self) -> bool {
        use DownloadError::{Call, Invalid, NoChecksum, Outdated, Stalled, Truncated};
        matches!(self, Call(_) | Stalled(_) | Outdated { .. } | Truncated(_) | NoChecksum(_) | Invalid(_))
    }
}

/// etcdctl's message for a failed snapshot call. Unlike other commands, it includes the gRPC code with etcd's errors.
fn call_text(status: &Status) -> String {
    if is_etcd_error(status.message()) { rpc_error(status) } else { status_text(status) }
}

/// Why a snapshot file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    #[error("the checksum does not match")]
    WrongChecksum,
    #[error("the checksum is missing")]
    NoChecksum,
    #[error(transparent)]
    Open(Box<dyn std::error::Error + Send + Sync>),
    #[error("the file is corrupt: {0}")]
    Corrupt(Box<dyn std::error::Error + Send + Sync>),
}
