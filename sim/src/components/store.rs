//! Tests of the store and of the request handlers, against sequential models.

use super::Body::OnStore;
use super::Test;

mod allowances;
pub(super) mod backup;
mod batches;
mod bulk;
mod duplicates;
mod elections;
mod etcd_entries;
mod integrity;
pub(crate) mod keys;
pub(super) mod logins;
mod maintenance;
mod members;
mod observed;
pub(super) mod replies;
mod storage;
mod usage;
pub(super) mod users;

pub(super) const TESTS: &[Test] = tests! {
    /// Fills a store, restores its backup, and deletes most of it.
    "exercise/keys" => OnStore(keys::exercise),
    /// The defences against a wrong state.
    "exercise/integrity" => OnStore(integrity::exercise),
    /// Sends requests through a namespace.
    "exercise/namespace" => OnStore(keys::exercise_namespace),
    /// Changes and reads v3 users and roles, including `root`, and compares every result with the reference monitor.
    "exercise/users" => OnStore(users::exercise),
    /// Changes the member records through the v3 and the v2 API, with valid and invalid URLs, and compares every reply
    /// with
    "exercise/members" => OnStore(members::exercise),
    /// Raises alarms, downgrades, and writes at the edge of the quota.
    "exercise/maintenance" => OnStore(maintenance::exercise),
    /// Commits proposals repeatedly and out of order.
    "exercise/duplicates" => OnStore(duplicates::exercise),
    /// Compares the `Usage` call with a recount of the model's history.
    "exercise/usage" => OnStore(usage::exercise),
    /// Reads under an [`Allowance`]: the memory that they ask for, and the work that they may do inline.
    "exercise/allowances" => OnStore(allowances::exercise),
    /// The results of applying entries that clients do not see: reports, reads, shared buffers and limits.
    "exercise/batches" => OnStore(batches::exercise),
    /// Commits proposals of many processes.
    "exercise/boots" => OnStore(duplicates::exercise_boots),
    /// The readers of a whole store: loads, HashKV and exports.
    "exercise/bulk" => OnStore(bulk::exercise),
    /// Entries of etcd's log, which the store applies by etcd's rules, and the password hashes that come from etcd.
    "exercise/etcd-entries" => OnStore(etcd_entries::exercise),
    /// Gives a user two roles whose permissions overlap, touch and contain each other, and tries each kind of access.
    "exercise/permissions" => OnStore(users::exercise_permissions),
    /// Lists keys whose layout is at the limit for a single scan, or just beyond it.
    "exercise/lists" => OnStore(storage::exercise_lists),
    /// Changes single fields of records, so that they are malformed or contradict the history of their key.
    "exercise/records" => OnStore(storage::exercise_records),
    /// Grows and empties a tree.
    "exercise/tree" => OnStore(storage::exercise_tree),
    /// Grows a name, a user or a role to its size limit, and one byte beyond.
    "exercise/user-sizes" => OnStore(users::exercise_sizes),
    /// Runs the Lock and Election services against a model of their queue, while clients leave and history is
    /// compacted.
    "exercise/elections" => OnStore(elections::exercise),
    /// Logins while users keep changing, the lifetime of sessions, and calls that need the root role.
    "exercise/logins" => OnStore(logins::exercise),
};
