//! Tests `ls`, `--decode` and `--snapshot`, on Quorate and on etcd.

mod channels;
mod files;
mod moves;
mod rounds;
mod transfer;
mod trees;

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use self::files::*;
use self::moves::*;
use self::rounds::*;
use self::transfer::*;
use self::trees::*;
use super::command::{Going, OnTerminal, quoratectl};
use super::undo::{Shell, on_both, on_etcd, on_quorate};

on_both! {
    levels_are_listed_with_their_counts [];
    kubernetes_objects_are_decoded_and_compared [];
    a_snapshot_answers_as_the_server_did [];
    any_bytes_survive_an_export_and_an_import [];
    existing_keys_are_replaced_only_on_request [];
    a_dry_run_lists_the_keys_that_del_deletes [];
    a_scan_survives_a_jump_in_the_size_of_values [];
    the_largest_value_that_put_accepts_can_be_imported ["--max-request-bytes=20000"];
    leases_are_kept_granted_or_dropped [];
    a_configuration_is_deployed_checked_promoted_and_rolled_back [];
    a_change_is_atomic_if_it_fits_and_otherwise_says_so ["--max-txn-ops=8"];
    any_directory_survives_an_import_and_an_export [];
    keys_move_with_their_values_and_leases [];
    values_are_searched [];
    concurrent_transactions_of_an_import_spare_existing_keys [];
    concurrent_transactions_of_an_undo_spare_later_changes ["--max-txn-ops=4"];
    imports_fit_the_limits_and_the_permissions ["--max-txn-ops=2", "--max-request-bytes=20000"];
}

const WEB: &str = "/registry/deployments/shop/web";

fn sample(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/values/tests/samples").join(name)).unwrap()
}

/// Writes keys that may be too many or too binary for command lines.
fn fill<K: AsRef<[u8]>, V: AsRef<[u8]>>(shell: Shell, pairs: impl IntoIterator<Item = (K, V)>) {
    let pair = |(key, value)| json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({ "kvs": Vec::from_iter(pairs.into_iter().map(pair)) }).to_string()).unwrap();
    shell.ok(&format!("import {} --overwrite", file.path().display()));
}

fn levels_are_listed_with_their_counts(shell: Shell) {
    assert!(shell.run("ls").2.starts_with("No keys found."));
    // The first page ends inside `a/big/`.
    let big = (0..250).map(|number| format!("a/big/{number}/key"));
    let keys = ["a", "a/", "a/big", "a/big0", "a/c/1", "a/c/2", "a/\x1b", "b/1"].map(str::to_owned);
    fill(shell, big.chain(keys).map(|key| (key, "v")));
    assert_eq!(shell.ok("ls"), "      1  a\n    256  a/\n      1  b/\n");
    let level = "      1  a/\n      1  a/\\x1b\n      1  a/big\n    250  a/big/\n      1  a/big0\n      2  a/c/\n";
    assert_eq!(shell.ok("ls a/"), level);
    assert_eq!(shell.ok("ls a/big/").lines().filter(|line| line.starts_with("      1  a/big/")).count(), 250);
    assert_eq!(shell.ok("ls a/c -w json"), "{\"name\":\"YS9jLw==\",\"is_prefix\":true,\"keys\":2}\n");
    assert_eq!(shell.ok("del a/ --prefix; ls a/ --rev=4"), level);
    shell.fails("ls a b", 128, "at most one prefix");
    shell.fails("ls --rev=-1", 128, "negative");
}

fn values_are_searched(shell: Shell) {
    let value =
        |number: u32| if number % 100 == 7 { format!("postgres://{}@old-db", 999 - number) } else { "x".into() };
    fill(shell, (0..300).map(|number| (format!("a/{number:03}"), value(number))));
    let others: [(&str, &[u8]); 3] = [("a/binary", b"\xff\0old-db"), ("a/old-db", b"new"), ("b", b"postgres://old-db")];
    fill(shell, others);
    let search = "get a/ --prefix --match=postgres://.*old-db";
    assert_eq!(shell.ok(&format!("{search} --keys-only")), "a/007\n\na/107\n\na/207\n\n");
    assert_eq!(shell.ok(&format!("{search} --sort-by=VALUE --limit=1")), "a/207\npostgres://792@old-db\n");
    assert!(shell.ok("get a/ --prefix --match=old-db --count-only -w fields").contains("\"Count\" : 4\n"));
    assert_eq!(shell.ok("get a/ --prefix --match=(?-u)^\\xff --keys-only"), "a/binary\n\n");
    assert_eq!(shell.ok("get a/ --prefix --match=old-db --min-mod-rev=5 --keys-only"), "a/binary\n\n");
    assert_eq!(shell.ok("del b; get b --match=old-db"), "");
    assert!(shell.run("get a/ --match=old-db").2.contains("add --prefix"));
    assert_eq!(shell.ok("get b --match=old-db --rev=5 --print-value-only"), "postgres://old-db\n");
    shell.fails("get a --match=(", 128, "invalid --match");
}

fn a_dry_run_lists_the_keys_that_del_deletes(shell: Shell) {
    for selection in ["a/007", "none", "a/ --prefix", "a/1 a/2 --range", "a/2 a/1 --range", "a/2 --from-key"] {
        fill(shell, (0..300).map(|number| (format!("a/{number:03}"), "v")));
        let plan = shell.ok(&format!("del {selection} --dry-run"));
        let deleted = shell.ok(&format!("del {selection} --prev-kv"));
        let keys = String::from_iter(deleted.lines().skip(1).step_by(2).map(|key| format!("delete  {key}\n")));
        assert!(plan.starts_with(&format!("{keys}Plan: {} to delete.", deleted.lines().next().unwrap())), "{plan}");
    }
    let json = "{\"key\":\"YS8wMDA=\",\"action\":\"delete\",\"value\":\"dg==\"}\n{\"applied\":false,\"deleted\":1}\n";
    assert_eq!(shell.ok("del a/000 --dry-run --prev-kv -w json"), json);
    shell.fails("del a/000 --dry-run -w fields", 4, "--dry-run needs");
}

fn a_scan_survives_a_jump_in_the_size_of_values(shell: Shell) {
    let pairs =
        Vec::from_iter((0..400).map(|number| {
            (format!("a/{number:03}"), "v".repeat(if (200..240).contains(&number) { 10_000 } else { 1 }))
        }));
    let lines =
        String::from_iter(pairs.iter().map(|(key, value)| format!("{}\n", json!({ "key": key, "value": value }))));
    fill(shell, pairs);
    for limit in [0, 30_000, 300_000] {
        assert!(
            shell.ok(&format!("export a/ --max-recv-bytes={limit}")).ends_with(&format!("{lines}{{\"keys\":400}}\n"))
        );
    }
    shell.fails("export a/ --max-recv-bytes=5000", 1, "larger than max");
}

fn kubernetes_objects_are_decoded_and_compared(shell: Shell) {
    fill(shell, [(WEB, sample("deployment.pb"))]);
    fill(shell, [(WEB, sample("deployment-scaled.pb"))]);
    let start = "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  name: web\n";
    assert!(shell.ok(&format!("get {WEB} --decode")).starts_with(&format!("{WEB}\n{start}")));
    assert!(shell.ok(&format!("get {WEB} --decode --show-managed-fields")).contains("  managedFields:\n"));
    assert!(shell.ok(&format!("get {WEB} --print-value-only")).starts_with("k8s\0"));
    shell.fails(&format!("get {WEB} --decode -w fields"), 128, "--write-out=simple");
    let mut watch = Going::start(shell.0, &["watch", WEB, "--rev=2", "--decode"]);
    assert_eq!(Vec::from_iter(watch.lines.by_ref().take(3).map(Result::unwrap)), ["PUT", WEB, "apiVersion: apps/v1"]);

    let scaled = "   spec:\n  -  replicas: 3\n  +  replicas: 5\n";
    for line in ["history /registry/ --prefix --revisions=3 --decode", "diff /registry/ --revisions=3 --decode"] {
        let output = shell.ok(line);
        assert!(output.contains(scaled) && !output.contains("image"), "{output}");
    }
    let plan = shell.ok("undo /registry/ --revisions=3 --decode");
    assert!(plan.starts_with(&format!("revert    {WEB}\n  @@ ")) && plan.contains("  -  replicas: 5\n"), "{plan}");

    let on_terminal = |words: &[&str]| OnTerminal::start(quoratectl(shell.0, words)).finish().1;
    assert!(on_terminal(&["get", WEB]).contains("kind: Deployment"));
    assert!(on_terminal(&["get", WEB, "--decode=false"]).contains(r"k8s\x00"));
    assert!(on_terminal(&["diff", WEB, "--revisions=3"]).contains("\x1b[32m+  replicas: 5"));

    shell.ok("put t \x1b[2J\nb; put t \x1b[2J\nb; del t; put t c");
    let history = "4  created  t\n  +\\u001b[2J\n  +b\n5  changed  t\n  (the same value)\n\
                   6  deleted  t\n  -\\u001b[2J\n  -b\n7  created  t\n  +c\n";
    assert_eq!(shell.ok("history t --decode"), history);
    assert!(shell.ok(&format!("compaction 7; history {WEB} --decode")).contains("(the previous value is compacted)"));
    shell.fails("history t --times", 128, "Add --archive URL");
}

fn a_snapshot_answers_as_the_server_did(shell: Shell) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.db").display().to_string();
    let lease = shell.grant();
    shell.ok("put a/1 old; put a/2 x; put a/d/1 b; put a/1 findme; del a/2; put b 1; compaction 3");
    shell.ok(&format!("put a/d/2 a --lease={lease}; snapshot save {file}"));
    let offline = |line: &str| Shell("unix://none").run(&format!("{line} --snapshot={file}"));
    for line in ["ls", "ls a/", "ls a/ --rev=3", "export a/", "export a/1 --exact --rev=4", "export --pattern */d/"] {
        assert_eq!(offline(line), shell.run(line), "{line}");
    }
    for flags in [
        "a/1",
        "a/2",
        "a/2 --rev=5",
        "a/1 a/d/2",
        "a/d --from-key",
        // This range excludes the leased key, because etcd 3.5 returns leases with --keys-only and 3.7 does not.
        "a/1 a/d/2 --keys-only",
        "a/ --prefix --limit=2 --order=DESCEND",
        "a/ --prefix --sort-by=VALUE",
        "a/ --prefix --match=^[af] --limit=1",
        "a/ --prefix --sort-by=MODIFY --min-mod-rev=5 --max-create-rev=4",
    ] {
        let line = format!("get {flags} -w json");
        let [found, expected] = [offline(&line).1, shell.ok(&line)].map(|text| {
            let mut response: Value = serde_json::from_str(&text).unwrap();
            response["header"] = response["header"]["revision"].take();
            response
        });
        assert_eq!(found, expected, "{line}");
    }
    assert!(offline("get a/d/2 --keys-only -w json").1.contains("\"lease\":"));
    assert!(offline("get a/1 --rev=2").2.contains("only the revisions 3 to 8"));
    assert!(shell.run(&format!("ls {file}")).2.contains("use --snapshot FILE"));

    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    assert!(offline("get a/1").2.contains("its checksum is wrong"));
    assert_eq!(offline("get a/1 --skip-hash-check").1, "a/1\nfindme\n");
    for line in ["get a/1", "ls", "export a/", "usage"] {
        std::fs::write(&file, [&bytes[..], b"\n"].concat()).unwrap();
        let (code, _, error) = offline(line);
        assert!(code == Some(1) && error.contains("bytes were added or cut off"), "{line}: {error}");
        std::fs::write(&file, &bytes[..bytes.len() - 32]).unwrap();
        let (code, _, error) = offline(line);
        assert!(code == Some(1) && error.contains("it has no checksum"), "{line}: {error}");
        assert_eq!(offline(&format!("{line} --skip-hash-check")).0, Some(0), "{line}");
    }
    for damaged in [&bytes[..9000], b"text"] {
        std::fs::write(&file, damaged).unwrap();
        let (code, output, error) = offline("export a/");
        assert!(code == Some(1) && output.is_empty() && error.contains(&file), "{error}");
    }
}

#[test]
fn completion_follows_levels() {
    let scenario = |shell: Shell| {
        shell.ok("put a/b/1 v; put a/b/2 v; put a/c/d/1 v; put a/e v");
        let complete = |word: &str| {
            let mut command = quorate_launcher::programs::command(env!("CARGO_BIN_EXE_quoratectl"));
            let output = command.args(["__complete", "ls", word]).env("ETCDCTL_ENDPOINTS", shell.0).output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        assert_eq!(complete("a"), "a/\t4 keys\n:6\n");
        assert_eq!(complete("a/"), "a/b/\t2 keys\na/c/d/1\na/e\n:6\n");
        assert_eq!(complete("a/b/"), "a/b/1\na/b/2\n:4\n");
    };
    on_quorate(scenario, &[]);
}
