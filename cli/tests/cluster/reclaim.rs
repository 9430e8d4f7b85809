//! Tests `reclaim` on a full quota. ci/faults/way_back.py also fills the disk and the memory, and kills the members.

use std::time::Duration;

use futures_util::future::join_all;

use super::command::run;
use super::server::Server;
use super::status::{endpoint, start_with};

const QUOTA: &str = "--quota-backend-bytes=1000000";

fn check(endpoints: &str, line: &str, code: i32) -> String {
    let (found, output, error) = run(endpoints, &Vec::from_iter(line.split(' ').chain(["--command-timeout=60s"])));
    assert_eq!(found, Some(code), "{line:.80}: {output}{error}");
    output + &error
}

/// Puts values of 100 kB until the store is full. `key` returns the key for each number.
fn fill(endpoints: &str, key: fn(usize) -> String) {
    let put = |number| run(endpoints, &["put", &key(number), &"v".repeat(100_000), "--command-timeout=60s"]);
    let (_, _, error) = (0..20).map(put).find(|(code, ..)| *code != Some(0)).expect("the quota is used up");
    assert!(error.contains("database space exceeded"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_accepts_puts_on_every_member_afterwards() {
    let folder = tempfile::tempdir().unwrap();
    let members = join_all([1, 2, 3].map(|number| start_with(folder.path(), number, &[QUOTA]))).await;
    let endpoints = [1, 2, 3].map(|number| endpoint(folder.path(), number));
    let all = endpoints.join(",");
    check(&all, "put /shop/1 paid", 0);
    fill(&all, |_| "/jobs/state".to_owned());

    assert_eq!(
        check(&all, "reclaim --dry-run", 0),
        "Would discard 801 kB of history before revision 11, and any that is added meanwhile.\n"
    );
    assert!(check(&all, "alarm list", 0).contains("NOSPACE"));
    check(&all, "get /jobs/state --rev=3", 0);

    let output = check(&all, "reclaim", 0);
    assert!(
        output.starts_with("Discarding 801 kB of history before revision 11, and any that is added meanwhile.\n"),
        "{output}"
    );
    assert!(output.contains("Every member accepts large puts. The store uses 100 kB.\n"), "{output}");
    assert!(!output.contains("Defragmenting"), "{output}");
    for one in &endpoints {
        check(one, &format!("put /jobs/state {}", "v".repeat(100_000)), 0);
    }
    check(&all, "put __quoratectl/reclaim mine", 0);
    assert!(check(&all, "reclaim --yes", 1).contains("has another program's value"));
    assert_eq!(check(&all, "get __quoratectl/reclaim --print-value-only", 0), "mine\n");
    // An interrupted command may have left its key behind.
    assert_eq!(run(&all, &["put", "__quoratectl/reclaim", "written by quoratectl reclaim"]).0, Some(0));
    check(&endpoints[0], "reclaim --yes", 0);
    assert_eq!(check(&all, "get --from-key / --keys-only", 0), "/jobs/state\n\n/shop/1\n\n");
    assert_eq!(check(&all, "lease list", 0), "found 0 leases\n");

    let mut members = members.into_iter();
    members.next().unwrap().stop(Duration::ZERO).await;
    let output = check(&all, "reclaim --yes --timeout=5s", 1);
    assert!(output.contains("Warning: m1 "), "{output}");
    assert!(output.contains("Waiting: m1 ") && output.contains("Error: m1 "), "{output}");
    join_all(members.map(|member| member.stop(Duration::ZERO))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn live_data_is_named_and_kept() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start_with(folder.path(), "unix", &[QUOTA.to_owned()]).await;
    let ctl = |line: &str, code| check(&server.endpoint, line, code);
    fill(&server.endpoint, |number| format!("/jobs/{number}"));
    let output = ctl("reclaim", 1);
    let expected = "Error: too little space was freed: default uses 901 kB, and its quota is 1.0 MB. \
                    Largest prefixes, with history: /jobs/ (901 kB).";
    assert!(output.contains(expected), "{output}");
    assert!(ctl("get /jobs/ --prefix --count-only -w fields", 0).contains("\"Count\" : 9"));
    // The command's own test must not raise the alarm.
    ctl("put small v", 0);

    ctl("del /jobs/ --prefix", 0);
    assert!(ctl("reclaim", 0).contains("The store uses 4.1 kB."));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_root_reclaims_and_a_low_request_limit_does_not_matter() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start_with(folder.path(), "unix", &["--max-request-bytes=20000".to_owned()]).await;
    let ctl = |line: &str, code| check(&server.endpoint, line, code);
    for line in ["put k 1", "put k 2", "user add root:p", "user add ann:p", "auth enable"] {
        ctl(line, 0);
    }
    assert!(!ctl("reclaim --user=ann:p --timeout=0s", 1).contains("Discarding"));
    ctl("get k --rev=2 --user=root:p", 0);
    ctl("reclaim --yes --user=root:p", 0);
    assert!(ctl("get k --rev=2 --user=root:p", 1).contains("has been compacted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_named_if_they_fill_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start_with(folder.path(), "unix", &["--quota-backend-bytes=1000".to_owned()]).await;
    let is_granted = |_: &u32| run(&server.endpoint, &["lease", "grant", "600", "--command-timeout=60s"]).0 == Some(0);
    assert!((0..20).take_while(is_granted).count() < 20);
    let output = check(&server.endpoint, "reclaim", 1);
    assert!(output.contains("too little space was freed") && output.contains(" Leases use "), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_port_for_http_is_not_taken_for_etcd() {
    let folder = tempfile::tempdir().unwrap();
    let http = format!("--listen-client-http-urls=unix://{}/http.sock", folder.path().display());
    let server = Server::start_with(folder.path(), "unix", &[QUOTA.to_owned(), http]).await;
    fill(&server.endpoint, |_| "/jobs/state".to_owned());
    let output = check(&server.endpoint, "reclaim", 0);
    assert!(output.contains("The store uses 100 kB.") && !output.contains("Defragmenting"), "{output}");
}
