//! The store that the calls are measured on.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::authpb;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tokio::task::JoinSet;
use tonic::Status;

use crate::connection::{Call, Connection};
use crate::requests::batch;

/// The store has one lease, user, role and election candidate per this many keys.
pub(super) const KEYS_PER_ITEM: u32 = 20;
/// The lease that all keys under `k/` are attached to. The other leases have the IDs from 1 on.
pub(super) const BIG_LEASE: i64 = 1 << 40;
/// The password of all users. `user` may read and write the keys under `k/` through one role, and `tenant` through many.
const PASSWORD: &str = "password";

pub(super) fn key(prefix: &str, number: u32) -> Bytes {
    format!("{prefix}/{number:08}").into()
}

/// Returns a request for all keys under `prefix/`.
pub(super) fn under(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: format!("{prefix}/").into(), range_end: format!("{prefix}0").into(), ..Default::default() }
}

pub(super) fn put(key: Bytes, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key, value: Bytes::from_static(&[b'v'; 100]), lease, ..Default::default() }
}

pub(super) fn grant(id: i64) -> Call {
    Call::new("Lease/LeaseGrant", pb::LeaseGrantRequest { id, ttl: 3600 })
}

pub(super) fn add_user(name: &str, password: &str) -> Call {
    let options = Some(authpb::UserAddOptions { no_password: password.is_empty() });
    let (name, password) = (name.to_owned(), password.to_owned());
    Call::new("Auth/UserAdd", pb::AuthUserAddRequest { name, password, options, ..Default::default() })
}

pub(super) fn add_role(name: &str) -> Call {
    Call::new("Auth/RoleAdd", pb::AuthRoleAddRequest { name: name.to_owned() })
}

pub(super) fn grant_role(user: &str, role: &str) -> Call {
    Call::new("Auth/UserGrantRole", pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
}

/// Returns a call that lets `role` read and write the keys under `k/`.
pub(super) fn grant_permission(role: &str) -> Call {
    let pb::RangeRequest { key, range_end, .. } = under("k");
    grant_keys(role, key, range_end)
}

fn grant_keys(role: &str, key: Bytes, range_end: Bytes) -> Call {
    let perm = Some(authpb::Permission { perm_type: authpb::permission::Type::Readwrite.into(), key, range_end });
    Call::new("Auth/RoleGrantPermission", pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm })
}

pub(super) fn authenticate(name: &str) -> Call {
    Call::new("Auth/Authenticate", pb::AuthenticateRequest { name: name.to_owned(), password: PASSWORD.to_owned() })
}

/// Fills the store with `keys` keys under each of `k/`, `d/` and `p/`, and with the other items. Returns a revision at
/// which all of them exist.
pub(super) async fn fill(client: &Connection, keys: u32) -> Result<i64, Status> {
    let items = 1..=keys / KEYS_PER_ITEM;
    run_all(client, items.clone().map(i64::from).chain([BIG_LEASE]).map(grant)).await?;
    for (prefix, lease) in [("k", BIG_LEASE), ("d", 0), ("p", 0)] {
        put_all(client, prefix, keys, lease).await?;
    }
    // The candidates' keys are in no particular order, like those of random lease IDs.
    let candidate = |number: u32| key("election", number.wrapping_mul(2_654_435_761) >> 6);
    run_all(client, items.clone().map(|number| Call::new("KV/Put", put(candidate(number), 0)))).await?;
    let name = |number| format!("name{number}");
    run_all(client, items.clone().flat_map(|number| [add_user(&name(number), ""), add_role(&name(number))])).await?;
    client.run(&add_user("tenant", PASSWORD)).await?;
    let bound = |number| key("k", number * KEYS_PER_ITEM);
    let share = |at| [grant_keys(&name(at), bound(at - 1), bound(at)), grant_role("tenant", &name(at))];
    run_all(client, items.flat_map(share)).await?;
    for name in ["root", "user"] {
        for call in [add_user(name, PASSWORD), add_role(name), grant_role(name, name)] {
            client.run(&call).await?;
        }
    }
    client.run(&grant_permission("user")).await?;
    revision_of_put(client, "last").await
}

/// Puts this many `keys` under `prefix/`.
pub(super) async fn put_all(client: &Connection, prefix: &str, keys: u32, lease: i64) -> Result<(), Status> {
    let txns = (0..keys).step_by(100).map(|first| {
        let puts = (first..keys.min(first + 100)).map(|number| put(key(prefix, number), lease));
        Call::new("KV/Txn", batch(puts))
    });
    run_all(client, txns).await
}

pub(super) async fn revision_of_put(client: &Connection, key: &'static str) -> Result<i64, Status> {
    let response: pb::PutResponse = client.ask(&Call::new("KV/Put", put(key.into(), 0))).await?;
    Ok(response.header.unwrap_or_default().revision)
}

/// Runs `calls`, up to 64 at a time.
pub(super) async fn run_all(client: &Connection, calls: impl Iterator<Item = Call>) -> Result<(), Status> {
    let mut running = JoinSet::new();
    for call in calls {
        if running.len() == 64 {
            join_next(&mut running).await?;
        }
        let client = client.clone();
        running.spawn(async move { client.run(&call).await });
    }
    while join_next(&mut running).await?.is_some() {}
    Ok(())
}

async fn join_next(running: &mut JoinSet<Result<usize, Status>>) -> Result<Option<usize>, Status> {
    running.join_next().await.map(|joined| joined.map_err(|error| Status::internal(error.to_string()))?).transpose()
}

/// Enables authentication, and returns a client of `user`.
pub(super) async fn log_in(client: &Connection, user: &str) -> Result<Connection, Status> {
    client.run(&Call::new("Auth/AuthEnable", pb::AuthEnableRequest {})).await?;
    client_of(client, user).await
}

pub(super) async fn disable_auth(client: &Connection) -> Result<(), Status> {
    client_of(client, "root").await?.run(&Call::new("Auth/AuthDisable", pb::AuthDisableRequest {})).await.map(drop)
}

async fn client_of(client: &Connection, name: &str) -> Result<Connection, Status> {
    let response: pb::AuthenticateResponse = client.ask(&authenticate(name)).await?;
    Ok(client.with_token(&response.token))
}

/// Lets `waiters` clients queue up for one lock, and then take it in turn. Returns the size of their responses.
pub(super) async fn contend(client: &Connection, waiters: u32) -> Result<usize, Status> {
    let lock = |lease| Call::new("Lock/Lock", LockRequest { name: "lock".into(), lease });
    let unlock = |held: LockResponse| Call::new("Lock/Unlock", UnlockRequest { key: held.key });
    let held = client.ask(&lock(BIG_LEASE)).await?;
    let (mut running, mut bytes) = (JoinSet::new(), 0);
    let count = Call::new("KV/Range", pb::RangeRequest { count_only: true, ..under("lock") });
    for lease in 1..=i64::from(waiters) {
        let waiter = client.clone();
        running.spawn(async move { waiter.run(&unlock(waiter.ask(&lock(lease)).await?)).await });
        // The waiters arrive in groups, because a server may refuse thousands of simultaneous writes.
        while (lease % 250 == 0 || lease == i64::from(waiters))
            && client.ask::<pb::RangeResponse>(&count).await?.count <= lease
        {
            if let Some(ended) = running.try_join_next() {
                return Err(Status::aborted(format!("a waiter ended while the lock was held: {ended:?}")));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    client.run(&unlock(held)).await?;
    while let Some(more) = join_next(&mut running).await? {
        bytes += more;
    }
    Ok(bytes)
}
