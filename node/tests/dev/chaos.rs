//! The faults of `quorate dev --chaos`, as a client sees them. `ci/apps/chaos.sh` tests them with etcd's client libraries.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::parent::{Dev, VALUE, put, put_body, read, request, send};
use crate::process::eventually;

/// Starts a cluster with one kind of fault. The command only sleeps, and the test acts as its client.
pub(super) fn start(fault: &str, members: &str) -> (Dev, u16) {
    start_with(&format!("--faults {fault} --members {members}"))
}

/// Starts a cluster with `flags`. Its command passes when it receives SIGUSR2.
pub(super) fn start_with(flags: &str) -> (Dev, u16) {
    let script = "trap 'exit 0' USR2; echo shell $$ url $QUORATE_DEV_URL first ${ETCD_ENDPOINTS%%,*}; sleep 300 & wait";
    let flags: Vec<&str> = flags.split(' ').chain(["--chaos", "--seed", "1", "--", "sh", "-c", script]).collect();
    let mut dev = Dev::spawn(&flags, &[]);
    dev.until_printed("first ");
    let [port, console] = ["first", "url"].map(|label| dev.field(label).rsplit_once(':').unwrap().1.parse().unwrap());
    dev.console = console;
    (dev, port)
}

/// Sends `signal` to the command of [`start_with`], and returns the exit code of `quorate dev`.
pub(super) fn end_command(dev: &mut Dev, signal: Signal) -> Option<i32> {
    kill_process(Pid::from_raw(dev.field("shell").parse().unwrap()).unwrap(), signal).unwrap();
    dev.wait().code()
}

pub(super) fn post(port: u16, method: &str, body: &str) -> String {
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
    dev.until_printed("Dropped m1's reply to a committed Put of ");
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
fn a_list_loses_its_revision_to_a_compaction() {
    let (dev, port) = start("compaction", "1");
    let page = r#"{"key":"YWFh","range_end":"Y2Nj","revision":1}"#;
    eventually("a page fails", || post(port, "kv/range", page).contains("has been compacted"));
    dev.until_printed(r#"just before a Range of "aaa"."#);
}

#[test]
fn a_compaction_writes_nothing_if_the_list_is_outdated_already() {
    let (_dev, port) = start("compaction", "1");
    post(port, "kv/put", r#"{"key":"YWFh"}"#);
    let page = r#"{"key":"YWFh","range_end":"Y2Nj","revision":1}"#;
    eventually("a page fails", || post(port, "kv/range", page).contains("has been compacted"));
    assert!(post(port, "kv/range", r#"{"key":"YWFh"}"#).contains(r#""revision":"2""#));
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

#[test]
fn only_a_fault_that_a_client_feels_meets_the_requirement() {
    for (is_felt, code, row) in [(false, 123, "kill 1 0 0 0 0"), (true, 0, "kill 1 1 0 0 1")] {
        let (mut dev, port) = start_with("--faults none --members 1 --require-faults");
        put(port, "key1");
        dev.fault("kill/start");
        if is_felt {
            assert_eq!(read(port, "key1"), "");
        }
        assert_eq!(end_command(&mut dev, Signal::USR2), Some(code));
        assert!(dev.output().split_whitespace().collect::<Vec<_>>().join(" ").contains(row));
    }
}

#[test]
fn each_named_fault_must_have_had_its_effect() {
    for (faults, code) in [("latency,lease-expiry", 123), ("latency", 0)] {
        let (mut dev, port) = start_with(&format!("--faults {faults} --members 1 --require-faults"));
        dev.fault("latency/start?delay=100ms");
        let began = Instant::now();
        post(port, "lease/grant", r#"{"ID":7,"TTL":600}"#);
        assert!(began.elapsed() >= Duration::from_millis(200));
        dev.fault("lease-expiry/start?lease=7");
        assert_eq!(end_command(&mut dev, Signal::USR2), Some(code));
        assert!(dev.output().contains("lease-expiry had no effect: "));
    }
}

#[test]
fn an_outage_beside_the_defaults_is_required_unless_the_run_is_too_short_for_it() {
    for (has_outage, code, text) in [(false, 0, "Warning: outage had no"), (true, 123, "because outage had no")] {
        let (mut dev, port) = start("all,outage --faults-after 1h --require-faults", "1");
        if has_outage {
            dev.fault("outage/start");
            dev.fault("outage/stop");
        }
        dev.fault("latency/start?delay=1ms");
        put(port, "key1");
        assert_eq!(end_command(&mut dev, Signal::USR2), Some(code));
        assert!(dev.output().contains(text), "{}", dev.output());
    }
}

#[test]
#[ignore = "slow: waits for several faults"]
fn faults_that_wait_for_a_lease_or_a_write_do_not_hold_up_the_others() {
    let (dev, port) = start_with("--faults lease-expiry,lost-reply,pause --revoke --members 1 --longest-fault 10ms");
    dev.fault("random/stop");
    assert!(post(port, "lease/grant", r#"{"ID":7,"TTL":60}"#).contains("TTL"));
    dev.fault("random/start");
    let pauses = dev.output().matches("Paused").count();
    eventually("other faults follow", || dev.output().matches("Paused").count() >= pauses + 3);
    assert!(!dev.output().contains("lease-expiry"), "a lease that no client renews keeps its TTL");
    assert_eq!(post(port, "lease/grant", r#"{"ID":8,"TTL":60}"#), "", "lost-reply is still waiting");
    eventually("lease 8 is lost", || !post(port, "lease/keepalive", r#"{"ID":8}"#).contains("TTL"));
    dev.until_printed("Stalled the renewals of lease 0000000000000008");
}

#[test]
#[ignore = "slow: waits for several faults"]
fn long_faults_overlap_until_the_test_stops_them() {
    let (dev, port) = start_with("--faults outage,quorum-loss --overlap 2 --longest-fault 1h");
    read(port, "key1");
    eventually("both faults are active", || {
        dev.member("m3")["state"] == "stopped" && dev.member("m3")["partitioned"] == true
    });
    dev.fault("random/stop");
    let output = dev.output();
    put(port, "key1");
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(dev.output(), output);
}

#[test]
#[ignore = "slow: waits for the quiet periods"]
fn random_faults_keep_to_their_period() {
    let (dev, port) = start_with("--faults outage --members 1 --longest-fault 1h --faults-after 2s --faults-for 8s");
    let began = Instant::now();
    eventually("the outage begins", || read(port, "key1").is_empty());
    assert!(began.elapsed() >= Duration::from_secs(2));
    dev.fault("outage/wait");
    put(port, "key1");
    assert!(dev.try_fault("random/start").1.contains("--faults-for is over"));
}

#[test]
fn a_wait_fails_when_the_random_faults_end_without_that_fault() {
    let (dev, port) = start_with("--faults compaction --members 1 --faults-for 1s");
    read(port, "key1");
    assert_eq!(dev.try_fault("compaction/wait").0, 409);
}
