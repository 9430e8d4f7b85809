//! Control characters in names and values are escaped for people, and kept for scripts.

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

#[tokio::test(flavor = "multi_thread")]
async fn values_cannot_control_a_terminal_and_stay_exact_in_a_pipe() {
    const VALUE: &str = "ok\x1b]52;c;aGk=\x07\u{9b}\u{202e}\r\n\tend";
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    for line in [
        "get k",
        "get k --print-value-only",
        "get k --decode",
        "get k -w fields",
        "get k -w protobuf",
        "put k new --prev-kv",
        "del k --prev-kv",
        "history k",
        "history k --decode",
        "diff k",
        "export k",
    ] {
        run(&server.endpoint, &["put", "k", VALUE]);
        let mut command = quoratectl(&server.endpoint, &Vec::from_iter(line.split(' ')));
        command.env("NO_COLOR", "1");
        let (code, seen) = OnTerminal::start(command).finish();
        let is_raw = seen.contains("\x1b]") || seen.contains(['\x07', '\u{9b}', '\u{202e}']);
        assert_eq!((code, is_raw), (0, false), "{line}: {seen:?}");
    }
    let (code, seen) = OnTerminal::start(quoratectl(&server.endpoint, &["snapshot", "save", "/dev/stdout"])).finish();
    assert!(code != 0 && seen.contains("a snapshot is binary"), "{seen:?}");
    let get = ["get", "k", "--print-value-only"];
    let seen = OnTerminal::start(quoratectl(&server.endpoint, &get)).finish().1;
    assert_eq!(seen, "ok\\x1b]52;c;aGk=\\x07\\u009b\\u202e\\r\r\n\tend\r\n");
    assert_eq!(run(&server.endpoint, &get).1, format!("{VALUE}\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn sourcing_the_variables_of_a_new_member_runs_nothing() {
    const MEMBER: &str = "$(touch ran)`touch ran`\";touch ran;\"!!\\";
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let (_, output, _) = run(&server.endpoint, &["member", "add", MEMBER, "--learner", "--peer-urls=unix://peer:1"]);
    let script =
        format!("{}printf '%s\\n' \"$ETCD_NAME\" \"$ETCD_INITIAL_CLUSTER\"", output.split_once("\n\n").unwrap().1);
    let shown = programs::command("sh").args(["-c", &script]).current_dir(folder.path()).output().unwrap().stdout;
    let shown = String::from_utf8(shown).unwrap();
    assert!(shown.starts_with(&format!("{MEMBER}\n")) && shown.contains(&format!("{MEMBER}=unix://peer:1")), "{shown}");
    assert!(!folder.path().join("ran").exists());
}

#[test]
fn errors_do_not_repeat_a_password() {
    for (endpoint, flag) in [("unix://none", "-uroot:secret"), ("http://root:secret@127.0.0.1:1", "--debug")] {
        let (code, _, error) = run(endpoint, &["get", "k", flag]);
        assert!(code != Some(0) && !error.contains("secret"), "{error}");
    }
}
