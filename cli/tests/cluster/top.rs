//! Tests `top` against a member that has writers and watchers.

use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::request_op::Request;
use rustix::process::Signal;

use super::command::{Going, OnTerminal, client, quoratectl, run};
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn top_needs_root_and_names_writers_and_watchers() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let succeeds = |line| {
        let (code, _, error) = run(&server.endpoint, &words(line));
        assert_eq!(code, Some(0), "{line}: {error}");
    };
    let setup = [
        "user add root:pw",
        "user grant-role root root",
        "user add app:pw",
        "role add app",
        "role grant-permission app --prefix readwrite /",
        "user grant-role app app",
        "put /app/jobs/1 old",
        "auth enable",
        "lease grant 600 --user=root:pw",
    ];
    setup.into_iter().for_each(succeeds);
    for (line, expected) in [
        ("top --user=app:pw", "top needs the root role"),
        ("top --interval=2m", "between 100ms and 1m"),
        ("top --sort=size", "--sort must be"),
        ("top --depth=0", "at least 1"),
        ("top a b", "at most one argument"),
    ] {
        let (code, _, error) = run(&server.endpoint, &[words(line), vec!["--count=1"]].concat());
        assert!(code != Some(0) && error.contains(expected), "{line}: {error}");
    }

    // The watch is open before the member begins to count.
    let mut watch = Going::start(&server.endpoint, &words("watch --user=root:pw --prefix / --rev=1"));
    assert_eq!(watch.lines.next().unwrap().unwrap(), "PUT");
    let mut top = Going::start(&server.endpoint, &words("top /app/ --user=root:pw --depth=1 --interval=300ms -w json"));
    let expected = [
        r#"{"name":"user:app","#,
        r#"{"name":"user:root","calls":0,"#,
        r#""prefixes":[{"name":"/app/jobs/","#,
        r#""watchers":1,"leases":1}"#,
    ];
    let (mut seen, deadline) = (String::new(), Instant::now() + Duration::from_secs(60));
    while !expected.iter().all(|text| seen.contains(text)) {
        assert!(Instant::now() < deadline, "{seen}");
        succeeds("put --user=app:pw /other/1 value");
        succeeds("put --user=app:pw /app/jobs/daily/1 value");
        seen += &top.lines.next().unwrap().unwrap();
    }
    assert!(!seen.contains("/other"), "{seen}");
}

/// Returns the output of `top` for an interval in which at least two scans have ended. A job counts only if it begins and
/// ends while the member is counting, so a busy machine needs a longer interval.
fn sample_with_a_whole_scan(endpoint: &str) -> String {
    for seconds in [0.5, 2.0, 8.0, 32.0] {
        let interval = format!("--interval={seconds}s");
        let (code, output, error) =
            run(endpoint, &["top", "--sort=time", "--count=1", &interval, "--depth=1", "-w", "json"]);
        assert_eq!(code, Some(0), "{error}");
        let sample: serde_json::Value = serde_json::from_str(&output).unwrap();
        let scanned = sample["prefixes"].as_array().into_iter().flatten().find(|row| row["name"] == "/scanned/");
        if scanned.is_some_and(|row| row["calls"].as_f64().unwrap() * seconds > 1.5) {
            return output;
        }
    }
    panic!("no interval has had two scans");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_few_scans_take_more_server_time_than_many_small_reads() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let client = client(&server.endpoint);
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = |key: String| op(Request::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() }));
    for batch in 0..30 {
        let success = (0..100).map(|number| put(format!("/scanned/{batch}-{number}"))).collect();
        client.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    let small = pb::RangeRequest { key: "/small/1".into(), ..Default::default() };
    // The filter makes the member visit every key, and leaves the reply empty.
    let scan = pb::RangeRequest {
        key: "/scanned/".into(),
        range_end: "/scanned0".into(),
        min_mod_revision: 999,
        ..small.clone()
    };
    let read_only = vec![op(Request::RequestRange(scan)); 20];
    let writing = [read_only.clone(), vec![put("/scanned/mark".to_owned())]].concat();
    for success in [read_only, writing] {
        let load = async {
            loop {
                client.txn(pb::TxnRequest { success: success.clone(), ..Default::default() }).await.unwrap();
                for _ in 0..5 {
                    client.range(small.clone()).await.unwrap();
                }
            }
        };
        let endpoint = server.endpoint.clone();
        let top = tokio::task::spawn_blocking(move || sample_with_a_whole_scan(&endpoint));
        let output = tokio::select! { ended = top => ended.unwrap(), never = load => never };
        assert!(output.contains(r#""prefixes":[{"name":"/scanned/""#), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn q_or_a_signal_ends_top_and_restores_the_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    for signal in [None, Some(Signal::INT), Some(Signal::TERM)] {
        let mut terminal = OnTerminal::start(quoratectl(&server.endpoint, &["top", "--interval=200ms"]));
        terminal.wait_for("Press q to quit.");
        assert!(!terminal.shows_what_is_typed());
        match signal {
            None => terminal.type_in("xq"),
            Some(signal) => terminal.end(signal),
        }
        assert_eq!(terminal.input_left_for_the_shell(), "");
        assert!(terminal.shows_what_is_typed(), "{signal:?}");
        assert_eq!(terminal.finish().0, signal.map_or(0, |it| -it.as_raw()));
    }
    let mut terminal = OnTerminal::start(quoratectl(&server.endpoint, &["top", "--interval=200ms", "--count=300"]));
    let started = Instant::now();
    while terminal.shows_what_is_typed() {
        assert!(started.elapsed() < Duration::from_secs(30), "top does not read the keyboard");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    terminal.type_in("q");
    assert!(terminal.finish().0 == 0 && started.elapsed() < Duration::from_secs(60));
}
