//! Tests `status` and `migrate status`, and `doctor` on a cluster that has not formed yet.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_launcher::{ClusterState, Member, arguments, initial_cluster};
use quorate_server::config::CommandLine;
use quorate_server::launch::{Running, launch_member};

use super::command::run;

pub(super) fn endpoint(directory: &Path, number: usize) -> String {
    format!("unix://{}/m{number}.sock", directory.display())
}

/// Starts the member with this number, from 1 to 3, without waiting until it is ready.
pub(super) async fn start(directory: &Path, number: usize) -> Running {
    start_with(directory, number, &[]).await
}

pub(super) async fn start_with(directory: &Path, number: usize, flags: &[&str]) -> Running {
    let members = [1, 2, 3].map(|n| {
        let (name, peer_url) = (format!("m{n}"), format!("unix://{}/peer{n}.sock", directory.display()));
        Member::new(&name, directory.join(&name), endpoint(directory, n), peer_url)
    });
    let mut args = arguments(members[number - 1].flags(&initial_cluster(&members), ClusterState::New));
    args.extend(flags.iter().map(ToString::to_string));
    let CommandLine::Serve(config) = CommandLine::parse(&args, &BTreeMap::new()).unwrap() else { unreachable!() };
    launch_member(&config, false).await.unwrap()
}

/// Repeats a command until its output contains `text`. Returns its exit code and its output.
fn run_until(endpoint: &str, words: &[&str], text: &str) -> (Option<i32>, String) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let (code, output, error) = run(endpoint, words);
        if output.contains(text) {
            return (code, output);
        }
        assert!(Instant::now() < deadline, "{words:?} does not print {text:?}: {output}{error}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_described_while_it_forms_serves_and_loses_a_member() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, first) = (directory.path(), endpoint(directory.path(), 1));
    let (m1, m2) = (start(directory, 1).await, start(directory, 2).await);
    let waiting =
        r#""kind":"starting","problem":"is running, but its new cluster is waiting for m3","advice":"start m3;"#;
    assert_eq!(run_until(&first, &["doctor", "-w", "json", "--dial-timeout=500ms"], waiting).0, Some(1));
    assert_eq!(run_until(&first, &["status", "--dial-timeout=500ms"], "m3;").0, Some(1));

    let m3 = start(directory, 3).await;
    let (code, output) = run_until(&first, &["status"], " is healthy: 3 of 3 members respond.\n");
    assert_eq!((code, output.matches(" leader ").count(), output.matches(" follower ").count()), (Some(0), 1, 2));
    assert!(output.lines().all(|line| line.chars().count() <= 80), "{output}");

    assert_eq!(run_until(&first, &["migrate", "status"], "\nThe move is complete.\n").0, Some(0));

    m3.stop(Duration::from_secs(1)).await;
    let (code, output) = run_until(&first, &["status", "-w", "json"], r#""state":"degraded""#);
    let stopped = format!(r#""endpoint":"{}","role":"unknown","problem":"#, endpoint(directory, 3));
    assert!(code == Some(0) && output.contains(&stopped), "{output}");
    let (code, output, _) = run(&first, &["migrate", "status", "-w", "json"]);
    assert!(code == Some(1) && output.contains(r#"{"kind":"down","text":"m3 "#), "{output}");
    tokio::join!(m1.stop(Duration::ZERO), m2.stop(Duration::ZERO));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_quorum_fails_or_says_that_it_may_be_out_of_date() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, first) = (directory.path(), endpoint(directory.path(), 1));
    let (m1, m2, m3) = (start(directory, 1).await, start(directory, 2).await, start(directory, 3).await);
    run_until(&first, &["status"], " is healthy: 3 of 3 members respond.\n");
    for command in ["usage", "status"] {
        let (code, output, _) = run(&first, &[command, "-w", "json"]);
        assert!(code == Some(0) && !output.contains("unconfirmed"), "{output}");
    }

    tokio::join!(m2.stop(Duration::ZERO), m3.stop(Duration::ZERO));
    for (command, format, expected) in [
        ("status", "json", r#""unconfirmed":true"#),
        ("usage", "json", r#""unconfirmed":true"#),
        ("status", "simple", "own view, and may be out of date"),
        ("usage", "simple", "one member's view, and may be out of date"),
    ] {
        let output = run(&first, &[command, "-w", format]).1;
        assert!(output.contains(expected), "{output}");
    }
    for group in ["lease", "quota", "member", "alarm"] {
        let (code, output, _) = run(&first, &[group, "list", "--command-timeout=2s"]);
        assert!(code != Some(0) && output.is_empty(), "{group}: {output}");
    }
    m1.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_highest_priority_is_shown_and_takes_the_leadership_back() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let first = endpoint(directory, 1);
    let m1 = start(directory, 1).await;
    let m2 = start_with(directory, 2, &["--leader-priority=1"]).await;
    let m3 = start_with(directory, 3, &["--leader-priority=7"]).await;
    run_until(&first, &["status"], "\nLeader priorities: m3 has 7, m2 has 1.\n");
    run_until(&first, &["status", "-w", "json"], r#""leader_priority":7"#);
    run_until(&first, &["move-leader", "m3"], "transferred");
    let (code, _, error) = run(&endpoint(directory, 3), &["move-leader", "m2"]);
    assert!(code == Some(0) && error.contains("m3 has a higher --leader-priority"), "{error}");
    run_until(&first, &["status"], "\nLeader m3,");
    tokio::join!(m1.stop(Duration::ZERO), m2.stop(Duration::ZERO), m3.stop(Duration::ZERO));
}

#[test]
fn the_version_flag_prints_the_version() {
    let (code, output, _) = run("unix://nobody", &["--version"]);
    assert_eq!((code, &output), (Some(0), &run("unix://nobody", &["version"]).1));
    assert!(output.contains("Quorate version: "), "{output}");
}

#[test]
fn a_mistyped_flag_gets_a_suggestion_in_a_pipe_too() {
    let (code, _, error) = run("unix://nobody", &["get", "--prefx", "a"]);
    assert!(code == Some(1) && error.ends_with("\nDid you mean --prefix?\n"), "{error}");
}
