//! Tests `snapshot save` as a process, with single and repeated backups.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::Duration;

use quorate_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_api::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_launcher::programs;
use rustix::process::Signal;

use super::command::{Going, OnTerminal, client, quoratectl, run, wait_for, wait_until};
use super::server::Server;
use super::status::{endpoint, start};
use super::undo::Shell;

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backups_keep_the_newest_and_leave_other_files_alone() {
    let (data, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path()).await;
    let others = ["backup-20010101T000000Z-00000000000000ab.db", "backup.db", "notes"];
    for name in others {
        std::fs::write(folder.path().join(name), "mine").unwrap();
    }
    let path = folder.path().to_str().unwrap();
    let mut going = Going::start(&server.endpoint, &["snapshot", "save", path, "--every", "1s", "--keep", "2"]);
    let mut saved = Vec::new();
    while saved.len() < 4 {
        let line = going.lines.next().unwrap().unwrap();
        saved.push(line.rsplit('/').next().unwrap().to_owned());
    }
    assert!(saved.is_sorted(), "{saved:?}");
    assert_eq!(going.end(Signal::TERM), 0);
    let found = names(folder.path());
    let (kept, foreign): (Vec<&String>, Vec<&String>) = found.iter().partition(|name| !others.contains(&name.as_str()));
    assert_eq!(foreign, others);
    // The fourth had been announced, the third may not have gone yet.
    assert!((2..=3).contains(&kept.len()) && kept.contains(&&saved[3]), "{kept:?} of {saved:?}");
    let newest = folder.path().join(kept.last().unwrap());
    assert_eq!(run(&server.endpoint, &["snapshot", "status", newest.to_str().unwrap()]).0, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backups_go_on_after_a_failure() {
    let (data, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut server = Server::start(data.path()).await;
    server.stop().await;
    let path = folder.path().to_str().unwrap();
    let words = ["snapshot", "save", path, "--every", "1s", "--command-timeout", "500ms"];
    let mut terminal = OnTerminal::start(quoratectl(&server.endpoint, &words));
    terminal.wait_for("The backup failed: ");
    assert_eq!(names(folder.path()), [""; 0]);
    server.resume().await;
    terminal.wait_for("Snapshot saved at ");
    terminal.end(Signal::INT);
    assert_eq!(terminal.finish().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_as_etcdutl_says_what_scripts_wait_for() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let path = |name: &str| folder.path().join(name);
    assert_eq!(run(&server.endpoint, &["snapshot", "save", path("x.db").to_str().unwrap()]).0, Some(0));
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_quoratectl"), path("etcdutl")).unwrap();
    let mut restore = programs::command(path("etcdutl"));
    restore.args(["snapshot", "restore", "x.db", "--data-dir", "new"]).current_dir(folder.path());
    let log = String::from_utf8(restore.output().unwrap().stderr).unwrap();
    let lines: Vec<&str> = log.lines().filter_map(|line| line.split('\t').nth(2)).collect();
    assert_eq!(lines, ["restoring snapshot", "added member", "restored snapshot"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_reports_its_success_only_on_a_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let [file, piped, shown] = ["x.db", "piped", "shown"].map(|name| format!("{}/{name}", folder.path().display()));
    assert_eq!(run(&server.endpoint, &["snapshot", "save", &file]).0, Some(0));
    let silent = (Some(0), String::new(), String::new());
    assert_eq!(run(&server.endpoint, &["snapshot", "restore", &file, "--data-dir", &piped]), silent);
    let restore =
        quoratectl(&server.endpoint, &["snapshot", "restore", &file, "--data-dir", &shown, "--bump-revision=0"]);
    let (code, seen) = OnTerminal::start(restore).finish();
    assert!(code == 0 && seen.contains(&format!("Restored revision 1 into {shown}.")), "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_a_quorum_needs_a_flag_and_one_cluster() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let directory = folder.path();
    let [m1, m2, m3] = [start(directory, 1).await, start(directory, 2).await, start(directory, 3).await];
    let all = [1, 2, 3].map(|number| endpoint(directory, number)).join(",");
    assert_eq!(run(&endpoint(directory, 3), &["put", "k", "v", "--command-timeout=60s"]).0, Some(0));
    let file = directory.join("x.db");
    let words = ["snapshot", "save", file.to_str().unwrap()];
    let refused = quoratectl(&all, &words).arg0("etcdctl").output().unwrap();
    assert_eq!(refused.status.code(), Some(5));
    assert!(refused.stderr.starts_with(b"Error: snapshot must be requested to one selected node, not multiple ["));

    m1.stop(Duration::ZERO).await;
    m2.stop(Duration::ZERO).await;
    let (code, _, error) = run(&all, &words);
    assert!(code == Some(5) && error.contains("--consistency s") && !file.exists(), "{error}");
    let warned = quoratectl(&endpoint(directory, 3), &words).arg0("etcdctl").output().unwrap();
    assert!(warned.status.success() && warned.stderr.starts_with(b"Warning: the member could not confirm"));
    let (code, output, error) = run(&all, &[&words[..], &["--consistency=s"]].concat());
    assert_eq!((code, error), (Some(0), format!("Saving the snapshot of {}.\n", endpoint(directory, 3))));
    assert!(output.contains("one member's view"), "{output}");
    assert_eq!(run(&all, &["get", "k", "--snapshot", file.to_str().unwrap()]).1, "k\nv\n");

    // A member that has lost its disk may form an empty cluster, which looks healthier than the real one.
    let empty = Server::start(other.path()).await;
    let (code, _, error) = run(&format!("{all},{}", empty.endpoint), &words);
    assert!(code != Some(0) && error.contains("the endpoints belong to 2 clusters"), "{error}");
    assert_eq!(run(&all, &["get", "k", "--snapshot", file.to_str().unwrap()]).1, "k\nv\n");

    // Without a quorum, etcdctl too keeps a backup with data that the member lacks.
    Shell(&empty.endpoint).ok(&format!("put k other; snapshot save {} --replace", file.display()));
    let refused = quoratectl(&endpoint(directory, 3), &words).arg0("etcdctl").output().unwrap();
    assert_eq!(refused.status.code(), Some(5), "{refused:?}");
    assert_eq!(run(&all, &["get", "k", "--snapshot", file.to_str().unwrap()]).1, "k\nother\n");
    m3.stop(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_a_cluster_that_has_restarted_empty_replaces_nothing_unasked() {
    let [lost, empty] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (file, servers) =
        (lost.path().join("x.db"), [Server::start(lost.path()).await, Server::start(empty.path()).await]);
    let [lost, empty] = servers.each_ref().map(|server| Shell(&server.endpoint));
    let (save, get) = (format!("snapshot save {}", file.display()), format!("get k --snapshot {}", file.display()));
    lost.ok(&format!("{save}; put k old; {save}"));
    empty.fails(&save, 5, "--replace");
    empty.fails(&format!("{save} --consistency=s"), 5, "--replace");
    empty.ok("put k 1; put k new");
    empty.fails(&save, 5, "--replace");
    assert_eq!(lost.ok(&get), "k\nold\n");
    assert_eq!(empty.ok(&format!("{save} --replace; {get}")), "k\nnew\n");
}

/// Raises the alarm that a leader raises if no majority agrees on the data.
async fn raise_corrupt_alarm(server: &Server) {
    let request = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 0, alarm: AlarmType::Corrupt.into() };
    client(&server.endpoint).alarm(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_during_a_corrupt_alarm_push_out_none_from_before_it() {
    let (data, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path()).await;
    let shell = Shell(&server.endpoint);
    let once = format!("snapshot save {} --once --keep 1", folder.path().display());
    let [good, doubtful] = ["good.db", "doubtful.db"].map(|name| data.path().join(name).display().to_string());
    shell.ok(&format!("put k v; snapshot save {good}; {once}"));
    let before = names(folder.path()).remove(0);
    let saved = std::fs::read(&good).unwrap();

    raise_corrupt_alarm(&server).await;
    shell.fails(&format!("snapshot save {good}"), 5, "is from before that alarm");
    let refused = quoratectl(&server.endpoint, &["snapshot", "save", &good]).arg0("etcdctl").output().unwrap();
    assert_eq!(refused.status.code(), Some(5));
    assert_eq!(std::fs::read(&good).unwrap(), saved);
    shell.ok(&format!("snapshot save {doubtful}; snapshot save {doubtful}; snapshot save {good} --replace"));

    for _ in 0..2 {
        let (code, _, warning) = shell.run(&once);
        assert!(code == Some(0) && warning.contains("this backup may have wrong data"), "{warning}");
    }
    let found = names(folder.path());
    assert_eq!(found.len(), 3, "the doubtful backups replace each other: {found:?}");
    assert_eq!(found[..2], [before.clone(), before.replace(".db", ".keep")]);
    let (_, findings, _) = shell.run(&format!("doctor -w json --backups {}", folder.path().display()));
    assert!(findings.contains("was saved during a CORRUPT alarm"), "{findings}");
}

fn revision_of(shell: Shell, path: &str) -> i64 {
    let status: serde_json::Value =
        serde_json::from_str(&shell.ok(&format!("snapshot status {path} -w json"))).unwrap();
    status["revision"].as_i64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_reuses_no_revision_unless_a_flag_asks_for_that() {
    let folder = tempfile::tempdir().unwrap();
    let (server, base) = (Server::start(folder.path()).await, folder.path().display());
    let shell = Shell(&server.endpoint);
    shell.ok(&format!("put k v; snapshot save {base}/x.db"));
    let line = |target: &str, flags: &str| format!("snapshot restore {base}/x.db --data-dir={base}/{target}{flags}");
    let restore = |target: &str, flags: &str| {
        shell.ok(&line(target, flags));
        revision_of(shell, &format!("{base}/{target}"))
    };
    let (first, second) = (restore("first", ""), restore("second", ""));
    assert!(1_000_000_000 < first && first + 100 < second && second < 10_i64.pow(14), "{first} {second}");
    assert_eq!(restore("kept", " --bump-revision=0"), 2);
    assert_eq!(restore("uncompacted", " --mark-compacted=false"), 2);
    assert_eq!(restore("chosen", " --bump-revision=10"), 12);

    // Several members must agree, so only their cluster uses the clock. They do not depend on the data that they replace.
    let pair = " --initial-cluster=default=http://localhost:2380,other=http://localhost:2381";
    assert_eq!(restore("one-of-two", pair), 1_000_000_002);
    assert_eq!(restore("first/restored", pair), 1_000_000_002);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_plan_from_before_a_restore_is_refused() {
    for flag in ["--mark-compacted", "--bump-revision=1000", "--bump-revision=0"] {
        let folder = tempfile::tempdir().unwrap();
        let (mut server, base) = (Server::start(folder.path()).await, folder.path().display());
        let (endpoint, peer) = (server.endpoint.clone(), format!("unix://{base}/peer.sock"));
        let (shell, undo) = (Shell(&endpoint), format!("undo a/ --revisions=3 --plan={base}/plan"));
        shell.ok(&format!("snapshot save {base}/x.db; put a/1 discarded; del a/1; {undo}"));
        server.stop().await;
        std::fs::rename(folder.path().join("data"), folder.path().join("old")).unwrap();
        let cluster = format!("--initial-cluster=default={peer} --initial-advertise-peer-urls={peer}");
        shell.ok(&format!("snapshot restore {base}/x.db --data-dir={base}/data {cluster} {flag}"));
        server.resume().await;
        shell.ok("put b 1; put b 2; put b 3");
        let (code, _, error) = shell.run(&format!("{undo} --apply --accept-compacted"));
        assert!(code == Some(1) && error.contains("has been restored"), "{flag}: {error}");
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_matches_a_host_name_with_its_address() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let ctl = |words: &[&str]| quoratectl(&server.endpoint, words).current_dir(&folder).output().unwrap();
    assert!(ctl(&["snapshot", "save", "x.db"]).status.success());
    for (host, code) in [("127.0.0.1", 0), ("localhost.", 0), ("127.0.0.2", 1)] {
        // The default `--initial-cluster` names localhost.
        let advertised = format!("--initial-advertise-peer-urls=http://{host}:2380");
        let output = ctl(&["snapshot", "restore", "x.db", "--data-dir", host, &advertised]);
        assert_eq!(output.status.code(), Some(code), "{host}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_can_go_into_a_pipe() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let file = folder.path().join("piped.db");
    for path in ["/dev/stdout", "/dev/fd/1"] {
        // The prompt for the password must not become a part of the snapshot.
        let mut command = quoratectl(&server.endpoint, &["snapshot", "save", path, "--user=ann"]);
        let saved = command.output().unwrap();
        assert!(String::from_utf8(saved.stderr).unwrap().starts_with("Snapshot saved at /dev/"));
        std::fs::write(&file, saved.stdout).unwrap();
        let (code, _, error) = run(&server.endpoint, &["snapshot", "status", file.to_str().unwrap()]);
        assert_eq!((code, error.as_str()), (Some(0), ""), "{path}");
        // The same into a file that the shell opened.
        let saved = command.stdout(std::fs::File::create(&file).unwrap()).status().unwrap();
        assert!(saved.success() && run(&server.endpoint, &["snapshot", "status", file.to_str().unwrap()]).0 == Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_of_a_backup_that_fails_or_is_interrupted() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("x.db");
    let path = file.to_str().unwrap();
    let nobody = format!("unix://{}/nobody.sock", folder.path().display());
    let (code, _, error) = run(&nobody, &["snapshot", "save", path, "--command-timeout", "100ms"]);
    assert_eq!((code, names(folder.path())), (Some(5), vec![]), "{error}");
    let mut going = Going::start(&nobody, &["snapshot", "save", path]);
    wait_until("the file exists", || !names(folder.path()).is_empty());
    // It listens for signals before it makes the file.
    assert_eq!(going.end(Signal::INT), -2);
    assert_eq!(names(folder.path()), [""; 0]);
    let (code, _, error) = run(&nobody, &["snapshot", "save", folder.path().to_str().unwrap()]);
    assert_eq!((code, error.contains("is a directory")), (Some(5), true), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_backups_do_not_count() {
    let (data, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path()).await;
    let path = folder.path().to_str().unwrap();
    let words = ["snapshot", "save", path, "--every", "1h", "--keep", "2"];
    let mut first = Going::start(&server.endpoint, &words);
    let good = first.lines.next().unwrap().unwrap().rsplit('/').next().unwrap().to_owned();
    first.end(Signal::TERM);
    // Whatever their names say, the interval goes on from the good one.
    let cluster = good.rsplit('-').next().unwrap();
    let damaged = ["20010101T000000Z", "20990101T000000Z"].map(|time| format!("backup-{time}-{cluster}"));
    for name in &damaged {
        std::fs::write(folder.path().join(name), "").unwrap();
    }
    let errors = data.path().join("errors");
    let mut going = Going::with_errors(
        &server.endpoint,
        &["snapshot", "save", path, "--every", "1s", "--keep", "2"],
        std::fs::File::create(&errors).unwrap().into(),
    );
    let saved: Vec<String> = going.lines.by_ref().take(4).map(Result::unwrap).collect();
    going.end(Signal::TERM);
    let kept = names(folder.path());
    assert!(damaged.iter().all(|name| kept.contains(name)), "{kept:?}");
    // The fourth had been announced, the third before it may not have gone yet.
    assert!((4..=5).contains(&kept.len()) && saved[3].ends_with(&kept[kept.len() - 2]), "{kept:?} of {saved:?}");
    let errors = std::fs::read_to_string(errors).unwrap();
    for name in &damaged {
        assert_eq!(errors.matches(name.as_str()).count(), 1, "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_waits_for_long_says_what_for() {
    let folder = tempfile::tempdir().unwrap();
    // Nobody listens there any more.
    let socket = folder.path().join("dead.sock");
    drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    let (file, errors) = (folder.path().join("x.db"), folder.path().join("errors"));
    let (one, two) = (format!("unix://{}", socket.display()), format!("unix://{0},unix://{0}", socket.display()));
    for (endpoints, words) in [
        (&one, &["snapshot", "save", file.to_str().unwrap()][..]),
        (&two, &["snapshot", "save", file.to_str().unwrap()]),
        (&one, &["usage", "--command-timeout=10m"]),
        (&two, &["del", "k", "--command-timeout=10m"]),
    ] {
        let mut going = Going::with_errors(endpoints, words, std::fs::File::create(&errors).unwrap().into());
        wait_for(&errors, "dead.sock refuses connections");
        going.end(Signal::INT);
    }
}

#[test]
fn keeping_backups_needs_an_interval() {
    let folder = tempfile::tempdir().unwrap();
    let (code, _, error) = run("unix://nobody", &["snapshot", "save", folder.path().to_str().unwrap(), "--keep", "2"]);
    assert_eq!((code, error.contains("--keep requires --every")), (Some(128), true), "{error}");
}
