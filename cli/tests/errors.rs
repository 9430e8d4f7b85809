//! Under its own name, quoratectl gives a script one plain error. Under the name etcdctl, it keeps etcdctl's output.

use std::path::Path;

use quorate_launcher::programs;
use rustix::process::Signal;

use crate::processes::{Cluster, as_etcdctl, command, quoratectl};

/// Runs `line` with `ETCDCTL_API=3`, as tutorials do. Returns the exit code and the lines of stderr.
fn run(program: &Path, endpoints: &str, line: &str) -> (i32, Vec<String>) {
    let output =
        command(program, endpoints, &Vec::from_iter(line.split(' '))).env("ETCDCTL_API", "3").output().unwrap();
    let lines = String::from_utf8_lossy(&output.stderr).lines().map(str::to_owned).collect();
    (output.status.code().unwrap(), lines)
}

/// Returns the only line that quoratectl prints on stderr before it exits with `expected_code`.
fn error(endpoints: &str, line: &str, expected_code: i32) -> String {
    let (code, mut lines) = run(quoratectl(), endpoints, line);
    assert_eq!((code, lines.len()), (expected_code, 1), "{line}: {lines:?}");
    lines.remove(0)
}

#[test]
fn a_dead_endpoint_is_named_with_its_remedy() {
    let dead = format!("127.0.0.1:{}", quorate_launcher::free_port().unwrap());
    let timed_out =
        format!("the request to {dead} timed out after 500ms (dial tcp {dead}: connect: connection refused)");
    let remedy = format!("{dead} refuses connections: start the server, or correct the address.");
    let error = |line, code| error(&dead, &format!("--command-timeout=500ms {line}"), code);
    assert_eq!(error("put a 1", 1), format!("Error: {timed_out}. {remedy}"));
    assert_eq!(error("--user=root:pw get a", 2), format!("Error: {timed_out}. {remedy}"));
    assert_eq!(error("lease grant 5", 1), format!("Error: failed to grant lease ({timed_out}). {remedy}"));

    let (code, lines) = run(as_etcdctl(), &dead, "--command-timeout=500ms put a 1");
    let [variable, retry, last] = &lines[..] else { panic!("{lines:?}") };
    assert!(variable.contains(r#""msg":"unrecognized environment variable""#), "{variable}");
    assert!(retry.contains(r#""msg":"retrying of unary invoker failed""#) && retry.contains("latest balancer error"));
    assert_eq!((code, last.as_str()), (1, "Error: context deadline exceeded"));
}

#[test]
#[ignore = "slow: waits for an election timeout"]
fn a_cluster_without_quorum_is_diagnosed() {
    let cluster = Cluster::start(3);
    cluster.members[1..].iter().for_each(|member| member.signal(Signal::KILL).unwrap());
    let [survivor, dead, _] = &cluster.endpoints[..] else { unreachable!() };
    let get = error(&cluster.endpoints.join(","), "get a", 1);
    assert!(get.contains(&format!("{survivor} has no leader")) && get.contains("start a majority"), "{get}");
    assert!(get.contains(&format!("{dead} refuses connections")) && !get.contains("take effect"), "{get}");
    let put = error(survivor, "--command-timeout=2s put a 1", 1);
    let expected = format!("Error: the request to {survivor} timed out after 2s, and may still take effect. ");
    assert!(put.starts_with(&expected) && put.contains("has no leader"), "{put}");
}

/// Returns the last text in double quotes in `error`.
fn advised(error: &str) -> &str {
    error.rsplit('"').nth(1).unwrap_or_else(|| panic!("{error} advises nothing"))
}

#[test]
fn a_time_in_place_of_a_lease_is_corrected() {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints[0];
    for (start, time, code) in [("put a 1", "7200", 1), ("put b 1 --if-absent", "1d", 1), ("put c 1", "2h", 128)] {
        let error = error(endpoint, &format!("{start} --lease={time}"), code);
        assert_eq!(advised(&error), format!("--ttl={time}"));
        assert_eq!(run(quoratectl(), endpoint, &format!("{start} {}", advised(&error))), (0, Vec::new()));
    }
    let plain = "Error: etcdserver: requested lease not found";
    assert_eq!(error(endpoint, "put a 1 --lease=3269541000000106", 1), plain);
    assert_eq!(run(as_etcdctl(), endpoint, "put a 1 --lease=7200").1.last().unwrap(), plain);
}

#[test]
fn a_compaction_of_the_future_names_the_present() {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints[0];
    let refusal = || error(endpoint, "compact 1000", 1);
    assert!(refusal().ends_with("The latest revision is 1. There is no history to discard."), "{}", refusal());
    for revision in 2..=3 {
        assert_eq!(run(quoratectl(), endpoint, "put a 1").0, 0);
        let words = shlex::split(advised(&refusal())).unwrap();
        let followed = programs::command(quoratectl()).args(&words[1..]).output().unwrap();
        assert_eq!(followed.stdout, format!("compacted revision {revision}\n").as_bytes(), "{followed:?}");
        let nothing_left = format!("The latest revision is {revision}. There is no history to discard.");
        assert!(refusal().ends_with(&nothing_left), "{}", refusal());
    }
    let plain = "Error: etcdserver: mvcc: required revision is a future revision";
    assert_eq!(run(as_etcdctl(), endpoint, "compact 1000").1.last().unwrap(), plain);
}

#[test]
fn a_restore_names_the_flags_of_its_member() {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints[0];
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    assert_eq!(run(quoratectl(), endpoint, &format!("snapshot save {path}/backup.db")).0, 0);
    let [first, second] = ["http://127.0.0.1:1", "http://127.0.0.1:2"];
    let start = format!("snapshot restore {path}/backup.db --initial-cluster=m1={first},m2={second}");
    let url = "--initial-advertise-peer-urls";
    let cases = [
        (format!(" {url}={second}"), "--name=m2".to_owned()),
        (format!(" {url}={second} --name=other"), "--name=m2".to_owned()),
        (" --name=m2".to_owned(), format!("{url}={second}")),
        (String::new(), format!("--name=m1 {url}={first}")),
    ];
    for (number, (flags, expected)) in cases.iter().enumerate() {
        let line = format!("{start} --data-dir={path}/{number}{flags}");
        assert_eq!(advised(&error(endpoint, &line, 1)), expected);
        assert_eq!(run(quoratectl(), endpoint, &format!("{line} {expected}")), (0, Vec::new()));
    }
    let mixed = format!("{start} --name=m1 {url}={second}");
    let choices = error(endpoint, &mixed, 1);
    for (number, choice) in ["--name=m2", &format!("{url}={first}")].into_iter().enumerate() {
        assert!(choices.contains(&format!("\"{choice}\"")), "{choices}");
        assert_eq!(run(quoratectl(), endpoint, &format!("{mixed} --data-dir={path}/mixed{number} {choice}")).0, 0);
    }
    let (_, lines) = run(as_etcdctl(), endpoint, &format!("{start} {url}={second}"));
    let last = lines.last().unwrap();
    assert!(last.contains("couldn't find local name") && !last.contains("--name"), "{last}");
}

#[test]
fn a_refused_login_is_one_line() {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints[0];
    for line in ["user add root:right", "role add root", "user grant-role root root", "auth enable"] {
        assert_eq!(run(quoratectl(), endpoint, line), (0, Vec::new()), "{line}");
    }
    let refusal = "Error: etcdserver: authentication failed, invalid user ID or password";
    assert_eq!(error(endpoint, "--user=root:wrong get a", 2), refusal);
    assert_eq!(error(endpoint, "get a", 1), "Error: etcdserver: user name is empty");
    let (_, logged) = run(quoratectl(), endpoint, "--debug get a");
    assert!(logged.iter().any(|line| line.contains("retrying of unary invoker failed")), "{logged:?}");
}
