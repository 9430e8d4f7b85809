//! Tests `upgrade finalize` and the notes about a pending upgrade, on a data directory of an earlier release.

use std::process::Command;

use quorate_core::entry::FEATURE_LEVEL;

use super::command::run;
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tar and xz"]
async fn an_upgrade_is_pending_until_it_is_finalized_with_all_members_running() {
    let folder = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/tests/released/format-1-3284556/one-clean.tar.xz");
    assert!(Command::new("tar").args(["-xf", archive]).current_dir(&folder).status().unwrap().success());
    std::fs::rename(folder.path().join("m1"), folder.path().join("data")).unwrap();
    let server = Server::start(folder.path()).await;
    let succeeds = |line: &str| {
        let (code, output, error) = run(&server.endpoint, &Vec::from_iter(line.split(' ')));
        assert_eq!(code, Some(0), "{line}: {output}{error}");
        output
    };

    let added =
        succeeds(&format!("member add down --learner --peer-urls=unix://{}/down.sock", folder.path().display()));
    let id = added.split_whitespace().nth(1).unwrap();
    let (code, _, error) = run(&server.endpoint, &["upgrade", "finalize"]);
    assert!(code == Some(1) && error.contains("cannot finalize") && error.contains(id), "{error}");
    succeeds(&format!("member remove {id}"));

    let (code, _, error) = run(&server.endpoint, &["quota", "set", "/a/", "1MiB"]);
    assert!(code == Some(1) && error.contains("prefix quotas need feature level 9"), "{error}");

    let note = format!("An upgrade from feature level 3 to {FEATURE_LEVEL} is pending");
    let status = succeeds("status");
    assert!(status.contains(" is healthy") && status.contains(&note), "{status}");
    assert!(succeeds("status -w json").contains(&format!(r#""pending_upgrade":{{"from":3,"to":{FEATURE_LEVEL}}}"#)));
    assert!(run(&server.endpoint, &["doctor", "-w", "json"]).1.contains(&format!(r#""notes":["{note}"#)));

    for result in ["Upgrade finalized", "Nothing to finalize"] {
        assert_eq!(
            succeeds("upgrade finalize"),
            format!("{result}. The cluster is at feature level {FEATURE_LEVEL}.\n")
        );
    }
    assert!(!succeeds("status").contains("pending"));
}
