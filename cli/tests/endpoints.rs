//! If one of several endpoints does not respond, no call fails, and watches and locks continue on another endpoint.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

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
        assert!(error.ends_with("Error: context deadline exceeded\n"), "{args:?}: {error}");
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
