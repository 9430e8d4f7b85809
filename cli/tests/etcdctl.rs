//! Runs the same commands with etcdctl and with quoratectl, each against its own etcd in the same state. Their output
//! must match byte for byte.

mod v2;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;

use quorate_launcher::{Member, Process, http_get, programs};

use crate::processes::{as_etcdctl, quoratectl};

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Each line is split like a shell would; `<` begins what goes to stdin, in Go's escapes.
const COMMANDS: &str = include_str!("etcdctl/v3.txt");

/// Lines that are compared only with etcdctl 3.7. They run first, on an empty store.
const COMMANDS_3_7: &str = include_str!("etcdctl/3.7.txt");

/// Lines whose output differs between two servers, so both programs ask the same one. They leave out the formats that
/// `docs/reference/differences.md` lists.
const ENDPOINT_COMMANDS: [&str; 8] = [
    "endpoint status",
    "endpoint status -w json",
    "endpoint status -w table",
    "endpoint hashkv",
    "endpoint hashkv -w json",
    "endpoint hashkv -w fields",
    "endpoint hashkv -w table",
    "endpoint hashkv -w table --rev 99999",
];

/// A cluster of one etcd. Dropping it kills the process, and then removes its data.
struct Etcd {
    endpoint: String,
    _process: Process,
    _dir: tempfile::TempDir,
}

impl Etcd {
    fn start(binary: &Path) -> Etcd {
        // Every etcd gets the same member and cluster IDs, because they derive from the advertised peer URL.
        static ADVERTISED: LazyLock<[String; 2]> = LazyLock::new(|| [closed_url(), closed_url()]);
        let [client_url, peer_url] = &*ADVERTISED;
        let dir = tempfile::tempdir().unwrap();
        let mut member = Member::new("default", dir.path().join("data"), closed_url(), closed_url());
        member.advertised_peer_url.clone_from(peer_url);
        let mut command = programs::command(binary);
        command.args(member.arguments_alone()).args(["--bcrypt-cost=4", "--advertise-client-urls", client_url]);
        let mut process = Process::new("etcd", dir.path().join("etcd.log"));
        process.start(&mut command).unwrap();
        let endpoint = member.client_address().to_owned();
        // etcd decides its cluster version some time after it has become healthy.
        for (path, text) in [("/health", r#""true""#), ("/version", r#""etcdcluster":"3."#)] {
            let ready = process.block_until_ready(START_TIMEOUT, |_| {
                let page = http_get(&endpoint, path, START_TIMEOUT)?;
                if page.contains(text) { Ok(()) } else { Err(io::Error::other(page)) }
            });
            ready.unwrap_or_else(|error| panic!("{error}\n{}", process.log_tail()));
        }
        Etcd { endpoint, _process: process, _dir: dir }
    }
}

/// Returns the URL of a port that this process has reserved, and on which nothing listens.
fn closed_url() -> String {
    format!("http://127.0.0.1:{}", quorate_launcher::free_port().unwrap())
}

#[derive(Debug, PartialEq)]
struct Outcome {
    code: Option<i32>,
    stdout: String,
    /// The line of stderr that says what went wrong.
    error: String,
}

fn run(binary: &Path, endpoint: &str, line: &str) -> Outcome {
    run_with(&[], binary, endpoint, line)
}

fn run_with(vars: &[(&str, &str)], binary: &Path, endpoint: &str, line: &str) -> Outcome {
    let (words, stdin) = match line.split_once(" < ") {
        Some((words, stdin)) => (words, quorate_cli::go::unquote(stdin).unwrap()),
        None => (line, Vec::new()),
    };
    let mut child = programs::command(binary)
        .envs(vars.iter().copied())
        .arg("--endpoints")
        .arg(endpoint)
        .args(quorate_cli::words::split(words.as_bytes()).unwrap().into_iter().map(OsString::from_vec))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let _ = child.stdin.take().unwrap().write_all(&stdin);
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).replace("quoratectl", "etcdctl");
    let error = stderr.lines().find(|line| !line.is_empty() && !line.starts_with('{')).unwrap_or_default();
    Outcome { code: output.status.code(), stdout: output.stdout.escape_ascii().to_string(), error: error.to_owned() }
}

/// Runs `lines` with etcdctl and quoratectl, each on a new etcd of this `version`.
fn compare(version: &str, lines: impl Iterator<Item = String>) {
    let [etcd, etcdctl] = ["etcd", "etcdctl"].map(|program| programs::etcd_release(version, program));
    let (theirs, ours) = (Etcd::start(&etcd), Etcd::start(&etcd));
    let mut different = Vec::new();
    for line in lines {
        let (expected, actual) = (run(&etcdctl, &theirs.endpoint, &line), run(as_etcdctl(), &ours.endpoint, &line));
        if expected != actual {
            different.push(format!("{line}\n  etcdctl:    {expected:?}\n  quoratectl: {actual:?}"));
        }
    }
    assert!(different.is_empty(), "{} differences:\n{}", different.len(), different.join("\n"));
}

#[test]
#[ignore = "needs etcd 3.7 and etcdctl 3.7"]
fn quoratectl_prints_what_etcdctl_3_7_prints_in_every_format() {
    for format in ["simple", "json", "fields", "protobuf", "table"] {
        let lines = COMMANDS_3_7.lines().chain(COMMANDS.lines());
        compare("3.7", lines.map(|line| format!("--command-timeout=1m -w {format} {line}")));
    }
}

#[test]
#[ignore = "needs etcd 3.5 and etcdctl 3.5"]
fn quoratectl_prints_what_etcdctl_3_5_prints() {
    compare("3.5", COMMANDS.lines().map(str::to_owned));
}

#[test]
#[ignore = "needs etcd 3.7 and etcdctl 3.7"]
fn endpoints_are_shown_as_by_etcdctl() {
    let [etcd, etcdctl] = ["etcd", "etcdctl"].map(|program| programs::etcd_release("3.7", program));
    let etcd = Etcd::start(&etcd);
    for line in ENDPOINT_COMMANDS {
        // The status of a new etcd still changes, so etcdctl must print the same before and after quoratectl.
        let ask = || [&etcdctl, quoratectl(), &etcdctl].map(|program| run(program, &etcd.endpoint, line));
        let [expected, actual, _] =
            std::iter::repeat_with(ask).take(10).find(|[before, _, after]| before == after).unwrap();
        assert_eq!(actual, expected, "{line}");
    }
}

#[test]
#[ignore = "needs etcdctl 3.7 and etcdutl 3.7"]
fn quoratectl_has_every_command_and_flag_of_etcds_tools() {
    let mut checked = 0;
    for name in ["etcdctl", "etcdutl"] {
        let tool = programs::etcd_release("3.7", name);
        let mut prefixes = vec![String::new()];
        while let Some(prefix) = prefixes.pop() {
            let offered = |program: &Path, last: &str| -> Vec<String> {
                let mut command = programs::command(program);
                command.env("ETCDCTL_ENDPOINTS", "unix://none").arg("__completeNoDesc");
                let text = command.args(prefix.split_whitespace()).arg(last).output().unwrap().stdout;
                let is_candidate = |word: &&str| !word.starts_with(':') && word.starts_with('-') == (last == "--");
                String::from_utf8(text).unwrap().lines().filter(is_candidate).map(str::to_owned).collect()
            };
            let last = if offered(&tool, "").is_empty() { "--" } else { "" };
            let ours = offered(quoratectl(), last);
            for word in offered(&tool, last) {
                assert!(ours.contains(&word), "{name}{prefix} {word}");
                checked += 1;
                if last.is_empty() && !["completion", "help", "version"].contains(&word.as_str()) {
                    prefixes.push(format!("{prefix} {word}"));
                }
            }
        }
    }
    assert!(checked > 100, "etcd's tools offered only {checked} words");
}

#[test]
#[ignore = "needs etcd"]
fn top_explains_that_etcd_does_not_support_it() {
    let etcd = Etcd::start(&programs::etcd("etcd"));
    let Outcome { code, error, .. } = run(quoratectl(), &etcd.endpoint, "top");
    assert!(code == Some(1) && error.contains(" runs etcd "), "{error}");
}

#[test]
#[ignore = "needs etcd"]
fn usage_needs_a_snapshot_of_etcd() {
    let (etcd, dir) = (Etcd::start(&programs::etcd("etcd")), tempfile::tempdir().unwrap());
    let (ctl, file) = (|line: &str| run(quoratectl(), &etcd.endpoint, line), dir.path().join("etcd.db"));
    let refused = ctl("usage");
    assert!(refused.code == Some(1) && refused.error.contains("usage --snapshot FILE"), "{refused:?}");
    for line in ["put a/k 1", "put a/k 22", "compaction 3", "put a/k 333", &format!("snapshot save {}", file.display())]
    {
        assert_eq!(ctl(line).code, Some(0), "{line}");
    }
    let read = ctl(&format!("usage --snapshot {}", file.display()));
    assert!(read.stdout.contains(r"139 B     70 B     69 B         1          2  a/\n"), "{read:?}");
}

#[test]
#[ignore = "needs etcd"]
fn migrate_status_names_the_obstacles_of_a_real_etcd() {
    let etcd = Etcd::start(&programs::etcd("etcd"));
    let status = || run(quoratectl(), &etcd.endpoint, "migrate status");
    let Outcome { code, stdout, .. } = status();
    assert_eq!(code, Some(1), "{stdout}");
    assert!(stdout.contains(" runs etcd.") && stdout.contains("- too few voters: the cluster has 1,"), "{stdout}");
    assert!(!stdout.contains("downgrade") && !stdout.contains("hashes"), "{stdout}");
}
