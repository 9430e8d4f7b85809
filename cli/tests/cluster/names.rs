//! Control characters in names are escaped for people, and kept for scripts.

use quorate_launcher::programs;

use super::command::{OnTerminal, quoratectl, run};
use super::server::Server;

const NAME: &str = "a\nb\x1b]0;title\x07\u{9b}";

#[tokio::test(flavor = "multi_thread")]
async fn names_cannot_control_a_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    for words in [
        &["role", "add", NAME][..],
        &["role", "grant-permission", NAME, "read", NAME],
        &["user", "add", NAME, "--no-password"],
        &["user", "grant-role", NAME, NAME],
        &["user", "list"],
        &["role", "list"],
        &["user", "get", NAME, "--detail"],
    ] {
        let (code, seen) = OnTerminal::start(quoratectl(&server.endpoint, words)).finish();
        let is_escaped = seen.contains(r"a\nb\x1b]0;title\x07\u009b") && !seen.contains(['\x1b', '\u{9b}']);
        assert_eq!((code, is_escaped), (0, true), "{words:?}: {seen:?}");
    }
    let on_terminal = |words: &[&str]| OnTerminal::start(quoratectl(&server.endpoint, words)).finish().1;
    assert!(on_terminal(&["user", "list", "-w", "json"]).contains(r#"title\u0007\u009b""#));
    run(&server.endpoint, &["put", "k\x1b", "two\nlines"]);
    assert_eq!(on_terminal(&["get", "k", "--prefix"]), "k\\x1b\r\ntwo\r\nlines\r\n");

    assert_eq!(run(&server.endpoint, &["user", "list"]).1, format!("{NAME}\n"));
    run(&server.endpoint, &["role", "add", "plain"]);
    let mut complete = programs::command(env!("CARGO_BIN_EXE_quoratectl"));
    complete.args(["__complete", "role", "get", ""]).env("ETCDCTL_ENDPOINTS", &server.endpoint);
    // Completion gives up on a server that needs more than a second.
    let offered = std::iter::repeat_with(|| complete.output().unwrap().stdout).take(30).find(|text| text != b":4\n");
    assert_eq!(offered.unwrap(), b"plain\n:4\n");
}
