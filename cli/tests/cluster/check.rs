//! Tests the `check` command.

use rustix::process::Signal;

use super::command::{Going, run, wait_for};
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_check_deletes_exactly_its_own_keys() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    for words in [&["check", "datascale", "--load", "l", "--prefix", "t/"][..], &["check", "perf", "--prefix", "t/"]] {
        let mut check = Going::start(&server.endpoint, words);
        while run(&server.endpoint, &["get", "t/", "--prefix", "--keys-only", "--limit=1", "--command-timeout=60s"])
            .1
            .is_empty()
        {}
        run(&server.endpoint, &["put", "t/001", "of another client", "--command-timeout=60s"]);
        assert_eq!(check.end(Signal::INT), -Signal::INT.as_raw(), "{words:?}");
        let left = run(&server.endpoint, &["del", "t/", "--prefix", "--prev-kv"]).1;
        assert_eq!(left, "1\nt/001\nof another client\n", "{words:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn datascale_measures_a_member_that_serves() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let (endpoints, errors) = (format!("unix://none,{}", server.endpoint), folder.path().join("errors"));
    let words = ["check", "datascale", "--load", "l"];
    let mut check = Going::with_errors(&endpoints, &words, std::fs::File::create(&errors).unwrap().into());
    assert!(check.lines.next().unwrap().unwrap().starts_with("Start data scale check"));
    wait_for(&errors, &format!("Measuring the memory of {}.", server.endpoint));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_refuses_a_prefix_that_is_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "t/mine", "1"]);
    for name in ["perf", "datascale"] {
        assert_eq!(run(&server.endpoint, &["check", name, "--prefix", "t/"]).0, Some(3));
    }
    assert_eq!(run(&server.endpoint, &["get", "t/mine"]).1, "t/mine\n1\n");
}
