//! Encodes and decodes the protobuf messages between clients and members.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::error::Error;
use quorate_jepsen::history::Op;
use quorate_jepsen::wire;
use quorate_member::rpc::Rpc;
use quorate_member::status::{Reason, Status};

pub(crate) use quorate_jepsen::wire::{decode, key_range, key_value, keys_of, message};

/// The prefix that all response messages share.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AnyAnswer {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<pb::ResponseHeader>,
}

/// The method and the encoded request for `op`.
#[must_use]
pub(crate) fn encode(op: &Op) -> (Rpc, Bytes) {
    let rpc = match op {
        Op::Put(_) => Rpc::Put,
        Op::DeleteRange(_) => Rpc::DeleteRange,
        Op::Txn(_) => Rpc::Txn,
        Op::Range(_) => Rpc::Range,
        Op::Compact(_) => Rpc::Compact,
        Op::LeaseGrant { .. } => Rpc::LeaseGrant,
        Op::LeaseRevoke(_) => Rpc::LeaseRevoke,
        Op::Restore(_) => unreachable!("a restore takes several calls"),
    };
    (rpc, wire::encode(op))
}

/// The method and the encoded request for a compaction that is answered once the rows are gone.
#[must_use]
pub(crate) fn physical_compaction(revision: Revision) -> (Rpc, Bytes) {
    (Rpc::Compact, pb::CompactionRequest { revision: revision.0, physical: true }.encode_to_vec().into())
}

/// Returns the error that a status represents. Like etcd's clients, this matches on the message text.
#[must_use]
pub(crate) fn error(status: &Status) -> Option<Error> {
    wire::error(&status.message)
}

/// Whether a prefix quota has refused a write.
pub(crate) fn is_prefix_refusal(status: &Status) -> bool {
    Reason::of(&status.message) == Reason::PrefixQuota
}
