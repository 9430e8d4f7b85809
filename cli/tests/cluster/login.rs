//! A running command logs in again when the server stops accepting its token.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use super::command::{quoratectl, run};
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_watch_on_an_old_stream_logs_in_again() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let as_root = |words: &[&str]| {
        let (code, _, error) = run(&server.endpoint, &[&["--user=root:pw"], words].concat());
        assert_eq!(code, Some(0), "{words:?}: {error}");
    };
    as_root(&["user", "add", "root:pw"]);
    as_root(&["user", "grant-role", "root", "root"]);
    // Both outputs go to one pipe, so a cancelled watch fails the test instead of blocking it.
    let (output, writer) = std::io::pipe().unwrap();
    let mut child = quoratectl(&server.endpoint, &["--user=root:pw", "watch", "-i"])
        .stdin(Stdio::piped())
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .spawn()
        .unwrap();
    let (mut input, mut lines) = (child.stdin.take().unwrap(), BufReader::new(output).lines());
    let mut watch = |key: &str| {
        as_root(&["put", key, "value"]);
        writeln!(input, "watch {key} --rev=1").unwrap();
        for expected in ["PUT", key, "value"] {
            assert_eq!(lines.next().unwrap().unwrap(), expected);
        }
    };
    watch("without-a-token");
    as_root(&["auth", "enable"]);
    watch("with-a-first-token");
    // This ends all sessions, as their expiry would.
    as_root(&["auth", "disable"]);
    as_root(&["auth", "enable"]);
    watch("with-a-second-token");
    drop(input);
    assert_eq!(child.wait().unwrap().code(), Some(3));
}
