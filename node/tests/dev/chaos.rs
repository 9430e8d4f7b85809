//! The faults of `quorate dev --chaos`, as a client sees them. `ci/apps/chaos.sh` tests them with etcd's client libraries.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::parent::{Dev, VALUE, eventually, put, put_body, read, request, send};

/// Starts a cluster with one kind of fault. The command only sleeps, and the test acts as its client.
fn start(fault: &str, members: &str) -> (Dev, u16) {
    let script = "echo first ${ETCD_ENDPOINTS%%,*}; exec sleep 300";
    let flags = ["--chaos", "--seed", "1", "--faults", fault, "--members", members, "--", "sh", "-c", script];
    let dev = Dev::spawn(&flags, &[]);
    dev.until_printed("first ");
    let port = dev.field("first").split_once(':').unwrap().1.parse().unwrap();
    (dev, port)
}

fn post(port: u16, method: &str, body: &str) -> String {
    request(port, &format!("POST /v3/{method}"), "", body).1
}

#[test]
fn a_write_whose_reply_is_lost_has_committed() {
    let (dev, port) = start("lost-reply", "1");
    // A client that discovers the members must not bypass the relay.
    assert!(post(port, "cluster/member/list", "{}").contains(&format!("http://127.0.0.1:{port}")));
    let mut key = 1000;
    eventually("a reply is lost", || {
        key += 1;
        post(port, "kv/put", &put_body(&key.to_string())).is_empty()
    });
    assert!(read(port, &key.to_string()).contains(VALUE));
    dev.until_printed("Dropped m1's reply to a committed Put.");
}

#[test]
fn a_watcher_cannot_resume_after_a_compaction_even_if_no_client_writes() {
    let (_dev, port) = start("compaction", "1");
    let mut watch =
        send(port, "POST /v3/watch", "", r#"{"create_request":{"key":"AA==","range_end":"AA=="}}"#).unwrap();
    let mut received = String::new();
    watch.read_to_string(&mut received).unwrap();
    assert!(!received.contains("events"), "{received}");
    assert!(post(port, "kv/range", r#"{"key":"key1","revision":2}"#).contains("has been compacted"));
    assert!(!post(port, "kv/range", r#"{"key":"AA==","range_end":"AA=="}"#).contains("kvs"));
}

#[test]
#[ignore = "slow: waits for a lease"]
fn a_lease_expires_although_its_client_renews_it() {
    let (dev, port) = start("lease-expiry", "1");
    assert!(post(port, "lease/grant", r#"{"ID":7,"TTL":4}"#).contains("TTL"));
    eventually("a renewal fails", || !post(port, "lease/keepalive", r#"{"ID":7}"#).contains("TTL"));
    dev.until_printed("Stalled the renewals of lease 0000000000000007");
    assert!(request(port, "GET /metrics", "", "").1.contains("etcd_debugging_server_lease_expired_total 1"));
}

#[test]
#[ignore = "slow: waits for a fault to end"]
fn a_connection_that_hangs_delivers_its_request_late() {
    let (dev, port) = start("hang", "1");
    eventually("a request is delayed", || {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let stalls = dev.output().matches("Stalled").count();
        eventually("the connection stalls", || dev.output().matches("Stalled").count() > stalls);
        let (began, mut response) = (Instant::now(), String::new());
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response.contains("etcdserver") && began.elapsed() > Duration::from_millis(400)
    });
}

#[test]
#[ignore = "slow: waits for elections"]
fn the_cluster_keeps_its_data_through_the_faults_of_members() {
    let (dev, port) = start("partition,leader-change,kill,pause", "3");
    put(port, "key1");
    for report in ["Reconnected m", "Moved the leadership", "Restarted m", "Resumed m"] {
        dev.until_printed(report);
    }
    eventually("a read succeeds", || post(port, "kv/range", r#"{"key":"key1"}"#).contains(VALUE));
}
