//! The facts about a committed restore that the reference passes to the other oracles.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::{LeaseId, LogIndex, Revision, Ttl};
use quorate_jepsen::history::Backup;

use crate::devices::time::Nanos;

/// A restore that has replaced the data.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) index: LogIndex,
    /// The store's revision before the restore, and after it.
    pub(crate) before: Revision,
    pub(crate) revision: Revision,
    pub(crate) backup: Arc<Backup>,
    /// The leases that existed before the restore.
    pub(crate) old_leases: Arc<BTreeMap<LeaseId, Ttl>>,
    /// The longest TTL that the pause had to outlast.
    pub(crate) pause: Nanos,
}
