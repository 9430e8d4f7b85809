//! Tests the `make-mirror` command.

use rustix::process::Signal;

use super::command::{Going, run, wait_until};
use super::relay::Relay;
use super::server::Server;
use super::undo::Shell;

/// The value whose first write the relay holds back.
const HELD: &str = "held back";

/// Waits until `key` has `value`.
fn wait_for(endpoint: &str, key: &str, value: &str) {
    let has_value = || run(endpoint, &["get", key, "--print-value-only"]).1 == format!("{value}\n");
    wait_until(&format!("{key} is {value}"), has_value);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_has_all_keys_and_follows_after_either_side_was_away() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let mut source = Server::start(folders[0].path()).await;
    let mut copy = Server::start(folders[1].path()).await;
    for (key, value) in [("a/1", "one"), ("a/2", "two"), ("b", "other")] {
        assert_eq!(run(&source.endpoint, &["put", key, value]).0, Some(0));
    }
    let words = ["make-mirror", "--prefix", "a/", "--dest-prefix", "copy/", "--max-txn-ops", "1", &copy.endpoint];
    let mut mirror = Going::start(&source.endpoint, &words);
    wait_for(&copy.endpoint, "copy/2", "two");
    copy.stop().await;
    run(&source.endpoint, &["put", "a/2", "changed"]);
    run(&source.endpoint, &["del", "a/1"]);
    copy.resume().await;
    wait_for(&copy.endpoint, "copy/2", "changed");
    source.stop().await;
    source.resume().await;
    run(&source.endpoint, &["put", "a/3", "three"]);
    wait_for(&copy.endpoint, "copy/3", "three");
    let all = run(&copy.endpoint, &["get", "", "--prefix"]).1;
    assert_eq!(all, "copy/2\nchanged\ncopy/3\nthree\n");
    assert_eq!(mirror.end(Signal::TERM), -15);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_whose_history_is_gone_ends_with_its_reason() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (server, copy) = (Server::start(folders[0].path()).await, Server::start(folders[1].path()).await);
    run(&server.endpoint, &["put", "a", "1"]);
    run(&server.endpoint, &["put", "a", "2"]);
    run(&server.endpoint, &["compaction", "3"]);
    let (code, _, error) = run(&server.endpoint, &["make-mirror", "--rev", "2", &copy.endpoint]);
    assert_eq!((code, error.contains("required revision has been compacted")), (Some(1), true), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_not_copied_onto_itself() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "a/1", "one"]);
    for flags in [&[][..], &["--prefix", "a/"], &["--prefix", "a/", "--dest-prefix", "a/b/"]] {
        let words = [&["make-mirror", &server.endpoint], flags].concat();
        let (code, _, error) = run(&server.endpoint, &words);
        assert_eq!((code, error.contains("are the same cluster")), (Some(128), true), "{error}");
    }
    assert_eq!(run(&server.endpoint, &["get", "", "--prefix"]).1, "a/1\none\n");
    assert_eq!(run(&server.endpoint, &["lease", "list"]).1, "found 0 leases\n");
    // Beside each other there is room for both.
    let words = ["make-mirror", "--prefix", "a/", "--dest-prefix", "b/", &server.endpoint];
    let mut mirror = Going::start(&server.endpoint, &words);
    wait_for(&server.endpoint, "b/1", "one");
    mirror.end(Signal::TERM);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_reply_is_lost_is_applied_once() {
    let folder = tempfile::tempdir().unwrap();
    let (server, relay) = (Server::start(folder.path()).await, Relay::start(folder.path(), HELD));
    run(&server.endpoint, &["put", "a/1", "first"]);
    run(&server.endpoint, &["put", "b/1", "from another client"]);
    let _mirror =
        Going::start(&server.endpoint, &["make-mirror", "--prefix=a/", "--dest-prefix=b/", "--yes", &relay.endpoint]);
    wait_for(&server.endpoint, "b/1", "first");
    run(&server.endpoint, &["put", "a/2", HELD]);
    let mut request = relay.held();
    request.deliver();
    request.disconnect_client();
    run(&server.endpoint, &["put", "a/3", "last"]);
    wait_for(&server.endpoint, "b/3", "last");
    let copy = run(&server.endpoint, &["get", "b/2", "-w", "json"]).1;
    assert!(copy.contains(r#""version":1"#), "{copy}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_write_does_not_recreate_a_deleted_key() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (source, copy) = (Server::start(folders[0].path()).await, Server::start(folders[1].path()).await);
    let relay = Relay::start(folders[1].path(), HELD);
    run(&source.endpoint, &["put", "key", HELD]);
    let _mirror = Going::start(&source.endpoint, &["make-mirror", &relay.endpoint]);
    let mut request = relay.held();
    request.disconnect_client();
    wait_for(&copy.endpoint, "key", HELD);
    // The deletion of the source's own fence must not be mirrored.
    run(&source.endpoint, &["put", "__quoratectl/mirror-fence", "x"]);
    run(&source.endpoint, &["del", "", "--prefix", "--yes"]);
    run(&source.endpoint, &["put", "last", "1"]);
    wait_for(&copy.endpoint, "last", "1");
    request.deliver();
    assert_eq!(run(&copy.endpoint, &["get", "a", "z"]).1, "last\n1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_may_only_write_its_keys_runs_until_an_outcome_is_unknown() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let relay = Relay::start(folder.path(), HELD);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let setup = "put a/1 one,user add root:pw,user add w:pw,role add w,role grant-permission w write b/ --prefix,\
                 user grant-role w w,auth enable";
    setup.split(',').for_each(|line| assert_eq!(run(&server.endpoint, &words(line)).0, Some(0), "{line}"));
    let line = words("--user=root:pw make-mirror --dest-user=w:pw --yes --prefix=a/ --dest-prefix=b/");
    let errors = tempfile::NamedTempFile::new().unwrap();
    let start = |relay: &Relay| {
        let words = [&line[..], &[&relay.endpoint]].concat();
        Going::with_errors(&server.endpoint, &words, errors.reopen().unwrap().into())
    };
    let mut mirror = start(&relay);
    let mut watch = Going::start(&server.endpoint, &words("--user=root:pw watch b/1 --rev=1"));
    assert_eq!(watch.lines.nth(2).unwrap().unwrap(), "one");
    run(&server.endpoint, &["--user=root:pw", "put", "a/2", HELD]);
    relay.held().disconnect_client();
    assert_eq!(mirror.wait(), 1);
    assert_eq!(run(&server.endpoint, &words("--user=root:pw get b/ --prefix")).1, "b/1\none\n");

    let error = std::fs::read_to_string(&errors).unwrap();
    let (_, fence) = error.split_once("read and write both the mirrored keys and ").unwrap();
    for keys in ["b/ --prefix", fence.lines().next().unwrap()] {
        Shell(&server.endpoint).ok(&format!("--user=root:pw role grant-permission w readwrite {keys}"));
    }
    std::fs::remove_file(folder.path().join("relay.sock")).unwrap();
    let relay = Relay::start(folder.path(), HELD);
    let _mirror = start(&relay);
    relay.held().disconnect_client();
    let mut watch = Going::start(&server.endpoint, &words("--user=root:pw watch b/2 --rev=1"));
    assert_eq!(watch.lines.nth(2).unwrap().unwrap(), HELD);
}
