//! The requests to a peer URL that have an answer, unlike Raft's messages.

use quorate_core::request::Member;
use quorate_core::{LeaseId, Revision, Ttl};

use super::Program;

/// A request to another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Which program the member runs. Quorate members answer it, too. (etcd: `GET /version`)
    Version,
    /// The member records. (etcd: `GET /members`)
    Members,
    /// Whether a downgrade is in progress. (etcd: `GET /downgrade/enabled`)
    Downgrade,
    /// The hash of the history up to a revision. (etcd: `GET /members/hashkv`)
    HashKv(Revision),
    /// Renews a lease on the leader. (etcd: `POST /leases`)
    KeepAlive {
        /// The lease.
        lease: LeaseId,
        /// The client's request. It is not sent.
        request: u64,
    },
    /// Asks the leader for a lease's remaining TTL. (etcd: `POST /leases/internal`)
    TimeToLive {
        /// The lease.
        lease: LeaseId,
        /// The client's request. It is not sent.
        request: u64,
    },
}

/// The answer to the [`Question`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The member's program.
    Version(Program),
    /// The records that the member has applied.
    Members(Vec<Member>),
    /// Whether a downgrade is in progress.
    Downgrade(bool),
    /// A hash. It is comparable only to one with the same compacted revision.
    HashKv {
        /// The hash.
        hash: u32,
        /// The compacted revision, or -1 before the first compaction.
        compacted: Revision,
    },
    /// The lease's TTL, or `None` if it does not exist.
    KeepAlive(Option<Ttl>),
    /// The granted and the remaining TTL, or `None` if the lease does not exist.
    TimeToLive(Option<(Ttl, Ttl)>),
}
