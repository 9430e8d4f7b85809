//! Tests `restore` on one member. `restore/faults.rs` has the tests with several processes.

mod faults;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use quorate_launcher::{Member, Process, free_port, programs};
use serde_json::Value;

use super::command::{OnTerminal, wait_for};
use super::contexts::Home;
use super::server::Server;

const USERS: &str = "user add root:first; user grant-role root root; user add ann:pw; auth enable";

impl Home {
    /// Makes `endpoints` the current context. `flags` is empty or starts with a space.
    fn connect(&self, endpoints: &str, flags: &str) {
        self.run(&format!("context set c --endpoints {endpoints} --command-timeout 60s{flags}"), 0);
        self.run("context use c", 0);
    }

    /// Runs the commands that `;` separates.
    fn run_all(&self, lines: &str) {
        lines.split("; ").for_each(|line| drop(self.run(line, 0)));
    }

    /// Returns the output of a successful command, without the notes that it prints while it waits for a member.
    fn stdout(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the cluster's keys and values, separated by spaces.
    fn data(&self, flags: &str) -> String {
        Vec::from_iter(self.stdout(&format!("get  --prefix{flags}")).split_whitespace()).join(" ")
    }

    /// Returns the names of the files that restores have saved, oldest first.
    fn undo_files(&self) -> Vec<String> {
        let names = fs::read_dir(self.path()).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
        let mut names = Vec::from_iter(names.filter(|it| it.starts_with("before-restore-") && it.ends_with(".db")));
        names.sort();
        names
    }

    /// Runs the command that `output` suggests for undoing a restore.
    fn undo(&self, output: &str, flags: &str) {
        let (_, line) = output.split_once("To undo this, run: quoratectl ").expect(output);
        self.run(&format!("{} --yes{flags}", line.lines().next().unwrap()), 0);
    }
}

async fn start(flags: &[&str]) -> (Home, Server) {
    let home = Home::new();
    let flags = Vec::from_iter(flags.iter().map(|flag| flag.replace("HOME", home.path().to_str().unwrap())));
    let server = Server::start_with(home.path(), "unix", &flags).await;
    home.connect(&server.endpoint, "");
    (home, server)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_shows_the_loss_asks_and_can_be_undone() {
    let (home, _server) = start(&[]).await;
    home.run_all("put changed old; put deleted old; put same v; quota set t/ 1MB; snapshot save backup.db");
    home.run_all("put changed new; del deleted; put later\x1b new; put same v; quota remove t/");
    let present = home.data("");
    let loss = "deletes 1 key:\n  later\\x1b\nThe restore reverts 1 key:\n  changed\nThe restore brings back 1 key:\n  deleted\n";
    home.check("restore backup.db --dry-run", 0, loss);
    home.check("restore backup.db --dry-run -w json", 0, r#""deleted":1,"reverted":1,"created":1"#);
    let refusal = home.run("restore backup.db", 1);
    assert!(refusal.contains(loss) && refusal.contains("To confirm, add --yes"), "{refusal}");
    let answer = |answer| {
        let mut terminal = OnTerminal::start(home.command("restore backup.db --pause 10ms"));
        terminal.wait_for("Continue? [y/N] ");
        terminal.type_in(answer);
        terminal.finish()
    };
    assert_eq!((answer("\n").0, home.data(""), home.undo_files().len()), (1, present.clone(), 0));

    let log = fs::File::create(home.path().join("watch.log")).unwrap();
    let mut watch = home.command("watch same --rev 1").stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
    wait_for(&home.path().join("watch.log"), "PUT");
    home.check("restore backup.db --dry-run", 0, "The cluster will serve no data for at least 20s");
    let (code, output) = answer("y\n");
    assert_eq!((code, home.data("").as_str()), (0, "changed old deleted old same v"), "{output}");
    home.check("quota list", 0, "t/");
    wait_for(&home.path().join("watch.log"), "required revision has been compacted");
    watch.wait().unwrap();

    home.undo(&output, "");
    assert_eq!(home.data(""), present);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_restore_keeps_the_state_from_before_the_first() {
    let (home, _server) = start(&[]).await;
    home.run_all("put k old; snapshot save backup.db; put k new; snapshot save backups --once --keep 1");
    let first = home.run("restore backup.db --yes", 0);
    let saved = home.undo_files().remove(0);
    assert_eq!(home.path().join(&saved).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    home.check("restore backup.db --yes", 0, &format!("before an earlier restore is in ./{saved}"));
    let report: Value = serde_json::from_str(&home.stdout("restore backup.db --yes --no-save -w json")).unwrap();
    assert!(report["keys"] == 1 && report["revision"] == 9 && report["saved"].is_null());
    assert_eq!((home.undo_files().len(), home.data("").as_str()), (2, "k old"));
    // The backups of the restored cluster must not push out the one that has the discarded write.
    home.check("snapshot save backups --once --keep 1", 0, "is kept until you delete it");
    home.undo(&first, "");
    assert_eq!(home.data(""), "k new");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_revision_comes_from_the_clock_only_if_the_backup_is_of_a_lost_cluster() {
    let ((lost, _lost), (home, _server)) = tokio::join!(start(&[]), start(&[]));
    lost.run_all(&format!("put k lost; snapshot save {}/lost.db", home.path().display()));
    home.run_all("put k own; snapshot save own.db; put k later");
    let revision = |line: &str| {
        let report: Value = serde_json::from_str(&home.stdout(&format!("restore {line} --yes -w json"))).unwrap();
        report["revision"].as_i64().unwrap()
    };
    // The cluster has passed the revision of this backup, but with another history.
    assert!(revision("lost.db") > 1 << 40);
    lost.run_all("snapshot save own.db; put k later; compaction 3");
    lost.check("restore own.db --yes", 0, "at revision 5.");
    lost.check("restore own.db --yes --bump-revision 1000", 0, "at revision 1002.");
    lost.check("restore own.db --yes --bump-revision 0", 0, "at revision 1004.");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_cluster_that_has_compacted_takes_the_revision_from_the_clock() {
    let ((lost, _lost), (home, _server)) = tokio::join!(start(&[]), start(&[]));
    lost.run_all(&format!("put k lost; snapshot save {}/lost.db", home.path().display()));
    home.run_all("put k 1; put k 2; compaction 3");
    let report: Value = serde_json::from_str(&home.stdout("restore lost.db --yes -w json")).unwrap();
    assert!(report["revision"].as_i64() > Some(1 << 40), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_undo_plans_notice_a_restore_that_only_removes_keys() {
    let (home, _server) = start(&[]).await;
    home.run_all("put k v; put gone v; snapshot save backup.db; put later v; snapshot save newer.db");
    home.run_all("restore backup.db --yes");
    home.check("snapshot save newer.db", 5, "records a restore");
    home.run_all("del gone; undo gone --revisions 7 --plan plan.json; restore backup.db --yes");
    home.check(
        "undo gone --revisions 7 --plan plan.json --apply --accept-compacted",
        1,
        "has been restored or rebuilt",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_lease_keeps_its_key_but_not_its_owner() {
    let (home, _server) = start(&[]).await;
    let granted = home.stdout("lease grant 600");
    let lease = granted.split(' ').nth(1).unwrap();
    home.run_all(&format!("put lock held --lease {lease}; snapshot save backup.db"));
    home.check("restore backup.db --dry-run -w json", 0, r#""pause_seconds":20"#);
    home.check("restore backup.db --yes --pause 100ms", 0, "Pausing the cluster for 100ms.");
    let leases = home.stdout("lease list");
    assert!(leases.starts_with("found 1 leases") && !leases.contains(lease), "{leases}");
    assert_eq!(home.data(""), "lock held");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_the_members_refuse_is_named_with_a_remedy_that_works() {
    let ((large, _large), (home, server)) = tokio::join!(start(&[]), start(&["--max-request-bytes=1000"]));
    fs::write(large.path().join("value"), "v".repeat(1_000_000)).unwrap();
    let value = fs::File::open(large.path().join("value")).unwrap();
    assert!(large.command("put big").stdin(value).output().unwrap().status.success());
    large.run("snapshot save backup.db", 0);
    let backup = large.path().join("backup.db");
    let refusal = home.run(&format!("restore {} --dry-run", backup.display()), 1);
    let (_, flag) = refusal.split_once("Start them with ").filter(|_| refusal.contains("key big")).expect(&refusal);
    drop(server);
    let (home, _server) = start(&[&flag.trim().replace(' ', "=")]).await;
    home.check(&format!("restore {} --yes", backup.display()), 0, "Restored 1 key");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_can_come_from_a_pipe() {
    let (home, _server) = start(&[]).await;
    home.run_all("put k old; snapshot save backup.db");
    for name in ["-", "/dev/stdin"] {
        home.run("put k new", 0);
        let mut command = home.command(&format!("TMPDIR=. restore {name} --yes"));
        let mut restore = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let mut backup = fs::File::open(home.path().join("backup.db")).unwrap();
        std::io::copy(&mut backup, &mut restore.stdin.take().unwrap()).unwrap();
        assert!(restore.wait().unwrap().success());
        assert_eq!(home.data(""), "k old");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_restore_changes_nothing() {
    let ((home, _server), (large, other)) = tokio::join!(start(&["--quota-backend-bytes=200000"]), start(&[]));
    (0..3).for_each(|number| drop(large.run(&format!("put {number} {}", "v".repeat(100_000)), 0)));
    large.run(&format!("snapshot save {}/large.db", home.path().display()), 0);
    home.run_all("put k old; snapshot save backup.db; put k new");
    let intact = fs::read(home.path().join("backup.db")).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    for (name, bytes) in [("flipped", &flipped[..]), ("short", &intact[..intact.len() - 100]), ("empty", &[])] {
        fs::write(home.path().join(name), bytes).unwrap();
    }
    let both = format!("backup.db --endpoints=unix://{}/client.sock,{}", home.path().display(), other.endpoint);
    for (line, code, text) in [
        ("flipped", 1, "flipped is damaged"),
        ("short", 1, "truncated, compressed or not a snapshot"),
        ("empty", 1, "truncated, compressed or not a snapshot"),
        ("missing", 1, "open missing: no such file"),
        ("large.db", 1, "quota"),
        ("data", 128, "is a data directory"),
        (".", 128, "Name one, such as ./large.db"),
        ("backup.db --revision 2", 128, "--revision is for an archive"),
        ("backup.db --save-dir backup.db/saved", 1, "cannot save the present state in"),
        ("backup.db --save-dir . --no-save", 128, "exclude each other"),
        (&both, 1, "belong to 2 clusters"),
    ] {
        home.check(&format!("restore {line} --yes"), code, text);
        home.check(&format!("restore {line} --dry-run"), code, text);
    }
    assert_eq!((home.data("").as_str(), home.undo_files().len()), ("k new", 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_keeps_its_users_unless_they_are_asked_for() {
    let (home, _server) = start(&[]).await;
    let [first, second] = [" --user root:first", " --user root:second"];
    home.run_all(&format!("put k open; snapshot save open.db; put k old; {USERS}; snapshot save backup.db{first}"));
    home.run_all(&format!("put k new{first}; user delete ann{first}; user add bob:pw{first}"));
    let mut change = home.command(&format!("user passwd root --interactive=false{first}"));
    fs::write(home.path().join("password"), "second\n").unwrap();
    assert!(change.stdin(fs::File::open(home.path().join("password")).unwrap()).output().unwrap().status.success());
    home.check("restore backup.db --yes --user bob:pw", 1, "needs a user with the role root");

    home.check(&format!("restore backup.db --yes{second}"), 0, "keeps its users");
    assert_eq!(home.run(&format!("user list{second}"), 0) + &home.data(second), "bob\nroot\nk old");
    let output = home.run(&format!("restore backup.db --yes --replace-users{second}"), 0);
    assert_eq!(home.run(&format!("user list{first}"), 0), "ann\nroot\n");
    home.undo(&output, first);
    home.check(&format!("restore open.db --yes --replace-users{second}"), 0, "will be DISABLED");
    assert_eq!(home.data(""), "k open");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_of_the_v2_api_can_restore() {
    let (home, server) = start(&["--enable-v2"]).await;
    let v2 = format!("ETCDCTL_API=2 --endpoints={} --timeout=60s --total-timeout=60s", server.endpoint);
    home.run_all(&format!(
        "{v2} set k old; snapshot save backup.db; {v2} set k new; {v2} user add root:pw; {v2} auth enable"
    ));
    home.run("restore backup.db --yes --no-save", 1);
    home.run("restore backup.db --yes --user root:pw", 0);
    assert_eq!(home.run(&format!("{v2} --username=root:pw get k"), 0), "old\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn undoing_a_restore_also_ends_the_v2_authentication_that_it_has_brought() {
    let (home, server) = start(&["--enable-v2"]).await;
    let v2 = format!("ETCDCTL_API=2 --endpoints={} --timeout=60s --total-timeout=60s", server.endpoint);
    home.run_all(&format!("{v2} user add root:pw; {v2} auth enable; snapshot save backup.db --user root:pw"));
    home.run_all(&format!("{v2} --username=root:pw auth disable; {USERS}"));
    let output = home.run("restore backup.db --yes --user root:first", 0);
    assert!(output.contains("The v2 API will require a login"), "{output}");
    let is_v2_root = || home.command(&format!("{v2} --username=root:pw user list")).output().unwrap().status.success();
    assert!(is_v2_root());
    home.undo(&output, " --user root:first");
    assert!(!is_v2_root());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_awaits_a_restore_accepts_the_context_of_the_lost_one() {
    let ((lost, _server), home) = (start(&[]).await, Home::new());
    let path = home.path().display();
    lost.run_all(&format!("put k v; {USERS}; snapshot save {path}/backup.db --user root:first"));
    home.run("cert create tls m1=localhost --client app", 0);
    let files = [("cert-file", "server.crt"), ("key-file", "server.key"), ("trusted-ca-file", "ca.crt")];
    let mut flags = Vec::from_iter(files.map(|(flag, file)| format!("--{flag}={path}/tls/members/m1/{file}")));
    flags.extend(["--client-cert-auth", "--allow-plaintext-urls", "--await-restore"].map(String::from));
    let mut server = Server::start_with(home.path(), "unixs", &flags).await;
    let tls = "--cacert tls/members/m1/ca.crt --cert tls/clients/app/client.crt --key tls/clients/app/client.key";
    home.connect(&server.endpoint, &format!(" {tls} --user root --password-command echo+first"));

    home.check("doctor -w json --dial-timeout=30s", 1, r#""subject":"cluster","kind":"awaits-restore""#);
    home.check("status --dial-timeout=30s", 0, "The cluster awaits a restore");
    home.check("endpoint status", 0, "awaits a restore");
    home.check("restore backup.db", 0, "Authentication will be enabled");
    assert_eq!((home.run("user list", 0) + &home.data(""), home.undo_files().len()), ("ann\nroot\nk v".to_owned(), 0));
    home.check("restore backup.db", 1, "To confirm, add --yes");

    server.stop().await;
    server.resume().await;
    assert_eq!(home.data(""), "k v");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_restores_a_past_state_and_a_lost_cluster() {
    let (home, mut server) = start(&["--archive=HOME/archive"]).await;
    home.run_all("put k 1; archive base; put k 2; put other 3; archive base");
    home.check("restore archive --revision 99 --yes", 1, "omit --revision");
    home.check("restore archive --revision 2 --yes", 0, "1 key at revision 2, as of ");
    assert_eq!(home.data(""), "k 1");
    // The states from before a restore stay in the timeline.
    home.run_all("archive base; restore archive --revision 3 --yes; put later 4; archive base");
    assert_eq!(home.data(""), "k 2 later 4");

    server.stop().await;
    fs::remove_dir_all(home.path().join("data")).unwrap();
    server.resume().await;
    home.check("restore archive", 0, "awaits a restore");
    assert_eq!(home.data(""), "k 2 later 4");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.7 and etcdctl 3.7"]
async fn a_snapshot_of_etcd_is_restored_with_its_leases_and_users() {
    let (home, _server) = start(&[]).await;
    let url = || format!("http://127.0.0.1:{}", free_port().unwrap());
    let member = Member::new("etcd", home.path().join("etcd"), url(), url());
    let mut etcd = Process::new("etcd", home.path().join("etcd.log"));
    etcd.start(programs::command(programs::etcd_release("3.7", "etcd")).args(member.arguments_alone())).unwrap();
    let source = Home::new();
    source.connect(member.client_address(), "");
    source.run_all(&format!("put a 1; put a 2; put gone 1; compaction 3; del gone; put leased 1 --ttl 600s; {USERS}"));
    let mut save = programs::command(programs::etcd_release("3.7", "etcdctl"));
    save.args(["--endpoints", member.client_address(), "--user=root:first", "snapshot", "save", "etcd.db"]);
    let saved = save.args(["--dial-timeout=60s", "--command-timeout=60s"]).current_dir(home.path()).output().unwrap();
    assert!(saved.status.success(), "{saved:?}");

    home.run("restore etcd.db --yes", 0);
    let keys = |home: &Home| serde_json::from_str::<Value>(&home.run("get  --prefix -w json --user root:first", 0));
    let [mut restored, mut original] = [&home, &source].map(|home| keys(home).unwrap()["kvs"].take());
    assert_ne!(restored[1]["lease"].take(), original[1]["lease"].take());
    assert_eq!(restored, original);
    assert_eq!(home.data(" --user root:first"), "a 2 leased 1");
    home.check("lease list --user root:first", 0, "found 1 leases");
    home.check("get a --user ann:pw", 1, "permission denied");
    source.check(&format!("restore {}/etcd.db --yes --user root:first", home.path().display()), 1, "runs etcd");
}
