//! Tests `export` and `import`.

use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;
use serde_json::Value;

use super::{Going, Shell, fill, on_quorate, quoratectl};
use crate::cluster::relay::Relay;

const FILE: &str = r#"{"format":"quoratectl export 1","prefix":"a/","revision":9}
{"key":"a/1","value":"é😀"}
{"key":"a/2","value":"held-back"}
{"key":"a/3","value_base64":"dGhyZWU="}
{"keys":3}
"#;

/// Returns a temporary file with `content`, and the command that imports it.
pub(super) fn import_of(content: impl AsRef<[u8]>) -> (tempfile::NamedTempFile, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    let line = format!("import {}", file.path().display());
    (file, line)
}

pub(super) fn any_bytes_survive_an_export_and_an_import(shell: Shell) {
    let all = Vec::from_iter(0..=255);
    let pairs: [(&[u8], &[u8]); 4] =
        [(b"a/\0\xff", &all), (b"a/empty", b""), (b"a/text", "\"é😀\\\r\n\t ".as_bytes()), (b"b", b"other")];
    fill(shell, pairs);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.jsonl").display().to_string();
    shell.ok(&format!("put a/later v; export a/ --rev=2 --output={file}"));
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.is_ascii() && text.contains(r#"{"key":"a/text","value":"\"\u00e9\ud83d\ude00\\\r\n\t "}"#), "{text}");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    shell.fails(&format!("export a/ --output={file}"), 1, "already exists");

    let expected = shell.ok("get a/ --prefix --rev=2 --hex");
    let (_file, from_get) = import_of(shell.ok("get a --from-key --rev=2 -w json"));
    assert_eq!(shell.ok(&format!("del a/ --prefix; import {file}")), "Done: 3 created.\n");
    assert_eq!(shell.ok("get a/ --prefix --hex"), expected);
    assert_eq!(shell.ok(&format!("del a/ --prefix; {from_get}")), "Done: 3 created, 1 unchanged.\n");
    assert_eq!(shell.ok("get a/ --prefix --hex"), expected);

    shell.fails(&format!("{from_get} --dest-prefix=c/"), 3, "needs --prefix");
    shell.ok(&format!("{from_get} --prefix=a/ --dest-prefix=c/"));
    assert_eq!(shell.ok("get c/ --prefix --hex"), expected.replace(r"\x61\x2f", r"\x63\x2f"));
    let mut piped = quoratectl(shell.0, &["import", "-", "--prefix=a/t", "--dest-prefix="]);
    assert!(piped.stdin(std::fs::File::open(&file).unwrap()).output().unwrap().status.success());
    assert_eq!(shell.ok("get d --from-key --keys-only"), "ext\n\n");

    shell.fails(&format!("export a/ --rev=99 --output={file}.2"), 1, "does not exist yet");
    shell.ok("compaction 3");
    shell.fails(&format!("export a/ --rev=2 --output={file}.2"), 1, "compacted");
    assert_eq!(directory.path().read_dir().unwrap().count(), 1, "a failed export has left a file");
}

pub(super) fn existing_keys_are_replaced_only_on_request(shell: Shell) {
    let (_file, import) = import_of(FILE);
    shell.ok("put a/2 mine; put a/3 three");
    let plan = "create     a/1\n  +é😀\noverwrite  a/2\n  -mine\n  +held-back\n\
                Plan: 1 to create, 1 to overwrite, 1 unchanged.\n";
    assert!(shell.ok(&format!("{import} --dry-run --overwrite")).starts_with(plan));
    assert_eq!(shell.ok("get a/ --prefix"), "a/2\nmine\na/3\nthree\n");
    let skipped = "skipped      a/2  (exists with another value)\nDone: 1 created, 1 unchanged, 1 skipped.\n";
    let (code, output, error) = shell.run(&import);
    assert!(code == Some(1) && output.starts_with(skipped) && error.contains("--accept-skipped"), "{output}{error}");
    shell.ok(&format!("{import} --accept-skipped"));
    assert_eq!(shell.ok("get a/2"), "a/2\nmine\n");
    let json = shell.ok(&format!("{import} --overwrite -w json"));
    assert!(json.contains("{\"key\":\"YS8y\",\"action\":\"overwrite\"}\n"), "{json}");
    assert!(json.ends_with("{\"applied\":true,\"created\":0,\"overwritten\":1,\"unchanged\":2,\"skipped\":0}\n"));
    assert_eq!(shell.ok("history a/ --prefix --keys-only").lines().count(), 4, "an unchanged key was written");

    let objects = shell.ok(&format!("{import} --dest-prefix=/registry/; history /registry/ --prefix --keys-only"));
    assert_eq!(objects, "6  created  /registry/1\n7  created  /registry/2\n8  created  /registry/3\n");
    for flags in ["--dest-prefix --dry-run", "--dest-prefix --dry-run=true", "--password --dry-run"] {
        shell.fails(&format!("{import} {flags}"), 128, "needs a value");
    }
    assert!(shell.run(&format!("{import} --dest-prefix=staging --dry-run")).2.contains("turns a/1 into staging1"));
    shell.fails("export a/ -o --exact", 128, "-o needs a value");
    assert!(shell.ok(&format!("{import} --dest-prefix=--x/ --dry-run")).starts_with("create     --x/1\n"));
    shell.fails(&format!("{import} --leases=renew"), 128, "keep, grant or drop");
}

pub(super) fn leases_are_kept_granted_or_dropped(shell: Shell) {
    let lease = shell.grant();
    let (_file, import) = import_of(shell.ok(&format!("put a/lock held --lease={lease}; export a/")));
    let (_get_file, without_ttls) = import_of(shell.ok("get a/lock -w json"));
    let attached = || shell.ok(&format!("lease timetolive {lease} --keys"));
    assert!(shell.ok(&format!("del a/lock; {import}")).contains("1 key had a lease. Each key is deleted when"));
    assert!(attached().contains("[a/lock]"));

    shell.ok(&format!("lease revoke {lease}"));
    shell.fails(&import, 1, "Nothing was written. To grant it again, add --leases=grant");
    shell.fails(&format!("{without_ttls} --leases=grant"), 1, "Nothing was written. To import");
    let without_ttls = without_ttls + " --accept-skipped";
    let skipped = shell.ok(&format!("{import} --accept-skipped"));
    assert!(skipped.contains(&format!("a/lock  (lease {lease} does not exist)\nDone: 1 skipped.")), "{skipped}");
    assert!(skipped.contains("add --leases=grant") && shell.ok(&without_ttls).ends_with("add --leases=drop.\n"));
    shell.ok(&format!("{import} --leases=grant --dry-run"));
    assert!(shell.run(&format!("lease timetolive {lease}")).1.contains("expired"));
    assert_eq!(shell.ok(&format!("{import} --leases=grant; {import} --leases=grant")), "Done: 1 unchanged.\n");
    assert!(attached().contains("TTL(600s)") && attached().contains("[a/lock]"));

    assert!(shell.ok(&format!("{import} --leases=drop --accept-skipped")).contains("exists with another lease"));
    shell.ok(&format!("{import} --leases=drop --overwrite; lease revoke {lease}"));
    assert_eq!(shell.ok("get a/lock"), "a/lock\nheld\n");
}

pub(super) fn imports_fit_the_limits_and_the_permissions(shell: Shell) {
    let (_file, import) = import_of(FILE.replace("held-back", &"x".repeat(30_000)));
    shell.fails(&import, 1, "a/2 is too large for the server");
    shell.fails(&format!("{import} --max-request-bytes=1000"), 3, "line 3: the key \"a/2\" needs --max-request-bytes");
    assert_eq!(shell.ok("ls"), "");

    shell.ok("user add root:pw; user grant-role root root; user add u:pw; role add r; user grant-role u r");
    shell.ok("role grant-permission r readwrite a/ --prefix; auth enable");
    let (_file, import) = import_of(FILE);
    assert_eq!(shell.ok(&format!("{import} --user=u:pw; ls a/ --user=u:pw")).lines().count(), 3);
    assert!(shell.ok("export a/ --user=u:pw").ends_with("{\"keys\":3}\n"));
    shell.fails(&format!("{import} --user=u:pw --dest-prefix=b/"), 1, "permission denied");
}

pub(super) fn the_largest_value_that_put_accepts_can_be_imported(shell: Shell) {
    let put = |length: usize| shell.run(&format!("put a/1 {}", "x".repeat(length))).0 == Some(0);
    let lengths = Vec::from_iter(19_900..20_000);
    let largest = lengths[lengths.partition_point(|length| put(*length)) - 1];
    assert!(put(largest));
    let (_file, import) = import_of(shell.ok("export a/"));
    shell.ok("del a/1");
    shell.fails(&import, 1, "add --overwrite");
    assert_eq!(shell.ok(&format!("{import} --overwrite; get a/1 --print-value-only")).trim().len(), largest);
}

#[test]
fn a_file_that_was_saved_again_gives_the_same_keys() {
    let scenario = |shell: Shell| {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
        let indented = FILE.lines().map(|line| format!("{:#}\n\n", line.parse::<Value>().unwrap()));
        let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
        let (_file, import) = import_of(FILE);
        shell.ok(&import);
        for content in [
            windows.as_bytes().to_vec(),
            utf16(&windows, u16::to_le_bytes),
            utf16(&windows, u16::to_be_bytes),
            utf16(FILE.trim_end(), u16::to_le_bytes),
            String::from_iter(indented).into_bytes(),
        ] {
            let (_file, import) = import_of(content);
            assert_eq!(shell.ok(&import), "Done: 3 unchanged.\n");
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_damaged_file_is_refused_before_any_call() {
    let edit = |old, new| FILE.replace(old, new).into_bytes();
    let windows_1252 = edit("é😀", "?").into_iter().map(|byte| if byte == b'?' { 0xe9 } else { byte }).collect();
    for (content, expected) in [
        (Vec::new(), "it is empty"),
        (b"a/1\nvalue\n".to_vec(), "expected the first line of an export"),
        (FILE.as_bytes()[..100].to_vec(), "line 3: the file ends too early"),
        (edit("{\"keys\":3}\n", ""), "it ends after 3 keys"),
        (edit("\"keys\":3", "\"keys\":4"), "line 5: found 3 keys instead of 4"),
        (edit("export 1", "export 2"), "line 1: expected the format"),
        (edit("a/3", "a/1"), "line 4: the key \"a/1\" appears for the second time. Nothing"),
        (edit("a/2", ""), "line 3: a key is empty"),
        (edit("dGhy", "d?hy"), "line 4: a value is not valid base64"),
        (edit(",\"value\":\"held-back\"", ""), "line 3: expected either \"value\""),
        (edit("\"held-back\"", "“held-back”"), "line 3: "),
        (edit("\"held-back\"", "5"), "line 3: invalid type"),
        (edit("value_base64", "valeu"), "unknown field `valeu`"),
        (format!("Error: timeout\n{FILE}").into_bytes(), "line 1: expected the first line"),
        (format!("{}{FILE}", &FILE[100..]).into_bytes(), "line 1: "),
        (windows_1252, "line 2: "),
        (br#"{"header":{},"kvs":[{"key":"YQ=="}],"count":1}"#.to_vec(), "--keys-only, or all values are empty"),
        (edit("\"a/2\"", "\"a/2\",\"lease\":\"1\",\"ttl\":9000000001"), "line 3: the TTL 9000000001 exceeds"),
    ] {
        let (_file, import) = import_of(content);
        Shell("unix://none").fails(&import, 3, expected);
    }
    Shell("unix://none").fails("import /no/such/file", 3, "no such file");
}

#[test]
fn an_unreachable_cluster_is_reported_as_by_get() {
    let (_file, import) = import_of(FILE);
    for line in ["get a", &import, &format!("{import} --dry-run")] {
        let words = Vec::from_iter(line.split(' ').chain(["--command-timeout=500ms"]));
        let output = quoratectl("unix://none", &words).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{line}: {error}");
        assert!(error.starts_with("Error: the request to unix://none timed out after 500ms"), "{error}");
    }
}

/// Imports one key at a time, through a relay that holds back the write of the second key.
fn start_import(shell: Shell, import: &str) -> (Going, Relay) {
    let relay = Relay::start(shell.directory(), "held-back");
    let words = Vec::from_iter(import.split(' ').chain(["--max-txn-ops=1", "--command-timeout=60s"]));
    (Going::start(&relay.endpoint, &words), relay)
}

#[test]
fn a_killed_import_resumes_and_its_delayed_write_has_no_effect() {
    let scenario = |shell: Shell| {
        // The probe sends the largest key first, so that must be another one.
        let (_file, import) = import_of(FILE.replace("é😀", "the-largest-value"));
        let (mut going, relay) = start_import(shell, &import);
        let mut request = relay.held();
        going.end(Signal::KILL);
        assert_eq!(shell.ok(&import), "Done: 2 created, 1 unchanged.\n");
        shell.ok("put a/2 later");
        request.deliver();
        assert_eq!(shell.ok("get a/ --prefix"), "a/1\nthe-largest-value\na/2\nlater\na/3\nthree\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn an_import_retries_a_lost_write_without_replacing_a_newer_key() {
    let scenario = |shell: Shell| {
        let (_file, import) = import_of(FILE.replace("é😀", "the-largest-value"));
        let (mut going, relay) = start_import(shell, &import);
        let mut request = relay.held();
        shell.ok("put a/2 mine");
        request.deliver();
        request.disconnect_client();
        assert_eq!(going.lines.next().unwrap().unwrap(), "skipped      a/2  (exists with another value)");
        assert_eq!(going.wait(), 1);
        assert_eq!(shell.ok("get a/ --prefix"), "a/1\nthe-largest-value\na/2\nmine\na/3\nthree\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn an_export_has_one_revision_while_the_keys_change() {
    let scenario = |shell: Shell| {
        fill(shell, (0..1100).map(|number| (format!("a/{number:04}"), "v".repeat(200))));
        // The first pages do not fit in the pipe, so the export waits before it reads the last one.
        let mut export = Going::start(shell.0, &["export", "a/", "--command-timeout=60s"]);
        export.lines.next().unwrap().unwrap();
        shell.ok("del a/ --prefix");
        assert_eq!(export.lines.by_ref().map(Result::unwrap).last().unwrap(), "{\"keys\":1100}");
    };
    on_quorate(scenario, &[]);
}
