//! Tests conditional writes, `put --ttl`, `lock --wait`, and the forms in which one command's output reaches the next.

use std::os::unix::process::CommandExt as _;

use rustix::process::Signal;
use serde_json::Value;

use super::command::{Going, quoratectl};
use super::relay::Relay;
use super::undo::{Shell, on_both, on_etcd, on_quorate};

on_both! {
    a_failed_condition_reports_the_key [];
    a_put_grants_its_lease [];
    a_registration_lasts_as_long_as_its_command [];
    a_wait_that_runs_out_names_the_holder [];
    an_oversized_response_does_not_undo_the_write [];
    ids_in_json_are_accepted [];
    json_has_exact_texts [];
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn a_failed_condition_reports_the_key(shell: Shell) {
    assert_eq!(shell.ok("put k one --if-absent"), "OK\n");
    shell.fails("put k two --if-absent", 10, r#""k" was last modified at revision 2"#);
    assert_eq!(shell.ok("put k two --if-revision 2 --prev-kv"), "OK\nk\none\n");
    for line in ["put k three --if-revision 2", "put k three --if-revision 0", "del k --if-revision 2"] {
        shell.fails(line, 10, "modified at revision 3");
    }
    let (code, found, _) = shell.run("put k three --if-revision 2 -w json --prev-kv");
    assert_eq!((code, found), (Some(10), shell.ok("get k -w json")));
    assert_eq!(shell.ok("del k --if-revision 3"), "1\n");
    shell.fails("put k three --if-revision 3", 10, r#""k" does not exist"#);
    let header = &json(&shell.ok("put k three --if-revision 0 -w json"))["header"];
    assert!(header["revision"] == 5 && header["cluster_id"].is_u64(), "{header}");
}

fn a_put_grants_its_lease(shell: Shell) {
    let reply = json(&shell.ok("put k v --ttl 10m --if-absent -w json"));
    let lease = reply["lease"].as_str().unwrap();
    let state = shell.ok(&format!("lease timetolive {lease} --keys"));
    assert!(state.contains("TTL(600s)") && state.ends_with("keys([k])\n"), "{state}");
    shell.fails("put k w --ttl 600 --if-absent", 10, "was last modified");
    assert_eq!(shell.ok("lease list"), format!("found 1 leases\n{lease}\n"));
    assert!(shell.ok("put other v --ttl 90").ends_with(" granted with TTL(90s)\nOK\n"));
    assert!(shell.ok("put other v --ttl 1d").contains("TTL(86400s)"));
}

fn a_registration_lasts_as_long_as_its_command(shell: Shell) {
    let register = || {
        let mut put = Going::start(shell.0, &["put", "k", "v", "--ttl=3s", "--keep-alive"]);
        let granted = put.lines.next().unwrap().unwrap();
        (put, granted.split(' ').nth(1).unwrap().to_owned())
    };
    let (mut put, _) = register();
    std::thread::sleep(std::time::Duration::from_secs(4));
    assert_eq!(shell.ok("get k"), "k\nv\n");
    assert_eq!((put.end(Signal::TERM), shell.ok("get k")), (0, String::new()));

    let (mut put, lease) = register();
    shell.ok(&format!("lease revoke {lease}"));
    assert_eq!(put.wait(), 1);

    for loss in ["del k", "put k other", "put k other --ttl 60"] {
        let mut put = Going::start(shell.0, &["put", "k", "v", "--ttl=600", "--keep-alive"]);
        put.lines.next().unwrap().unwrap();
        shell.ok(loss);
        assert_eq!(put.wait(), 1, "{loss}");
    }
    let (mut put, _) = register();
    shell.ok("put k edited --ignore-lease");
    std::thread::sleep(std::time::Duration::from_millis(200));
    assert_eq!(put.end(Signal::TERM), 0);
}

fn a_wait_that_runs_out_names_the_holder(shell: Shell) {
    assert_eq!(shell.ok("lock l --wait 0s echo free"), "free\n");
    let script = "echo $ETCD_LOCK_KEY; exec sleep 120";
    let mut holder = Going::start(shell.0, &["lock", "l", "--ttl=60", "--", "sh", "-c", script]);
    let key = holder.lines.next().unwrap().unwrap();
    for wait in ["0", "0s", "300ms"] {
        let (code, output, error) = shell.run(&format!("lock l --wait {wait} echo taken"));
        assert_eq!((code, &*output), (Some(11), ""), "{error}");
        assert!(error.contains("held by \"process ") && error.contains(&key), "{error}");
    }
    assert_eq!(shell.ok("get l/ --prefix --keys-only").trim(), key, "the waiters have left the queue");
    let mut waiter = Going::start(shell.0, &["lock", "l", "--wait=60", "--ttl=1m", "echo", "next"]);
    holder.end(Signal::TERM);
    assert_eq!((waiter.lines.next().unwrap().unwrap(), waiter.wait()), ("next".to_owned(), 0));
}

fn ids_in_json_are_accepted(shell: Shell) {
    let lease = json(&shell.ok("lease grant 600 -w json"))["ID"].as_i64().unwrap();
    shell.ok(&format!("put k v --lease dec:{lease}; lease keep-alive --once dec:{lease}"));
    assert_eq!(json(&shell.ok("get k -w json"))["kvs"][0]["lease"], lease);
    shell.fails("lease revoke 7587862072907331845", 128, "write dec:7587862072907331845");
    let (code, output, _) = shell.run("lease timetolive ffffffffffffffff");
    assert_eq!((code, &*output), (Some(1), "lease ffffffffffffffff already expired\n"));
    let member = json(&shell.ok("member list -w json"))["members"][0]["ID"].as_u64().unwrap();
    assert!(shell.ok(&format!("move-leader dec:{member}")).contains(&format!("{member:x}")));
}

fn an_oversized_response_does_not_undo_the_write(shell: Shell) {
    let long = "x".repeat(900);
    shell.ok(&format!("put a {long}; put b {long}"));
    shell.fails("put a new --if-revision 2 --prev-kv --max-recv-bytes=500", 12, "may or may not be applied");
    shell.fails("put b new --ttl 10m --prev-kv --max-recv-bytes=500", 1, "larger than max");
    assert_eq!(shell.ok("get a c"), "a\nnew\nb\nnew\n");
}

fn json_has_exact_texts(shell: Shell) {
    shell.ok("put a {\"b\":\r\n1}");
    let kv = &json(&shell.ok("get a -w json --decode"))["kvs"][0];
    assert_eq!([&kv["key_text"], &kv["value_text"], &kv["value"]], ["a", "{\"b\":\r\n1}", "eyJiIjoNCjF9"]);
    let kv = &json(&shell.ok("get a -w json --decode --keys-only"))["kvs"][0];
    assert!(kv["key_text"] == "a" && kv["value_text"].is_null(), "{kv}");
    let pod = std::fs::File::open("../node/values/tests/samples/pod.pb").unwrap();
    assert!(quoratectl(shell.0, &["put", "pod"]).stdin(pod).output().unwrap().status.success());
    let kv = &json(&shell.ok("get pod -w json --decode"))["kvs"][0];
    assert!(kv["value_text"].is_null() && kv["value_decoded"].as_str().unwrap().contains("kind: Pod"), "{kv}");
}

#[test]
fn a_lost_reply_is_not_a_failed_condition() {
    let scenario = |shell: Shell| {
        let directory = shell.directory();
        let relay = Relay::start(directory, "held-back");
        let mut put = Going::start(&relay.endpoint, &["put", "k", "held-back", "--if-absent", "--ttl=10m"]);
        let mut held = relay.held();
        held.deliver();
        held.disconnect_client();
        assert_eq!((put.wait(), shell.ok("get k")), (12, "k\nheld-back\n".to_owned()));
    };
    on_quorate(scenario, &[]);
    let unsent = quoratectl("unix://none", &["put", "k", "v", "--if-absent", "--command-timeout=100ms"]).output();
    assert_eq!(unsent.unwrap().status.code(), Some(1));
}

#[test]
fn contradictory_flags_are_refused_before_any_call() {
    for (line, text) in [
        ("put k v --if-absent --if-revision 3", "exclude each other"),
        ("put k v --if-revision 0x10", "in decimal"),
        ("put k v --ttl 1500ms", "whole seconds"),
        ("put k v --ttl 0", "above 0"),
        ("lock l --wait soon", "needs seconds"),
        ("put k v --ttl 5s --lease 1", "excludes --lease"),
        ("put k v --keep-alive", "needs --ttl"),
        ("del k --prefix --if-revision 3", "single key"),
    ] {
        Shell("unix://none").fails(line, 128, text);
    }
    Shell("unix://none").fails("put k v --if-absent -w table", 4, "table not supported");
}

#[test]
fn the_name_etcdctl_has_none_of_these_forms() {
    for (line, text) in [
        ("put k v --ttl 5s", "unknown flag"),
        ("put k v --if-absent", "unknown flag"),
        ("del k --if-revision 3", "unknown flag"),
        ("lock l --wait 1s", "unknown flag"),
        ("lease revoke dec:1", "bad lease ID"),
        ("get k -w json --decode", "--write-out=simple"),
        ("edit k", "unknown command"),
    ] {
        let output = quoratectl("unix://none", &Vec::from_iter(line.split(' '))).arg0("etcdctl").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{line}: {output:?}");
    }
}

#[test]
fn the_example_in_the_help_of_txn_runs_and_errors_show_the_form() {
    let scenario = |shell: Shell| {
        let run = |script: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, script).unwrap();
            let output = quoratectl(shell.0, &["txn"]).stdin(file.reopen().unwrap()).output().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        let help = shell.ok("txn --help");
        let example = help.split_once("<<'END'\n").unwrap().1.split_once("END\n").unwrap().0;
        assert_eq!(run(example), "FAILURE\n\n");
        assert!(run("mod(a)=1\n\n\n\n").contains(r#"TARGET("key") OPERATOR "value""#));
        assert!(run("\nset a b\n\n\n").contains("put KEY VALUE"));
    };
    on_quorate(scenario, &[]);
}
