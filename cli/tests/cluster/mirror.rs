//! Tests the `make-mirror` command.

use rustix::process::Signal;

use crate::command::{Going, run};
use crate::server::Server;

/// Waits until `key` has `value`.
fn wait_for(endpoint: &str, key: &str, value: &str) {
    while run(endpoint, &["get", key, "--print-value-only"]).1 != format!("{value}\n") {
        std::thread::yield_now();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_has_all_keys_and_follows_after_either_side_was_away() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let mut source = Server::start(folders[0].path()).await;
    let mut copy = Server::start(folders[1].path()).await;
    for (key, value) in [("a/1", "one"), ("a/2", "two"), ("b", "other")] {
        assert_eq!(run(&source.endpoint, &["put", key, value]).0, Some(0));
    }
    let words = ["make-mirror", "--prefix", "a/", "--dest-prefix", "copy/", "--max-txn-ops", "1", &copy.endpoint];
    let mut mirror = Going::start(&source.endpoint, &words);
    wait_for(&copy.endpoint, "copy/2", "two");
    copy.stop().await;
    run(&source.endpoint, &["put", "a/2", "changed"]);
    run(&source.endpoint, &["del", "a/1"]);
    copy.resume().await;
    wait_for(&copy.endpoint, "copy/2", "changed");
    source.stop().await;
    source.resume().await;
    run(&source.endpoint, &["put", "a/3", "three"]);
    wait_for(&copy.endpoint, "copy/3", "three");
    let all = run(&copy.endpoint, &["get", "", "--prefix"]).1;
    assert_eq!(all, "copy/2\nchanged\ncopy/3\nthree\n");
    // Not SIGINT: what a shell starts in the background ignores it.
    assert_eq!(mirror.end(Signal::TERM), -15);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_whose_history_is_gone_ends_with_its_reason() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (server, copy) = (Server::start(folders[0].path()).await, Server::start(folders[1].path()).await);
    run(&server.endpoint, &["put", "a", "1"]);
    run(&server.endpoint, &["put", "a", "2"]);
    run(&server.endpoint, &["compaction", "3"]);
    let (code, _, error) = run(&server.endpoint, &["make-mirror", "--rev", "2", &copy.endpoint]);
    assert_eq!((code, error.contains("required revision has been compacted")), (Some(1), true), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_not_copied_onto_itself() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "a/1", "one"]);
    for flags in [&[][..], &["--prefix", "a/"], &["--prefix", "a/", "--dest-prefix", "a/b/"]] {
        let words = [&["make-mirror", &server.endpoint], flags].concat();
        let (code, _, error) = run(&server.endpoint, &words);
        assert_eq!((code, error.contains("are the same cluster")), (Some(128), true), "{error}");
    }
    assert_eq!(run(&server.endpoint, &["get", "", "--prefix"]).1, "a/1\none\n");
    assert_eq!(run(&server.endpoint, &["lease", "list"]).1, "found 0 leases\n");
    // Beside each other there is room for both.
    let words = ["make-mirror", "--prefix", "a/", "--dest-prefix", "b/", &server.endpoint];
    let mut mirror = Going::start(&server.endpoint, &words);
    wait_for(&server.endpoint, "b/1", "one");
    mirror.end(Signal::TERM);
}
