//! Tests the behaviour that differs on a terminal.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::command::{OnTerminal, quoratectl, run};
use super::server::Server;
use super::status::{endpoint, start};

#[test]
fn an_interrupted_password_is_discarded_and_leaves_a_visible_terminal() {
    // Ctrl-C as a key, and signals.
    for signal in [None, Some(Signal::TERM), Some(Signal::HUP), Some(Signal::INT)] {
        let mut terminal = OnTerminal::start(quoratectl("unix://none", &["user", "add", "ann"]));
        terminal.wait_for("Password of ann: ");
        assert!(!terminal.shows_what_is_typed(), "a script may type as soon as it sees the prompt");
        terminal.type_in("secret");
        match signal {
            None => terminal.type_in("\x03"),
            Some(signal) => terminal.end(signal),
        }
        assert_eq!(terminal.input_left_for_the_shell(), "", "{signal:?}");
        // The terminal belongs to the test as well: its settings outlive the process.
        assert!(terminal.shows_what_is_typed(), "{signal:?}");
        let (code, seen) = terminal.finish();
        assert_eq!((code, seen.contains("secret")), (signal.map_or(255, |it| -it.as_raw()), false), "{seen}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_prompt_does_not_change_the_effect_of_a_later_signal() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "a", "watched"]);
    let (lock, watch) = (["--user=ann", "lock", "held", "--ttl=600"], ["--user=ann", "watch", "a", "--rev=1"]);
    let cases = |signal: Signal| [(signal, lock, "held/", 0), (signal, watch, "watched", -signal.as_raw())];
    for (signal, words, output, code) in [Signal::TERM, Signal::INT].into_iter().flat_map(cases) {
        let mut terminal = OnTerminal::start(quoratectl(&server.endpoint, &words));
        terminal.wait_for("Password: ");
        terminal.type_in("secret\n");
        terminal.wait_for(output);
        terminal.type_in("next command");
        terminal.end(signal);
        assert_eq!((terminal.input_left_for_the_shell().as_str(), terminal.finish().0), ("next command", code));
    }
    assert_eq!(run(&server.endpoint, &["get", "held/", "--prefix"]).1, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_colour_and_advice_are_for_terminals() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let put = ["put", "a", "b", "--lease=7200"];
    let (code, seen) = OnTerminal::start(quoratectl(&server.endpoint, &put)).finish();
    assert_eq!((code, seen.contains("--ttl=7200"), seen.contains("\x1b[31m")), (1, true, true), "{seen}");
    let mut plain = quoratectl(&server.endpoint, &put);
    plain.env("NO_COLOR", "1");
    let (_, seen) = OnTerminal::start(plain).finish();
    assert!(seen.contains("Error: etcdserver: requested lease not found") && !seen.contains('\x1b'), "{seen}");
    let (_, _, error) = run(&server.endpoint, &put);
    assert!(!error.contains("Hint") && !error.contains('\x1b'), "{error}");

    let file = folder.path().join("x.db");
    let save = ["snapshot", "save", file.to_str().unwrap()];
    let (code, seen) = OnTerminal::start(quoratectl(&server.endpoint, &save)).finish();
    assert_eq!((code, seen.contains('\x1b')), (0, true), "{seen}");
    let (code, _, error) = run(&server.endpoint, &save);
    assert_eq!((code, error.as_str()), (Some(0), ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn people_are_told_how_to_get_on() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--quota-backend-bytes=100000".to_owned()];
    let server = Server::start_with(folder.path(), "unix", &flags).await;
    let dead = folder.path().join("dead.sock");
    drop(std::os::unix::net::UnixListener::bind(&dead).unwrap());
    let dead = format!("unix://{}", dead.display());
    run(&server.endpoint, &["put", "a", "1"]);
    run(&server.endpoint, &["compaction", "2"]);
    // A file that is no program has nothing to do with users.
    let file = folder.path().join("file");
    std::fs::write(&file, "").unwrap();
    let (_, seen) = OnTerminal::start(quoratectl(&server.endpoint, &["lock", "l", file.to_str().unwrap()])).finish();
    assert!(!seen.contains("Hint"), "{seen}");
    let large = "x".repeat(90_000);
    while run(&server.endpoint, &["put", "large", &large]).0 == Some(0) {}
    let put = ["put", "a", "1"];
    let cases: [(&str, &[&str], &str); 16] = [
        (&server.endpoint, &["compaction", "999"], "The latest revision is "),
        (&server.endpoint, &["snapshot", "restore", "x.db", "--initial-cluster=m1=http://127.0.0.1:1"], "--name=m1"),
        (&server.endpoint, &["get", "a", "--trusted-ca-file=ca.crt"], "of the server. Did you mean --cacert?"),
        (&server.endpoint, &["--cert-file", "a.crt", "get", "a"], "of the server. Did you mean --cert?"),
        (&server.endpoint, &["defrag", "--quota-backend-bytes=1"], "a flag of the server"),
        (&dead, &["get", "a", "--command-timeout=200ms"], "dead.sock refuses connections: start the server"),
        (&server.endpoint, &put, "in order: del unneeded keys, compaction "),
        (&server.endpoint, &["compaction", "1"], "No action is needed"),
        (&server.endpoint, &["get", "a", "--rev=1"], "Omit --rev to read"),
        (&server.endpoint, &["lease", "grant", "60s"], "a number of seconds: 60."),
        (&server.endpoint, &["get", "--prefx", "a"], "Did you mean --prefix?"),
        (&server.endpoint, &["keys"], "Did you mean: ls"),
        (&server.endpoint, &["delete", "a"], "Did you mean: del"),
        (&server.endpoint, &["--hexx", "get", "a"], "Did you mean --hex?"),
        (&server.endpoint, &["health"], "endpoint health"),
        (&server.endpoint, &["list"], "member list"),
    ];
    for (endpoint, words, expected) in cases {
        let (code, seen) = OnTerminal::start(quoratectl(endpoint, words)).finish();
        assert!(code != 0 && seen.contains("Hint:") && seen.contains(expected), "{words:?}: {seen}");
        assert!(!seen.contains("\"level\""), "{words:?}: {seen}");
        assert!(!run(endpoint, words).2.contains("Hint"), "{words:?}");
    }
}

#[test]
fn a_value_that_is_read_from_the_terminal_is_asked_for() {
    let mut terminal = OnTerminal::start(quoratectl("unix://nobody", &["put", "a"]));
    terminal.wait_for("Type the value");
    terminal.end(Signal::TERM);
    terminal.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_choices_and_a_refused_new_member_get_hints() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let check = |endpoint: &str, line: &str, expected: &str| {
        let (code, seen) = OnTerminal::start(quoratectl(endpoint, &Vec::from_iter(line.split(' ')))).finish();
        assert!(code != 0 && seen.contains("Hint:") && seen.contains(expected), "{line}: {seen}");
    };
    check(&server.endpoint, "role grant-permission r rw k", "read, write or readwrite");
    check(&server.endpoint, "member list -w yaml", "one of: fields, json, protobuf, simple, table.");
    check(&server.endpoint, "get k -w table", "one of: fields, json, protobuf, simple.");

    // The leader refuses a new member while it does not hear from the others, as it does in a cluster's first seconds.
    let members = [start(folder.path(), 1).await, start(folder.path(), 2).await, start(folder.path(), 3).await];
    futures_util::future::join_all(members.iter().map(|member| member.ready())).await;
    let [m1, m2, m3] = members;
    m3.stop(Duration::from_secs(1)).await;
    let (first, deadline) = (endpoint(folder.path(), 1), Instant::now() + Duration::from_secs(60));
    // The URL is taken, so the call never adds a member.
    let add = format!("member add m4 --peer-urls=unix://{}/peer2.sock", folder.path().display());
    while !OnTerminal::start(quoratectl(&first, &Vec::from_iter(add.split(' ')))).finish().1.contains("so try again") {
        assert!(Instant::now() < deadline, "member add gets no hint");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::join!(m1.stop(Duration::ZERO), m2.stop(Duration::ZERO));
}
