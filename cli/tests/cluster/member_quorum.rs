//! Tests `member can-stop`, and the question of `member remove`.

use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use futures_util::future::join_all;

use super::command::{quoratectl, run};
use super::server::Server;
use super::status::{endpoint, start};

/// Runs `line`, and checks its exit code and a part of its output.
#[track_caller]
fn check(endpoint: &str, line: &str, code: i32, text: &str) {
    let (found, output, error) = run(endpoint, &Vec::from_iter(line.split(' ')));
    assert!(
        found == Some(code) && (output.contains(text) || error.contains(text)),
        "{line}: {found:?} {output}{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_can_stop_only_while_the_others_have_a_healthy_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, first) = (directory.path(), endpoint(directory.path(), 1));
    let (m1, m2, m3) = tokio::join!(start(directory, 1), start(directory, 2), start(directory, 3));
    check(&first, "member can-stop m3 --wait 1m", 0, "m3 can stop");
    check(&first, "member can-stop m9 --wait 1h", 128, "The members are m1, m2, m3");
    check(&first, "member can-stop m3 --wait soon", 128, "--wait needs seconds");
    check(&first, "member remove m3", 1, "removing m3 leaves 2 voters");

    m3.stop(Duration::ZERO).await;
    check(&first, "member can-stop m3 --wait 1m", 0, "m3 can stop");
    check(&first, "member can-stop m2 --wait 300ms", 1, "m2 must not stop: a quorum needs 2 healthy voters");

    let mut waiting = quoratectl(&first, &["member", "can-stop", "m2", "--wait=1m"]).spawn().unwrap();
    let m3 = start(directory, 3).await;
    assert!(waiting.wait().unwrap().success());
    join_all([m1, m2, m3].map(|member| member.stop(Duration::ZERO))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a member refuses a removal for five seconds after its start"]
async fn only_the_removal_of_a_working_voter_needs_a_confirmation() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, first) = (directory.path(), endpoint(directory.path(), 1));
    let (m1, m2, m3) = tokio::join!(start(directory, 1), start(directory, 2), start(directory, 3));
    check(&first, "member can-stop m3 --wait 1m", 0, "m3 can stop");
    m3.stop(Duration::ZERO).await;
    check(&first, "member can-stop m3 --wait 1m", 0, "m3 can stop");
    check(&first, "member remove m3", 0, "removed from cluster");
    check(&first, "member remove m2", 1, "the data has a single copy. Nothing was changed. To confirm, add --yes");
    check(&first, "member remove m2 --yes", 0, "removed from cluster");
    join_all([m1, m2].map(|member| member.stop(Duration::ZERO))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_can_never_stop_and_etcdctl_has_no_new_flag() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path()).await;
    check(&server.endpoint, "member can-stop default --wait 1h", 1, "a cluster of one voter has no quorum without it");
    let output = quoratectl(&server.endpoint, &["member", "remove", "1", "--yes"]).arg0("etcdctl").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("unknown flag: --yes"));
    let output = quoratectl(&server.endpoint, &["member", "remove", "1"]).arg0("etcdctl").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("member not found"), "{output:?}");
    server.stop().await;
}
