//! Tests the `archive` commands on the golden archive. `golden/archive/record.sh` describes its contents.

mod live;
mod released;
mod times;

use std::fs;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::{Store, import};
use quorate_core::{Blob, LogIndex, Term};
use quorate_etcd::snapshot::EtcdFile;
use quorate_launcher::programs;
use quorate_storage::snapshot_file::DiskFile;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::command::{quoratectl, run};
use super::server::Server;

const TIMELINE: &str = "63bf64ce8b6bd87f";
/// The newest revision.
const LAST: usize = 12;

/// A copy of the golden archive. Its directory is the commands' working directory and their `TMPDIR`.
struct Golden(tempfile::TempDir);

impl Golden {
    fn new() -> Self {
        Self::unpack("tests/golden/archive/format-1.tar.xz")
    }

    /// Unpacks the archive at `path`, which is relative to this package.
    fn unpack(path: &str) -> Self {
        let (directory, mut tar) = (tempfile::tempdir().unwrap(), Vec::new());
        let packed = fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
        lzma_rs::xz_decompress(&mut &packed[..], &mut tar).unwrap();
        tar::Archive::new(&tar[..]).unpack(&directory).unwrap();
        Self(directory)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = programs::command(env!("CARGO_BIN_EXE_quoratectl"));
        command.args(line.split(' ')).current_dir(&self.0).env("TMPDIR", self.0.path());
        command
    }

    /// Returns whether the command has succeeded, its stdout and its stderr.
    fn run(&self, line: &str) -> (bool, String, String) {
        let output = self.command(line).output().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        (output.status.success(), out, error)
    }

    fn ok(&self, line: &str) -> String {
        let (is_ok, out, error) = self.run(line);
        assert!(is_ok, "{line}: {error}");
        out
    }

    fn fails(&self, line: &str, text: &str) {
        let (is_ok, _, error) = self.run(line);
        assert!(!is_ok && error.contains(text), "{line}: {error}");
        self.assert_clean();
    }

    /// Checks that an export of the newest state is refused, and that the flag after `text` in the error exports `revision`.
    fn assert_advises(&self, text: &str, revision: usize) {
        let (is_ok, _, error) = self.run("archive export archive out.db");
        let (_, advice) = error.split_once(text).filter(|_| !is_ok).unwrap_or_else(|| panic!("{error}"));
        self.assert_exports(advice.split(['.', '\n']).next().unwrap(), revision);
    }

    fn assert_clean(&self) {
        assert_eq!(entries(self.0.path()), ["archive", "states", "times"].map(|name| self.path(name)));
    }

    /// Checks that an export with `flag` has the keys that the server had at `revision`.
    fn assert_exports(&self, flag: &str, revision: usize) {
        self.ok(format!("archive export archive out.db {flag}").trim_end());
        let file = EtcdFile::open(DiskFile::open_checked(&self.path("out.db")).unwrap()).unwrap();
        let mut rows = MemRows::default();
        import(
            &file,
            &file.import(LogIndex(1), Term(1)).unwrap(),
            None,
            &quorate_core::v2::State::default(),
            &mut |key, value| {
                rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
                Ok(())
            },
        )
        .unwrap();
        let all = RangeRequest::new(KeyRange::From(Blob::copy(b"\0")));
        let found = Store::load_offline(&rows).unwrap().view().range(&rows, &all).unwrap();
        let words = found.kvs.iter().flat_map(|kv| [&kv.key, &kv.value]).map(|it| str::from_utf8(it).unwrap());
        let states = fs::read_to_string(self.path("states")).unwrap();
        assert_eq!(Vec::from_iter(words).join(" "), states.lines().nth(revision - 1).unwrap(), "{flag}");
        assert_eq!(found.revision.0, revision as i64, "{flag}");
        fs::remove_file(self.path("out.db")).unwrap();
        self.assert_clean();
    }

    /// Returns the objects in the timeline's directory `base` or `log`, oldest first.
    fn objects(&self, kind: &str) -> Vec<PathBuf> {
        entries(&self.path("archive").join(TIMELINE).join(kind))
    }

    /// Runs `verify`, and checks that `export` agrees with the ranges that it prints. Returns its error, if it fails.
    fn verify_and_export(&self) -> Option<String> {
        let (is_ok, out, error) = self.run("archive verify archive -w json");
        let report: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{error}"));
        let ends = |range: &Value| ["first", "last"].map(|end| range[end]["revision"].as_u64().unwrap() as usize);
        let ranges = Vec::from_iter(report["timelines"][0]["ranges"].as_array().unwrap().iter().map(ends));
        let is_listed = |revision: &usize| ranges.iter().any(|[first, last]| (first..=last).contains(&revision));
        if let Some(lost) = (1..=LAST).find(|revision| !is_listed(revision)) {
            self.fails(&format!("archive export archive out.db --revision={lost}"), "restorable:\n  revisions ");
        }
        for [_, last] in ranges {
            self.assert_exports(&format!("--revision={last}"), last);
        }
        (!is_ok).then_some(error)
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()));
    paths.sort();
    paths
}

#[test]
fn each_revision_and_time_has_the_recorded_keys() {
    let golden = Golden::new();
    let listed = golden.ok("archive list archive");
    let times = "2026-12-29T15:51:55.382Z to 2026-12-29T15:52:36.939Z";
    assert_eq!(listed, format!("timeline {TIMELINE}: revisions 1 to {LAST} ({times})\n"));
    assert_eq!(golden.ok("archive verify archive"), listed);
    assert!(golden.ok("archive list archive -w fields").contains(&format!("\"LastRevision\" : {LAST}\n")));
    assert!(golden.ok("archive list archive -w table").contains(&format!(" {LAST} ")));
    golden.assert_exports("", LAST);
    (1..=LAST).for_each(|revision| golden.assert_exports(&format!("--revision={revision}"), revision));
    for line in fs::read_to_string(golden.path("times")).unwrap().lines() {
        let (revision, time) = line.split_once(' ').unwrap();
        golden.assert_exports(&format!("--time={time}"), revision.parse().unwrap());
    }
}

#[test]
fn the_newest_state_needs_an_intact_head() {
    let golden = Golden::new();
    fs::write(golden.path("archive/heads").join(TIMELINE), "damaged").unwrap();
    golden.fails("archive export archive out.db", "later changes may be lost");
    golden.assert_advises("last restorable state anyway, use ", LAST);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recommended_command_restores_users_leases_and_v2_data() {
    let golden = Golden::new();
    let advice = golden.ok("archive export archive out.db --revision=10");
    assert!(advice.contains(&format!("needs --bump-revision {} ", 1_000_000_000 + LAST - 10)), "{advice}");
    let restore = advice.split_once("run: quoratectl ").unwrap().1.lines().next().unwrap();
    let mut server = Server::start_with(golden.0.path(), "unix", &["--enable-v2".to_owned()]).await;
    golden.ok(&format!("{restore} --yes --endpoints={} --command-timeout=60s", server.endpoint));
    assert!(run(&server.endpoint, &["get", "held"]).2.contains("user name is empty"));
    let (_, out, error) = run(&server.endpoint, &["get", "held", "--user=root:golden", "-w=json"]);
    let reply: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{error}"));
    assert!(reply["header"]["revision"].as_u64() > Some(1_000_000_000 + LAST as u64), "{reply}");
    assert!(reply["kvs"][0]["lease"].is_i64());
    let v2 = quoratectl(&server.endpoint, &["--username=root:golden", "get", "/old/key"])
        .env("ETCDCTL_API", "2")
        .output()
        .unwrap();
    assert_eq!(v2.stdout, b"v2-value\n", "{v2:?}");
    server.stop().await;
}

#[test]
fn damage_a_gap_and_a_lost_end_are_reported() {
    let golden = Golden::new();
    let segments = golden.objects("log");
    fs::write(&segments[1], "damaged").unwrap();
    fs::remove_file(segments.last().unwrap()).unwrap();
    let error = golden.verify_and_export().unwrap();
    for text in ["cannot use", "a gap between revision 3 ", "the newest state, revision 12 "] {
        assert!(error.contains(text), "{error}");
    }
}

#[test]
#[ignore = "slow: replays the archive several times per object"]
fn each_damaged_object_is_named_and_never_gives_wrong_data() {
    let golden = Golden::new();
    for path in [golden.objects("base"), golden.objects("log"), entries(&golden.path("archive/heads"))].concat() {
        let intact = fs::read(&path).unwrap();
        let mut damaged = intact.clone();
        damaged[intact.len() / 2] ^= 0x10;
        fs::write(&path, damaged).unwrap();
        let error = golden.verify_and_export().unwrap_or_default();
        assert!(
            error.contains("cannot use") && error.contains(path.file_name().unwrap().to_str().unwrap()),
            "{path:?}"
        );
        fs::write(&path, intact).unwrap();
    }
}

#[test]
#[ignore = "slow: replays the archive several times per object"]
fn each_missing_segment_is_reported_and_never_gives_wrong_data() {
    let golden = Golden::new();
    let (segments, heads) = (golden.objects("log"), entries(&golden.path("archive/heads")));
    for path in segments.iter().chain(&golden.objects("base")).chain(&heads) {
        let intact = fs::read(path).unwrap();
        fs::remove_file(path).unwrap();
        // A missing first base looks like an expired one, and the segments make up for any other.
        let error = golden.verify_and_export().unwrap_or_default();
        assert_eq!(error.contains("a gap") || error.contains("not restorable"), segments.contains(path), "{path:?}");
        if Some(path) == segments.last() {
            golden.assert_advises("newest restorable state, use ", 11);
        }
        fs::write(path, intact).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_timeline_is_reported_beside_that_of_an_empty_cluster() {
    let golden = Golden::new();
    fs::remove_dir_all(golden.path("archive").join(TIMELINE)).unwrap();
    let flag = format!("--archive={}", golden.path("archive").display());
    let mut server = Server::start(golden.0.path()).await;
    server.stop().await;
    let mut server = Server::start_with(golden.0.path(), "unix", &[flag]).await;
    assert_eq!(run(&server.endpoint, &["archive", "base"]).0, Some(0));
    server.stop().await;
    let (is_ok, _, error) = golden.run("archive verify archive");
    assert!(!is_ok && error.contains("the newest state, revision 12 "), "{error}");
    assert!(golden.run("archive export archive out.db").2.contains(&format!("{TIMELINE} has no complete base")));

    // Without its base, the newer timeline must not give way to an older one.
    let (older, newer) = (Golden::new(), entries(&golden.path("archive/heads")));
    let newer = newer.iter().find(|head| !head.ends_with(TIMELINE)).unwrap();
    fs::copy(newer, older.path("archive/heads").join(newer.file_name().unwrap())).unwrap();
    older.assert_advises("To use the older one, add ", LAST);
}

#[test]
fn mistakes_are_explained() {
    let golden = Golden::new();
    fs::create_dir(golden.path("archive/empty")).unwrap();
    for (line, text) in [
        ("verify archive/empty", "is empty"),
        ("export archive/empty out.db", "is empty"),
        ("export archive", "a file name"),
        ("export archive states", "already exists"),
        ("export archive none/out.db", "cannot write to none"),
        ("export archive out.db --revision=13", "omit --revision"),
        ("export archive out.db --time=2200-01-01T00:00Z", "omit --time"),
        ("export archive out.db --revision=0", "start at 1"),
        ("export archive out.db --revision=2 --time=now", "not both"),
        ("export archive out.db --timeline=1", "no timeline 0000000000000001\n  timeline "),
        ("list archive --writer=1", "no restorable state"),
        ("list archive --timeline=latest", "hexadecimal"),
        ("verify archive -w protobuf", "not supported"),
    ] {
        golden.fails(&format!("archive {line}"), text);
    }
}

#[test]
fn an_interrupted_export_leaves_nothing_behind() {
    [Signal::TERM, Signal::HUP].into_iter().for_each(interrupt_export);
}

fn interrupt_export(signal: Signal) {
    // A child inherits an ignored hangup, as under `nohup`, but not a handler.
    signal_hook::flag::register_conditional_default(Signal::HUP.as_raw(), std::sync::Arc::new(true.into())).unwrap();
    // The export cannot finish, because its stdout is full.
    let (golden, (_reader, mut full)) = (Golden::new(), UnixStream::pair().unwrap());
    full.set_nonblocking(true).unwrap();
    while full.write(&[0; 4096]).is_ok() {}
    full.set_nonblocking(false).unwrap();
    let mut child =
        golden.command("archive export archive -").stdout(Stdio::from(OwnedFd::from(full))).spawn().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while !entries(golden.0.path())[0].join("kv/1").exists() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(entries(golden.0.path()).len(), 4);
    kill_process(Pid::from_child(&child), signal).unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(signal.as_raw()));
    golden.assert_clean();
}

#[test]
fn a_temporary_store_that_cannot_grow_gives_the_systems_error() {
    let golden = Golden::new();
    let output = programs::command("sh")
        .args(["-c", r#"trap "" XFSZ; ulimit -f 8; exec "$0" archive export archive out.db"#])
        .arg(env!("CARGO_BIN_EXE_quoratectl"))
        .current_dir(&golden.0)
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("backend: File too large") && error.contains("beside the file"), "{error}");
    golden.assert_clean();
}
