//! The calls that are measured, in the order in which they run.

use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request::{RequestPut, RequestRange};
use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::{CampaignRequest, LeaderRequest};
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Status;

use super::fixture::{self, BIG_LEASE, KEYS_PER_ITEM, key, put, under};
use super::watchers;
use crate::connection::{Call, Connection};
use crate::requests::{op, watch};

/// One row of the table.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) action: Action,
    /// Whether the action involves a number of keys, roles or watchers that grows with the store.
    pub(super) changes_all: bool,
    /// If set, authentication is enabled, and this user makes the calls.
    pub(super) user: Option<&'static str>,
}

#[derive(Debug)]
pub(super) enum Action {
    /// A sequence of calls that can be repeated.
    Repeated(Vec<Call>),
    /// A call that changes the store for the later rows.
    Once(Call),
    /// This many clients wait for one lock.
    Contend(u32),
    /// This many watchers of a quiet key resume from before as many events.
    Resume(u32),
    /// A watcher replays this many events.
    Replay(u32),
    /// A stream with this many watchers gets as many progress requests.
    Progress(u32),
}

impl Action {
    /// Runs the action once, and returns the size of its responses.
    pub(super) async fn run(&self, client: &Connection) -> Result<usize, Status> {
        match self {
            Self::Repeated(calls) => {
                let mut bytes = 0;
                for call in calls {
                    bytes += client.run(call).await?;
                }
                Ok(bytes)
            }
            Self::Once(call) => client.run(call).await,
            Self::Contend(waiters) => fixture::contend(client, *waiters).await,
            Self::Resume(count) => watchers::resume(client, *count).await,
            Self::Progress(count) => watchers::request_progress(client, *count).await,
            Self::Replay(events) => watchers::replay(client, *events).await,
        }
    }
}

fn row(name: &'static str, method: &str, request: impl prost::Message) -> Row {
    sequence(name, [Call::new(method, request)])
}

fn sequence(name: &'static str, calls: impl Into<Vec<Call>>) -> Row {
    Row { name, action: Action::Repeated(calls.into()), changes_all: false, user: None }
}

fn once(name: &'static str, method: &str, request: impl prost::Message) -> Row {
    growing(name, Action::Once(Call::new(method, request)))
}

fn growing(name: &'static str, action: Action) -> Row {
    Row { name, action, changes_all: true, user: None }
}

fn by_user(row: Row) -> Row {
    Row { user: Some("user"), ..row }
}

/// Returns all rows for a store of `keys` keys that was complete at `revision`.
pub(super) fn rows(keys: u32, revision: i64) -> Vec<Row> {
    [reads(revision), small_writes(), leases(), auth(keys), coordination(keys), maintenance(), large_writes(revision)]
        .into_iter()
        .flatten()
        .collect()
}

fn reads(revision: i64) -> Vec<Row> {
    let range = |name, request: pb::RangeRequest| row(name, "KV/Range", request);
    let page = pb::RangeRequest { limit: 10, ..under("k") };
    let last = |target: SortTarget| pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: target.into(),
        ..page.clone()
    };
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Greater.into(),
        key: page.key.clone(),
        range_end: page.range_end.clone(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let sorted = vec![op(RequestRange(last(SortTarget::Mod))); 10];
    vec![
        range("Range, one key", pb::RangeRequest { key: key("k", 7), ..Default::default() }),
        range("Range, all keys", under("k")),
        range("Range, count only", pb::RangeRequest { count_only: true, ..under("k") }),
        range("Range, limit 10", page.clone()),
        range("Range, limit 10, past revision", pb::RangeRequest { revision: revision - 1, ..page.clone() }),
        range("Range, limit 10, descending", last(SortTarget::Key)),
        range("Range, limit 10, by create revision", last(SortTarget::Create)),
        range("Range, limit 10, by mod revision", last(SortTarget::Mod)),
        range("Range, limit 10, by version", last(SortTarget::Version)),
        range("Range, limit 10, by value", last(SortTarget::Value)),
        range(
            "Range, no key passes the create filter",
            pb::RangeRequest { min_create_revision: revision, ..under("k") },
        ),
        range("Range, no key passes the mod filter", pb::RangeRequest { min_mod_revision: revision, ..under("k") }),
        row("RangeStream, all keys", "KV/RangeStream", under("k")),
        row("Txn, 10 ranges by mod revision", "KV/Txn", pb::TxnRequest { success: sorted, ..Default::default() }),
        row("Txn, compare over all keys", "KV/Txn", pb::TxnRequest { compare: vec![compare], ..Default::default() }),
    ]
}

fn small_writes() -> Vec<Row> {
    let write = put(key("k", 7), BIG_LEASE);
    let success = vec![op(RequestPut(write.clone())), op(RequestRange(pb::RangeRequest { limit: 10, ..under("k") }))];
    let delete = pb::DeleteRangeRequest { key: key("k", 7), ..Default::default() };
    vec![
        row("Put with prev_kv", "KV/Put", pb::PutRequest { prev_kv: true, ..write.clone() }),
        by_user(row("Put, by a user, to a lease of all keys", "KV/Put", write.clone())),
        sequence("DeleteRange and Put, one key", [Call::new("KV/DeleteRange", delete), Call::new("KV/Put", write)]),
        row("Txn, put and range with limit 10", "KV/Txn", pb::TxnRequest { success, ..Default::default() }),
    ]
}

fn leases() -> Vec<Row> {
    let renew = pb::LeaseKeepAliveRequest { id: BIG_LEASE };
    let time_to_live = |keys| pb::LeaseTimeToLiveRequest { id: BIG_LEASE, keys };
    let revoke = Call::new("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: BIG_LEASE + 1 });
    vec![
        sequence("LeaseGrant and LeaseRevoke", [fixture::grant(BIG_LEASE + 1), revoke]),
        row("LeaseKeepAlive", "Lease/LeaseKeepAlive", renew),
        by_user(row("LeaseKeepAlive, by a user", "Lease/LeaseKeepAlive", renew)),
        row("LeaseTimeToLive", "Lease/LeaseTimeToLive", time_to_live(false)),
        row("LeaseTimeToLive with keys", "Lease/LeaseTimeToLive", time_to_live(true)),
        row("LeaseLeases", "Lease/LeaseLeases", pb::LeaseLeasesRequest {}),
    ]
}

fn auth(keys: u32) -> Vec<Row> {
    let name = || "name1".to_owned();
    let by_tenant = |row| Row { user: Some("tenant"), changes_all: true, ..row };
    let permitted = pb::RangeRequest {
        key: key("k", 0),
        range_end: key("k", keys / KEYS_PER_ITEM * KEYS_PER_ITEM),
        count_only: true,
        ..Default::default()
    };
    let get = |number| op(RequestRange(pb::RangeRequest { key: key("k", number), ..Default::default() }));
    let gets = pb::TxnRequest {
        success: (0..keys / KEYS_PER_ITEM * KEYS_PER_ITEM).step_by(1000).take(128).map(get).collect(),
        ..Default::default()
    };
    let one = pb::RangeRequest { key: key("k", keys / KEYS_PER_ITEM / 2 * KEYS_PER_ITEM), ..Default::default() };
    let pb::RangeRequest { key, range_end, .. } = under("k");
    let delete_user = Call::new("Auth/UserDelete", pb::AuthUserDeleteRequest { name: "new".into() });
    let delete_role = Call::new("Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: "new".into() });
    let revoke_role = Call::new("Auth/UserRevokeRole", pb::AuthUserRevokeRoleRequest { name: name(), role: name() });
    let revoke =
        Call::new("Auth/RoleRevokePermission", pb::AuthRoleRevokePermissionRequest { role: name(), key, range_end });
    let change = pb::AuthUserChangePasswordRequest { name: name(), password: "new".into(), ..Default::default() };
    vec![
        by_user(sequence("Authenticate", [fixture::authenticate("user")])),
        by_tenant(row("Range, count only, across the N / 20 roles of a user", "KV/Range", permitted)),
        by_tenant(row("Txn, N / 1000 gets by a user with N / 20 roles", "KV/Txn", gets)),
        Row { user: Some("tenant"), ..row("Range, one key, by a user with N / 20 roles", "KV/Range", one) },
        row("AuthStatus", "Auth/AuthStatus", pb::AuthStatusRequest {}),
        sequence("UserAdd and UserDelete", [fixture::add_user("new", ""), delete_user]),
        row("UserChangePassword", "Auth/UserChangePassword", change),
        sequence("UserGrantRole and UserRevokeRole", [fixture::grant_role("name1", "name1"), revoke_role]),
        row("UserGet", "Auth/UserGet", pb::AuthUserGetRequest { name: name() }),
        row("UserList", "Auth/UserList", pb::AuthUserListRequest {}),
        sequence("RoleAdd and RoleDelete", [fixture::add_role("new"), delete_role]),
        sequence("RoleGrantPermission and RoleRevokePermission", [fixture::grant_permission("name1"), revoke]),
        row("RoleGet", "Auth/RoleGet", pb::AuthRoleGetRequest { role: name() }),
        row("RoleList", "Auth/RoleList", pb::AuthRoleListRequest {}),
    ]
}

/// Watches, locks and elections.
fn coordination(keys: u32) -> Vec<Row> {
    let pb::RangeRequest { key, range_end, .. } = under("k");
    let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    let lock = Call::new("Lock/Lock", LockRequest { name: "free".into(), lease: 1 });
    let unlock = Call::new("Lock/Unlock", UnlockRequest { key: "free/1".into() });
    let campaign = Call::new("Election/Campaign", CampaignRequest { name: "own".into(), lease: 1, value: "v".into() });
    let election = || LeaderRequest { name: "election".into() };
    vec![
        row("Watch, create", "Watch/Watch", watch(create)),
        growing("Watch, N / 10 watchers resume after N / 10 events", Action::Resume(keys / 10)),
        growing("Watch, replay of N events", Action::Replay(keys)),
        growing("Watch, N / 10 progress requests for as many watchers", Action::Progress(keys / 10)),
        sequence("Lock and Unlock", [lock, unlock]),
        growing("Lock and Unlock by N / 20 waiters", Action::Contend(keys / KEYS_PER_ITEM)),
        sequence("Campaign", [campaign]),
        row("Leader of N / 20 candidates", "Election/Leader", election()),
        row("Observe N / 20 candidates", "Election/Observe", election()),
    ]
}

fn maintenance() -> Vec<Row> {
    vec![
        row("MemberList", "Cluster/MemberList", pb::MemberListRequest::default()),
        row("Status", "Maintenance/Status", pb::StatusRequest {}),
        row("Alarm", "Maintenance/Alarm", pb::AlarmRequest::default()),
        row("Hash", "Maintenance/Hash", pb::HashRequest {}),
        row("HashKV", "Maintenance/HashKV", pb::HashKvRequest::default()),
        row("Snapshot", "Maintenance/Snapshot", pb::SnapshotRequest {}),
    ]
}

/// The calls that remove the store's keys, and the reads that follow them.
fn large_writes(revision: i64) -> Vec<Row> {
    let delete = |prefix, prev_kv| {
        let pb::RangeRequest { key, range_end, .. } = under(prefix);
        pb::DeleteRangeRequest { key, range_end, prev_kv }
    };
    let deleted = pb::RangeRequest { limit: 10, ..under("d") };
    vec![
        once("DeleteRange, all keys", "KV/DeleteRange", delete("d", false)),
        row("Range, limit 10, over deleted keys", "KV/Range", deleted.clone()),
        row("Range, limit 10, before all keys were deleted", "KV/Range", pb::RangeRequest { revision, ..deleted }),
        once("DeleteRange, all keys, with prev_kv", "KV/DeleteRange", delete("p", true)),
        once("LeaseRevoke, all keys", "Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: BIG_LEASE }),
        once("Compact", "KV/Compact", pb::CompactionRequest { revision, physical: true }),
        once("Defragment", "Maintenance/Defragment", pb::DefragmentRequest {}),
    ]
}
