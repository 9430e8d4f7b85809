//! If one of several endpoints does not respond, no call fails, and watches and locks continue on another endpoint.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt as _;

use crate::processes::{Cluster, command, ctl, quoratectl};

/// What it prints; it must succeed.
fn output(endpoints: &str, args: &[&str]) -> String {
    let output = ctl(endpoints, args);
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// A command that goes on, and the lines that it prints.
fn start(endpoints: &str, args: &[&str]) -> (Child, impl Iterator<Item = String>) {
    let mut child = command(quoratectl(), endpoints, args).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    (child, lines)
}

#[test]
fn an_endpoint_that_never_answers_costs_no_call() {
    let cluster = Cluster::start(1);
    // The system accepts connections for it.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let endpoints = format!("{silent},{}", cluster.endpoints[0]);
    assert_eq!(output(&endpoints, &["put", "a", "1"]), "OK\n");
    assert_eq!(output(&endpoints, &["get", "a"]), "a\n1\n");
    assert!(output(&endpoints, &["lease", "grant", "100"]).ends_with(" granted with TTL(100s)\n"));
    assert_eq!(output(&endpoints, &["lock", "l", "--", "echo", "locked"]), "locked\n");
    // Without another one nothing waits for longer than it may.
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("x.db").display().to_string();
    for (args, code) in [
        (&["get", "a"][..], 1),
        (&["lock", "l"], 1),
        (&["elect", "e", "x"], 1),
        (&["--user=root:x", "get", "a"], 2),
        (&["snapshot", "save", &backup], 5),
    ] {
        let failed = ctl(&silent.to_string(), &[&["--command-timeout=300ms"], args].concat());
        let error = String::from_utf8_lossy(&failed.stderr).into_owned();
        assert!(
            error.starts_with(&format!("Error: the request to {silent} timed out after 300ms")),
            "{args:?}: {error}"
        );
        assert_eq!(failed.status.code(), Some(code), "{args:?}");
    }
}

#[test]
fn calls_watches_and_locks_survive_a_member_that_is_stopped() {
    let cluster = Cluster::start(3);
    let (all, others) = (cluster.endpoints.join(","), cluster.endpoints[1..].join(","));
    output(&all, &["put", "w", "first"]);
    let (mut watching, mut events) = start(&all, &["--keepalive-timeout=1s", "watch", "w", "--rev=1"]);
    assert!(events.any(|line| line == "first"));
    let (mut locking, mut held) = start(&all, &["lock", "l", "--ttl=6"]);
    let key = held.next().unwrap();

    // The system still accepts connections for it.
    cluster.members[0].signal(Signal::STOP).unwrap();
    assert_eq!(output(&all, &["put", "a", "1"]), "OK\n");
    assert_eq!(output(&all, &["get", "a"]), "a\n1\n");
    output(&others, &["put", "w", "last"]);
    let rest: Vec<String> = events.by_ref().take_while(|line| line != "last").collect();
    assert_eq!(rest, ["PUT", "w"], "it goes on where it was");

    // A pinged connection takes longer to be given up than the lease lasts without being renewed.
    assert_eq!(output(&others, &["get", "l", "--prefix", "--keys-only"]), format!("{key}\n\n"));
    kill_process(Pid::from_child(&locking), Signal::INT).unwrap();
    assert!(locking.wait().unwrap().success());
    assert_eq!(output(&others, &["get", "l", "--prefix", "--keys-only"]), "");
    watching.kill().unwrap();
    watching.wait().unwrap();
}

#[tokio::test]
#[ignore = "slow: waits for a timeout of 30 s"]
async fn commands_without_a_timeout_leave_a_connection_that_answers_no_call() {
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let folder = tempfile::tempdir().unwrap();
    let reconnects = async |line: &str| {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Without pings, this server looks like one that answers only pings.
        let words: Vec<&str> = line.split(' ').chain(["--keepalive-time=1h", "--dial-timeout=1h"]).collect();
        let command = command(quoratectl(), &listener.local_addr().unwrap().to_string(), &words);
        let _child = tokio::process::Command::from(command).current_dir(&folder).kill_on_drop(true).spawn().unwrap();
        let (mut first, _) = listener.accept().await.unwrap();
        first.write_all(&EMPTY_SETTINGS).await.unwrap();
        // Other connections may only diagnose the wait, so the command must also close the first one.
        let mut sink = tokio::io::sink();
        let replaced = async { (tokio::io::copy(&mut first, &mut sink).await, listener.accept().await.unwrap()) };
        tokio::time::timeout(Duration::from_secs(90), replaced).await.is_ok()
    };
    let lines = ["watch key", "make-mirror unix://none", "--user=root:pw snapshot save x.db"];
    assert_eq!(futures_util::future::join_all(lines.map(reconnects)).await, [true; 3]);
}
