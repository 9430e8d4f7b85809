//! Tests `--since` and `--until`.

use std::io::Write as _;
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use age::secrecy::ExposeSecret as _;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::archived::timeline;
use super::{Server, Shell};
use crate::cluster::command::quoratectl;

/// Returns a Unix time in milliseconds that separates the earlier writes from the later ones.
pub(super) fn mark() -> u128 {
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    sleep(Duration::from_millis(2));
    now
}

/// Runs `scenario` on a new member, with the URL of its archive.
pub(super) fn with_archive(scenario: fn(Shell, &str)) {
    let (directory, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let url = directory.path().join("archive").display().to_string();
    let mut server = runtime.block_on(Server::start_with(directory.path(), "unix", &[format!("--archive={url}")]));
    timeline(Shell(&server.endpoint), &url, 1);
    scenario(Shell(&server.endpoint), &url);
    runtime.block_on(server.stop());
}

#[test]
fn times_work_in_an_idle_cluster_and_are_resolved_once() {
    with_archive(|shell, url| {
        shell.ok("put a/1 old; put a/2 old");
        let since = mark();
        shell.ok("del a/ --prefix");
        let undo = format!("undo a/ --archive={url} --since={since} --until=-0s --plan={url}.plan");
        assert!(shell.ok(&undo).contains("Plan: 2 to restore."));
        assert_eq!(shell.ok(&format!("history a/1 --archive={url} --since={since}")), "4  deleted  a/1\n");

        let other = format!("undo a/ --archive={url}");
        assert!(shell.ok(&format!("{other} --since=-0s --until=now")).starts_with("Nothing to undo"));
        shell.fails(&format!("{other} --since=-1d --until=now"), 1, "restorable:");
        shell.fails(&format!("{other} --revisions=4.. --until=9000000000"), 128, "in the future");
        shell.fails(&format!("{other} --revisions=..2 --since={since}"), 1, "must precede the end");
        for zone in ["EST", "Europe/Berlin", "us/eastern"] {
            shell.fails(&format!("{other} --pattern --since 14:05 {zone} --until=now"), 128, "in quotation marks");
        }
        for (time, keys) in [("2020-01-01T00:00:00Z", "us/x a/1"), ("-1d", "App/x a/1")] {
            assert!(
                shell.ok(&format!("history --archive={url} --pattern --since={time} {keys}")).contains("deleted  a/1")
            );
        }
        let (_, _, notes) = shell.run(&format!("{other} --pattern --since={since} b/c --until=now"));
        assert!(notes.contains("Z, when the cluster was at revision 3."), "{notes}");

        assert_eq!(
            shell.ok(&format!("put a/2 later; {undo} --apply --accept-skipped; get a/ --prefix")),
            "a/1\nold\na/2\nlater\n"
        );
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_works_with_a_lagging_archive_and_a_key_from_a_pipe() {
    let (directory, key) = (tempfile::tempdir().unwrap(), age::pq::Identity::generate());
    let url = directory.path().join("archive").display().to_string();
    let flags = [
        format!("--archive={url}"),
        "--archive-interval=10m".into(),
        format!("--archive-recipients={}", key.to_public()),
    ];
    let mut server = Server::start_with(directory.path(), "unix", &flags).await;
    let shell = Shell(&server.endpoint);
    shell.ok("archive base; put a/1 old; put a/2 old");
    let since = format!("--since={}", mark());
    shell.ok("del a/1; archive base; del a/2");

    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(key.to_string().expose_secret().as_bytes()).unwrap();
    drop(writer);
    let words = ["undo", "a/", &since, "--until=now", &flags[0], "--archive-identity-file=/dev/stdin"];
    let output = quoratectl(shell.0, &words).arg("--command-timeout=60s").stdin(reader).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("Plan: 2 to restore."), "{output:?}");
    server.stop().await;
}

#[test]
fn history_has_times_and_diffs_before_and_after_a_compaction() {
    with_archive(|shell, url| {
        let marks = ["put a one", "put a two", "del a", "archive base"].map(|line| (mark(), shell.ok(line)).0);
        // A time makes the command wait until the archive has the latest change.
        shell.ok(&format!("history a --archive={url} --until={}", mark()));
        let history = format!("history a --archive={url} --times --decode");
        let live = shell.ok(&history);
        let changes = Vec::from_iter(live.lines().filter(|line| !line.starts_with(' ')));
        assert_eq!(changes.len(), 3, "{live}");
        for (line, bounds) in changes.iter().zip(marks.windows(2)) {
            let time = OffsetDateTime::parse(line.split_whitespace().nth(1).unwrap(), &Rfc3339).unwrap();
            assert!((bounds[0]..=bounds[1]).contains(&(time.unix_timestamp_nanos() as u128 / 1_000_000)), "{live}");
        }
        assert!(live.contains("  changed  a\n  -one\n  +two\n"), "{live}");
        assert_eq!(shell.ok(&format!("put b 1; compaction 5; {history}")), live);
    });
}
