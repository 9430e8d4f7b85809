//! Converts between protobuf messages and core types, including the API's sentinel values, such as revision 0 for
//! "now".
//!
//! Requests are checked in etcd's order and rejected with etcd's messages, because clients distinguish errors by the
//! message.

pub mod request;
pub mod response;
pub mod txn_ops;

use quorate_api::etcdserverpb as pb;
use quorate_core::{ClusterId, NodeId, Revision, Term};

/// The limits on request size. (etcd: `--max-request-bytes`, `--max-txn-ops`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest replicated request, in bytes of protobuf.
    pub request_bytes_max: u64,
    /// The maximum length of a list in a txn. A nested txn may use the remainder that its parent's lists leave.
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
    /// The member that responds, even if another member did the work.
    pub member: NodeId,
}

impl Responder {
    /// The header of a response at `revision`, from a member whose last applied entry has `term`.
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
