//! Probes for leases, and for the locks and elections that use them.

use serde_json::json;

use super::{delete_all, grant, put, put_leased, read_all};
use crate::differential::fields::probe::{Group, Probe};
use crate::differential::fields::step::call;

pub(super) fn group() -> Group {
    let on_lease =
        |method, request| Probe::new(call(method, request)).before([delete_all(), grant(1), put_leased("a", 1)]);
    let on_keys = |method, request| Probe::new(call(method, request)).before([delete_all()]).after([read_all()]);
    let campaign = json!({"name": "vote", "lease": 1, "value": "first"});
    // The first key leads the election without a name. Otherwise its observer would wait.
    let elected = [put("/1", "other"), call("Election/Campaign", campaign.clone())];
    let leader = json!({"name": "vote", "key": "vote/1", "rev": "@0", "lease": 2});
    let lock = json!({"name": "lock", "lease": 1});
    Group::new(vec![
        on_lease("Lease/LeaseRevoke", json!({"ID": 1})).after([read_all(), call("Lease/LeaseLeases", json!({}))]),
        on_lease("Lease/LeaseTimeToLive", json!({"ID": 1, "keys": true})),
        on_lease("Lease/LeaseKeepAlive", json!({"ID": 1})),
        on_keys("Lock/Lock", lock.clone()),
        on_keys("Lock/Unlock", json!({"key": "lock/1"})).before([call("Lock/Lock", lock)]),
        on_keys("Election/Campaign", campaign),
        on_keys("Election/Proclaim", json!({"leader": leader, "value": "second"}))
            .given([grant(2)])
            .before(elected.clone()),
        on_keys("Election/Resign", json!({"leader": leader})).before(elected.clone()),
        on_keys("Election/Leader", json!({"name": "vote"})).before(elected.clone()),
        on_keys("Election/Observe", json!({"name": "vote"})).before(elected),
        Probe::new(call("Lease/LeaseGrant", json!({"ID": 3, "TTL": 900})))
            .after(["Lease/LeaseTimeToLive", "Lease/LeaseRevoke"].map(|method| call(method, json!({"ID": 3})))),
    ])
}
