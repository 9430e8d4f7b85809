//! The reasons for a handover. `docs/operations/troubleshooting.md` explains their log lines.

use core::fmt;

use crate::{Instant, NodeId};

/// Why a leader gives up its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverReason {
    /// A quorum of other voters has synced entries that the leader has not.
    SlowLog,
    /// The other voters have applied entries that the leader has not.
    SlowApply,
    /// Too few of the voters that the leader reaches are syncing entries. A follower may reach more of them.
    NoCommit,
    /// A follower needs a snapshot or old entries, but the leader's disk does not return them.
    SlowRead,
    /// The leader is short of disk space, and a quorum of other voters is not.
    NoSpace,
    /// Calls fail because the leader's links cannot carry the writes. Another voter's links may be faster.
    SlowLink,
    /// A fit voter has a higher priority.
    Priority,
    /// Calls fail because the leader's links cannot carry the writes, and an earlier leader's links have carried clearly more.
    FasterLink,
    /// The leader's applied state differs from the majority's, or is lost.
    Diverged,
    /// The leader's applied state is damaged, and only another leader can exclude it.
    Damaged,
    /// The member is stopping.
    Stopping,
    /// A client has named the successor.
    Requested,
}

impl HandoverReason {
    /// Returns whether the leader leaves because it cannot do its work.
    #[must_use]
    pub fn is_fault(self) -> bool {
        !matches!(self, Self::Priority | Self::Stopping | Self::Requested)
    }
}

impl fmt::Display for HandoverReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SlowLog => "this member syncs its log much more slowly than the others; check its disk",
            Self::SlowApply => "this member applies entries much more slowly than the others; check its disk and CPU",
            Self::NoCommit => "too few reachable voters are syncing their logs; check their disks and the network",
            Self::NoSpace => "this member is short of disk space or memory",
            Self::SlowRead => "this member cannot read the data that a follower needs; check its disk",
            Self::SlowLink => "writes arrive faster than this member can send them to the others; check its network",
            Self::FasterLink => {
                "an earlier leader sent writes faster than this member can; check the network of all members"
            }
            Self::Priority => "another member has a higher --leader-priority",
            Self::Diverged => "this member's state is lost or differs from the others'",
            Self::Damaged => "this member's state is damaged; check its disk",
            Self::Stopping => "this member is stopping",
            Self::Requested => "a client has called move-leader",
        })
    }
}

/// An attempt of a leader to transfer its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    /// When the attempt began.
    pub at: Instant,
    /// The transfer's target.
    pub to: NodeId,
    /// Why the leader hands over.
    pub reason: HandoverReason,
}
