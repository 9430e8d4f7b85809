//! The faults that choose their target from the traffic. `ci/apps/chaos_power.py` measures them with real clients.

use std::io::Read as _;
use std::net::TcpStream;

use rustix::process::{Pid, Signal, kill_process};

use super::chaos::{end_command, post, start, start_with};
use super::parent::{Dev, VALUE, is_alive, put, read, send, status_field};
use crate::process::eventually;

/// Sends a put of the value `late` to `key1`, without waiting for the reply.
fn begin_put(port: u16) -> TcpStream {
    send(port, "POST /v3/kv/put", "", r#"{"key":"key1","value":"late"}"#).unwrap()
}

#[test]
fn the_holder_of_a_lock_loses_its_long_lease_before_its_write_arrives() {
    holder_loses_lease("lease-expiry --revoke", 60, "Revoked the lease before its TTL");
}

#[test]
#[ignore = "slow: waits for a lease"]
fn the_write_of_a_holder_waits_until_its_short_lease_has_expired() {
    holder_loses_lease("lease-expiry", 14, "The lease has expired.");
}

fn holder_loses_lease(faults: &str, ttl: u32, event: &str) {
    let (dev, port) = start(faults, "1");
    dev.fault("random/stop");
    // The keys are lock/8 and lock/7. The older key holds the lock, although it sorts last.
    for (lease, ttl, key) in [(8, ttl, "bG9jay84"), (7, 60, "bG9jay83")] {
        post(port, "lease/grant", &format!(r#"{{"ID":{lease},"TTL":{ttl}}}"#));
        let claim = serde_json::json!({
            "compare": [{ "key": key, "target": "CREATE", "create_revision": 0 }],
            "success": [{ "request_put": { "key": key, "lease": lease } }],
        });
        assert!(post(port, "kv/txn", &claim.to_string()).contains("succeeded"));
    }
    dev.fault("random/start");
    eventually("a write is held", || {
        put(port, "key1");
        dev.output().contains("Held a Put")
    });
    let leases = post(port, "lease/leases", "{}");
    assert!(leases.contains(r#"[{"ID":"7"}]"#), "{leases}");
    dev.until_printed(event);
}

#[test]
fn a_run_that_ends_before_a_long_lease_suggests_revoking() {
    let (mut dev, port) = start("all --faults-after 1h", "1");
    post(port, "lease/grant", r#"{"ID":7,"TTL":60}"#);
    post(port, "lease/keepalive", r#"{"ID":7}"#);
    assert_eq!(end_command(&mut dev, Signal::USR2), Some(0));
    assert!(dev.output().contains("A lease with a TTL of 60s was too long to expire"));
}

#[test]
fn a_failure_after_a_revocation_says_so() {
    let (mut dev, port) = start("lease-expiry --revoke", "1");
    post(port, "lease/grant", r#"{"ID":7,"TTL":60}"#);
    eventually("a renewal fails", || !post(port, "lease/keepalive", r#"{"ID":7}"#).contains("TTL"));
    dev.until_printed("Revoked the lease before its TTL");
    assert_eq!(end_command(&mut dev, Signal::KILL), Some(137));
    assert!(dev.output().contains("pass --no-revoke"));
}

#[test]
fn a_lease_keeps_its_ttl_unless_revoking_is_allowed() {
    for faults in ["lease-expiry", "lease-expiry --require-faults --no-revoke", "none"] {
        let (mut dev, port) = start_with(&format!("--members 1 --faults {faults}"));
        post(port, "lease/grant", r#"{"ID":7,"TTL":60}"#);
        if faults == "none" {
            dev.fault("lease-expiry/start");
        }
        let mut renewals = Vec::new();
        eventually("a renewal is held", || {
            renewals.push(send(port, "POST /v3/lease/keepalive", "", r#"{"ID":7}"#).unwrap());
            dev.output().contains("Stalled the renewals")
        });
        assert_eq!(dev.try_fault("lease-expiry/wait?timeout=1s").0, 504);
        assert!(post(port, "lease/leases", "{}").contains(r#"{"ID":"7"}"#));
        end_command(&mut dev, Signal::USR2);
        assert_eq!(dev.output().contains("pass --revoke"), faults != "none");
    }
}

#[test]
fn a_late_write_has_no_effect_unless_it_is_overtaken() {
    let (mut dev, port) = start_with("--faults none --members 1 --require-faults");
    dev.fault("late-write/start?duration=10ms");
    put(port, "key1");
    assert_eq!(end_command(&mut dev, Signal::USR2), Some(123));
    assert!(dev.output().contains("late-write had no effect: no other write"));
}

#[test]
fn a_late_write_overwrites_the_write_that_has_overtaken_it() {
    let (dev, port) = start("none", "1");
    dev.fault("late-write/start?duration=1h");
    let mut late = begin_put(port);
    dev.until_printed("Held a Put");
    assert!(!read(port, "key1").contains("kvs"));
    put(port, "key1");
    late.read_to_end(&mut Vec::new()).unwrap();
    assert!(read(port, "key1").contains(r#""version":"2","value":"late""#));
}

#[test]
#[ignore = "slow: waits for a long partition"]
fn a_partition_follows_a_watch_and_waits_for_its_client() {
    let (dev, port) = start("partition", "3");
    dev.fault("random/stop");
    let mut watch = send(port, "POST /v3/watch", "", r#"{"create_request":{"key":"key1"}}"#).unwrap();
    watch.read_exact(&mut [0]).unwrap();
    dev.fault("random/start");
    dev.until_printed("A client is still watching");
    assert_eq!(dev.field("Cut"), "m1");
}

#[test]
fn a_process_outside_the_command_is_never_paused() {
    let (dev, port) = start("none", "1");
    let _open = TcpStream::connect(("127.0.0.1", port)).unwrap();
    put(port, "key1");
    assert!(dev.try_fault("client-pause/start").1.contains("no process of the command is connected"));
    assert!(read(port, "key1").contains(VALUE));
}

#[test]
fn a_paused_client_never_stays_stopped() {
    let script = "exec 3<>/dev/tcp/${ETCD_ENDPOINTS/://}; echo client $$ supervisor $PPID port ${QUORATE_DEV_URL##*:}; \
                  exec sleep 120";
    for ending in ["stop", "terminate", "kill", "kill both"] {
        let mut dev = Dev::spawn(&["--chaos", "--faults=none", "--members=1", "--", "bash", "-c", script], &[]);
        dev.until_printed("port ");
        dev.console = dev.field("port").parse().unwrap();
        let [client, supervisor] = ["client", "supervisor"].map(|label| dev.field(label).parse::<u32>().unwrap());
        let signal = |pid: u32, signal| kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal);
        let is_stopped = || status_field(client, "State:").is_some_and(|state| state.starts_with('T'));
        eventually("the fault starts", || dev.try_fault("client-pause/start?duration=1h").0 == 200);
        eventually("the client stops", is_stopped);
        assert_eq!(dev.try_fault("client-pause/start").0, 409);
        match ending {
            "stop" => drop(dev.fault("client-pause/stop")),
            "terminate" => kill_process(dev.pid(), Signal::TERM).unwrap(),
            "kill" => kill_process(dev.pid(), Signal::KILL).unwrap(),
            _ => {
                kill_process(dev.pid(), Signal::STOP).unwrap();
                signal(supervisor, Signal::KILL).unwrap();
                kill_process(dev.pid(), Signal::KILL).unwrap();
            }
        }
        eventually("the client continues or exits", || !is_stopped());
        if matches!(ending, "stop" | "kill both") {
            signal(client, Signal::KILL).unwrap();
        }
        eventually("the client exits", || !is_alive(client));
    }
}

#[test]
fn a_wrapper_that_stops_with_its_child_is_resumed_too() {
    // Like `su`, the outer shell stops itself once its child has stopped.
    let script = "(exec 3<>/dev/tcp/${ETCD_ENDPOINTS/://}; exec sleep 120) & echo wrapper $$ port ${QUORATE_DEV_URL##*:}; \
                  until grep -q stopped /proc/$!/status; do sleep 0.05; done; kill -STOP $$; echo continued; wait";
    let mut dev = Dev::spawn(&["--chaos", "--faults=none", "--members=1", "--", "bash", "-c", script], &[]);
    dev.until_printed("port ");
    dev.console = dev.field("port").parse().unwrap();
    let wrapper = dev.field("wrapper").parse().unwrap();
    eventually("the fault starts", || dev.try_fault("client-pause/start?duration=1h").0 == 200);
    eventually("the wrapper stops", || status_field(wrapper, "State:").is_some_and(|state| state.starts_with('T')));
    dev.fault("client-pause/stop");
    dev.until_printed("continued");
}

#[test]
fn a_wrapper_that_stops_its_whole_group_does_not_hang_the_run() {
    let script = "(exec 3<>/dev/tcp/${ETCD_ENDPOINTS/://}; exec sleep 120) & echo port ${QUORATE_DEV_URL##*:}; \
                  until grep -q stopped /proc/$!/status; do sleep 0.05; done; kill -STOP 0; echo continued; wait";
    let mut dev = Dev::spawn(&["--chaos", "--faults=none", "--members=1", "--", "bash", "-c", script], &[]);
    dev.until_printed("port ");
    dev.console = dev.field("port").parse().unwrap();
    eventually("the fault starts", || dev.try_fault("client-pause/start?duration=1h").0 == 200);
    dev.until_printed("continued");
}
