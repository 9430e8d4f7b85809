//! The features whose pairs a range of seeds must reach.
//!
//! Some combinations never occur in one main run:
//!
//! - Runs with a quota or small disks have no lock contenders, Kubernetes controllers or outages.
//! - Runs with membership changes have no outages, and runs with small disks never reach the quota.
//! - A member with limited memory treats no revision as large, so no watcher is canceled for the size of a revision.
//! - Runs with users have no outages.
//! - Runs that await a restore have no small quota, because the backup of the lost cluster might exceed it.
//! - The faults leave a majority of correct states, so only operators raise the CORRUPT alarm that blocks writes.
//! - A state diverges only because an entry is applied incorrectly.
//! - Small disks are enlarged before the final checks, so no run requires that deleting keys frees enough space to
//!   write again.
//! - Only runs with membership changes and without an archive force a new cluster. The former members never return.
//! - A member returns with the data of a former cluster only in runs that start with `--initial-cluster-majority`.
//! - In runs with membership changes, a state is lost or rots only when the loss of a whole disk would also be allowed.
//!   The `refusal` trial covers bit rot in a cluster that becomes too small for a rebuild.
//!
//! Some features are simulated only in part:
//!
//! - The storage engine reports damage only when it is opened or scrubbed. The client of a defragmentation that lacks
//!   space gets no error.
//! - The gRPC proxy's shared keep-alives, and v2 streams that fall 10,000 events behind never occur.
//! - Watches in a proxy's namespace, v2 users, `/v2/members` and data from etcd's v2 store occur only in component
//!   tests.
//! - Failover clients talk to members directly. The statuses of a proxy or of etcd are drawn for the same events, and
//!   etcd's timeout codes end only writes and probes.
//! - The archive's objects are neither compressed nor encrypted, although a member may read them in the form of
//!   ciphertext. An unmounted archive directory occurs only in a drill.
//! - In main runs, prefix quotas limit only the keys of key clients, which have no slashes. The trial `tenants` has
//!   nested prefixes.
//! - The limits on connections, streams, watchers and leases occur only in component tests.
//! - Only key clients and operators log in. Other clients borrow their tokens, or have the root user's certificate, as
//!   controllers always do.
//! - A run with your own application has no final phase, and its watches and permissions are not checked.

use super::Situation;

/// The situations that show that a feature was active, and not merely enabled. Many bugs need two features at once.
const FEATURES: &[Situation] = {
    use Situation::*;
    &[
        Login,
        QuotaAlarm,
        AutomaticCompaction,
        LockHandover,
        ControllerList,
        ProxiedWatch,
        V2Write,
        LeaseExpiry,
        ArchiveUpload,
        Addition,
        SnapshotInstall,
        Readmission,
        Exclusion,
        Upgrade,
        BudgetWait,
        TightMemory,
        DiskShortage,
        Volunteering,
        ThinUplink,
        AbandonedAttempt,
    ]
};

impl Situation {
    /// Returns the pairs of features that can be active in one run.
    pub(crate) fn pairs() -> impl Iterator<Item = [Self; 2]> {
        let with_later =
            |(position, one): (usize, &'static Self)| FEATURES[position + 1..].iter().map(|other| [*one, *other]);
        FEATURES
            .iter()
            .enumerate()
            .flat_map(with_later)
            .filter(|[one, other]| !one.excludes(*other) && !other.excludes(*one))
    }

    /// Whether the draws keep this feature from `other`. The module's comment lists these combinations.
    fn excludes(self, other: Self) -> bool {
        use Situation::*;
        match self {
            QuotaAlarm => matches!(other, LockHandover | ControllerList | DiskShortage),
            DiskShortage => matches!(other, LockHandover | ControllerList),
            _ => false,
        }
    }
}
