//! The reasons why an entry of etcd's log cannot be converted to a command.

use quorate_core::blob::NESTING_MAX;
use quorate_core::format::codec::CodecError;

use super::Unsupported;
use super::members::MalformedMember;

/// Why an entry of etcd's log cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub(super) enum EntryError {
    #[error("unknown entry type {0}")]
    UnknownType(i32),
    #[error("unknown type of membership change {0}")]
    UnknownChange(i32),
    #[error("this version of Quorate does not know the request type")]
    UnknownRequest,
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Member(#[from] MalformedMember),
    #[error("{0:?} does not contain a valid member ID")]
    MemberPath(String),
    #[error(
        "{method} {path:?} of API version 2 is not supported: remove the v2 keys first, then restart etcd once with \
         --snapshot-count=1 so that its log no longer needs this entry"
    )]
    V2Key { method: String, path: String },
    #[error(
        "{0}; start etcd on this data directory once more, put any key and stop it cleanly, so that its database \
         contains the entry"
    )]
    Request(#[from] RequestError),
}

/// A problem with a v3 request. It no longer prevents a takeover once etcd has applied the request to its database.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("it has {bytes} bytes, and the limit is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("a txn is nested more than {} levels deep", NESTING_MAX)]
    TooDeep,
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Invalid(#[from] quorate_core::error::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl EntryError {
    /// Converts this error to the public error for the entry at `index`.
    pub(super) fn at(self, index: u64) -> Unsupported {
        Unsupported(format!("entry {index} of etcd's log: {self}"))
    }
}
