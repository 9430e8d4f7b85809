//! Runs `quorate-load kubernetes` against members that are already running.

use std::process::{Command, Output, Stdio};

use quorate_api::etcdserverpb::RangeRequest;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_launcher::{Cluster, programs, test_program};
use quorate_server::config::CommandLine;
use quorate_server::launch::launch_member;

/// Runs a member until it is killed, in a process that [`test_program::start_cluster`] has started. Does nothing in a
/// normal test run.
#[tokio::test(flavor = "multi_thread")]
async fn member() {
    let Some(flags) = test_program::member_arguments() else { return };
    let Ok(CommandLine::Serve(config)) = CommandLine::parse(&flags, &[].into()) else { panic!("{flags:?}") };
    let Ok(mut running) = launch_member(&config, false).await else { panic!("the member failed to start") };
    panic!("{}", running.failed().await);
}

/// Returns a command that simulates 60 nodes, with one round of lists and one compaction. Any latency is accepted.
fn load(cluster: &Cluster, seconds: &str) -> Command {
    let mut command = programs::command(env!("CARGO_BIN_EXE_quorate-load"));
    command.args(["kubernetes", "--endpoints", &cluster.endpoints().join(",")]);
    command.args(["--nodes", "60", "--seconds", seconds, "--limit-ms", "60000", "--churn", "1000"]);
    command
}

/// Returns the exit code and stderr.
fn result(output: Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn three_members_carry_a_small_kubernetes_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = test_program::start_cluster("member", directory.path(), 3).unwrap();
    let (code, stderr) = result(load(&cluster, "3").output().unwrap());
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stderr.starts_with("servers, 3 members, 60 nodes: carried\n"), "{stderr}");
    assert!(stderr.contains(" 0 repeated: "), "nobody else writes these objects: {stderr}");
    assert!(stderr.contains("5 lists ") && stderr.contains(" 1 compactions\n"), "{stderr}");
    // A cluster that contains keys might be in use, so the second run must refuse it.
    let refusal = format!("Error: {}: the cluster is not empty\n", cluster.endpoints()[0]);
    assert_eq!(result(load(&cluster, "3").output().unwrap()), (Some(1), refusal));
}

#[tokio::test]
async fn servers_that_go_away_carry_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = test_program::start_cluster("member", directory.path(), 1).unwrap();
    let load = load(&cluster, "600").stderr(Stdio::piped()).spawn().unwrap();
    // The first event shows that the measurement has begun.
    let mut client = KvClient::connect(cluster[0].member.client_url.clone()).await.unwrap();
    let events =
        RangeRequest { key: "/registry/events/".into(), range_end: "/registry/events0".into(), ..Default::default() };
    let began = std::time::Instant::now();
    while client.range(events.clone()).await.unwrap().into_inner().kvs.is_empty() {
        assert!(began.elapsed().as_secs() < 300, "the measurement has not begun");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    cluster[0].process.kill();
    let (code, stderr) = result(load.wait_with_output().unwrap());
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("1 members, 60 nodes: not carried: ") && stderr.contains(" calls failed"), "{stderr}");
}
