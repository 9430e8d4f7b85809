//! Tests the commands that `ETCDCTL_API=2` selects.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener};
use std::path::Path;

use quorate_launcher::programs;

use super::{Outcome, closed_url, run_with};
use crate::processes::{Cluster, as_etcdctl, quoratectl};

/// Command lines in the format of [`super::COMMANDS`]. Their output does not depend on the cluster's addresses.
const COMMANDS: &str = include_str!("v2.txt");

/// Command lines that change nothing, and whose output has member IDs or addresses.
const MEMBER_COMMANDS: [&str; 2] = ["member list", "cluster-health"];

/// These flags keep a busy machine from causing timeouts.
const LONG_TIMEOUTS: &str = "--timeout 1m --total-timeout 1m";

fn run_v2(binary: &Path, endpoints: &str, line: &str) -> Outcome {
    run_with(&[("ETCDCTL_API", "2")], binary, endpoints, line)
}

fn url(cluster: &Cluster) -> String {
    format!("http://{}", cluster.endpoints[0])
}

#[test]
#[ignore = "needs etcdctl 3.5"]
fn quoratectl_prints_what_etcdctl_prints() {
    let etcdctl = programs::etcd_release("3.5", "etcdctl");
    let clusters = [Cluster::start_with_v2(1), Cluster::start_with_v2(1)];
    let [theirs, ours] = clusters.each_ref().map(url);
    let lines = COMMANDS.lines().map(|line| (line, &theirs)).chain(MEMBER_COMMANDS.map(|line| (line, &ours)));
    let mut different = Vec::new();
    for (line, theirs) in lines {
        let line = format!("{LONG_TIMEOUTS} {line}");
        let (expected, actual) = (run_v2(&etcdctl, theirs, &line), run_v2(as_etcdctl(), &ours, &line));
        if expected != actual {
            different.push(format!("{line}\n  etcdctl:    {expected:?}\n  quoratectl: {actual:?}"));
        }
    }
    assert!(different.is_empty(), "{} differences:\n{}", different.len(), different.join("\n"));
}

#[test]
fn v3_command_lines_keep_working_on_a_server_without_v2() {
    let cluster = Cluster::start(1);
    let ctl = |line| run_v2(quoratectl(), &cluster.endpoints[0], line);
    assert_eq!(ctl("put k v").stdout, r"OK\n");
    let get = ctl("get k");
    assert_eq!((get.code, get.stdout.as_str()), (Some(0), r"k\nv\n"));
    assert!(get.error.starts_with("Warning: ETCDCTL_API=2 is ignored"), "{get:?}");
    for line in ["ls", "--no-sync get k", "member add m http://127.0.0.1:1"] {
        let outcome = ctl(line);
        assert!(outcome.code == Some(4) && outcome.error.contains("--enable-v2"), "{line}: {outcome:?}");
    }
}

#[test]
fn a_write_fails_over_only_if_it_was_not_sent() {
    let cluster = Cluster::start_with_v2(1);
    // This server is listed twice and passes all probes. It drops the second and third request after receiving them, and
    // redirects the others to the cluster.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("{0},http://{1},http://{1}", closed_url(), listener.local_addr().unwrap());
    let redirect = format!("HTTP/1.1 307 \r\nLocation: {}/v2/keys/k\r\nContent-Length: 0\r\n\r\n", url(&cluster));
    let (received, methods) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut responses = [redirect.as_str(), "", ""].into_iter();
        for mut socket in listener.incoming().map(Result::unwrap) {
            let mut request = [0; 4096];
            let is_probe = socket.read(&mut request).unwrap_or(0) == 0 || request.starts_with(b"GET /health");
            let response = if is_probe {
                "HTTP/1.1 200 \r\nContent-Length: 0\r\n\r\n"
            } else {
                received.send(String::from_utf8_lossy(&request[..3]).into_owned()).unwrap();
                responses.next().unwrap_or(&redirect)
            };
            // The client may have given up a probe.
            let _ = (socket.write_all(response.as_bytes()), socket.shutdown(Shutdown::Write));
            let _ = socket.read_to_end(&mut Vec::new());
        }
    });
    let ctl = |line| run_v2(quoratectl(), &endpoints, &format!("--no-sync {LONG_TIMEOUTS} {line}"));
    assert_eq!(ctl("set k first").stdout, r"first\n");
    assert_eq!(ctl("set k second").code, Some(4));
    assert_eq!(ctl("get k").stdout, r"first\n");
    assert_eq!(methods.try_iter().collect::<Vec<_>>(), ["PUT", "PUT", "GET", "GET"]);
}

#[test]
fn a_frozen_member_does_not_prevent_the_fallback_to_v3() {
    let cluster = Cluster::start(1);
    // The kernel accepts connections to this endpoint, but nothing reads them.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("{},{}", frozen.local_addr().unwrap(), cluster.endpoints[0]);
    let list = run_v2(quoratectl(), &endpoints, "member list");
    assert!(list.code == Some(0) && list.error.starts_with("Warning: ETCDCTL_API=2 is ignored"), "{list:?}");
}

#[test]
fn a_line_that_may_be_v3_waits_for_the_server_as_in_v3() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || ["", "", "HTTP/1.1 404 \r\n\r\n"].map(|it| respond(&listener, it)));
    let mut get = programs::command(quoratectl());
    let get = get.env("ETCDCTL_API", "2").args(["--endpoints", &endpoint, "get", "k"]).output().unwrap();
    assert!(get.stderr.starts_with(b"Warning: ETCDCTL_API=2 is ignored"), "{get:?}");
    server.join().unwrap();

    let vars = [("ETCDCTL_API", "2"), ("ETCDCTL_COMMAND_TIMEOUT", "1ms")];
    assert_eq!(["get k", "ls"].map(|line| run_with(&vars, quoratectl(), &closed_url(), line).code), [Some(1), Some(2)]);
}

#[test]
fn a_compared_value_may_be_longer_than_a_url() {
    let (cluster, long) = (Cluster::start_with_v2(1), "x".repeat(70_000));
    let ctl = |line| run_v2(quoratectl(), &url(&cluster), &format!("{LONG_TIMEOUTS} {line}"));
    assert_eq!(ctl(format!("set k {long}")).code, Some(0));
    assert_eq!(ctl(format!("set k new --swap-with-value {long}")).stdout, r"new\n");
}

#[test]
fn a_name_cannot_refer_to_another_resource() {
    let cluster = Cluster::start_with_v2(1);
    let ctl = |line| run_v2(quoratectl(), &url(&cluster), &format!("{LONG_TIMEOUTS} {line}"));
    assert_eq!(ctl("set k v").code, Some(0));
    for line in ["user remove ../../keys/k", "role remove ../../keys/k", "member update ../keys/k http://127.0.0.1:1"] {
        let outcome = ctl(line);
        assert!(outcome.code == Some(1) && outcome.error.contains("not a valid name"), "{line}: {outcome:?}");
    }
    assert_eq!(ctl("get k").stdout, r"v\n");
}

#[test]
fn a_redirect_does_not_pass_on_the_password_and_status_500_shows_its_reason() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = listeners.each_ref().map(|it| format!("http://{}", it.local_addr().unwrap()));
    let responses = [
        format!("HTTP/1.1 307 \r\nLocation: {second}/v2/keys/k\r\nContent-Length: 0\r\n\r\n"),
        "HTTP/1.1 500 \r\n\r\n{\"errorCode\":300,\"cause\":\"database space exceeded\"}".to_owned(),
    ];
    let server = std::thread::spawn(move || [0, 1].map(|number| respond(&listeners[number], &responses[number])));
    let outcome = run_v2(quoratectl(), &first, &format!("--no-sync --username u:p {LONG_TIMEOUTS} rm k"));
    assert!(outcome.code == Some(4) && outcome.error.contains("database space exceeded"), "{outcome:?}");
    assert_eq!(server.join().unwrap().map(|request| request.contains("Basic dTpw")), [true, false]);
}

#[test]
fn a_watch_fails_if_its_interruption_may_have_hidden_changes() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let responses = [
        "HTTP/1.1 200 \r\nX-Etcd-Index: 5\r\n\r\n",
        "HTTP/1.1 400 \r\n\r\n{\"errorCode\":401,\"message\":\"the index is cleared\"}",
        "HTTP/1.1 200 \r\n\r\n{\"action\":\"set\",\"node\":{\"key\":\"/k\",\"value\":\"later\"}}",
    ];
    std::thread::spawn(move || responses.map(|response| respond(&listener, response)));
    let outcome = run_v2(quoratectl(), &endpoint, &format!("--no-sync {LONG_TIMEOUTS} watch k"));
    assert!(outcome.code == Some(4) && outcome.error.contains("the index is cleared"), "{outcome:?}");
}

/// Accepts one connection, sends `response`, and returns the request.
fn respond(listener: &TcpListener, response: &str) -> String {
    let (mut stream, _) = listener.accept().unwrap();
    let mut request = vec![0];
    stream.read_exact(&mut request).unwrap();
    stream.write_all(response.as_bytes()).unwrap();
    // Closing a socket with unread data would reset the connection.
    stream.shutdown(Shutdown::Write).unwrap();
    let _ = stream.read_to_end(&mut request);
    String::from_utf8(request).unwrap()
}
