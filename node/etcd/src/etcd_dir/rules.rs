//! The rules by which each minor version of etcd applies its log, as far as the versions differ.
//!
//! etcd's files name the cluster's minor version, but not the patch release. Where patch releases differ, these are the
//! rules of 3.4.23, which Debian ships, and of the latest releases of 3.5, 3.6 and 3.7. For example, 3.5.21 applies a
//! nested put that lacks a permission, but the replay rejects it.
//!
//! etcd logs a request before it decides whether to accept it, so each entry is decided by the rules of the cluster
//! version that was in force at that entry, and not by Quorate's own. For example, the replay applies a txn that puts
//! and deletes one key, and before 3.7, one with a top-level range at a compacted revision.
//!
//! These quirks of some versions of etcd are not reproduced:
//!
//! - The replay checks permissions during an alarm. It enforces both NOSPACE and CORRUPT, whereas 3.5 enforces only the
//!   later one, and it keeps either in force when the other is cleared.
//! - A repeated grant to a role with more than 12 permissions can have another result, because etcd's order is then
//!   undefined.
//! - etcd raises its auth revision for a `hashedPassword` that is not base64, if the user has no password.

use super::Unsupported;
use crate::version::Version;

/// A minor version of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    V3_4,
    V3_5,
    V3_6,
    V3_7,
}

impl Release {
    /// Parses the version of etcd's database or cluster, as `what` says. Returns `None` if it is not decided yet.
    pub(super) fn parse(what: &str, version: &str) -> Result<Option<Self>, Unsupported> {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
        match (version, numbers.next().flatten(), numbers.next().flatten()) {
            // A new cluster is at version 3.0 for its first seconds.
            ("", ..) | (_, Some(3), Some(0)) => Ok(None),
            (_, Some(3), Some(4)) => Ok(Some(Self::V3_4)),
            (_, Some(3), Some(5)) => Ok(Some(Self::V3_5)),
            (_, Some(3), Some(6)) => Ok(Some(Self::V3_6)),
            (_, Some(3), Some(7)) => Ok(Some(Self::V3_7)),
            _ => Err(Unsupported(format!(
                "the version of etcd's {what} is {version}, and only 3.4 to 3.7 are taken over"
            ))),
        }
    }

    /// Returns the release of a running etcd, or `None` if Quorate cannot follow it.
    pub(crate) fn followed(version: Version) -> Option<Self> {
        match (version.major, version.minor) {
            (3, 5) => Some(Self::V3_5),
            (3, 6) => Some(Self::V3_6),
            (3, 7) => Some(Self::V3_7),
            _ => None,
        }
    }

    /// The limit of learners, given the value of `--max-learners`. That flag was added in 3.6.
    pub(super) fn learners_max(self, flag: u32) -> u32 {
        if self >= Self::V3_6 { flag } else { 1 }
    }

    /// Whether a learner is listed as a voter after its URLs were updated. For consensus it remains a learner.
    pub(super) fn lists_updated_learner_as_voter(self) -> bool {
        self == Self::V3_4
    }

    /// Whether `prevExist=true` can change the TTL of a v2 directory. In later versions the request fails.
    pub(super) fn updates_v2_directories(self) -> bool {
        self == Self::V3_4
    }

    /// Whether the top-level ranges of a txn are checked by a member that has no client waiting for the reply. Older
    /// versions drop them, so a range at a compacted or future revision does not stop the txn's writes.
    pub(crate) fn checks_ranges_in_txns(self) -> bool {
        self >= Self::V3_7
    }

    /// Whether permissions and the NOSPACE alarm apply to nested txns, and permissions to `prev_kv` and the lease of a
    /// put in a txn.
    pub(super) fn checks_txns_in_depth(self) -> bool {
        self >= Self::V3_5
    }

    /// Whether a permission is refused if its key is empty or its range ends before it begins.
    pub(super) fn validates_permissions(self) -> bool {
        self >= Self::V3_5
    }

    /// Whether the store can derive the token that a login has returned. It ends in the previous entry's index.
    pub(super) fn has_known_tokens(self) -> bool {
        self >= Self::V3_5
    }

    /// Whether an entry has the password itself. Later versions replicate its hash, so an empty field means none.
    pub(super) fn replicates_passwords(self) -> bool {
        self == Self::V3_4
    }
}
