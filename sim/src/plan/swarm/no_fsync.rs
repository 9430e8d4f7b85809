//! The setup of a run whose members acknowledge writes without syncing them, as with `--unsafe-no-fsync`.
//!
//! Such a cluster can lose committed entries, so the oracles that follow its log do not apply. The run has only the
//! features that the clients' history can check alone.

use super::policies::{Policies, SESSION_TTL};
use super::{Classes, Mix, Mode, Setup};
use crate::devices::time::MICRO;

impl Classes {
    /// Returns those of these classes that a run without syncs supports.
    #[must_use]
    pub(crate) fn without_fsync(self) -> Self {
        let Self { kill, power, pause, partition, lossy_links, clock, transfer, .. } = self;
        Self { kill, power, pause, partition, lossy_links, clock, transfer, ..Self::default() }
    }
}

impl Setup {
    /// Whether the members acknowledge writes without syncing them.
    pub(crate) fn skips_fsync(&self) -> bool {
        self.mode == Mode::NoFsync
    }

    /// Turns a run that has no schedule yet into one without syncs. Unless the user has chosen its faults, it has power cuts.
    pub(super) fn skip_fsync(&mut self, are_faults_chosen: bool) {
        self.mode = Mode::NoFsync;
        self.policies = Policies {
            auth: false,
            session_ttl: SESSION_TTL,
            quota_bytes: None,
            auto_compaction: None,
            lease_bursts: false,
            prefix_quotas: false,
            shares_logins: false,
            uses_reference: false,
        };
        (self.churn, self.contest, self.control_plane, self.late_start) = (None, None, None, None);
        (self.has_former_data, self.watchers) = (false, 0);
        self.clocks.truncate(self.members);
        self.mix = Mix { puts: 1, ranges: 1, deletes: 0, txns: 0, compactions: 0, leases: 0 };
        self.latencies.sync = MICRO;
        self.classes.power |= !are_faults_chosen;
        let supported = super::draw::supported_classes(self.members, None, &self.policies);
        self.classes = self.classes.without_fsync().intersection(supported);
    }
}
