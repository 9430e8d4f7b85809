//! Tests the import of configuration from directories, documents and other prefixes, and `--prune`.

use std::fs;
use std::os::unix::fs::symlink;

use super::trees::Tree;
use super::{Going, OnTerminal, Shell, fill, on_quorate, quoratectl};
use crate::cluster::relay::Relay;
use crate::cluster::undo::intercept;

/// Runs `line` through a relay, which runs the commands `meanwhile` before it passes on the first request with `text`.
pub(super) fn overtaken(
    shell: Shell,
    line: &str,
    text: &'static str,
    meanwhile: &str,
) -> (Option<i32>, String, String) {
    let mut meanwhile = Some(meanwhile.to_owned());
    let relay = intercept(shell, move |shell, sent| {
        if let Some(lines) = meanwhile.take_if(|_| String::from_utf8_lossy(sent).contains(text)) {
            shell.ok(&lines);
        }
    });
    let result = Shell(&relay).run(&format!("{line} --dial-timeout=60s --keepalive-time=1h"));
    fs::remove_file(shell.directory().join("relay.sock")).unwrap();
    result
}

pub(super) fn a_configuration_is_deployed_checked_promoted_and_rolled_back(shell: Shell) {
    let tree = Tree::with(&[("config/db/host", "db1\r\n"), ("config/workers", "20")]);
    let deploy = format!("import {} --dest-prefix=staging/ --prune", tree.at("config"));
    let check = format!("{deploy} --dry-run --exit-code");
    assert_eq!(shell.ok(&format!("put staging-2/k v; {deploy}")), "Done: 2 created.\n");
    assert_eq!(shell.ok(&check), "Plan: 2 unchanged.\n");

    shell.ok("put staging/workers SECRET; put staging/old SECRET; put staging/.env v; put staging/lock v --ttl=600");
    let (code, keys, _) = shell.run(&check);
    let expected = "overwrite  staging/workers\nkeep       staging/.env  (its file would be hidden)\n\
                    keep       staging/lock  (has a lease)\ndelete     staging/old\n\
                    Plan: 1 to overwrite, 1 to delete, 1 unchanged, 2 to keep.\n";
    assert!(code == Some(13) && keys.starts_with(expected), "{code:?} {keys}");
    for line in [format!("{deploy} --dry-run"), format!("{check} --keys-only=false")] {
        assert!(shell.run(&line).1.contains("delete     staging/old\n  -SECRET\n"), "{line}");
    }
    shell.fails(&deploy, 1, "deletes 1 key (staging/old), which the source lacks. Nothing was changed");
    assert_eq!(shell.run(&check).1, keys);
    let mut asking = OnTerminal::start(quoratectl(shell.0, &Vec::from_iter(deploy.split(' '))));
    asking.wait_for("Continue? [y/N] ");
    asking.type_in("y\n");
    assert_eq!(asking.finish().0, 0);
    shell.ok(&format!("{check}; del staging/.env"));

    let before = tree.at("before.jsonl");
    let lease = shell.grant();
    shell.ok(&format!("put prod/workers 10; put prod/legacy on; put prod/leader me --lease={lease}"));
    shell.ok(&format!("export prod/ --output={before}; lease revoke {lease}"));
    let json = shell.ok("import --from-prefix=staging/ --dest-prefix=prod/ --prune --yes -w json");
    assert!(
        json.ends_with("\"created\":1,\"overwritten\":1,\"deleted\":1,\"unchanged\":0,\"kept\":1,\"skipped\":0}\n"),
        "{json}"
    );
    assert_eq!(shell.ok("get prod/ --prefix"), "prod/db/host\ndb1\r\n\nprod/workers\n20\n");
    shell.ok(&format!("import {before} --prefix=prod/ --prune --yes"));
    assert_eq!(shell.ok("get prod/ staging/"), "prod/legacy\non\nprod/workers\n10\nstaging-2/k\nv\n");

    tree.write("config/lock", "stale");
    shell.fails(&deploy, 1, "add --overwrite");
    assert_eq!(shell.ok("get staging/lock"), "staging/lock\nv\n");
    assert_eq!(shell.ok(&format!("{deploy} --overwrite; get staging/lock")), "staging/lock\nstale\n");
}

/// The server accepts only eight operations per transaction.
pub(super) fn a_change_is_atomic_if_it_fits_and_otherwise_says_so(shell: Shell) {
    let tree = Tree::with(&[]);
    (0..40).for_each(|number| tree.write(format!("{number:02}"), "old"));
    let import = format!("import {} --dest-prefix=a/ --prune --yes", tree.at(""));
    assert!(shell.ok(&format!("{import} --dry-run --max-txn-ops=8")).contains("so it is not atomic"));
    let (_, output, warning) = shell.run(&import);
    assert!(output == "Done: 40 created.\n" && warning.contains("so it is not atomic"), "{output}{warning}");

    tree.write("00", "new");
    tree.write("40", "new");
    fs::remove_file(tree.at("20")).unwrap();
    let (code, _, warning) = shell.run(&import);
    assert_eq!((code, warning.as_str()), (Some(0), ""));
    let history = shell.ok("history a/ --prefix --keys-only");
    let mut changes = Vec::from_iter(history.lines().skip(40).map(|line| line.split_once("  ").unwrap()));
    changes.sort_unstable();
    let revision = changes[0].0;
    assert_eq!(changes, [(revision, "changed  a/00"), (revision, "created  a/40"), (revision, "deleted  a/20")]);
}

#[test]
fn a_concurrent_write_fails_an_atomic_import_and_survives_a_large_prune() {
    let scenario = |shell: Shell| {
        // The probe sends the largest value first, so that must be another one.
        let tree = Tree::with(&[("1", "the-largest-value"), ("2", "held-back")]);
        let import = format!("import {} --dest-prefix=a/ --prune --yes", tree.at(""));
        shell.ok("put a/3 old");
        for key in ["a/2", "a/3"] {
            let (code, _, error) = overtaken(shell, &import, "held-back", &format!("put {key} mine"));
            assert!(code == Some(10) && error.contains(&format!("another client has changed {key}")), "{error}");
        }
        let (code, _, error) = overtaken(shell, &import, "held-back", "put a/4 unplanned");
        assert!(code == Some(10) && error.contains("has changed a key with the prefix a/"), "{error}");
        assert_eq!(shell.ok("del a/4; get a/ --prefix"), "a/2\nmine\na/3\nmine\n");

        let (code, output, _) = overtaken(shell, &format!("{import} --max-txn-ops=1"), "held-back", "put a/3 newer");
        assert!(code == Some(1) && output.contains("skipped      a/3  (changed by another client)"), "{output}");
        assert_eq!(shell.ok("get a/ --prefix"), "a/1\nthe-largest-value\na/2\nheld-back\na/3\nnewer\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn concurrent_deployments_do_not_mix_beside_keys_with_leases() {
    let scenario = |shell: Shell| {
        // The probe sends the largest value first, so that must be another one.
        let tree = Tree::with(&[("ours/1", "the-largest-value"), ("ours/2", "held-back")]);
        let deploy = |name: &str| format!("import {} --dest-prefix=a/ --prune --yes", tree.at(name));
        let lease = shell.grant();
        shell.ok(&format!("put a/leader me --lease={lease}; put a/worker me --lease={lease}"));
        // These keys are before, between and after the keys with a lease.
        for name in ["first", "middle", "zone"] {
            tree.write(format!("{name}/{name}"), "theirs");
            let (code, _, error) = overtaken(shell, &deploy("ours"), "held-back", &deploy(name));
            assert!(code == Some(10) && error.contains("has changed a key with the prefix a/"), "{name}: {error}");
            assert_eq!(shell.ok(&format!("del a/{name}")), "1\n");
            assert_eq!(shell.ok("get a/ --prefix"), "a/leader\nme\na/worker\nme\n");
        }
        let (code, _, error) =
            overtaken(shell, &deploy("ours"), "held-back", &format!("put a/leader you --lease={lease}"));
        assert_eq!(code, Some(0), "{error}");

        // The comparisons for the gaps between this many keys exceed the server's limit.
        for number in 0..6 {
            shell.ok(&format!("put a/worker/{number} me --lease={lease}"));
        }
        assert_eq!(shell.run(&deploy("first")).2, "");
        shell.ok("del a/first");
        let (code, _, error) = overtaken(shell, &deploy("ours"), "held-back", &deploy("zone"));
        assert!(code == Some(13) && error.contains("keys with the prefix a/ meanwhile"), "{error}");
        shell.ok(&deploy("ours"));
        shell.ok(&format!("{} --dry-run --exit-code", deploy("ours")));
    };
    on_quorate(scenario, &["--max-txn-ops=8"]);
}

#[test]
fn prune_notices_a_change_that_no_comparison_covers() {
    let scenario = |shell: Shell| {
        // The probe sends the largest value first, so that must be another one.
        let tree = Tree::with(&[("1", "the-largest-value"), ("2", "held-back"), ("3", "v")]);
        let deploy = format!("import {} --dest-prefix=a/ --prune --yes", tree.at(""));
        shell.ok(&format!("put a/.hidden v; {deploy}"));
        for (txn_ops, meanwhile) in [(128, "del a/1"), (1, "del a/1"), (1, "put a/1 other"), (1, "put a/4 new")] {
            shell.ok("del a/2; del a/3");
            let (code, _, error) =
                overtaken(shell, &format!("{deploy} --max-txn-ops={txn_ops}"), "held-back", meanwhile);
            assert!(code == Some(13) && error.contains("keys with the prefix a/ meanwhile"), "{meanwhile}: {error}");
            shell.ok(&deploy);
            assert_eq!(shell.ok("get a/ --prefix"), "a/.hidden\nv\na/1\nthe-largest-value\na/2\nheld-back\na/3\nv\n");
        }
        shell.ok("del a/2; del a/3");
        let (code, _, error) = overtaken(shell, &format!("{deploy} --max-txn-ops=1"), "held-back", &deploy);
        assert_eq!(code, Some(0), "the same source leaves no difference: {error}");

        shell.ok("del a/2; put a/3 mine --ttl=600");
        let (code, _, error) = overtaken(shell, &format!("{deploy} --accept-skipped"), "held-back", "del a/1");
        assert_eq!(code, Some(13), "a skipped key does not excuse another difference: {error}");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn prune_ignores_a_deployment_that_follows_its_last_write() {
    let scenario = |shell: Shell| {
        let tree = Tree::with(&[("1", "the-largest-value"), ("2", "held-back")]);
        let mut has_written = false;
        let relay = intercept(shell, move |shell, sent| {
            let sent = String::from_utf8_lossy(sent);
            // This is the end of the prefix's range.
            if has_written && sent.contains("a0") {
                shell.ok("put a/2 later");
            }
            has_written |= sent.contains("held-back");
        });
        Shell(&relay).ok(&format!("import {} --dest-prefix=a/ --prune --dial-timeout=60s", tree.at("")));
        assert_eq!(shell.ok("get a/2"), "a/2\nlater\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_lost_reply_and_a_later_write_leave_the_outcome_unknown() {
    let scenario = |shell: Shell| {
        let tree = Tree::with(&[("1", "the-largest-value"), ("2", "held-back")]);
        let relay = Relay::start(shell.directory(), "held-back");
        let mut going = Going::start(&relay.endpoint, &["import", &tree.at(""), "--command-timeout=60s"]);
        let mut request = relay.held();
        request.deliver();
        shell.ok("del 2");
        request.disconnect_client();
        assert_eq!(going.wait(), 12);
    };
    on_quorate(scenario, &[]);
}

#[test]
fn documents_and_filtered_exports_are_imported() {
    let scenario = |shell: Shell| {
        let tree = Tree::with(&[
            ("a.yaml", "version: 1.10\ndb:\n  tls: no\n  hosts: [007, null]\n"),
            ("a.json", "\u{feff}{\r\n\"version\": 1.10, \"db\": {\"tls\": \"no\", \"hosts\": [\"007\", null]}}\r\n"),
            ("twice.yml", "a/b: 1\na:\n  b: 2\n"),
        ]);
        let piped = |name: &str, flags: &[&str]| {
            let mut import = quoratectl(shell.0, &[&["import", "-"], flags].concat());
            let output = import.stdin(fs::File::open(tree.at(name)).unwrap()).output().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        shell.ok(&format!("import {} --dest-prefix=a/", tree.at("a.yaml")));
        assert_eq!(shell.ok("get a/ --prefix"), "a/db/hosts/0\n007\na/db/hosts/1\n\na/db/tls\nno\na/version\n1.10\n");
        assert_eq!(shell.ok(&format!("import {} --dest-prefix=a/", tree.at("a.json"))), "Done: 4 unchanged.\n");
        assert_eq!(piped("a.yaml", &["--format=yaml", "--dest-prefix=a/"]), "Done: 4 unchanged.\n");
        shell.fails(&format!("import {} --dest-prefix=a", tree.at("a.yaml")), 128, "must end with a slash");
        tree.write("newline.yaml", "version: |\n  1.10\n");
        let plan = shell.ok(&format!("import {} --dest-prefix=a/ --dry-run", tree.at("newline.yaml")));
        assert!(plan.contains("  (only a final newline is added)\n"), "{plan}");
        assert!(piped("a.json", &[]).contains("add --format json"));
        shell.fails(&format!("import {}", tree.at("twice.yml")), 3, "line 3: the key \"a/b\" appears for the second");

        let export = shell.ok("export a/");
        let lines = Vec::from_iter(export.lines());
        tree.write("lines", format!("\u{feff}{}\r\n", lines[3..5].join("\r\n")));
        assert_eq!(piped("lines", &["--prefix=a/", "--dest-prefix=b/"]), "Done: 2 created.\n");
        assert_eq!(shell.ok("get b/ --prefix"), "b/db/tls\nno\nb/version\n1.10\n");
        tree.write("lines", lines[3..].join("\n"));
        assert!(piped("lines", &[]).contains("found 2 keys instead of 4"));
        tree.write("export.json", &export);
        assert_eq!(shell.ok(&format!("import {}", tree.at("export.json"))), "Done: 4 unchanged.\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_repository_and_a_mounted_config_map_give_only_their_files() {
    let scenario = |shell: Shell| {
        let tree = Tree::with(&[("..2027_01_10/db/host", "h"), ("..2027_01_10/port", "1"), (".git/HEAD", "x")]);
        tree.write(".env", "e");
        for (target, link) in [("..2027_01_10", "..data"), ("..data/db", "db"), ("..data/port", "port")] {
            symlink(target, tree.at(link)).unwrap();
        }
        let import = format!("import {} --dest-prefix=a/", tree.at(""));
        assert_eq!(shell.run(&import).2, "Skipping 1 hidden name (.env). To import them, add --hidden.\n");
        assert_eq!(shell.ok("get a/ --prefix"), "a/db/host\nh\na/port\n1\n");
        assert_eq!(shell.ok(&format!("{import} --hidden")), "Done: 1 created, 2 unchanged.\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_bad_directory_is_refused_before_any_call() {
    let tree = Tree::with(&[("outside", "x"), ("config/.git/config", "x"), ("config/file", "12345")]);
    let import = format!("import {}", tree.at("config"));
    let link = tree.at("config/link");
    for (target, expected) in [
        ("../outside", "leads out of the directory"),
        (".git/config", "or into .git"),
        ("missing", "cannot follow the link"),
        (".", "forms a loop"),
    ] {
        symlink(target, &link).unwrap();
        Shell("unix://none").fails(&import, 3, expected);
        fs::remove_file(&link).unwrap();
    }
    Shell("unix://none").fails(&format!("{import} --max-request-bytes=4"), 3, "larger than --max-request-bytes");
    Shell("unix://none").fails(&format!("{import} --dest-prefix=app"), 128, "must end with a slash");
    std::os::unix::net::UnixListener::bind(&link).unwrap();
    Shell("unix://none").fails(&import, 3, "neither a regular file nor a directory");
}

#[test]
fn prune_refuses_whatever_could_delete_too_much() {
    let scenario = |shell: Shell| {
        fill(shell, [("a/1", "v"), ("a/2", "v")]);
        let tree = Tree::with(&[("empty/.gitkeep", ""), ("empty.yaml", "{}"), ("one/1", "v")]);
        tree.write("part", shell.ok("get a/ --prefix --limit=1 -w json"));
        for (name, line) in [("all", "export "), ("unslashed", "export a"), ("pattern", "export --pattern a/*1")] {
            tree.write(name, shell.ok(line));
        }
        tree.write("lines", r#"{"key":"a/1","value":"v"}"#);
        let [empty, one, part] = ["empty", "one", "part"].map(|name| tree.at(name));
        for (source, code, expected) in [
            (format!("{empty} --dest-prefix=a/"), 3, "no matching keys"),
            (format!("{empty}.yaml --dest-prefix=a/"), 3, "no matching keys"),
            ("--from-prefix=none/ --dest-prefix=a/".to_owned(), 3, "no matching keys"),
            (format!("{part} --prefix=a/"), 3, "with --limit"),
            (format!("{} --dest-prefix=a/", tree.at("all")), 3, "keys with --prefix"),
            (format!("{} --dest-prefix=a/", tree.at("unslashed")), 3, "keys with --prefix"),
            (format!("{} --prefix=a/", tree.at("pattern")), 3, "only the keys of a pattern"),
            (format!("{} --prefix=a/", tree.at("lines")), 3, "add the last line"),
            (one.clone(), 128, "add --dest-prefix"),
            (format!("{one} --dest-prefix="), 128, "an empty prefix"),
            (format!("{one} --dest-prefix=a"), 128, "Write \"a/\""),
            (format!("{one} --dest-prefix=a/ --exit-code"), 128, "needs --dry-run"),
            ("--from-prefix=a/b/ --dest-prefix=a/".to_owned(), 128, "overlap"),
            ("--from-prefix=a --dest-prefix=b/".to_owned(), 128, "both must end with a slash"),
        ] {
            shell.fails(&format!("import {source} --prune --yes"), code, expected);
        }
        assert_eq!(shell.ok("ls"), "      2  a/\n");
        assert_eq!(shell.ok(&format!("import {} --prefix=a/ --prune", tree.at("all"))), "Done: 2 unchanged.\n");

        fill(shell, [("a/3", "v")]);
        shell.fails(&format!("import {one} --dest-prefix=a/ --prune --max-txn-ops=1"), 1, "too large to be atomic");
    };
    on_quorate(scenario, &[]);
}
