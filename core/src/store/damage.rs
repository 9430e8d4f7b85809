//! The inconsistencies that loading or importing a store can detect.

use alloc::string::String;
use alloc::vec::Vec;

use super::rows::Totals;
use crate::format::codec::CodecError;
use crate::{Blob, LeaseId, NodeId, Revision};

/// The reason why a set of rows or records is not a valid store.
#[derive(Debug, thiserror::Error)]
pub(super) enum Damage {
    #[error("cannot decode {what}: {error}")]
    Undecodable { what: &'static str, error: CodecError },
    #[error("the row key of {0} is malformed")]
    RowKey(&'static str),
    #[error("row {0:?} exists, but the totals row is missing")]
    MissingTotals(Vec<u8>),
    #[error("the totals are inconsistent: {0:?}")]
    Totals(Totals),
    #[error("compaction has reached revision {cursor}, which is above the compacted revision {floor}")]
    Compaction { cursor: Revision, floor: Revision },
    #[error("found records of {found} keys, expected {expected}")]
    KeyCount { found: u64, expected: u64 },
    #[error("member {member} is stored under ID {id}")]
    MemberId { member: NodeId, id: NodeId },
    #[error("removed member {member} is stored under ID {id}")]
    RemovedMemberId { member: NodeId, id: NodeId },
    #[error("{0}")]
    Auth(String),
    #[error("the records end at revision {last}, but the store is at revision {revision}")]
    MissingRecords { last: Revision, revision: Revision },
    #[error("{key:?} is attached to lease {lease}, which does not exist")]
    MissingLease { key: Blob, lease: LeaseId },
    #[error("the record of revision {main}.{sub} is malformed")]
    MalformedRecord { main: Revision, sub: u32 },
    #[error("a record has revision {main}, which is out of range for a store at revision {newest}")]
    RevisionOutOfRange { main: Revision, newest: Revision },
    #[error("revision {}.{} follows {}.{}", next.0, next.1, last.0, last.1)]
    Gap { last: (Revision, u32), next: (Revision, u32) },
    #[error("{key:?} at revision {main}.{sub} is inconsistent with the key's previous state")]
    KeyHistory { key: Blob, main: Revision, sub: u32 },
    #[error("the value of {key:?} at revision {main}.{sub} has {bytes} bytes")]
    ValueSize { key: Blob, main: Revision, sub: u32, bytes: usize },
    #[error("an empty key at revision {main}.{sub}")]
    EmptyKey { main: Revision, sub: u32 },
    #[error(transparent)]
    V2(crate::v2::Damaged),
}
