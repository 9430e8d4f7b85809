//! The playground's actions, the relay to the members, and the protection of both from other web sites.

use std::io::{BufRead as _, BufReader};

use rustix::process::{Pid, Signal, kill_process};

use super::parent::{Dev, VALUE, put, put_body, read, request, send};
use crate::process::eventually;

/// Returns the index of the member that an action's report names.
fn named_in(report: &str) -> usize {
    (0..3).find(|index| report.contains(&format!("m{}", index + 1))).unwrap()
}

/// Returns the number of peers to which the member on `port` has an open stream.
fn reachable_peers(port: u16) -> usize {
    let (_, metrics) = request(port, "GET /metrics", "", "");
    metrics.lines().filter(|line| line.starts_with("etcd_network_active_peers{") && line.ends_with(" 1")).count()
}

#[test]
#[ignore = "slow: starts many processes"]
fn the_cluster_survives_a_killed_or_paused_leader_which_then_catches_up() {
    let dev = Dev::start(&[]);
    for (action, state, undone, key) in
        [("kill", "stopped", "Restarted", "key1"), ("pause", "paused", "Resumed", "key2")]
    {
        let leader = named_in(&dev.act(&format!("{action} leader")));
        let name = format!("m{}", leader + 1);
        dev.act(&format!("{action} {name}"));
        assert_eq!(dev.member(&name)["state"], state);
        let other = dev.ports[(leader + 1) % 3];
        put(other, key);
        eventually("the others lose the member", || reachable_peers(other) == 1);
        assert_eq!(dev.act("recover"), format!("{undone} {name}.\n"));
        assert_eq!(dev.member(&name)["state"], "running");
        eventually("the member catches up", || read(dev.ports[leader], key).contains(VALUE));
    }
}

#[test]
fn a_partition_cuts_peer_traffic_in_both_directions_until_it_heals() {
    let dev = Dev::start(&[]);
    eventually("all are connected", || dev.ports.iter().all(|port| reachable_peers(*port) == 2));
    let index = named_in(&dev.act("partition leader"));
    let (name, cut_off, other) = (format!("m{}", index + 1), dev.ports[index], dev.ports[(index + 1) % 3]);
    assert_eq!(dev.member(&name)["partitioned"], true);
    put(other, "key1");
    eventually("both sides notice", || (reachable_peers(cut_off), reachable_peers(other)) == (0, 1));
    let stale = read(cut_off, "key1");
    assert!(stale.contains("revision") && !stale.contains(VALUE), "{stale}");
    dev.act(&format!("heal {name}"));
    eventually("the member catches up", || read(cut_off, "key1").contains(VALUE));
    put(cut_off, "key2");
}

#[test]
fn a_member_is_wiped_only_if_the_others_can_rebuild_it() {
    let dev = Dev::start(&[]);
    put(dev.ports[0], "key1");
    let marker = std::path::Path::new(&dev.field("Data")).join("m3.etcd/marker");
    std::fs::write(&marker, "").unwrap();
    dev.act("kill m2");
    let refused = dev.try_act("wipe m3").unwrap_err();
    assert!(refused.contains("cannot wipe m3: its recovery needs 2 other healthy members"), "{refused}");
    assert!(marker.exists());
    dev.act("restart m2");
    eventually("m3 is wiped", || dev.try_act("wipe m3").is_ok());
    assert!(!marker.exists());
    // Wiping the others in turn, as early as possible, must not lose the key.
    for name in ["m1", "m2"] {
        eventually("the next member is wiped", || dev.try_act(&format!("wipe {name}")).is_ok());
    }
    eventually("every member has the key", || dev.ports.iter().all(|port| read(*port, "key1").contains(VALUE)));
}

#[test]
fn impossible_actions_and_unexpected_exits_are_explained() {
    let dev = Dev::start(&["--members", "1"]);
    assert!(dev.try_act("wipe m1").unwrap_err().contains("cannot wipe the only member"));
    assert_eq!(dev.try_act("kill m2").unwrap_err(), "Error: there is no member \"m2\": the members are m1\n");
    assert_eq!(request(dev.console, "POST /playground/members/m1/explode", "", "").0, 404);

    let pid = dev.member("m1")["pid"].as_i64().unwrap().try_into().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    eventually("the exit is reported", || dev.output().contains("m1 was killed by signal 9\n"));
    assert_eq!(dev.member("m1")["error"], "m1 was killed by signal 9");
    assert_eq!(dev.try_act("pause m1").unwrap_err(), "Error: m1 is not running: restart it first\n");
    assert_eq!(request(dev.console, "GET /members/m1/metrics", "", "").0, 502);
    dev.act("restart m1");
    assert!(dev.member("m1")["error"].is_null());
}

#[test]
fn the_console_reaches_a_member_through_the_parent() {
    let dev = Dev::start(&["--members", "1"]);
    let origin = format!("Origin: http://127.0.0.1:{}\r\n", dev.console);
    let watch = send(dev.console, "POST /members/m1/v3/watch", &origin, r#"{"create_request":{"key":"key1"}}"#);
    let mut lines = BufReader::new(watch.unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(r#""created":true"#)));
    assert_eq!(request(dev.console, "POST /members/m1/v3/kv/put", &origin, &put_body("key1")).0, 200);
    assert!(lines.any(|line| line.contains(VALUE)));
    assert!(request(dev.console, "GET /members/m1/metrics", "", "").1.contains("etcd_server_has_leader 1"));
    assert_eq!(request(dev.console, "GET /members/m1/health?exclude=NOSPACE", "", "").0, 200);
    for other in ["GET /members/m1/readyz", "GET /members/m2/metrics"] {
        assert_eq!(request(dev.console, other, "", "").0, 404, "{other}");
    }
}

#[test]
fn other_web_sites_can_neither_trigger_actions_nor_change_keys() {
    let dev = Dev::start(&["--members", "1"]);
    let (member, pid) = (dev.ports[0], dev.member("m1")["pid"].clone());
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nUser-Agent: Mozilla/5.0\r\n";
    for (headers, status) in [
        ("Origin: http://other.example\r\n", 403),
        ("Origin: http://127.0.0.1:1\r\n", 403),
        ("Origin: null\r\n", 403),
        // After DNS rebinding, the page has the same origin as its request.
        ("Host: other.example\r\nOrigin: http://other.example\r\n", 421),
    ] {
        for (port, line, more) in [
            (dev.console, "POST /playground/members/m1/kill", ""),
            (dev.console, "POST /playground/recover", ""),
            (dev.console, "POST /members/m1/v3/kv/put", ""),
            (member, "POST /v3/kv/put", ""),
            (member, "POST /v3beta/kv/put", ""),
            (member, "GET /v3/kv/put", upgrade),
        ] {
            let headers = format!("{headers}{more}Content-Type: text/plain\r\n");
            assert_eq!(request(port, line, &headers, &put_body("key1")).0, status, "{line}\n{headers}");
        }
    }
    // An image or a link causes a GET request without an `Origin`.
    assert_eq!(request(dev.console, "GET /playground/members/m1/kill", "", "").0, 405);
    assert_eq!(dev.member("m1")["pid"], pid);
    let stored = read(member, "key1");
    assert!(stored.contains(r#""revision":"1""#), "{stored}");
}
