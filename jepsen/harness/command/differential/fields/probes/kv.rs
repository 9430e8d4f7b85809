//! Probes for reads, writes, comparisons and compaction.

use serde_json::{Value, json};

use super::{delete_all, grant, put, put_leased, read_all};
use crate::differential::fields::probe::{Group, Probe};
use crate::differential::fields::step::{Call, call};

pub(super) fn group() -> Group {
    // Each sort target puts these keys in another order.
    let keys = [("c", "0"), ("a", "0"), ("d", "1"), ("b", "4"), ("a", "0"), ("a", "3"), ("c", "2")];
    let hash = Probe::new(call("Maintenance/HashKV", json!({"revision": "@-1"})))
        .given([grant(1), grant(2), put_leased("e", 1)])
        .given(keys.map(|(key, value)| put(key, value)));
    let compact = Probe::new(call("KV/Compact", json!({"revision": "@0", "physical": true})))
        .given([call("KV/Compact", json!({"revision": "@0"}))])
        .before([delete_all(), put("a", "1"), put("a", "2")])
        .after([call("KV/Range", json!({"key": "a", "revision": "@-1"}))]);
    Group::new([vec![hash], ranges(), comparisons(), writes(), vec![compact]].into_iter().flatten().collect())
}

/// Returns a request as a call of `method`, and as the operation `op` in each branch of a transaction.
fn forms(method: &str, op: &str, request: &Value) -> Vec<Call> {
    let never = json!({"key": "missing", "version": 1});
    vec![
        call(method, request.clone()),
        call("KV/Txn", json!({"success": [{op: request}]})),
        call("KV/Txn", json!({"compare": [never], "failure": [{op: request}]})),
    ]
}

/// Returns a range in each request that can carry one.
pub(super) fn range_forms(range: &Value) -> Vec<Call> {
    [forms("KV/Range", "request_range", range), vec![call("KV/RangeStream", range.clone())]].concat()
}

fn ranges() -> Vec<Probe> {
    let mut ranges = vec![json!({
        "key": "a", "range_end": "z", "limit": 2, "revision": "@-1", "sort_order": "DESCEND", "sort_target": "MOD",
        "serializable": true, "keys_only": true, "count_only": true,
        "min_mod_revision": "@-3", "max_mod_revision": "@-1", "min_create_revision": "@-5", "max_create_revision": "@-4",
    })];
    for target in ["VERSION", "CREATE", "VALUE"] {
        ranges.push(json!({"key": "a", "range_end": "z", "limit": 2, "sort_order": "ASCEND", "sort_target": target}));
    }
    ranges.iter().flat_map(range_forms).map(Probe::new).collect()
}

fn comparisons() -> Vec<Probe> {
    let comparisons = [
        json!({"key": "a", "range_end": "c", "result": "GREATER", "target": "VERSION", "version": 3}),
        json!({"key": "a", "range_end": "c", "result": "LESS", "target": "CREATE", "create_revision": "@-5"}),
        json!({"key": "a", "range_end": "c", "result": "NOT_EQUAL", "target": "MOD", "mod_revision": "@-1"}),
        json!({"key": "a", "range_end": "c", "result": "GREATER", "target": "VALUE", "value": "3"}),
        json!({"key": "e", "range_end": "z", "result": "LESS", "target": "LEASE", "lease": 1}),
    ];
    comparisons.map(|compare| Probe::new(call("KV/Txn", json!({"compare": [compare]})))).into()
}

fn writes() -> Vec<Probe> {
    let write =
        json!({"key": "a", "value": "new", "lease": 2, "prev_kv": true, "ignore_value": true, "ignore_lease": true});
    let delete = json!({"key": "a", "range_end": "z", "prev_kv": true});
    let txn = json!({
        "compare": [{"key": "a"}], "success": [{"request_put": {"key": "yes"}}], "failure": [{"request_put": {"key": "no"}}],
    });
    let calls = [
        forms("KV/Put", "request_put", &write),
        forms("KV/DeleteRange", "request_delete_range", &delete),
        forms("KV/Txn", "request_txn", &txn),
    ];
    let probe = |call| Probe::new(call).before([delete_all(), put_leased("a", 1), put("b", "old")]).after([read_all()]);
    calls.into_iter().flatten().map(probe).collect()
}
