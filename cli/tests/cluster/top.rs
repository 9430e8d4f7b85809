//! Tests `top` against a member that has writers and watchers.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::command::{Going, OnTerminal, quoratectl, run};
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
