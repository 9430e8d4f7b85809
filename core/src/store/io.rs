//! The results of applying entries to the [store](super).

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{LeaseChange, Members, RevisionEvents, SessionChange, StateHash, Tombstones, TooNew};
use crate::error::Error;
use crate::operation::{OperationResult, Provenance};
use crate::request::Alarm;
use crate::rows::RowWrite;
use crate::{FeatureLevel, LogIndex, Revision, Term};

/// The result of [`super::Store::execute`]. The driver passes each field to the component that needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The summary for the [`Replica`](crate::replica::Replica).
    pub applied: Applied,
    /// The events for the [`WatchHub`](crate::watch::WatchHub), in revision order.
    pub events: Vec<RevisionEvents>,
    /// The writes to commit atomically to the backend. If a row is written more than once, the last write wins.
    pub writes: Vec<RowWrite>,
    /// The deletes that exceed [`super::Store::limit_deletes`]. They must be committed atomically with `writes`. `events`
    /// lists their revisions, but only with the other changes, if there are any.
    pub tombstones: Option<Tombstones>,
    /// The changes for [`Sessions`](crate::auth::Sessions), in log order.
    pub sessions: Vec<SessionChange>,
    /// Whether the batch is a [bump](crate::bump) that has skipped revisions. Watchers must then treat the state as restored.
    pub is_bumped: bool,
    /// Set if an entry raises the feature level above the level that this build supports. That entry and all later ones
    /// were not applied, and the member must stop.
    pub too_new: Option<TooNew>,
}

/// The effects of a batch of entries that the [`Replica`](crate::replica::Replica) needs to know about.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The index of the last applied entry.
    pub index: LogIndex,
    /// The term of the last applied entry.
    pub term: Term,
    /// The store's revision after the batch.
    pub revision: Revision,
    /// The compacted revision after the batch, or -1 before the first compaction.
    pub compacted: Revision,
    /// The state hash after each entry of the batch.
    pub hashes: Vec<(LogIndex, u64)>,
    /// The state hash after the last applied entry.
    pub hash: StateHash,
    /// The results of this member's own proposals, in log order. A duplicate of an applied proposal has no result.
    pub results: Vec<(Provenance, Result<OperationResult, Error>)>,
    /// The changes to leases, in log order.
    pub leases: Vec<LeaseChange>,
    /// The number of leases that were revoked because they expired.
    pub leases_expired: u64,
    /// All active alarms, if the batch raised or cleared an alarm.
    pub alarms: Option<Vec<Alarm>>,
    /// [`View::alarmed_bytes`](super::View::alarmed_bytes) of this member after the batch.
    pub alarmed_bytes: Option<u64>,
    /// The store's footprint after the batch.
    pub footprint: super::Footprint,
    /// The membership after the batch, if the batch changed it.
    pub members: Option<Arc<Members>>,
    /// The cluster's feature level after the batch.
    pub level: FeatureLevel,
    /// The state of the restores after the batch.
    pub restores: crate::restore::Summary,
    /// Whether the batch has replaced the data with a backup. The driver must then commit the writes, and
    /// [reload](super::Store::reload) the store before it uses the store again.
    pub is_restored: bool,
}
