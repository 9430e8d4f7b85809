//! Encodes a command as the request that etcd replicates. (etcd: InternalRaftRequest)

use bytes::Bytes;
use quorate_core::command::{Command, Envelope};

use super::Version;

/// Returns whether a cluster whose oldest etcd has `version` applies `command` as Quorate does.
#[must_use]
pub fn is_supported(command: &Command, version: Version) -> bool {
    todo!("{command:?} {version:?}")
}

/// Returns the data of the entry that proposes `envelope`, or `None` unless its command [`is_supported`].
#[must_use]
pub fn encode(envelope: &Envelope, version: Version) -> Option<Bytes> {
    todo!("{envelope:?} {version:?}")
}
