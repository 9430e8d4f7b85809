//! The reasons why an entry of etcd's log cannot be converted to a command.

use quorate_core::blob::NESTING_MAX;
use quorate_core::format::codec::CodecError;

use super::Unsupported;
use super::members::MalformedMember;
use super::v2_error::V2Error;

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
    #[error("{method} {path:?} of API version 2 is not supported")]
    V2Key { method: String, path: String },
    #[error(transparent)]
    V2(V2Error),
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// A problem with a v3 request. It no longer prevents a conversion once etcd has applied the request to its database.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("it has {bytes} bytes, and the limit is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("a txn is nested more than {} levels deep", NESTING_MAX)]
    TooDeep,
    #[error("it has a plaintext password, as only etcd 3.4 writes them")]
    Plaintext,
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Invalid(#[from] quorate_core::error::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl EntryError {
    /// Converts this error to the public error of a conversion, for the entry at `index`.
    pub(super) fn in_conversion(self, index: u64) -> Unsupported {
        let advice = match self {
            Self::V2Key { .. } | Self::V2(_) => {
                ": remove the v2 keys first, then restart etcd once with --snapshot-count=1 so that its log no longer \
                 needs this entry"
            }
            Self::Request(_) => {
                "; start etcd on this data directory once more, put any key and stop it cleanly, so that its database \
                 contains the entry"
            }
            _ => "",
        };
        Unsupported(format!("entry {index} of etcd's log: {self}{advice}"))
    }

    /// Converts this error to the public error of a member that follows etcd, for the entry at `index`.
    pub(super) fn while_following(self, index: u64) -> Unsupported {
        let keys = if matches!(self, Self::V2Key { .. }) { "remove the v2 keys, and " } else { "" };
        Unsupported(format!(
            "entry {index} from etcd's leader cannot be applied: {self}; {keys}restart this member after the leader \
             has dropped the entry from its log, so that it sends a snapshot instead"
        ))
    }
}
