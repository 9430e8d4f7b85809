//! Checks that quoratectl handles stdin, exit codes and signals as etcdctl does, because scripts rely on them.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Output, Stdio};

use crate::processes::{Cluster, command, quoratectl};

/// Runs `program` with `stdin`.
fn run(program: &Path, endpoints: &str, args: &[&str], stdin: &[u8]) -> Output {
    let mut command = command(program, endpoints, args);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _ = child.stdin.take().unwrap().write_all(stdin);
    child.wait_with_output().unwrap()
}

#[test]
fn a_lock_ends_as_its_program_does() {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints[0];
    let folder = tempfile::tempdir().unwrap();
    let etcdctl = folder.path().join("etcdctl");
    symlink(quoratectl(), &etcdctl).unwrap();
    let lock = |program: &Path, exec: &[&str]| {
        let ended = run(program, endpoint, &[&["lock", "l", "--"], exec].concat(), b"input\n");
        // Whatever happened, the lock is free again.
        let keys = run(program, endpoint, &["get", "l", "--prefix", "--keys-only"], b"").stdout;
        assert_eq!(String::from_utf8_lossy(&keys), "", "{exec:?}");
        let error = String::from_utf8(ended.stderr).unwrap();
        (ended.status.code(), String::from_utf8(ended.stdout).unwrap(), error)
    };
    let failed = |code, error: &str| (Some(code), String::new(), format!("Error: {error}\n"));
    assert_eq!(lock(&etcdctl, &["cat"]), (Some(0), String::new(), String::new()));
    assert_eq!(lock(quoratectl(), &["cat"]), (Some(0), "input\n".to_owned(), String::new()));
    assert_eq!(lock(&etcdctl, &["sh", "-c", "exit 7"]), failed(7, "exit status 7"));
    assert_eq!(lock(&etcdctl, &["sh", "-c", "kill -KILL $$"]), failed(255, "signal: killed"));
    assert_eq!(lock(&etcdctl, &["/no/such"]), failed(1, "fork/exec /no/such: no such file or directory"));
    let missing = r#"exec: "no-such-program": executable file not found in $PATH"#;
    assert_eq!(lock(&etcdctl, &["no-such-program"]), failed(1, missing));
}

#[test]
fn a_reader_that_stops_ends_the_command_silently() {
    let cluster = Cluster::start(1);
    let value = "x".repeat(1 << 20);
    assert!(run(quoratectl(), &cluster.endpoints[0], &["put", "long"], value.as_bytes()).status.success());
    let mut command = command(quoratectl(), &cluster.endpoints[0], &["get", "long"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // It is more than a pipe holds.
    child.stdout.take().unwrap().read_exact(&mut [0; 5]).unwrap();
    let ended = child.wait_with_output().unwrap();
    assert_eq!(ended.status.signal(), Some(13), "{ended:?}");
    assert!(ended.stderr.is_empty());
}
