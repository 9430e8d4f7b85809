//! Cluster-wide settings: authentication, the quota and automatic compaction. Each is enabled for a fraction of the
//! seeds.

use std::time::Duration;

use quorate_core::replica::AutoCompaction;

use super::{is_crowded_with, pick, stream};
use crate::plan::swarm::Stream;

/// The server's default for the time that a session lives without being used.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(300);

/// The bytes of the quota that the records of users take, and also those of changing members.
pub(super) const RECORDS_BYTES: u64 = 1_000;

/// Settings of the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policies {
    /// Clients log in, and an operator keeps changing users and roles.
    pub auth: bool,
    /// How long a session lives without being used.
    pub session_ttl: Duration,
    /// The backend quota.
    pub quota_bytes: Option<u64>,
    /// Automatic compaction.
    pub auto_compaction: Option<AutoCompaction>,
    /// Many leases expire at the same time.
    pub lease_bursts: bool,
    /// The operator limits some prefixes.
    pub prefix_quotas: bool,
    /// Contenders, administrators, failover clients and quiet clients borrow the tokens of key clients.
    pub shares_logins: bool,
    /// What members apply is compared with a reference. (`oracles/reference.rs`)
    pub uses_reference: bool,
}

impl Policies {
    /// Draws the policies of `seed`.
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut stream(seed, Stream::Policies, 0);
        let auth = rng.chance(1, 4) || is_crowded_with(seed, "users");
        let long = rng.chance(1, 2);
        let short = Duration::from_millis(pick(rng, &[(1, 500), (2, 3_000), (1, 10_000)]));
        let quota = pick(rng, &[(3, 1_500), (2, 3_000), (2, 12_000), (1, 40_000)]);
        let quota_bytes = (rng.chance(1, 5) || is_crowded_with(seed, "quota")).then_some(quota);
        let period = AutoCompaction::Periodic(Duration::from_millis(pick(rng, &[(1, 300), (2, 3_000), (1, 12_000)])));
        let revisions = AutoCompaction::Revisions {
            keep: pick(rng, &[(1, 1), (1, 20), (2, 200)]),
            interval: Duration::from_millis(pick(rng, &[(1, 100), (2, 2_000)])),
        };
        let mode = if rng.chance(1, 2) { period } else { revisions };
        let auto_compaction = (rng.chance(1, 5) || is_crowded_with(seed, "compaction")).then_some(mode);
        let lease_bursts = rng.chance(1, 8);
        // The reference also executes the v2 commands, and provides the states that an archive must hold.
        let sampled = rng.chance(1, 8) || super::v2::is_drawn(seed) || super::archive::is_drawn(seed);
        Self {
            auth,
            session_ttl: if long || !auth { SESSION_TTL } else { short },
            quota_bytes,
            auto_compaction,
            lease_bursts,
            prefix_quotas: false,
            shares_logins: false,
            uses_reference: sampled || auth || quota_bytes.is_some() || auto_compaction.is_some() || lease_bursts,
        }
    }

    /// Raises the quota for the records of users and of changing members, because the final checks cannot delete those.
    pub(super) fn leave_room_for_records(&mut self, has_churn: bool) {
        let records_bytes = RECORDS_BYTES * (u64::from(self.auth) + u64::from(has_churn));
        self.quota_bytes = self.quota_bytes.map(|bytes| bytes + records_bytes);
    }

    /// Whether users or a quota restrict what clients may do.
    #[must_use]
    pub(crate) fn restricts_clients(&self) -> bool {
        self.auth || self.quota_bytes.is_some()
    }

    /// Whether the cluster has an operator ([`crate::plan::workload::operator`]).
    #[must_use]
    pub(crate) fn has_operator(&self) -> bool {
        self.auth
            || self.quota_bytes.is_some()
            || self.auto_compaction.is_some()
            || self.lease_bursts
            || self.prefix_quotas
    }
}
