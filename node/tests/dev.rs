//! `quorate dev`: its start, its data directory, and what it leaves behind.

mod aim;
mod calls;
mod chaos;
mod command;
mod control;
mod parent;
mod playground;
mod portable;
mod reports;
mod tls;

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use self::parent::{Dev, VALUE, is_alive, put, read, request};
use crate::process::eventually;

#[test]
fn every_member_serves_once_the_endpoints_are_printed() {
    for size in [1, 7] {
        let dev = Dev::start(&["--members", &size.to_string()]);
        assert_eq!(dev.ports.len(), size);
        for port in &dev.ports {
            let (status, body) = request(*port, "POST /v3/cluster/member/list", "", "{}");
            assert_eq!((status, body.matches("clientURLs").count()), (200, size), "{body}");
        }
        let endpoints = dev.field("Endpoints");
        assert!(dev.output().contains(&format!("export ETCDCTL_ENDPOINTS={endpoints}\n")), "{}", dev.output());
        assert_eq!(request(dev.console, "GET /console/", "", "").0, 200);
    }
}

#[test]
fn a_member_keeps_the_users_flags_after_a_restart() {
    let dev = Dev::start(&[
        "--members",
        "1",
        "--member-flags",
        "--quota-backend-bytes 123456789",
        "--member-flags=--max-txn-ops=1",
    ]);
    dev.act("restart m1");
    eventually("the quota is set", || {
        request(dev.ports[0], "POST /v3/maintenance/status", "", "{}").1.contains("123456789")
    });
    let txn = r#"{"compare":[{"key":"key1"},{"key":"key2"}]}"#;
    assert!(request(dev.ports[0], "POST /v3/kv/txn", "", txn).1.contains("too many operations"));
}

#[test]
fn members_ignore_the_settings_of_another_server() {
    let other = tempfile::tempdir().unwrap();
    let variables = [("ETCD_NAME", "other"), ("ETCD_WAL_DIR", other.path().to_str().unwrap())];
    let dev = Dev::spawn(&["--port", "0"], &variables).until_ready();
    put(dev.ports[0], "key1");
    assert_eq!(fs::read_dir(other.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "slow: starts many processes"]
fn no_process_or_file_outlives_the_parent() {
    // A terminal or a shell signals the whole process group.
    let [group, alone]: [fn(Pid, Signal) -> rustix::io::Result<()>; 2] = [kill_process_group, kill_process];
    for (signal, send, is_handled) in [
        (Signal::INT, group, true),
        (Signal::TERM, alone, true),
        (Signal::HUP, group, false),
        (Signal::KILL, alone, false),
        (Signal::KILL, group, false),
    ] {
        let mut dev = Dev::start(&[]);
        dev.act("restart m2");
        dev.act("pause m3");
        let children = dev.children();
        assert_eq!((children.len(), dev.temporary_files()), (4, 1), "three members and the cleanup process");
        send(dev.pid(), signal).unwrap();
        // A test that runs under `nohup` passes on its ignored SIGHUP.
        if signal == Signal::HUP && dev.ignores(signal) {
            continue;
        }
        assert_eq!(dev.wait().signal(), Some(signal.as_raw()), "{}", dev.output());
        let is_clean = || !children.iter().any(|pid| is_alive(*pid)) && dev.temporary_files() == 0;
        assert!(!is_handled || is_clean(), "the parent exited before it had cleaned up");
        eventually("the members exit and the files are deleted", is_clean);
    }
}

#[test]
fn a_signal_during_the_start_leaves_nothing_behind() {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut dev = Dev::spawn(&["--port", "0"], &[]);
        eventually("the temporary directory exists", || dev.temporary_files() == 1);
        let children = dev.children();
        kill_process(dev.pid(), signal).unwrap();
        dev.wait();
        eventually("all is gone", || !children.iter().any(|pid| is_alive(*pid)) && dev.temporary_files() == 0);
    }
}

#[test]
fn a_data_directory_reopens_on_other_ports_with_its_own_size() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new/data");
    let path = path.to_str().unwrap();
    let mut dev = Dev::start(&["--data-dir", path, "--members", "5"]);
    put(dev.ports[0], "key1");
    let refused = Dev::refusal(&["--port", "0", "--data-dir", path]);
    assert!(refused.contains("another 'quorate dev' is using it"), "{refused}");
    let children = dev.children();
    kill_process(dev.pid(), Signal::KILL).unwrap();
    dev.wait();
    eventually("the members release their directories", || !children.iter().any(|pid| is_alive(*pid)));

    let refused = Dev::refusal(&["--port", "0", "--data-dir", path, "--members", "3"]);
    assert!(refused.contains("it holds a cluster of size 5, but --members is 3"), "{refused}");
    let dev = Dev::start(&["--data-dir", path]);
    assert_eq!(dev.ports.len(), 5);
    eventually("the key is back", || read(dev.ports[4], "key1").contains(VALUE));
    let (_, members) = request(dev.ports[0], "POST /v3/cluster/member/list", "", r#"{"linearizable":true}"#);
    assert!(dev.ports.iter().all(|port| members.contains(&format!("127.0.0.1:{port}"))), "{members}");
}

#[test]
#[ignore = "slow: starts many processes"]
fn a_cluster_reopens_without_a_member_that_was_removed() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--data-dir", folder.path().to_str().unwrap()];
    let dev = Dev::start(&flags);
    let (_, status) = request(dev.ports[2], "POST /v3/maintenance/status", "", "{}");
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let removal = format!(r#"{{"ID":{}}}"#, status["header"]["member_id"]);
    eventually("m3 exits", || {
        request(dev.ports[0], "POST /v3/cluster/member/remove", "", &removal);
        dev.output().contains("m3 exited because it was removed from the cluster")
    });
    drop(dev);

    let dev = Dev::start(&flags);
    assert!(dev.output().contains("m3 exited with code 1: "), "{}", dev.output());
    assert!(dev.member("m3")["error"].as_str().unwrap().contains("permanently removed"));
    put(dev.ports[0], "key1");
}

#[test]
fn a_directory_with_other_files_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("m1.etcd")).unwrap();
    let refused = Dev::refusal(&["--port", "0", "--data-dir", folder.path().to_str().unwrap()]);
    assert!(refused.contains("it is not empty, and 'quorate dev' did not create it"), "{refused}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[test]
fn a_start_in_which_no_member_survives_names_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("dev-members"), "1\n").unwrap();
    fs::write(folder.path().join("m1.etcd"), "").unwrap();
    let refused = Dev::refusal(&["--port", "0", "--data-dir", folder.path().to_str().unwrap()]);
    assert!(refused.starts_with("Error: the cluster did not start: m1 exited with code 1: "), "{refused}");
}

#[test]
fn a_busy_port_is_named_before_anything_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    for (flag, other_flag, user) in [("--port", "--console-port", "m1"), ("--console-port", "--port", "the console")] {
        let refused = Dev::refusal(&[flag, &port, other_flag, "0", "--data-dir", data_dir.to_str().unwrap()]);
        assert!(
            refused.starts_with(&format!("Error: port {port}, which {user} needs, is already in use.")),
            "{refused}"
        );
        assert!(refused.contains(&format!("choose another port with {flag}.")), "{refused}");
        assert!(!data_dir.exists());
    }
}
