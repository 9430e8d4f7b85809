//! The replicated state machine: keys with their history, leases, members, users and alarms. Members that have applied
//! the same log entries have the same state.
//!
//! [`Store::execute`] turns committed entries into an [`io::Batch`], which contains the rows to write, the results for
//! clients and the events for watchers. The driver commits the rows atomically and then publishes [`Store::view`], so
//! readers never see a partly applied batch.
//!
//! Memory holds the key index (`store::index`), the leases and the members. They are copy-on-write structures, so
//! taking a [`View`] is O(1) and a view never changes. Values are not held in memory but read from the backend
//! (`store::rows`). A plain put reads no rows and writes two: a record, ordered by revision, and the value, ordered by
//! key.
//!
//! # Terms
//!
//! - The *backend* is the ordered key-value storage engine that the driver provides through [`Rows`]. A *row* is one
//!   key-value pair in the backend.
//! - A *change* is a put or delete of one key. As in etcd, it is identified by a *main* revision and a *sub* revision,
//!   which is its position within the main revision.
//! - A *record* is the row that describes a change, without the value. A *tombstone* is the record of a delete.
//! - The *floor* is the compacted revision: the oldest revision that can still be read.
//! - The *state hash* is a running hash over the effects of all applied entries. Members compare it to detect a
//!   diverged state.

mod alarm;
mod allowance;
mod apply;
mod archive;
mod auth;
mod best;
mod bump;
mod compact;
mod copies;
mod damage;
mod dedup;
mod downgrade;
mod etcd_entry;
mod export;
mod footprint;
mod hash;
mod hash_kv;
mod history;
mod import;
mod index;
pub mod io;
mod kv;
mod lease;
mod load;
mod members;
mod memory;
mod operation;
mod overrides;
mod prefix_quota;
mod quota;
mod range;
mod records;
mod restore;
mod revisions;
mod rows;
mod select;
mod tombstones;
mod txn;
pub mod usage;
mod v2;
mod value_parts;
mod values;
mod view;

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use crate::auth::SessionChange;
pub use allowance::{Allowance, PAIR_BYTES, ReplyLimits, Shortfall};
pub use auth::{Auth, AuthState, Need, User};
pub use hash::StateHash;
pub use hash_kv::KvHash;
pub use members::Members;

use crate::entry::{Entry, FEATURE_LEVEL};
use crate::operation::Provenance;
use crate::parallel::{Parallel, Sequential};
use crate::request::{Alarm, KeyValue, Lease};
use crate::rows::{RowWrite, Rows};
use crate::{Blob, BootId, FeatureLevel, LeaseId, LogIndex, NodeId, Revision, Term, Ttl};

pub use export::ChangeWindow;
pub use export::{Change, ChangeSize};
pub use footprint::Footprint;
pub use import::{History, Import, ImportError, Imported, import};
pub use prefix_quota::{GroupSize, Growth};
pub use restore::{Backup, batches};
pub use tombstones::Tombstones;
pub use value_parts::ValueParts;

/// Members compare their state hashes at log indexes that are multiples of this number.
pub const HASH_INTERVAL: u64 = 128;

/// A change that an applied entry made to a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted(Lease),
    /// The lease was revoked or has expired.
    Revoked(LeaseId),
    /// The lease's remaining TTL was checkpointed. `None` means that a renewal cleared the checkpoint, so the full TTL
    /// applies again.
    Checkpointed(LeaseId, Option<Ttl>),
    /// The lease has expired but still exists, because the CORRUPT alarm blocked its revocation.
    ExpiryRefused(LeaseId),
}

/// A lease with its checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The lease's ID and granted TTL.
    pub lease: Lease,
    /// The remaining TTL at the last checkpoint. `None` if there has been no checkpoint since the lease was granted or
    /// renewed.
    pub remaining: Option<Ttl>,
}

/// A put or delete of one key, as reported to watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key-value pair after a put. For a delete, only `key` and `mod_revision` are set, as in etcd.
    pub kv: KeyValue,
    /// Whether the event is a delete.
    pub deleted: bool,
    /// The sub revision: the event's position within its main revision.
    pub sub: u32,
    /// The main and sub revision of the key's previous value, if the key existed. [`View::previous`] reads that value.
    pub previous: Option<(Revision, u32)>,
    /// The size of the previous value in bytes, or 0 if the key did not exist.
    pub previous_bytes: u32,
}

/// The events of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// The main revision.
    pub revision: Revision,
    /// The events, ordered by sub revision. Never empty.
    pub events: Vec<Event>,
}

/// One step of physical compaction, which deletes the rows that no readable revision needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionSlice {
    /// The writes to commit to the backend. They delete rows and record the progress of the compaction.
    pub writes: Vec<RowWrite>,
    /// Whether physical compaction has caught up with the compacted revision.
    pub finished: bool,
}

/// The cluster has been upgraded to a feature level that this build does not support, so this build cannot apply the
/// cluster's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster's feature level is {level}, and this version supports levels up to {supported}: start this member \
     with a version that supports {level}, on the same data, which is left as it is"
)]
pub struct TooNew {
    /// The cluster's feature level.
    pub level: FeatureLevel,
    /// The highest feature level that this build supports.
    pub supported: FeatureLevel,
}

/// The reason why a store cannot be loaded from a backend.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The cluster's feature level is higher than this build supports. The rows are intact.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// A row is missing, is malformed or contradicts another row.
    #[error("the applied state is damaged: {0}")]
    Damaged(alloc::string::String),
}

/// One member's copy of the replicated state. It applies committed entries and produces a [`View`] for readers.
#[derive(Clone, Debug)]
pub struct Store {
    /// The member for whose proposals the store returns results, if any.
    member: Option<NodeId>,
    /// The boot ID of the running process, if results are limited to its proposals. See [`Store::answer_only`].
    boot_id: Option<BootId>,
    /// See [`Store::limit_replies`].
    reply_limits: ReplyLimits,
    /// See [`Store::limit_deletes`].
    delete_bytes_max: u64,
    /// The state that readers see once it is published.
    view: View,
    /// The index and term of the last applied entry.
    applied: (LogIndex, Term),
    /// The highest feature level that this build supports.
    supported: FeatureLevel,
    logical_size: quota::LogicalSize,
    dedup: dedup::Dedup,
    compaction: compact::Progress,
}

/// An immutable snapshot of the store at one revision. It is cheap to clone and serves reads on any thread.
#[derive(Clone, Debug)]
pub struct View {
    index: index::Index,
    leases: lease::Leases,
    alarms: Arc<BTreeSet<Alarm>>,
    /// The active alarms that a member's quota has raised.
    quota_alarms: Arc<BTreeSet<Alarm>>,
    downgrade: Option<Arc<str>>,
    auth: Arc<Auth>,
    members: Arc<Members>,
    /// The term of the last applied entry.
    term: Term,
    revision: Revision,
    /// The compacted revision, or -1 before the first compaction. Never above `revision`.
    floor: Revision,
    logical_bytes: u64,
    /// The part of `logical_bytes` that a compaction at `revision` would free.
    history_bytes: u64,
    feature_level: FeatureLevel,
    v2: Arc<crate::v2::State>,
    archive: Arc<crate::archive::State>,
    quotas: Arc<crate::quota::Rules>,
    restore: Arc<crate::restore::State>,
    overrides: crate::overrides::Overrides,
    state_hash: StateHash,
    /// Set if the view [lacks its keys and leases](View::is_unloaded), to the memory that they still take in the store.
    unloaded_bytes: Option<u64>,
}

/// Returns the key-value pair that represents a delete of `key` at revision `main`.
fn tombstone(key: Blob, main: Revision) -> KeyValue {
    let (create_revision, version) = (Revision(0), 0);
    KeyValue { key, create_revision, mod_revision: main, version, value: Blob::EMPTY, lease: None }
}

/// Returns the index of the last entry that was applied to a backend, or 0 if the backend is empty. Reads a single row.
///
/// # Panics
/// If the row that holds the applied index is damaged.
#[must_use]
pub fn applied_index(rows: &dyn Rows) -> LogIndex {
    load::applied_index(rows)
}

/// Returns the latest processes of each member whose proposals were applied to a backend. The process with the most
/// recent proposal is the last. A restore from a snapshot file forgets them all.
#[must_use]
pub fn recent_boots(rows: &dyn Rows) -> Vec<BootId> {
    load::recent_boots(rows)
}

impl Store {
    /// Loads the store from `rows`. An empty backend gives an empty store. `member` is this member's ID.
    ///
    /// # Errors
    /// [`LoadError`] if the rows are damaged or need a higher feature level than this build supports.
    pub fn load(member: NodeId, rows: &(dyn Rows + Sync)) -> Result<Self, LoadError> {
        Self::load_as(member, FEATURE_LEVEL, rows, &Sequential)
    }

    /// Loads the store from `rows` for a build that supports feature levels up to `supported`. Most of the work runs as
    /// jobs on `parallel`. [`Store::load`] is the single-threaded form.
    ///
    /// # Errors
    /// [`LoadError`] if the rows are damaged or need a feature level above `supported`.
    pub fn load_as(
        member: NodeId,
        supported: FeatureLevel,
        rows: &(dyn Rows + Sync),
        parallel: &impl Parallel,
    ) -> Result<Self, LoadError> {
        load::load(Some(member), supported, rows, parallel)
    }

    /// Loads the store from `rows` for a caller that is not a member, and needs no results.
    ///
    /// # Errors
    /// See [`Store::load`].
    pub fn load_offline(rows: &(dyn Rows + Sync)) -> Result<Self, LoadError> {
        load::load(None, FEATURE_LEVEL, rows, &Sequential)
    }

    fn empty(member: Option<NodeId>, supported: FeatureLevel) -> Self {
        let view = View {
            index: index::Index::default(),
            leases: lease::Leases::default(),
            members: Arc::default(),
            alarms: Arc::default(),
            quota_alarms: Arc::default(),
            downgrade: None,
            auth: Arc::default(),
            term: Term(0),
            revision: Revision(1),
            floor: Revision(-1),
            logical_bytes: 0,
            history_bytes: 0,
            feature_level: FeatureLevel(0),
            v2: Arc::default(),
            archive: Arc::default(),
            quotas: Arc::default(),
            restore: Arc::default(),
            overrides: crate::overrides::Overrides::default(),
            state_hash: StateHash::NotStarted,
            unloaded_bytes: None,
        };
        Self {
            member,
            boot_id: None,
            reply_limits: ReplyLimits::NONE,
            delete_bytes_max: u64::MAX,
            view,
            applied: (LogIndex(0), Term(0)),
            supported,
            logical_size: quota::LogicalSize::default(),
            dedup: dedup::Dedup::default(),
            compaction: compact::Progress::default(),
        }
    }

    /// Limits results to the proposals of the process with this boot ID. By default, the store returns results for all
    /// of this member's proposals.
    ///
    /// No client waits for a proposal of an earlier process, and a reply can be far larger than its command: a txn of 2
    /// kB can read the whole store 127 times. If such a reply exhausts the member's memory, the member must still be
    /// able to replay the entry when it restarts.
    pub fn answer_only(&mut self, boot_id: BootId) {
        self.boot_id = Some(boot_id);
    }

    /// Limits the size of the results of the following batches. By default, there is no limit.
    ///
    /// A put, delete or txn whose result exceeds the limits is applied exactly as it is on every other member, but its
    /// result is [`TooLarge`](crate::operation::OperationResult::TooLarge).
    pub fn limit_replies(&mut self, limits: ReplyLimits) {
        self.reply_limits = limits;
    }

    /// Limits the size of the events that the range deletes and lease revocations of one batch produce. Those that exceed
    /// it appear in [`io::Batch::tombstones`] instead. This affects neither the rows nor the state hash. By default, there
    /// is no limit.
    pub fn limit_deletes(&mut self, bytes: u64) {
        self.delete_bytes_max = bytes;
    }

    /// Whether a client of this process may be waiting for the result of this proposal.
    fn answers(&self, provenance: Provenance) -> bool {
        match provenance {
            Provenance::Quorate(origin) => {
                let is_this_process = self.boot_id.is_none_or(|boot_id| boot_id == origin.boot_id);
                self.member == Some(origin.member) && is_this_process
            }
            Provenance::ViaEtcd { boot_id, .. } => self.boot_id == Some(boot_id),
            Provenance::Followed(_) | Provenance::Converted(_) => false,
        }
    }

    /// Applies committed `entries` in order. Stops before an entry that this build does not support (see
    /// [`io::Batch::too_new`]). `rows` must include the writes of all earlier batches.
    ///
    /// If the log may have a restore or a bump, divide the entries with [`batches`], and check [`io::Applied::is_restored`].
    ///
    /// # Panics
    /// If the entries do not directly follow the applied index, if an entry cannot be decoded, or if the commit of a restore
    /// is not the only entry.
    pub fn execute(&mut self, entries: &[Entry], rows: &dyn Rows) -> io::Batch {
        apply::apply(self, entries, rows)
    }

    /// Returns a snapshot of the current state in O(1). Publish it to readers only after the writes of the last batch
    /// are committed.
    #[must_use]
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Returns [`View::alarmed_bytes`] of the member that owns this store.
    #[must_use]
    pub fn alarmed_bytes(&self) -> Option<u64> {
        self.view.alarmed_bytes(self.member?)
    }

    /// Returns the index and term of the last applied entry. Both are 0 in an empty store.
    #[must_use]
    pub fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// Returns the state hash: a running hash over the effects of all applied entries.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.view.state_hash.into()
    }

    /// Returns all leases, ordered by ID.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseRecord> {
        self.view.leases.iter().cloned().collect()
    }

    /// Returns the cluster's membership.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        Arc::clone(&self.view.members)
    }

    /// Returns the cluster's feature level. See [`View::feature_level`].
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.view.feature_level
    }

    /// Runs the next step of physical compaction, which compacts at most `keys` keys. This does not change the
    /// replicated state, so each member compacts at its own pace.
    ///
    /// `pin` is the oldest revision that is still being read. Its rows are kept, and compaction does not finish while
    /// `pin` is below the compacted revision. Only the rows that a restore has left unused are read.
    pub fn compact_slice(&mut self, rows: &dyn Rows, keys: usize, pin: Option<Revision>) -> CompactionSlice {
        compact::slice(self, rows, keys, pin)
    }

    /// Updates [`View::logical_bytes`] after keys or leases have changed.
    fn update_logical_bytes(&mut self) {
        self.view.logical_bytes = self.logical_size.kept() + self.view.leases.bytes() + self.view.v2.bytes();
        self.view.history_bytes = self.logical_size.history();
    }

    /// Asserts, in O(1), the invariants that hold after every batch.
    fn check(&self) {
        let View { revision, floor, .. } = self.view;
        assert!(revision.0 >= 1, "revision {revision} is before the empty store's");
        assert!(floor <= revision, "floor {floor} > revision {revision}");
        assert!(self.applied.0.0 > 0 || revision.0 == 1, "revision {revision} without an applied entry");
    }

    /// Whether both stores have the same deduplication state, that is, consider the same proposals applied. Used by
    /// tests and the simulator.
    #[must_use]
    pub fn knows_same_proposals(&self, other: &Self) -> bool {
        self.dedup == other.dedup
    }

    /// Asserts that the state in memory matches `rows`, including the digest of every retained value. `rows` must
    /// include the writes of all batches and slices. Reads the record and value of every retained change.
    ///
    /// # Panics
    /// If memory and `rows` differ. The message names the key and the revision.
    pub fn check_deep(&self, rows: &dyn Rows) {
        let compacted = self.compaction.finished.unwrap_or(Revision(-1));
        self.view.index.check_deep(compacted);
        let values = self.view.values(rows);
        let mut attached = 0;
        for (key, versions) in self.view.index.all() {
            let key = &key.to_blob();
            assert_eq!(versions.removable(compacted), 0, "{key:?} has revisions below the floor {compacted}");
            for rev in versions.iter() {
                let (main, sub) = (rev.main(), rev.sub());
                let record = values.record(main, sub).unwrap_or_else(|| panic!("no record of {key:?} at {main}.{sub}"));
                assert_eq!(record.key, *key, "the key of revision {main}.{sub}");
                assert_eq!(record.put.is_none(), rev.is_tombstone(), "whether {key:?} was deleted at {main}.{sub}");
                let Some(put) = record.put else { continue };
                let value = values.value(key, main, sub);
                assert_eq!(put.value_bytes as usize, value.len(), "bytes of {key:?} at {main}.{sub}");
                assert_eq!(put.digest, hash::digest(&value), "digest of {key:?} at {main}.{sub}");
                assert_eq!(put.value_bytes, rev.value_bytes(), "bytes of {key:?} at {main}.{sub} in memory");
            }
            let Some((rev, meta)) = versions.live() else { continue };
            assert_eq!(values.meta(key, rev.main(), rev.sub()), meta, "counters of {key:?}");
            attached += usize::from(meta.lease.is_some());
        }
        for (lease, key) in self.view.leases.attachments() {
            assert!(self.view.leases.contains(lease), "{key:?} is attached to lease {lease}, which does not exist");
            let live = self.view.index.live(&key).and_then(|(_, meta)| meta.lease);
            assert_eq!(live, Some(lease), "the lease of {key:?}");
            attached -= 1;
        }
        assert_eq!(attached, 0, "keys name a lease that does not know them");
        let stored = crate::v2::State::load(rows).unwrap_or_else(|damage| panic!("{damage}"));
        assert!(stored.rows().eq(self.view.v2.rows()), "the v2 data differs from its rows");
        assert_eq!(load::quotas(rows).ok().as_ref(), Some(self.view.quotas()), "the rules of the prefix quotas");
    }
}
