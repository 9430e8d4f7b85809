//! The facts about a committed restore that the reference passes to the other oracles.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::{LeaseId, LogIndex, Revision};
use quorate_jepsen::history::Backup;

/// A restore that has replaced the data.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) index: LogIndex,
    /// The store's revision before the restore, and after it.
    pub(crate) before: Revision,
    pub(crate) revision: Revision,
    pub(crate) backup: Arc<Backup>,
    /// The leases that existed before the restore.
    pub(crate) old_leases: Arc<BTreeSet<LeaseId>>,
}
