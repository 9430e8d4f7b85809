//! Tests of the store, which compare it with sequential models.

use super::Body::OnStore;
use super::Test;

pub(super) mod backup;
mod duplicates;
mod etcd_entries;
mod integrity;
pub(crate) mod keys;
mod large_deletes;
mod maintenance;
mod members;
pub(super) mod replies;
mod usage;
mod users;

pub(super) const TESTS: &[Test] = tests! {
    /// Reads, writes, compactions and restores of up to 34,000 keys agree with the model.
    "exercise/keys" => OnStore(keys::exercise),
    /// Reads, writes, compactions and restores agree with the model for very long keys, and under low thresholds.
    "exercise/long-keys" => OnStore(keys::exercise_long_keys),
    /// Damaged rows and inconsistent backups are refused, and similar states have different hashes.
    "exercise/integrity" => OnStore(integrity::exercise),
    /// Changes and lists of users and roles, including `root`, agree with the reference monitor.
    "exercise/users" => OnStore(users::exercise),
    /// Overlapping permissions allow the same reads, writes and leases as in the reference monitor.
    "exercise/permissions" => OnStore(users::exercise_permissions),
    /// Changes of the member records through the v3 and the v2 API agree with a model of etcd's rules.
    "exercise/members" => OnStore(members::exercise),
    /// `Status` reports each alarm and downgrade, and a write is refused exactly when it reaches the quota.
    "exercise/maintenance" => OnStore(maintenance::exercise),
    /// A repeated or reordered proposal is applied at most once, also at the edge of the deduplication window.
    "exercise/duplicates" => OnStore(duplicates::exercise),
    /// Proposals are deduplicated across hundreds of restarts of their member.
    "exercise/boots" => OnStore(duplicates::exercise_boots),
    /// The `Usage` call equals a recount of the history.
    "exercise/usage" => OnStore(usage::exercise),
    /// Each way to delete all keys is recognized as a large delete, unless it is certain to be refused.
    "exercise/large-deletes": policy => OnStore(large_deletes::exercise),
    /// Entries of etcd's log follow etcd's rules for logins, revocations, passwords and the v2 index.
    "exercise/etcd-entries" => OnStore(etcd_entries::exercise),
};
