//! The probes for all services.

mod auth;
mod cluster;
mod kv;
mod lease;
mod watch;

use serde_json::json;

use super::probe::Group;
use super::step::{Call, call};

pub(super) fn all() -> Vec<Group> {
    vec![
        kv::group(),
        lease::group(),
        auth::group(),
        auth::certificates(),
        watch::options(),
        watch::catch_up(),
        watch::notifications(),
        cluster::maintenance(),
        cluster::members(),
        cluster::lagging(),
    ]
}

fn put(key: &str, value: &str) -> Call {
    call("KV/Put", json!({"key": key, "value": value}))
}

fn read_all() -> Call {
    call("KV/Range", json!({"key": "\0", "range_end": "\0"}))
}

fn delete_all() -> Call {
    call("KV/DeleteRange", json!({"key": "\0", "range_end": "\0"}))
}

fn grant(lease: i64) -> Call {
    call("Lease/LeaseGrant", json!({"ID": lease, "TTL": 3600}))
}

fn put_leased(key: &str, lease: i64) -> Call {
    call("KV/Put", json!({"key": key, "value": "leased", "lease": lease}))
}
