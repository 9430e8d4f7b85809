//! The commands and the replicated state of an online restore. `docs/internals/restore.md` explains the protocol.
//!
//! A client sends a backup through the log in [`Chunk`]s. The store keeps them in a *stage* beside its data. Then
//! [`Command::Pause`] stops the service, and one [`Command::Commit`] replaces the data. Every command may be repeated.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bincode::de::Decoder;
use bincode::de::read::Reader as _;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::auth::{AuthRevision, Permission};
use crate::blob::Source;
use crate::error::Error;
use crate::quota::Rules;
use crate::request::{KeyValue, Lease};
use crate::{Blob, FeatureLevel, LeaseId, LogIndex, NodeId, Revision, Ttl};

/// The lowest feature level at which a [`Command`] may be proposed.
pub const LEVEL: FeatureLevel = FeatureLevel(10);
/// The feature level from which a commit needs a pause. The logs and archives of lower levels have commits without one.
pub const PAUSE_LEVEL: FeatureLevel = FeatureLevel(11);
/// The leader ends a pause that its client has not renewed for this long.
pub const PAUSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A pause need not outlast longer TTLs. Such leases expire data, such as Kubernetes' events, instead of holding locks.
pub const SESSION_TTL_MAX: Ttl = Ttl(60);
/// A chunk's sequence number must be below that of the first missing chunk plus this number.
pub const WINDOW: u64 = 16;
/// The usual size of an encoded [`Chunk`].
pub const CHUNK_BYTES: usize = 1 << 20;

/// The beginning of each text that reports that a cluster [awaits a restore](State::is_awaited).
pub const AWAITED: &str = "the cluster awaits a restore";
/// The beginning of each text that reports that a cluster [is paused](State::is_paused).
pub const PAUSED: &str = "the cluster is paused for a restore";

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
    /// Makes the cluster refuse all data until the approved stage ends. A repetition renews the pause.
    Pause { id: u64 },
    /// Acts as `Begin`, unless another restore is in progress.
    Check { id: u64, size: Size },
    /// Records that a member has watchers. No other member knows of them.
    Watched { id: u64 },
}

impl Command {
    /// Returns the feature level that the cluster must have before this command may be proposed.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        if matches!(self, Self::Pause { .. } | Self::Check { .. } | Self::Watched { .. }) { PAUSE_LEVEL } else { LEVEL }
    }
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

impl Chunk {
    /// Gives each lease [its ID in restore](restored_lease) `id`.
    pub fn rename_leases(&mut self, id: u64) {
        let of_items = self.items.iter_mut().filter_map(|item| match item {
            Item::Lease(lease) => Some(&mut lease.id),
            _ => None,
        });
        for lease in of_items.chain(self.keys.iter_mut().filter_map(|kv| kv.lease.as_mut())) {
            *lease = restored_lease(id, *lease);
        }
    }
}

/// Returns the ID that restore `id` gives to a lease of its backup. The former owner does not know that ID, so it cannot
/// renew the lease, and learns that its session has ended. Different leases get different IDs, and none gets 0.
#[must_use]
pub fn restored_lease(id: u64, lease: LeaseId) -> LeaseId {
    let renamed = lease.0 ^ (id >> 1 | 1).cast_signed();
    if renamed == 0 { lease } else { LeaseId(renamed) }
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
    /// The cluster serves no data, and accepts the commit.
    Paused,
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
    #[error("its client has not paused the cluster: use quoratectl 0.6.0 or later")]
    NotPaused,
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
    /// It must stay the last field.
    pub(crate) pause: Pause,
}

/// The pause of the restore in progress. The default takes no bytes, so that the rows and the state hashes of clusters below
/// [`PAUSE_LEVEL`] are those of release 0.5.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pause {
    pub(crate) has_begun: bool,
    /// Whether a member has reported watchers.
    pub(crate) is_watched: bool,
}

impl Encode for Pause {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if *self == Self::default() { Ok(()) } else { (self.has_begun, self.is_watched).encode(encoder) }
    }
}

impl Decode<Source> for Pause {
    fn decode<D: Decoder<Context = Source>>(decoder: &mut D) -> Result<Self, DecodeError> {
        if decoder.reader().peek_read(1).is_none() {
            return Ok(Self::default());
        }
        Decode::decode(decoder).map(|(has_begun, is_watched)| Self { has_begun, is_watched })
    }
}

bincode::impl_borrow_decode_with_context!(Pause, Source);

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

    /// Returns whether the cluster serves no data until the restore in progress ends.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.pause.has_begun
    }

    /// Returns the error for calls that need data, if the cluster awaits a restore or is paused for one.
    #[must_use]
    pub fn refusal(&self) -> Option<Error> {
        if self.is_awaited { Some(Error::AwaitsRestore) } else { self.is_paused().then_some(Error::PausedForRestore) }
    }

    /// Returns the IDs and the results of the latest restores, oldest first.
    #[must_use]
    pub fn ended(&self) -> &[(u64, Status)] {
        &self.ended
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
            Some(_) if self.is_paused() => Status::Paused,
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
    /// Whether this member has watchers during a restore. The store does not know them, so its caller sets this.
    pub has_watchers: bool,
}

impl Summary {
    /// Returns the state of the restores.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }
}
