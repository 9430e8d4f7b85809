//! The special kinds of runs.
//!
//! The released [`Setup`] cannot gain a field, so each kind is marked by a value that no other run has. Only this file
//! decodes these values.

use std::time::Duration;

use super::Setup;
use crate::devices::time::Nanos;
use crate::devices::volume::MIB;

/// The quota of a run with small disks. A run with any quota has an operator who frees space and clears alarms, and only
/// clients that tolerate a refusal.
pub(super) const SMALL_DISKS_QUOTA_BYTES: u64 = 64 * MIB + 470;
/// The administrators' pause in a migration, whose members are changed by a plan instead.
pub(super) const MIGRATION_ADMIN_PAUSE: Nanos = 0;
/// The TTL of sessions in a run without syncs, which has no users.
pub(super) const NO_FSYNC_SESSION_TTL: Duration = Duration::from_micros(470);

/// The kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Ordinary,
    /// The members have small disks, and monitor them.
    SmallDisks,
    /// The run begins with etcd members.
    Migration,
    /// The members acknowledge writes without syncing them. (`--unsafe-no-fsync`)
    NoFsync,
}

impl Setup {
    pub(crate) fn mode(&self) -> Mode {
        if self.churn.is_some_and(|churn| churn.pause == MIGRATION_ADMIN_PAUSE) {
            Mode::Migration
        } else if self.policies.quota_bytes == Some(SMALL_DISKS_QUOTA_BYTES) {
            Mode::SmallDisks
        } else if self.policies.session_ttl == NO_FSYNC_SESSION_TTL && !self.policies.auth {
            Mode::NoFsync
        } else {
            Mode::Ordinary
        }
    }
}
