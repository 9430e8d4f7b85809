//! Tests the `lock` command.

use std::fs::File;

use super::command::{Going, run, wait_for};
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_is_lost_while_its_program_runs_is_not_passed_over() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path()).await;
    let errors = folder.path().join("errors");
    let end = folder.path().join("end");
    let program = format!("echo locked; until [ -e {} ]; do sleep 0.1; done", end.display());
    let words = ["lock", "l", "--ttl=1", "--", "sh", "-c", &program];
    let mut lock = Going::with_errors(&server.endpoint, &words, File::create(&errors).unwrap().into());
    assert_eq!(lock.lines.next().unwrap().unwrap(), "locked");
    server.stop().await;
    wait_for(&errors, "the lease of lock l has expired");
    server.resume().await;
    std::fs::write(end, "").unwrap();
    assert_eq!(lock.wait(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_whose_lease_was_revoked_does_not_run_its_program() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "l/holder", "yes"]);
    let mut waiter = Going::start(&server.endpoint, &["lock", "l", "--ttl=600", "--", "echo", "locked"]);
    let began = std::time::Instant::now();
    let lease = loop {
        assert!(began.elapsed().as_secs() < 60, "the waiter has not created its key");
        let keys = run(&server.endpoint, &["get", "l/", "l/holder", "--keys-only"]).1;
        if let Some(lease) = keys.trim().strip_prefix("l/") {
            break lease.to_owned();
        }
    };
    assert_eq!(run(&server.endpoint, &["lease", "revoke", &lease]).0, Some(0));
    run(&server.endpoint, &["del", "l/holder"]);
    assert_eq!((waiter.wait(), waiter.lines.next().is_some()), (1, false));
}
