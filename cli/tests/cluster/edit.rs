//! Tests the `edit` command, with scripts as editors.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_core::rng::Rng;
use tempfile::{NamedTempFile, TempDir};

use super::command::quoratectl;
use super::undo::{Shell, on_quorate};

const KEY: &str = "app/config.json";

/// The result of `edit`, and its directory for temporary files.
struct Edited {
    code: Option<i32>,
    error: String,
    directory: TempDir,
}

impl Edited {
    fn is_clean(&self) -> bool {
        self.directory.path().read_dir().unwrap().next().is_none()
    }
}

/// Edits [`KEY`] with `script`, in which `$1` is the file and `ctl` runs quoratectl.
fn edit(shell: Shell, script: &str) -> Edited {
    let directory = tempfile::tempdir().unwrap();
    let editor = format!("ctl() {{ {} --endpoints={} \"$@\"; }}; run() {{ {script}; }}; run", program(), shell.0);
    let mut command = quoratectl(shell.0, &["edit", KEY, "--command-timeout=60s"]);
    let output = command.env("EDITOR", editor).env("TMPDIR", directory.path()).output().unwrap();
    Edited { code: output.status.code(), error: String::from_utf8(output.stderr).unwrap(), directory }
}

fn program() -> &'static str {
    env!("CARGO_BIN_EXE_quoratectl")
}

fn put(shell: Shell, value: &[u8]) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, value).unwrap();
    assert!(quoratectl(shell.0, &["put", KEY]).stdin(file.reopen().unwrap()).output().unwrap().status.success());
}

fn stored(shell: Shell) -> serde_json::Value {
    serde_json::from_str::<serde_json::Value>(&shell.ok(&format!("get {KEY} -w json"))).unwrap()["kvs"][0].clone()
}

fn value(shell: Shell) -> Vec<u8> {
    BASE64_STANDARD.decode(stored(shell)["value"].as_str().unwrap_or_default()).unwrap()
}

#[test]
fn an_edit_changes_only_what_the_user_has_changed() {
    let scenario = |shell: Shell| {
        let pieces: [&[u8]; 11] = [
            b"\r\n",
            b"\r\n",
            b"\n",
            b"\r",
            b"\\",
            b"x41",
            b" ",
            b"\xff",
            b"\0",
            "\u{feff}".as_bytes(),
            "\u{200f}".as_bytes(),
        ];
        // The second editor saves with a byte order mark and CRLF.
        let editors = [r#"sed -i s/old/new/ "$1""#, r#"sed -i 's/old/new/; s/$/\r/; 1s/^/\xef\xbb\xbf/' "$1""#];
        let mut rng = Rng::new(1);
        for editor in editors.iter().cycle().take(30) {
            let mut part = || Vec::from_iter((0..rng.below(4)).flat_map(|_| pieces[rng.below(11) as usize].to_vec()));
            let (start, end) = (part(), part());
            put(shell, &[&start[..], b"old", &end].concat());
            assert!(edit(shell, "touch \"$1\"").error.contains("unchanged"));
            let edited = edit(shell, editor);
            assert!(edited.code == Some(0) && edited.is_clean(), "{}", edited.error);
            assert_eq!(value(shell), [&start[..], b"new", &end].concat(), "{editor}");
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn an_edit_creates_a_key_or_keeps_its_lease() {
    let scenario = |shell: Shell| {
        assert_eq!((edit(shell, "true").code, stored(shell).is_null()), (Some(0), true));
        edit(shell, r#"basename "$1" >"$1.name"; mv "$1.name" "$1""#);
        assert_eq!(value(shell), b"config.json");
        shell.ok(&format!("put {KEY} one --ttl=10m"));
        let lease = stored(shell)["lease"].take();
        edit(shell, r#"echo two >"$1""#);
        assert!(value(shell) == b"two" && lease.is_i64() && stored(shell)["lease"] == lease);
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_conflict_keeps_the_draft_and_shows_how_to_write_it() {
    let scenario = |shell: Shell| {
        put(shell, b"old\r\n\xff");
        let edited = edit(shell, &format!(r#"sed -i s/old/mine/ "$1"; ctl put {KEY} theirs"#));
        assert!(edited.code == Some(10) && edited.error.contains("was last modified"), "{}", edited.error);
        assert_eq!(value(shell), b"theirs");
        let kept = edited.directory.path().read_dir().unwrap().next().unwrap().unwrap();
        assert_eq!(kept.metadata().unwrap().permissions().mode() & 0o077, 0);
        let advice = edited.error.lines().last().unwrap().replacen(
            "quoratectl",
            &format!("{} --endpoints={}", program(), shell.0),
            1,
        );
        assert!(Command::new("sh").args(["-c", &advice]).output().unwrap().status.success(), "{advice}");
        assert_eq!(value(shell), b"mine\r\n\xff");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn nothing_is_written_or_lost_if_the_editor_or_its_file_is_wrong() {
    let scenario = |shell: Shell| {
        put(shell, b"old");
        for (editor, text) in
            [(r#"echo new >"$1"; false"#, "exit status 1"), (r#"printf '\377\376n\0' >"$1""#, "UTF-8")]
        {
            let edited = edit(shell, editor);
            assert!(edited.code != Some(0) && edited.error.contains(text) && !edited.is_clean(), "{}", edited.error);
        }
        assert!(edit(shell, "no-such-editor").is_clean());
        shell.fails(&format!("edit {KEY}"), 1, "needs a terminal");
        assert_eq!(stored(shell)["version"], 1);
        put(shell, b"k8s\0\n\x02v1");
        assert!(edit(shell, "true").error.contains("kubectl edit"));
    };
    on_quorate(scenario, &[]);
}

#[test]
fn an_emptied_editor_cancels_the_edit() {
    let scenario = |shell: Shell| {
        put(shell, b"old");
        for text in ["", r"\n", r" \r\n\n"] {
            let edited = edit(shell, &format!(r#"printf '{text}' >"$1""#));
            assert!(
                edited.code == Some(0) && edited.error.contains("cancelled") && edited.is_clean(),
                "{}",
                edited.error
            );
        }
        assert_eq!(stored(shell)["version"], 1);
        shell.ok(&format!("put {KEY} "));
        assert_eq!(value(shell), b"");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn the_draft_of_an_editor_that_still_runs_is_kept_and_named() {
    let scenario = |shell: Shell| {
        put(shell, b"old");
        for (editor, code) in [("sleep 2 >/dev/null 2>&1 & true", 1), ("kill -HUP $PPID; sleep 1", 5)] {
            let edited = edit(shell, editor);
            assert_eq!(edited.code, Some(code), "{}", edited.error);
            let path = edited.error.split_once("Your text is in ").unwrap().1.trim_end_matches(['.', '\n']);
            assert_eq!(std::fs::read_to_string(path).unwrap(), "old\n");
        }
    };
    on_quorate(scenario, &[]);
}
