//! Protobuf to core types and back. Only this module knows the wire's sentinels, such as 0 for "now".
//!
//! Requests are checked in etcd's order and refused with etcd's texts: clients tell errors apart by the text.

pub mod request;
pub mod response;

use quorate_api::etcdserverpb as pb;
use quorate_core::{ClusterId, NodeId, Revision, Term};

/// How large requests may be. (etcd: `--max-request-bytes`, `--max-txn-ops`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest replicated request, in bytes of protobuf.
    pub request_bytes_max: u64,
    /// The longest list of a txn. A nested txn may have what its parent's lists leave.
    pub txn_ops_max: u32,
}

/// How much larger gRPC messages may be than [`Limits::request_bytes_max`]. (etcd: grpcOverheadBytes)
const GRPC_OVERHEAD_BYTES: u64 = 512 * 1024;

impl Limits {
    /// The largest gRPC message that is received. Watch responses of this size are sent in fragments.
    #[must_use]
    pub fn message_bytes_max(self) -> u64 {
        self.request_bytes_max + GRPC_OVERHEAD_BYTES
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self { request_bytes_max: 1_572_864, txn_ops_max: 128 }
    }
}

/// The constant part of every response header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Responder {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member that answers, also for work another member did.
    pub member: NodeId,
}

impl Responder {
    /// The header of a response at `revision`, given while the member is in `term`.
    #[must_use]
    pub fn header(self, term: Term, revision: Revision) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.cluster.0,
            member_id: self.member.0,
            revision: revision.0,
            raft_term: term.0,
        }
    }
}
