//! The commands and the replicated state of an online restore. `docs/internals/restore.md` explains the protocol.
//!
//! A client sends a backup through the log in [`Chunk`]s. The store keeps them in a *stage* beside its data, until one
//! [`Command::Commit`] replaces the data. Every command may be repeated.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use crate::auth::{AuthRevision, Permission};
use crate::blob::Source;
use crate::quota::Rules;
use crate::request::{KeyValue, Lease};
use crate::{Blob, FeatureLevel, LogIndex, NodeId, Revision};

/// The lowest feature level at which a [`Command`] may be proposed.
pub const LEVEL: FeatureLevel = FeatureLevel(10);
/// A chunk's sequence number must be below that of the first missing chunk plus this number.
pub const WINDOW: u64 = 16;
/// The usual size of an encoded [`Chunk`].
pub const CHUNK_BYTES: usize = 1 << 20;

/// The beginning of each text that reports that a cluster [awaits a restore](State::is_awaited).
pub const AWAITED: &str = "the cluster awaits a restore";

/// A step of a restore. `id` is a random number with which the client names one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub enum Command {
    /// Opens an empty stage, and ends any other one.
    Begin { id: u64, size: Size },
    /// Adds a chunk to an approved stage. Sequence numbers start at 0.
    Stage { id: u64, sequence: u64, chunk: Chunk },
    /// Replaces the data with the stage, which must have this many `chunks`. The store continues at `revision` or later.
    /// If authentication is enabled, the users stay unless `replaces_users` is set.
    Commit { id: u64, chunks: u64, revision: Revision, replaces_users: bool },
    /// Discards the stage.
    End { id: u64, reason: Failure },
    /// Records that a member has the disk space and the memory for the backup.
    Accept { id: u64, member: NodeId },
    /// Lets the stage take chunks. The leader proposes it once the members have had their say.
    Approve { id: u64 },
    /// Makes an unused store refuse all data until a restore commits.
    Await,
}

/// The room that a backup needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Size {
    /// The logical size, which counts against the quota.
    pub bytes: u64,
    /// The memory of the key index, the leases and the v2 data.
    pub index_bytes: u64,
}

/// A part of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Chunk {
    /// Live keys. They ascend over all chunks.
    pub keys: Vec<KeyValue>,
    /// Other data.
    pub items: Vec<Item>,
}

/// A part of a backup that is not a v3 key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub enum Item {
    /// A lease. It restarts with its full TTL.
    Lease(Lease),
    /// A user, with the hash of the password.
    User { name: String, password: Option<String>, no_password: bool, roles: BTreeSet<String> },
    /// A role's name and permissions.
    Role(String, Vec<Permission>),
    /// The settings of authentication.
    Auth { is_enabled: bool, revision: AuthRevision },
    /// The rules of the prefix quotas.
    Quotas(Rules),
    /// The key and the value of a row of the v2 data. The keys ascend over all chunks.
    V2Row(Blob, Blob),
}

/// The progress of one restore, and the result of each [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum Status {
    /// The restore has not begun, or many others have ended since.
    Unknown,
    /// The members are checking whether they have room. Chunks and commits have no effect yet.
    Checking,
    /// The stage takes chunks. `next` is the first missing one.
    Staging { next: u64 },
    /// The backup has replaced the data at `revision`.
    Done { revision: Revision, replaced_users: bool },
    /// The restore has ended without changing the data.
    Failed(Failure),
}

/// The reason why a restore has ended without changing the data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
#[allow(missing_docs)]
pub enum Failure {
    #[error("the restore was canceled")]
    Aborted,
    #[error("the cluster has discarded the restore, because its client stopped sending")]
    Expired,
    #[error("another restore has begun")]
    Superseded,
    #[error(
        "member {:x} needs {} MiB of free disk space for the backup beside its present data, but has {} MiB",
        member.0, needed_bytes.div_ceil(1 << 20), free_bytes >> 20
    )]
    Disk { member: NodeId, needed_bytes: u64, free_bytes: u64 },
    #[error(
        "member {:x} needs {} MiB of memory for the backup's keys, but its memory limit leaves {} MiB for them",
        member.0, needed_bytes.div_ceil(1 << 20), limit_bytes >> 20
    )]
    Memory { member: NodeId, needed_bytes: u64, limit_bytes: u64 },
    #[error("the backup is invalid: {0}")]
    Invalid(String),
}

/// The cluster's knowledge about restores. A snapshot file does not contain it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct State {
    pub(crate) is_awaited: bool,
    /// The number of stages so far. Stage `n` writes its rows to bank `n`.
    pub(crate) stages: u32,
    /// The bank of the present data. It is 0 before the first restore.
    pub(crate) bank: u32,
    /// The revision of the latest restore.
    pub(crate) revision: Option<Revision>,
    pub(crate) stage: Option<Stage>,
    /// The IDs and the results of the latest restores, oldest first.
    pub(crate) ended: Vec<(u64, Status)>,
}

/// A restore in progress.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(crate) struct Stage {
    pub(crate) id: u64,
    pub(crate) size: Size,
    /// The entry with the client's latest command.
    pub(crate) touched: LogIndex,
    pub(crate) accepted: BTreeSet<NodeId>,
    pub(crate) is_approved: bool,
    /// The sequence number of the first missing chunk.
    pub(crate) next: u64,
    /// The last key in the chunks before `next`. It is empty if they have no key.
    pub(crate) last_key: Blob,
    /// The first and the last key of each chunk after `next`, if it has keys.
    pub(crate) early: BTreeMap<u64, Option<(Blob, Blob)>>,
    /// The number of keys so far.
    pub(crate) keys: u32,
    /// The logical size of those keys.
    pub(crate) bytes: u64,
    /// The highest revision of those keys.
    pub(crate) newest: Revision,
}

impl State {
    /// Returns whether the cluster serves no data until a restore commits.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Returns the revision at which the latest restore has replaced the data, if there was one.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        self.revision
    }

    /// Returns whether a restore is in progress.
    #[must_use]
    pub fn is_staging(&self) -> bool {
        self.stage.is_some()
    }

    /// Returns the logical size of the staged keys.
    #[must_use]
    pub fn staged_bytes(&self) -> u64 {
        self.stage.as_ref().map_or(0, |stage| stage.bytes)
    }

    /// Returns the progress of the restore `id`.
    #[must_use]
    pub fn status(&self, id: u64) -> Status {
        match self.stage.as_ref().filter(|stage| stage.id == id) {
            Some(stage) if stage.is_approved => Status::Staging { next: stage.next },
            Some(_) => Status::Checking,
            None => self.ended.iter().find(|it| it.0 == id).map_or(Status::Unknown, |(_, status)| status.clone()),
        }
    }
}

/// The part of the applied state from which a [`Replica`](crate::replica::Replica) decides its steps in a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub(crate) state: Arc<State>,
    /// See [`View::is_unused`](crate::store::View::is_unused).
    pub(crate) is_unused: bool,
}
