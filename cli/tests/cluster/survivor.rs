//! The commands that read a stopped member's data directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quorate_launcher::programs;

use super::command::quoratectl;
use super::server::Server;

/// Lists `path` and everything in it with the time of the last change to its contents, owner or mode.
fn changes(path: &Path) -> Vec<(PathBuf, i64, i64)> {
    let metadata = fs::symlink_metadata(path).unwrap();
    let inside = fs::read_dir(path).into_iter().flatten().flat_map(|entry| changes(&entry.unwrap().path()));
    inside.chain([(path.to_owned(), metadata.ctime(), metadata.ctime_nsec())]).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_member_is_compared_and_exported_without_any_change() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let mut server = Server::start(folder.path()).await;
    let endpoint = server.endpoint.clone();
    let output =
        |line: &str| quoratectl(&endpoint, &Vec::from_iter(line.split(' '))).current_dir(&folder).output().unwrap();
    let succeeds = |line: &str| {
        let output = output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    };
    let fails = |line: &str, text: &str| {
        let output = output(line);
        assert!(
            output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(text),
            "{output:?}"
        );
    };
    for line in ["put flushed 1", "defrag", "put logged 2"] {
        succeeds(line);
    }
    fails("survivor report data --timeout 1ms", "in use");
    server.stop().await;
    // Other commands use a copy, because the stopped server's threads may still be closing its files.
    let copied = programs::command("cp").args(["-a", "data", "copy"]).current_dir(&folder).status();
    assert!(copied.unwrap().success());
    fs::remove_file(path("copy/member/lock")).unwrap();
    let before = changes(&path("copy"));

    let report = succeeds("survivor report copy");
    let mut stale: serde_json::Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(stale["keys"], 2);
    (stale["term"], stale["index"], stale["revision"]) = (0.into(), 99.into(), 99.into());
    fs::write(path("stale.json"), format!("\u{feff}{stale:#}\r\n")).unwrap();
    fs::write(path("own.json"), report).unwrap();
    fs::write(path("empty.json"), "").unwrap();
    assert!(succeeds("survivor compare stale.json own.json copy").ends_with(b"\nKeep default (own.json)\n"));
    fails("survivor compare own.json empty.json", "empty.json: it is empty");

    succeeds("snapshot export copy saved.db");
    fails("snapshot export copy own.json", "already exists");
    fails("survivor compare saved.db", "is not the output of");
    assert_eq!(succeeds("snapshot export copy -"), fs::read(path("saved.db")).unwrap());
    assert_eq!(succeeds("snapshot status copy"), succeeds("snapshot status saved.db"));
    succeeds("snapshot restore saved.db --data-dir from-file --bump-revision 0");
    succeeds("snapshot restore copy/member/kv --data-dir from-directory --bump-revision 0");
    assert_eq!(succeeds("hashkv from-directory"), succeeds("hashkv copy"));
    assert_eq!(succeeds("hashkv from-file"), succeeds("hashkv copy"));
    assert_ne!(succeeds("hashkv copy/member/kv"), succeeds("hashkv from-directory"));
    assert_eq!(changes(&path("copy")), before);
}
