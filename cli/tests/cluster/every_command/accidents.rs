//! Tests that a slip in a command line neither discards data nor looks like a success.

use std::os::unix::process::CommandExt as _;

use crate::cluster::command::{OnTerminal, quoratectl};
use crate::cluster::undo::{Shell, on_quorate};

#[test]
fn keys_that_are_not_named_are_deleted_only_after_a_confirmation() {
    let scenario = |shell: Shell| {
        shell.ok("put a 1; put b 2; put c 3; role add r");
        shell.fails("del  --prefix", 1, "all keys in the store, because the key is empty (3 at present)");
        for line in ["del  --from-key", "del a c", "reclaim", "role grant-permission r write  --prefix"] {
            shell.fails(line, 1, "To confirm, add --yes");
        }
        shell.fails("del a --password --dry-run", 128, "needs a value");
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, "\ndel \"\" --prefix\n\n\n").unwrap();
        let txn = quoratectl(shell.0, &["txn"]).stdin(script.reopen().unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&txn.stderr).contains("add --yes"), "{txn:?}");
        let answer = |answer| {
            let mut del = OnTerminal::start(quoratectl(shell.0, &["del", "a", "b"]));
            del.wait_for("Continue? [y/N] ");
            del.type_in(answer);
            del.finish().0
        };
        assert_eq!((answer("\n"), shell.ok("get a --rev=2; ls").lines().count()), (1, 3));
        assert_eq!((answer("y\n"), shell.ok("del b c --range")), (0, "1\n".to_owned()));
        assert_eq!(shell.ok("del  --prefix --yes"), "1\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_mirror_asks_before_it_overwrites_other_values() {
    let scenario = |shell: Shell| {
        shell.ok("put a/1 same; put a/3 old; put b/0 other; put b/1 same; put b/2 other; put b/3 new");
        shell.fails(&format!("make-mirror --prefix=a/ --dest-prefix=b/ {}", shell.0), 1, "starting with b/3");
        assert_eq!(shell.ok("get b/3"), "b/3\nnew\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn nothing_that_a_command_would_ignore_is_accepted() {
    let shell = Shell("unix://none");
    for line in [
        "put k a b",
        "get a b c",
        "watch a b c",
        "role grant-permission r read a b c",
        "role revoke-permission r a b c",
    ] {
        shell.fails(line, 128, "takes at most");
    }
    shell.fails("user add ann --no-password --new-user-password=pw", 128, "exclude each other");
    shell.fails("watch -i k", 128, "on its line");
    shell.fails("defrag --cluster --data-dir=d", 128, "excludes --cluster");
    shell.fails("doctor --max-backup-age=1h", 128, "add --backups");
    shell.fails("help nonsense", 1, "Unknown help topic");
    shell.fails("-- put k v", 1, "unknown command");
    for words in [&["del", "k"][..], &["put", "k", "v"], &["reclaim"]] {
        let output = quoratectl(shell.0, words).env("ETCDCTL_DRY_RUN", "true").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("would ignore ETCDCTL_DRY_RUN"), "{output:?}");
    }
}

#[test]
fn a_member_without_an_endpoint_fails_the_commands_for_the_whole_cluster() {
    let scenario = |shell: Shell| {
        shell.ok("member add m2 --learner --peer-urls=unix://unstarted:1");
        for command in ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"] {
            shell.fails(&format!("{command} --cluster"), 1, "has not started yet");
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn the_name_etcdctl_keeps_etcds_arguments_and_exit_codes() {
    let scenario = |shell: Shell| {
        for line in ["put k a b", "user remove eve", "lease keep-alive 1", "lease timetolive 1", "del  --prefix"] {
            let output = quoratectl(shell.0, &Vec::from_iter(line.split(' '))).arg0("etcdctl").output().unwrap();
            assert!(output.status.success(), "{line}: {output:?}");
        }
    };
    on_quorate(scenario, &[]);
}
