//! Tests `history`, `diff` and `undo`, on Quorate and on etcd.

mod archived;
mod generated;
mod in_flight;
mod times;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use quorate_core::format::crc32c::Crc32c;
use quorate_launcher::{Cluster, programs};

use self::generated::interrupted_undos_match_the_model;
pub(super) use self::in_flight::intercept;
use super::command::run;
use super::server::Server;

/// Runs command lines on an endpoint. Spaces separate their words.
#[derive(Clone, Copy)]
pub(super) struct Shell<'a>(pub(super) &'a str);

impl<'a> Shell<'a> {
    /// Returns the directory of the member's unix sockets.
    pub(super) fn directory(self) -> &'a Path {
        Path::new(self.0.strip_prefix("unix://").unwrap()).parent().unwrap()
    }

    pub(super) fn run(self, line: &str) -> (Option<i32>, String, String) {
        run(self.0, &line.split(' ').chain(["--command-timeout=60s"]).collect::<Vec<_>>())
    }

    /// Runs commands that are separated by `; ` and must succeed. Returns the stdout of the last one.
    pub(super) fn ok(self, lines: &str) -> String {
        lines.split("; ").fold(String::new(), |_, line| {
            let (code, output, error) = self.run(line);
            assert_eq!(code, Some(0), "{line}: {error}");
            output
        })
    }

    pub(super) fn fails(self, line: &str, code: i32, text: &str) {
        let (found, _, error) = self.run(line);
        assert!(found == Some(code) && error.contains(text), "{line}: {found:?} {error}");
    }

    pub(super) fn grant(self) -> String {
        self.ok("lease grant 600").split(' ').nth(1).unwrap().to_owned()
    }
}

/// Runs `scenario` on a new member with these flags.
pub(super) fn on_quorate(scenario: fn(Shell), flags: &[&str]) {
    let (directory, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
    let mut server = runtime.block_on(Server::start_with(directory.path(), "unix", &flags));
    scenario(Shell(&server.endpoint));
    runtime.block_on(server.stop());
}

/// Runs `scenario` on a new member of the etcd in `QUORATE_ETCD`.
pub(super) fn on_etcd(scenario: fn(Shell), flags: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(directory.path(), 1).unwrap();
    let mut command = programs::command(programs::etcd("etcd"));
    command.args(cluster.arguments(0)).arg("--bcrypt-cost=4").args(flags);
    let endpoint = cluster.endpoints().remove(0);
    cluster[0].process.start(&mut command).unwrap();
    let serves = || match run(&endpoint, &["get", "key"]) {
        (Some(0), ..) => Ok(()),
        (_, _, error) => Err(error),
    };
    cluster[0].process.block_until_ready(Duration::from_secs(60), |_| serves()).unwrap();
    scenario(Shell(&endpoint));
}

macro_rules! on_both {
    ($($scenario:ident $flags:expr;)*) => {
        mod quorate {
            $(#[test] fn $scenario() { super::on_quorate(super::$scenario, &$flags); })*
        }
        mod etcd {
            $(#[test] #[ignore = "needs etcd"] fn $scenario() { super::on_etcd(super::$scenario, &$flags); })*
        }
    };
}
pub(super) use on_both;

on_both! {
    changes_are_listed [];
    later_changes_and_ended_leases_are_skipped [];
    a_saved_plan_outlasts_a_compaction [];
    requests_shrink_to_the_limits ["--max-txn-ops=2"];
    each_kubernetes_object_gets_its_own_revision [];
    patterns_and_namespaces_select_only_their_keys [];
    a_plan_keeps_its_keys_its_end_and_its_mode [];
    a_user_needs_only_the_prefix [];
    interrupted_undos_match_the_model [];
}

fn changes_are_listed(shell: Shell) {
    assert_eq!(shell.ok("history a/1"), "");
    shell.ok("put a/1 one; put a/1 two; put a/\x1b x\ny; del a/1; put a/1 three; put b other");
    let all = "2  created  a/1  \"one\"\n3  changed  a/1  \"two\"\n5  deleted  a/1\n6  created  a/1  \"three\"\n";
    assert_eq!(shell.ok("history a/1"), all);
    assert_eq!(shell.ok("history a/ --prefix --revisions=4..5 --keys-only"), "4  created  a/\\x1b\n5  deleted  a/1\n");
    assert_eq!(
        shell.ok("diff a/ --revisions=3.."),
        "created  a/\\x1b  \"x\\ny\"\nchanged  a/1  \"one\" -> \"three\"\n"
    );
    assert_eq!(shell.ok("diff a/ --revisions=..2 --hex"), "created  \\x61\\x2f\\x31  \\x6f\\x6e\\x65\n");
    assert!(shell.run("diff a/1 --revisions=..5").2.contains("the same at revisions 1 and 5"));
    shell.fails("diff a/ --revisions=7..8", 1, "the current revision is 7");

    shell.ok("compaction 4");
    let (_, kept, note) = shell.run("history a/1");
    assert_eq!(kept, all.split_once('\n').unwrap().1);
    assert_eq!(note, "The history up to revision 4 has been compacted.\n");
    assert_eq!(shell.ok("diff a/ --revisions=5"), "deleted  a/1  \"two\"\n");
    for line in ["history a/1 --revisions=4..", "diff a/ --revisions=..3", "undo a/ --revisions=4 --apply"] {
        shell.fails(line, 1, "up to revision 4 has been compacted");
    }
}

fn later_changes_and_ended_leases_are_skipped(shell: Shell) {
    let (live, ended) = (shell.grant(), shell.grant());
    shell.ok(&format!("put a/live old --lease={live}; put a/lock old --lease={ended}; put a/gone old; put a/set old"));
    shell.ok("del a/ --prefix; put a/set wrong; put a/new wrong");
    shell.ok(&format!("put a/gone later; del a/gone; lease revoke {ended}"));
    let plan = format!(
        "restore   a/live\nrevert    a/set\ndelete    a/new\n\
         skip      a/gone  (changed at revision 10)\nskip      a/lock  (lease {ended} has ended)\n\
         Plan: 1 to restore, 1 to revert, 1 to delete, 2 to skip.\n\
         Nothing was written. Add --apply to make these changes.\n"
    );
    assert_eq!(shell.ok("undo a/ --revisions=6..8"), plan);
    assert!(shell.ok("undo a/ --revisions=6..8 --max-txn-ops=2").contains("several transactions"));
    assert!(shell.ok("undo b/ --revisions=6..8 --apply").starts_with("Nothing to undo"));
    let apply = "undo a/ --revisions=6..8 --apply";
    let (code, output, error) = shell.run(apply);
    assert!(output.ends_with("Done: 1 restored, 1 reverted, 1 deleted, 2 skipped.\n"), "{output}");
    assert!(code == Some(1) && error.contains("skipped 2 of its 5 keys"), "{error}");
    assert!(shell.ok(&format!("{apply} --accept-skipped")).ends_with("Done: 3 already undone, 2 skipped.\n"));
    let written =
        format!("11  created  a/live  \"old\" (lease {live})\n11  deleted  a/new\n11  changed  a/set  \"old\"\n");
    assert_eq!(shell.ok("history a/ --prefix --revisions=11.."), written);
}

fn a_saved_plan_outlasts_a_compaction(shell: Shell) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("plan");
    let undo = format!("undo a/ --revisions=6 --plan={}", path.display());
    shell.ok("put a/1 old; put a/2 old; put a/3 old; put a/empty ; del a/ --prefix; put a/3 later; del a/3");
    shell.ok(&undo);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(shell.ok(&format!("compaction 8; {undo}")).contains("Plan: 3 to restore, 1 to skip."));
    shell.ok("put a/2 later; compaction 9");
    shell.fails(&format!("{undo} --apply"), 1, "add --accept-compacted");
    assert!(
        shell
            .ok(&format!("{undo} --apply --accept-compacted --accept-skipped"))
            .ends_with("Done: 2 restored, 2 skipped.\n")
    );
    assert_eq!(shell.ok("get a/ --prefix"), "a/1\nold\na/2\nlater\na/empty\n\n");

    shell.fails(&undo.replacen("a/", "b/", 1), 1, "it is for the prefix \"a/\" and the revisions 6..6");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    shell.ok(&undo);
    let with_header = |from: &str, to: &str| {
        let (header, steps) = text.split_once('\n').unwrap();
        let fields = header.split_once(",\"crc32c\"").unwrap().0.replace(from, to);
        let mut crc = Crc32c::default();
        crc.update(format!("{fields}}}").as_bytes());
        format!("{fields},\"crc32c\":{}}}\n{steps}", crc.finalize())
    };
    for (content, error) in [
        (text.trim_end().rsplit_once('\n').unwrap().0, "3 keys instead of 4"),
        // The value `old` becomes `ole`.
        (&text.replace("b2xk", "b2xl"), "line 2 is damaged"),
        (&text.replace("\"checked\":8", "\"checked\":9"), "line 1 is damaged"),
        (&with_header(text.split(',').nth(1).unwrap(), "\"cluster\":1"), "another cluster"),
        (&with_header("\"checked\":8", "\"checked\":80"), "only at revision 10"),
        ("", "it is empty"),
        ("my notes", "not a plan"),
    ] {
        std::fs::write(&path, content).unwrap();
        shell.fails(&undo, 1, error);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), content);
    }
}

fn requests_shrink_to_the_limits(shell: Shell) {
    let large = "x".repeat(1000);
    shell.ok(&format!("put a/1 {large}; put a/2 {large}; put a/3 3; put a/4 4; put a/5 5; del a/ --prefix"));
    let output =
        shell.ok("undo a/ --revisions=7 --apply --accept-skipped --max-request-bytes=500 --max-recv-bytes=1500");
    assert!(output.contains("a/2  (too large") && output.ends_with("Done: 3 restored, 2 skipped.\n"), "{output}");
    assert_eq!(shell.ok("undo a/ --revisions=7 --apply; diff a/ --revisions=7.."), "");
}

fn each_kubernetes_object_gets_its_own_revision(shell: Shell) {
    shell.ok("put /registry/1 {}; put /registry/2 {}; put /k/1 k8s:enc:x; put /k/2 {}; del / --prefix");
    shell.ok("undo /registry/ --revisions=6 --apply; undo /k/ --revisions=6 --apply");
    let written = "7  created  /registry/1\n8  created  /registry/2\n9  created  /k/1\n10  created  /k/2\n";
    assert_eq!(shell.ok("history / --prefix --revisions=7.. --keys-only"), written);
}

fn patterns_and_namespaces_select_only_their_keys(shell: Shell) {
    let inside = "/r/a.io/carts/shop/c /r/namespaces/shop /r/pods/shop/db-0 /r/services/specs/shop/db";
    let outside = "/r/*/shop/ /r/a.io/carts/shop /r/a.io/shop/c /r/a.io/shop/other/c /r/namespaces/shop-2 \
                   /r/persistentvolumes/shop /r/pods/other/shop /r/pods/shop-2/db-0 /r2/pods/shop/db-0";
    let puts = inside.split(' ').chain(outside.split(' ')).map(|key| format!("put {key} v; "));
    shell.ok(&format!("{}del / --prefix", String::from_iter(puts)));
    let listed = |line: &str| {
        let output = shell.ok(&format!("{line} --revisions=15"));
        Vec::from_iter(output.split_whitespace().filter(|word| word.starts_with('/'))).join(" ")
    };
    for (selection, expected) in [
        ("/r/*/shop/", "/r/*/shop/"),
        ("/r/*/shop/ --pattern", "/r/*/shop/ /r/a.io/shop/c /r/a.io/shop/other/c /r/pods/shop/db-0"),
        ("/r/namespaces/shop /r2/*/*/d*-*0 --pattern", "/r/namespaces/shop /r2/pods/shop/db-0"),
        ("/r/*/sho*op /r/*/*h*h* --pattern", ""),
        ("/r --kubernetes-namespace=shop", inside),
        ("/r/ --kubernetes-namespace=specs", ""),
    ] {
        let history = if selection.contains("--") { "history" } else { "history --prefix" };
        for command in [history, "diff", "undo"] {
            assert_eq!(listed(&format!("{command} {selection}")), expected, "{command} {selection}");
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let forgetful = format!("undo /r/*/other/ --revisions=15 --plan={}/p", directory.path().display());
    assert!(shell.run(&forgetful).2.contains("add --pattern"));
    assert!(shell.ok(&format!("{forgetful} --pattern")).contains("1 to restore"));
    let (_, _, warning) = shell.run("undo /r --kubernetes-namespace=shop --revisions=15 --apply");
    assert!(warning.contains("kube-controller-manager"), "{warning}");
    // Each object has its own revision. Their order is unspecified, because the transactions are concurrent.
    let history = shell.ok("history / --prefix --revisions=16.. --keys-only");
    let (revisions, mut keys): (Vec<_>, Vec<_>) = history.lines().flat_map(|it| it.split_once("  created  ")).unzip();
    keys.sort_unstable();
    assert_eq!((revisions, keys.join(" ").as_str()), (vec!["16", "17", "18", "19"], inside));
}

fn a_plan_keeps_its_keys_its_end_and_its_mode(shell: Shell) {
    let directory = tempfile::tempdir().unwrap();
    let undo =
        format!("undo a/* --pattern --no-delete --revisions=4.. --until=now --plan={}/p", directory.path().display());
    shell.ok(&format!("put a/1 old; put a/2 old; del a/ --prefix; put a/3 new; {undo}; put a/2 later"));
    shell.fails(&undo.replace(" --no-delete", ""), 1, "it was made with --no-delete");
    for other in [undo.replace("a/* --pattern", "a/"), undo.replace("=4..", "=5.."), undo.replace("=now", "=-1s")] {
        shell.fails(&other, 1, "it is for --pattern \"a/*\" and the revisions 4..5, --until \"now\"");
    }
    assert!(shell.ok(&undo.replace(" --until=now", "5")).contains("a/3  (kept by --no-delete)"));
    assert_eq!(
        shell.ok(&format!("{undo} --apply --accept-skipped; get a/ --prefix")),
        "a/1\nold\na/2\nlater\na/3\nnew\n"
    );
}

fn a_user_needs_only_the_prefix(shell: Shell) {
    shell.ok("put a/1 old; del a/1; put b 1; user add root:pw; user add u:pw; role add r; user grant-role u r");
    shell.ok("role grant-permission r read a/ --prefix");
    let is_etcd_3_4 = shell.ok("endpoint status").contains(", 3.4.");
    shell.ok("auth enable");
    shell.fails("--user=u:pw history b", 1, "permission denied");
    if is_etcd_3_4 && shell.run("--user=u:pw history a/1").2.contains("must be able to read all keys") {
        shell.ok("--user=root:pw role grant-permission r read  --prefix --yes");
    }
    assert_eq!(shell.ok("--user=u:pw history a/1 --keys-only"), "2  created  a/1\n3  deleted  a/1\n");
    shell.fails("--user=u:pw undo a/ --revisions=3 --apply", 1, "permission denied\nThe undo is incomplete");
    shell.ok("--user=root:pw role grant-permission r readwrite a/ --prefix");
    assert_eq!(shell.ok("--user=u:pw undo a/ --revisions=3 --apply; --user=u:pw get a/1"), "a/1\nold\n");
}

#[test]
fn bad_arguments_are_refused_before_connecting() {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = format!("unix://{}/none.sock", directory.path().display());
    for (line, code, error) in [
        ("history", 128, "takes one key"),
        ("diff a b", 128, "takes one prefix"),
        ("diff a --revisions=0..2", 128, "start at 1"),
        ("diff a --revisions=3..2", 128, "older revision must come first"),
        ("diff a --revisions=2-3", 128, "such as 120..135"),
        ("undo a", 128, "needs --revisions"),
        ("undo a --revisions=2..", 128, "needs --revisions"),
        ("undo a --until=now", 128, "needs --revisions"),
        ("undo a --since=-1h", 128, "needs an end"),
        ("undo a --since=-1h --revisions=2", 128, "either a revision or a time"),
        ("undo a --since=-1h --until=-2h", 128, "must be earlier"),
        ("undo a --since=120 --until=now", 128, "use --revisions\n"),
        ("undo a --since=-1h --revisions=..5 --apply", 128, "Add --plan FILE"),
        ("undo a --revisions=2.. --until=now --apply", 128, "Add --plan FILE"),
        ("history a --since=-1h", 128, "Add --archive URL"),
        ("history --pattern", 128, "one or more patterns"),
        ("history a/** --pattern", 128, "cannot contain **"),
        ("history a --pattern --prefix", 128, "omit --prefix"),
        ("diff --kubernetes-namespace=shop", 128, "needs one prefix"),
        ("diff a --pattern --kubernetes-namespace=shop", 128, "not both"),
        ("undo a --revisions=2 --kubernetes-namespace=--apply", 128, "not the name"),
        ("undo a --revisions=2 --max-txn-ops=0", 128, "at least 1"),
        ("undo a --revisions=2 --plan=", 128, "--plan FILE"),
        ("undo a --revisions=2 --plan --apply", 128, "--plan needs a value"),
        ("undo a --revisions=2 --apply -w table", 4, "not supported"),
    ] {
        Shell(&endpoint).fails(line, code, error);
    }
}
