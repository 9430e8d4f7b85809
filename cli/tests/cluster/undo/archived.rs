//! Tests `undo` and `history` with `--archive`.

use std::time::{Duration, Instant};

use super::in_flight::intercept;
use super::times::mark;
use super::{Server, Shell};
use crate::cluster::command::quoratectl;

/// Waits until the archive has `count` restorable timelines, and returns the ID of the newest.
pub(super) fn timeline(shell: Shell, url: &str, count: usize) -> String {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let (_, listed, error) = shell.run(&format!("archive list {url}"));
        if let Some(line) = listed.lines().filter(|line| line.contains("revisions")).nth(count - 1) {
            return line.split([' ', ':']).nth(1).unwrap().to_owned();
        }
        assert!(Instant::now() < deadline, "{listed}{error}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_changes_are_undone_and_later_ones_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let [url, plan] = ["archive", "plan"].map(|name| directory.path().join(name).display().to_string());
    let mut server = Server::start_with(directory.path(), "unix", &[format!("--archive={url}")]).await;
    let shell = Shell(&server.endpoint);
    timeline(shell, &url, 1);
    let (kept, ended) = (shell.grant(), shell.grant());
    shell
        .ok(&format!("put a/1 old; put a/2 old; put a/3 old; put a/4 old --lease={kept}; put a/5 old --lease={ended}"));
    shell.ok("put a/6 old; del a/ --prefix; put a/1 wrong; put a/6 old; put a/7 wrong");
    let undo = "undo a/ --revisions=8..11";
    shell
        .ok(&format!("{undo} --plan={plan}; put a/2 later; put a/3 brief; del a/3; lease revoke {ended}; put b other"));
    let expected = shell.ok(undo);
    assert!(expected.contains("a/3  (changed at revision 14)"), "{expected}");
    assert!(expected.contains("1 to restore, 1 to revert, 1 to delete, 3 to skip"), "{expected}");

    shell.ok("compaction 15");
    for line in [undo, &format!("{undo} --plan={plan}")] {
        shell.fails(line, 1, "add --archive URL");
        assert_eq!(shell.ok(&format!("{line} --archive={url}")), expected);
    }
    shell.ok("user add root:pw; user grant-role root root; user add u:pw; role add r; user grant-role u r");
    shell.ok("role grant-permission r readwrite a/ --prefix; auth enable");
    let apply = format!("{undo} --archive={url} --apply --accept-skipped --user=u:pw");
    assert_eq!(
        shell.ok(&format!("{apply}; get a/ --prefix --user=u:pw")),
        "a/1\nold\na/2\nlater\na/4\nold\na/6\nold\n"
    );
    assert!(shell.ok(&format!("lease timetolive {kept} --keys --user=u:pw")).contains("a/4"));
    assert!(shell.ok(&format!("del a/4 --user=u:pw; {apply}")).ends_with("Done: 2 already undone, 4 skipped.\n"));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_is_compacted_during_the_replay_is_kept() {
    let (directory, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let flag = format!("--archive={}/archive", directory.path().display());
    let mut server = Server::start_with(directory.path(), "unix", std::slice::from_ref(&flag)).await;
    let shell = Shell(&server.endpoint);
    timeline(shell, flag.trim_start_matches("--archive="), 1);
    shell.ok("put a/1 old; put a/2 old; del a/ --prefix; put b other; compaction 5");

    // A replay has a temporary directory, which it keeps until it has asked the cluster for its oldest revision.
    let (scratch, mut meanwhile) = (temporary.path().to_owned(), Some("put a/2 brief; del a/2; put b 2; compaction 8"));
    let relay = intercept(shell, move |shell, _| {
        if let Some(lines) = meanwhile.take_if(|_| scratch.read_dir().unwrap().next().is_some()) {
            shell.ok(lines);
        }
    });
    let output = quoratectl(&relay, &["undo", "a/", "--revisions=4", "--apply", "--accept-skipped", &flag])
        .args(["--command-timeout=60s", "--dial-timeout=60s", "--keepalive-time=1h"])
        .env("TMPDIR", temporary.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("a/2  (changed at revision 7)"), "{output:?}");
    assert_eq!(shell.ok("get a/ --prefix"), "a/1\nold\n");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeline_of_another_cluster_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().join("archive").display().to_string();
    let (flag, undo) = (format!("--archive={url}"), format!("undo a/ --revisions=3 --archive={url} --apply"));
    let mut first = String::new();
    // The first two clusters have the same IDs.
    for (number, flag) in [(1, flag.as_str()), (2, &flag), (3, "--initial-cluster-token=other")] {
        if number == 2 {
            // The archive would keep this cluster from being founded.
            Server::start(directory.path()).await.stop().await;
        }
        let mut server = Server::start_with(directory.path(), "unix", &[flag.to_owned()]).await;
        let shell = Shell(&server.endpoint);
        let newest = timeline(shell, &url, number.min(2));
        shell.ok(&format!("put a/1 {number}; del a/1; put b {number}; compaction 4"));
        match number {
            1 => {
                assert!(shell.ok(undo.trim_end_matches(" --apply")).contains("1 to restore"));
                first = newest;
            }
            2 => {
                assert!(shell.ok(undo.trim_end_matches(" --apply")).contains("1 to restore"));
                shell.fails(&format!("{undo} --timeline={first}"), 1, "the key b differs at revision 4");
                // The cluster has this period itself, but its times come from the wrong timeline.
                let dated = format!("undo a/ --since={} --until=now --archive={url} --timeline={first}", mark());
                for line in [dated, format!("history a/1 --archive={url} --timeline={first}")] {
                    shell.fails(&line, 1, "the key b differs at revision 4");
                }
                assert_eq!(shell.ok(&format!("{undo} --timeline={newest}; get a/1")), "a/1\n2\n");
            }
            _ => {
                shell.fails(&undo, 1, &format!("--timeline ID\n  timeline {first}: revisions 1 to 4"));
                shell.fails(&format!("{undo} --timeline={first}"), 1, "no member in common");
            }
        }
        server.stop().await;
        std::fs::remove_dir_all(directory.path().join("data")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn history_reports_a_gap_and_cleans_up_after_a_closed_pipe() {
    let (directory, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let url = directory.path().join("archive").display().to_string();
    let mut server = Server::start_with(directory.path(), "unix", &[]).await;
    Shell(&server.endpoint).ok("put a 1; put a 2");
    server.stop().await;
    let mut server = Server::start_with(directory.path(), "unix", &[format!("--archive={url}")]).await;
    let (shell, history) = (Shell(&server.endpoint), format!("history a --keys-only --archive={url}"));
    timeline(shell, &url, 1);
    shell.ok("del a; put a 3; compaction 5; put a 4");

    let gap = "revisions 2 to 3 have been compacted, and are not in the archive";
    let (code, output, warning) = shell.run(&history);
    assert_eq!((code, &output[..]), (Some(0), "4  deleted  a\n5  created  a\n6  changed  a\n"), "{warning}");
    assert!(warning.contains(gap), "{warning}");
    shell.fails(&format!("{history} --since=-1d"), 1, "use --revisions 4..");
    assert_eq!(shell.ok(&format!("{history} --revisions 4..")), output);
    shell.fails(&format!("{history} --revisions=2.."), 1, gap);
    assert_eq!(shell.ok(&format!("{history} --revisions=5")), "5  created  a\n");

    let (_, closed) = std::io::pipe().unwrap();
    let mut command = quoratectl(shell.0, &Vec::from_iter(history.split(' ')));
    let output = command.arg("--command-timeout=60s").env("TMPDIR", temporary.path()).stdout(closed).output().unwrap();
    assert_eq!((output.status.code(), temporary.path().read_dir().unwrap().count()), (None, 0), "{output:?}");
    server.stop().await;
}
