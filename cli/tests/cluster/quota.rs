//! Tests `quota` on a member. The simulator's trial `tenants` tests which writes are refused.

use super::server::Server;
use super::undo::Shell;

/// Returns a put that counts `bytes` against a quota.
fn put(key: &str, bytes: usize) -> String {
    format!("put {key} {}", "v".repeat(bytes - key.len() - 64))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_prefix_is_reported_and_stops_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start_with(folder.path(), "unix", &["--quota-backend-bytes=10000".to_owned()]).await;
    let shell = Shell(&server.endpoint);
    assert_eq!(shell.ok("quota list"), "There are no quotas.\n");
    assert!(shell.run("quota set /r/ 5kB").2.contains("can still use up the store's quota of 10 kB"));
    assert_eq!(shell.run("quota set /r/ 1kB --each").2, "");
    shell.ok(&[put("/r/a/1", 900), put("/r/b/1", 100), put("/r/b/1", 100)].join("; "));

    let refusal = "code = ResourceExhausted desc = prefix quota exceeded: \"/r/a/\" uses 900 live bytes and this write needs 101, but \
                   the quota of 1000 bytes for each child of \"/r/\" allows new keys only up to 1000";
    shell.fails(&put("/r/a/2", 101), 1, refusal);
    shell.fails(&put("/r/a/1", 1_101), 1, "allows writes only up to 2000; raise the quota");
    // This put is also beyond the store's quota.
    shell.fails(&put("/r/c", 20_000), 1, "prefix quota exceeded");
    assert_eq!(shell.ok("alarm list"), "");

    let list = "  LIMIT     USED   USE%  PREFIX
 5.0 kB   1.0 kB    20%  /r/
 1.0 kB    900 B    90%  /r/ --each (largest: /r/a/)
";
    assert_eq!(shell.ok("quota list"), list);
    let first = r#"{"quotas":[{"prefix":"L3Iv","each":false,"limit_bytes":5000,"largest":"L3Iv","used_bytes":1000},"#;
    assert!(shell.ok("quota list -w json").starts_with(first));
    let usage = "
  TOTAL    LIMIT     LIVE  HISTORY      KEYS  REVISIONS  PREFIX
 1.1 kB        -   1.0 kB    100 B         2          3  (all keys)
 1.1 kB   5.0 kB   1.0 kB    100 B         2          3  /r/
  900 B   1.0 kB    900 B      0 B         1          1  /r/a/
";
    assert!(shell.ok("usage").contains(usage), "{}", shell.ok("usage"));
    let finding = r#""kind":"prefix-quota","problem":"has used 90% of the quota for a child of \"/r/\"""#;
    assert!(shell.run("doctor -w json").1.contains(finding), "{:?}", shell.run("doctor -w json"));

    shell.ok(&format!("del /r/a/1; {}; del /r/a/2", put("/r/a/2", 1_000)));
    shell.fails(&put("/r/a/2", 1_000), 1, "uses 2040 bytes with history");
    shell.ok(&format!("compaction 7; {}", put("/r/a/2", 1_000)));
    shell.ok(&format!("quota remove /r/ --each; {}", put("/r/a/3", 1_000)));
    assert!(!shell.run("doctor -w json").1.contains("prefix-quota"));

    assert!(shell.run("quota set /r/ 500").2.contains("2.1 kB are already in use"));
    shell.fails("lock /r/lock true", 1, "prefix quota exceeded");
    // This quota has no room for the large put with which `reclaim` tests a member.
    shell.ok("quota set __quoratectl/ 300; reclaim --yes");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `reclaim` waits for the member"]
async fn the_remedy_in_a_refusal_makes_room() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start_with(folder.path(), "unix", &[]).await;
    let shell = Shell(&server.endpoint);
    let (small, large) = (put("/a", 900), put("/a", 1_500));
    shell.ok(&format!("quota set / 1kB; {small}; {small}"));
    shell.fails(&small, 1, "discard the history of all keys with `quoratectl reclaim`");
    shell.ok(&format!("reclaim --yes; {small}"));
    shell.fails(&large, 1, "raise the quota with `quoratectl quota set`");
    shell.ok(&format!("quota set / 2kB; {large}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_explained_and_strangers_learn_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let shell = Shell(&server.endpoint);
    for size in ["0", "10XB", "MiB", "1e3", "99999EiB"] {
        shell.fails(&format!("quota set /a/ {size}"), 128, "invalid size");
    }
    shell.fails("quota set /a/", 128, "needs a prefix and a size");
    shell.fails(&format!("quota set {} 1MiB", "a".repeat(1_025)), 1, "at most 1024 bytes");
    shell.ok("quota set /a/ 1");
    shell.fails("quota remove /a/ --each", 1, "there is no quota for each child of /a/");

    shell.ok("user add root:p; user add ann:p; role add r; role grant-permission r write /a/own; user grant-role ann r; auth enable");
    shell.fails("--user=ann:p put /a/own v", 1, "prefix quota exceeded");
    for line in ["put /a/other v", "quota set /a/ 1GiB", "quota remove /a/", "quota list"] {
        shell.fails(&format!("--user=ann:p {line}"), 1, "permission denied");
    }
    shell.fails("put /a/own v", 1, "user name is empty");
}

async fn check_restored(file: &str, list: &str) {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    Shell("unused:1").ok(&format!("snapshot restore {file} --data-dir={}", data.display()));
    let server = Server::start(folder.path()).await;
    assert_eq!(Shell(&server.endpoint).ok("quota list"), list);
    Shell(&server.endpoint).fails(&put("/b/2", 200), 1, "prefix quota exceeded");
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_survive_a_restart_a_snapshot_and_the_archive() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let mut server = Server::start_with(folder.path(), "unix", &[format!("--archive={}", path("archive"))]).await;
    let endpoint = server.endpoint.clone();
    let shell = Shell(&endpoint);
    shell.ok("quota set /a/ 1MiB --each; quota set /gone/ 1MiB; archive base; quota remove /gone/; quota set /b/ 300");
    let list = shell.ok(&format!("{}; snapshot save {}; quota list", put("/b/1", 200), path("saved.db")));
    server.stop().await;
    shell.ok(&format!("archive export {} {}", path("archive"), path("exported.db")));
    server.resume().await;
    assert_eq!((shell.ok("quota list"), list.lines().count()), (list.clone(), 3));
    for file in ["saved.db", "exported.db"] {
        check_restored(&path(file), &list).await;
    }
}
