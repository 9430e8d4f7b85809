//! quorate-load as a process, with the load of a small Kubernetes cluster on members that are there already.

use std::process::{Command, Output, Stdio};

use crate::cluster::{Cluster, ctl};

/// Tries 60 nodes for some seconds, in which everything is listed and compacted once. Any speed will do.
fn load(cluster: &Cluster, seconds: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-load"));
    command.args(["kubernetes", "--endpoints", &cluster.endpoints.join(",")]);
    command.args(["--nodes", "60", "--seconds", seconds, "--limit-ms", "60000", "--churn", "1000"]);
    command
}

/// Its exit code, and what it said.
fn result(output: Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn three_members_carry_a_small_kubernetes_cluster() {
    let cluster = Cluster::start(3);
    let (code, said) = result(load(&cluster, "3").output().unwrap());
    assert_eq!(code, Some(0), "{said}");
    assert!(said.starts_with("servers, 3 members, 60 nodes: carried\n"), "{said}");
    assert!(said.contains(" 0 repeated: "), "nobody else writes these objects: {said}");
    assert!(said.contains("5 lists ") && said.contains(" 1 compactions\n"), "{said}");
    // The cluster might be somebody's.
    let refusal = format!("Error: {}: the cluster is not empty\n", cluster.endpoints[0]);
    assert_eq!(result(load(&cluster, "3").output().unwrap()), (Some(1), refusal));
}

#[test]
fn servers_that_go_away_carry_nothing() {
    let mut cluster = Cluster::start(1);
    let load = load(&cluster, "600").stderr(Stdio::piped()).spawn().unwrap();
    // There are events only while the load lasts.
    while ctl(&cluster.endpoints[0], &["get", "--prefix", "/registry/events/"]).stdout.is_empty() {}
    cluster.members[0].kill().unwrap();
    let (code, said) = result(load.wait_with_output().unwrap());
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("1 members, 60 nodes: not carried: ") && said.contains(" calls failed"), "{said}");
}
