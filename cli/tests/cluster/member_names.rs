//! Tests members' names as arguments, and how `move-leader` finds the leader.

use std::os::unix::process::CommandExt as _;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::command::{OnTerminal, quoratectl, run};
use super::server::Server;
use super::status::{endpoint, start};

#[tokio::test(flavor = "multi_thread")]
async fn move_leader_takes_a_name_and_finds_the_leader_through_a_follower() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let members = [start(directory, 1).await, start(directory, 2).await, start(directory, 3).await];
    let deadline = Instant::now() + Duration::from_secs(60);
    // An election on a busy machine may interfere, so the whole sequence is retried.
    let moves_to_follower = || {
        let status: Value = serde_json::from_str(&run(&endpoint(directory, 1), &["status", "-w", "json"]).1).ok()?;
        let number = if status["clusters"][0]["leader"].as_str()? == "m1" { 2 } else { 1 };
        let (follower, name) = (endpoint(directory, number), format!("m{number}"));
        let as_etcdctl = quoratectl(&follower, &["move-leader", &name]).arg0("etcdctl").output().unwrap();
        assert!(String::from_utf8_lossy(&as_etcdctl.stderr).contains("invalid syntax"));
        let moved = run(&follower, &["move-leader", &name]).1;
        let (from, to) = moved.trim().strip_prefix("Leadership transferred from ")?.split_once(" to ")?;
        (from != to && run(&follower, &["member", "list"]).1.contains(&format!("{to}, started, {name},"))).then_some(())
    };
    while moves_to_follower().is_none() {
        assert!(Instant::now() < deadline, "the leadership does not move");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    futures_util::future::join_all(members.map(|member| member.stop(Duration::ZERO))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_commands_take_names_and_list_them_after_a_mistake() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let ctl = |line: &str| run(&server.endpoint, &Vec::from_iter(line.split(' ')));
    let moved = format!("unix://{}/moved.sock", folder.path().display());
    assert_eq!(ctl(&format!("member update default --peer-urls={moved}")).0, Some(0));
    assert!(ctl("member list").1.contains(&moved));
    assert!(ctl("member promote default").2.contains("can only promote a learner"));
    assert!(ctl("member remove default").2.contains("etcdserver: "));
    let (code, _, error) = ctl("member remove defualt");
    assert!(code == Some(128) && error.starts_with("Error: bad member ID arg"), "{error}");
    for words in [&["member", "remove", "defualt"][..], &["member", "promote", "e1"], &["move-leader", "m9"]] {
        let (_, seen) = OnTerminal::start(quoratectl(&server.endpoint, words)).finish();
        assert!(seen.contains("The members are default.") && !seen.contains("strconv"), "{seen}");
    }
}

#[test]
fn an_invalid_id_keeps_its_exit_code_if_the_members_cannot_be_listed() {
    for line in ["member remove zz", "move-leader zz", "member promote zz --user=a:b --dial-timeout=200ms"] {
        let (code, _, error) = run("unix://none", &Vec::from_iter(line.split(' ').chain(["--command-timeout=200ms"])));
        assert!(code == Some(128) && error.contains("invalid syntax") && error.contains("cannot be listed"), "{error}");
    }
}
