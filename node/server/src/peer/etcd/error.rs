//! The errors of the transport to etcd members.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use axum::http::StatusCode;
use quorate_etcd::peer::frames::FrameError;
use quorate_member::url::Url;
use quorate_storage::etcd_snapshot::ConvertError;
use tokio::task::JoinError;

use crate::peer::dial::chain;

/// Why a request to an etcd, or a stream from it, has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("{}", chain(&**.0))]
    Http(Box<dyn Error + Send + Sync>),
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    #[error("unexpected response with status {0}")]
    UnexpectedResponse(StatusCode),
    #[error("{status}: {text}")]
    Refused { status: StatusCode, text: String },
    #[error(transparent)]
    Malformed(#[from] FrameError),
    #[error("the peer closed the stream")]
    Closed,
    #[error("the peer runs Quorate")]
    RunsQuorate,
    #[error("this member no longer follows etcd")]
    NotFollowing,
    #[error("its peer URLs are not known yet")]
    NoUrls,
    #[error("too many requests about leases are waiting")]
    TooManyLeaseRequests,
    #[error("{url}: {error}")]
    At { url: Url, error: Box<Self> },
}

impl LinkError {
    pub(super) fn http(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Http(error.into())
    }
}

/// Why a snapshot from an etcd was not installed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("the last snapshot could not be installed; try again later")]
    Pausing,
    #[error("another snapshot is being received")]
    Busy,
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("the body ends within its message")]
    Truncated,
    #[error("its message is from member {from:x} to member {to:x}")]
    WrongMembers { from: u64, to: u64 },
    #[error("cannot write {path}: {error}")]
    Write { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Thread(#[from] JoinError),
    #[error(transparent)]
    Convert(ConvertError<TransferEnded>),
    #[error("the conversion ended before its last chunk")]
    Incomplete,
    #[error("the member has abandoned the transfer")]
    Abandoned,
    #[error("its sender's term has ended")]
    TermEnded,
    #[error("chunk {sequence} was not stored within {timeout:?}")]
    NotStored { sequence: u64, timeout: Duration },
}

/// Stops a conversion whose chunks are no longer needed.
#[derive(Debug, thiserror::Error)]
#[error("the transfer has ended")]
pub(super) struct TransferEnded;
