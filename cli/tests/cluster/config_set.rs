//! Tests `config set` and `config unset` on a member. The simulator tests their effects on a cluster.

use super::server::Server;
use super::undo::Shell;

const NO_SPACE: &str = "database space exceeded";

fn put(bytes: usize) -> String {
    format!("put k {}", "v".repeat(bytes))
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_ends_an_outage_until_the_quota_is_unset() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start_with(folder.path(), "unix", &["--quota-backend-bytes=10000".to_owned()]).await;
    let endpoint = server.endpoint.clone();
    let shell = Shell(&endpoint);
    shell.ok(&put(9_000));
    shell.fails(&put(9_000), 1, NO_SPACE);
    assert_eq!(shell.ok("config set quota-backend-bytes=1MB"), "All members now have a quota of 1.0 MB.\n");
    shell.ok(&put(9_000));

    server.stop().await;
    server.resume().await;
    shell.ok(&put(9_000));
    assert!(shell.ok("endpoint status -w json").contains(r#""dbSizeQuota":1000000"#));
    shell.fails("config set quota-backend-bytes=8", 1, "To confirm, add --yes");
    shell.fails("config unset quota-backend-bytes", 1, "a quota of 10 kB may discard history or stop all puts");
    shell.ok(&format!("{}; config unset quota-backend-bytes --yes", put(1)));
    shell.fails(&put(1), 1, NO_SPACE);

    shell.ok("user add root:p; user add ann:p; auth enable");
    shell.fails("--user=ann:p config set quota-backend-bytes=-1", 1, "permission denied");
    shell.ok("--user=root:p config set quota-backend-bytes=-1; --user=root:p put k v");
}

#[test]
fn wrong_settings_are_refused_before_any_call() {
    for (line, error) in [
        ("set", "needs NAME=VALUE"),
        ("set quota-backend-bytes 1GiB", "needs NAME=VALUE"),
        ("set quota-backend-bytes=0", "expected a positive size"),
        ("set quota-backend-bytes=1GiB quota-backend-bytes=2GiB", "given twice"),
        ("set max-txn-ops=5", "restart the members"),
        ("set auto-compaction-mode=revision", "in the same command"),
        ("set auto-compaction-retention=5", "could mean hours or revisions"),
        ("set auto-compaction-retention=-1h", "expected a duration"),
        ("set auto-compaction-mode=revision auto-compaction-retention=1h", "expected a number of revisions"),
        ("set auto-compaction-mode=daily auto-compaction-retention=1h", "expected periodic or revision"),
        ("unset", "needs a name"),
        ("unset quota", "is not a setting"),
    ] {
        Shell("unused:1").fails(&format!("config {line}"), 128, error);
    }
}
