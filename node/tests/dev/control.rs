//! The faults that a test starts by name, and what they report as hit.

use std::io::Read as _;

use super::parent::{Dev, VALUE, put, put_body, read, request, send};
use crate::process::eventually;

/// Starts a cluster with the relay, but without random faults.
fn start(members: &str) -> Dev {
    Dev::start(&["--chaos", "--faults", "none", "--members", members])
}

#[test]
fn an_outage_lasts_until_it_is_stopped_and_outlasts_an_overlapping_kill() {
    let dev = start("3");
    put(dev.ports[0], "key1");
    dev.fault("kill/start?member=m2");
    dev.fault("outage/start");
    dev.fault("kill/stop");
    assert_eq!(dev.try_fault("outage/wait?timeout=100ms").0, 504);
    assert!(dev.ports.iter().all(|port| read(*port, "key1").is_empty()));
    assert_eq!(dev.member("m2")["state"], "stopped");
    assert_eq!(dev.fault("outage/stop")["dials"], 3);
    assert!(dev.ports.iter().all(|port| read(*port, "key1").contains(VALUE)));
}

#[test]
fn a_pause_outlasts_an_overlapping_kill_and_ends_when_the_user_resumes_the_member() {
    let dev = start("1");
    dev.fault("pause/start?member=m1");
    dev.fault("kill/start?member=m1");
    dev.fault("kill/stop");
    assert_eq!(dev.member("m1")["state"], "paused");
    dev.act("resume m1");
    dev.fault("pause/wait");
    put(dev.ports[0], "key1");
    assert_eq!(dev.fault("pause/wait")["calls"], 0);
}

#[test]
#[ignore = "slow: waits for elections"]
fn the_faults_of_members_work_without_chaos() {
    let dev = Dev::start(&[]);
    assert!(dev.try_fault("hang/start").1.contains("needs 'quorate dev --chaos'"));
    dev.fault("quorum-loss/start");
    for port in &dev.ports {
        eventually("the leader is lost", || {
            request(*port, "GET /metrics", "", "").1.contains("etcd_server_has_leader 0")
        });
    }
    dev.act("recover");
    dev.fault("quorum-loss/wait");
    put(dev.ports[0], "key1");
}

#[test]
fn a_fault_counts_exactly_the_calls_and_streams_that_it_hits() {
    let dev = start("1");
    let hits = |path| {
        let report = dev.fault(path);
        ["calls", "streams"].map(|field| report[field].as_u64().unwrap())
    };
    let mut watch = send(dev.ports[0], "POST /v3/watch", "", r#"{"create_request":{"key":"key2"}}"#).unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"}\n") {
        let mut byte = [0];
        watch.read_exact(&mut byte).unwrap();
        received.extend(byte);
    }
    dev.fault("hang/start?duration=10ms");
    assert_eq!(hits("hang/wait"), [0, 0], "the watch had no event to delay");

    dev.fault("lost-reply/start");
    assert_eq!(request(dev.ports[0], "POST /v3/kv/put", "", "{}").0, 400, "a failed write keeps its reply");
    assert_eq!(request(dev.ports[0], "POST /v3/kv/put", "", &put_body("key1")).0, 0);
    assert_eq!(hits("lost-reply/wait"), [1, 0]);

    dev.fault("compaction/start");
    assert_eq!(hits("compaction/wait"), [0, 1]);
}

#[test]
#[ignore = "slow: waits for a lease"]
fn a_named_lease_expires_although_elections_extend_it() {
    let dev = start("3");
    let post = |method: &str, body: &str| request(dev.ports[0], &format!("POST /v3/lease/{method}"), "", body).1;
    for lease in [r#"{"ID":7,"TTL":600}"#, r#"{"ID":26,"TTL":10}"#] {
        eventually("the lease exists", || post("grant", lease).contains("already exists"));
    }
    dev.fault("lease-expiry/start?lease=1a");
    eventually("another lease is renewed", || post("keepalive", r#"{"ID":"7"}"#).contains("600"));
    eventually("the fault ends", || {
        dev.try_fault("leader-change/start");
        dev.try_fault("lease-expiry/wait?timeout=1s").0 == 200
    });
    assert_eq!(dev.fault("lease-expiry/wait")["calls"], 0);
    eventually("the lease is gone", || post("timetolive", r#"{"ID":26}"#).contains("\"-1\""));
}

#[test]
fn a_wrong_request_is_explained_and_changes_nothing() {
    let dev = start("1");
    for (path, status, text) in [
        ("flood/start", 400, "unknown fault"),
        ("kill/begin", 400, "unknown action"),
        ("all/start", 400, "needs one of these faults"),
        ("kill/start?duration=30", 400, "a positive duration"),
        ("kill/start?member=m2", 400, "there is no member"),
        ("kill/start?for=1s", 400, "unknown parameter"),
        ("outage/start?member=m1", 400, "applies only to"),
        ("partition/start", 409, "needs at least 3 members"),
        ("compaction/start", 409, "no client is watching"),
        ("lease-expiry/start?lease=5", 409, "there is no lease"),
        ("kill/wait", 409, "was not started"),
    ] {
        let response = dev.try_fault(path);
        assert!(response.0 == status && response.1.contains(text), "{path}: {response:?}");
    }
    let kill = |headers, body| request(dev.console, "POST /playground/faults/kill/start", headers, body).0;
    assert_eq!([kill("", r#"{"duration":"1s"}"#), kill("Origin: http://other.test\r\n", "")], [400, 403]);
    assert_eq!(dev.member("m1")["state"], "running");
}
