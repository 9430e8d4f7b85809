//! Tests `usage` on a member and on its snapshot. ci/docs/examples.py runs the runbook for a full store.

use serde_json::Value;

use super::command::run;
use super::server::Server;

fn succeeds(server: &Server, line: &str) -> String {
    let (code, output, error) = run(&server.endpoint, &Vec::from_iter(line.split(' ')));
    assert_eq!(code, Some(0), "{line}: {output}{error}");
    output
}

fn fails(server: &Server, line: &str, expected: &str) {
    let (code, output, error) = run(&server.endpoint, &Vec::from_iter(line.split(' ')));
    assert!(code != Some(0) && output.is_empty() && error.contains(expected), "{line}: {output}{error}");
}

/// Returns the name in each row in the list of prefixes.
fn prefixes(output: &str) -> Vec<&str> {
    output.split("\n\n").nth(1).unwrap().lines().skip(1).map(|row| row.rsplit("  ").next().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_and_its_snapshot_report_the_bytes_that_the_quota_counts() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let ctl = |line: &str| succeeds(&server, line);
    // Each put counts 71 bytes, and the delete counts 70.
    for key in ["/a/b/1", "/a/b/1", "/a/b/1", "/a/aaa", "/a/zzz", "/ab/c/", "single", "/x/y/z"] {
        ctl(&format!("put {key} v"));
    }
    ctl("del /x/y/z");
    ctl("lease grant 600");
    let expected = "\
Usage at revision 10.
Leases use 64 B in addition to the keys.

  TOTAL     LIVE  HISTORY      KEYS  REVISIONS  PREFIX
  638 B    355 B    283 B         5          9  (all keys)
  355 B    213 B    142 B         3          5  /a/
  213 B     71 B    142 B         1          3  /a/b/
  141 B      0 B    141 B         0          2  /x/
                                                (3 more, see --limit)

  TOTAL     LIVE  HISTORY      KEYS  REVISIONS  LARGEST KEYS
  213 B     71 B    142 B         1          3  /a/b/1
  141 B      0 B    141 B         0          2  /x/y/z
   71 B     71 B      0 B         1          1  /a/aaa

  TOTAL     LIVE  HISTORY      KEYS  REVISIONS  MOST REWRITTEN KEYS
  213 B     71 B    142 B         1          3  /a/b/1
  141 B      0 B    141 B         0          2  /x/y/z
";
    assert_eq!(ctl("usage --limit 3"), expected);
    assert_eq!(prefixes(&ctl("usage --depth 1")), ["(all keys)", "/a/", "/x/", "/ab/"]);
    assert_eq!(prefixes(&ctl("usage /a --depth 1")), ["/a", "/a/b/", "/ab/"]);
    assert_eq!(prefixes(&ctl("usage single")), ["single"]);

    // The delete is at the compacted revision, where it is retained but not counted.
    ctl("compaction 10");
    ctl("put single w");
    ctl(&format!("put \x1b{}/k v", "n".repeat(5_000)));
    let output = ctl("usage --depth 1");
    assert_eq!(prefixes(&output), ["(all keys)", &format!(r"\x1b{}…", "n".repeat(1_023)), "/a/", "/ab/"]);
    let json = |line: &str| serde_json::from_str::<Value>(&ctl(&format!("{line} -w json"))).unwrap();
    let usage = json("usage");
    let parts = [&usage["total"]["live_bytes"], &usage["total"]["history_bytes"], &usage["lease_bytes"]];
    let total: u64 = parts.iter().map(|bytes| bytes.as_u64().unwrap()).sum();
    assert_eq!(json("endpoint status")[0]["Status"]["dbSizeInUse"], total);

    let file = format!("{}/backup.db", folder.path().display());
    ctl(&format!("snapshot save {file}"));
    ctl("put later v");
    assert_eq!(json(&format!("usage --snapshot {file}")), usage);
    assert!(run(&server.endpoint, &["usage", &file]).2.contains("use --snapshot FILE"));
    std::fs::write(&file, "text").unwrap();
    fails(&server, &format!("usage --snapshot {file}"), &file);
    fails(&server, "usage --depth 33", "--depth must be between 1 and 32");
    fails(&server, "usage --limit 0", "--limit must be between 1 and 1000");
    fails(&server, "usage a b", "at most one prefix");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_names_its_prefixes_only_to_users_who_may_read_them() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start_with(folder.path(), "unix", &["--quota-backend-bytes=8000".to_owned()]).await;
    let put = format!("put secret/k {}", "v".repeat(6_000));
    let setup = "put own/k v,user add root:p,user add ann:p,role add r,role grant-permission r read own/ --prefix,\
                 user grant-role ann r";
    setup.split(',').chain([&*put]).for_each(|line| drop(succeeds(&server, line)));
    assert!(!run(&server.endpoint, &["doctor"]).1.contains("secret/"));
    fails(&server, &put, "database space exceeded");
    succeeds(&server, "auth enable");

    assert_eq!(prefixes(&succeeds(&server, "--user=root:p usage")), ["(all keys)", "secret/", "own/"]);
    assert_eq!(prefixes(&succeeds(&server, "--user=ann:p usage own/")), ["own/"]);
    fails(&server, "--user=ann:p usage own", "permission denied");
    fails(&server, "--user=ann:p usage", "permission denied");
    let [root, ann] = ["--user=root:p", "--user=ann:p"].map(|user| run(&server.endpoint, &[user, "doctor"]).1);
    assert!(root.contains("Largest prefixes, with history: secret/ (6.1 kB), own/ (70 B)."), "{root}");
    assert!(ann.contains("NOSPACE") && !ann.contains("secret"), "{ann}");
}
