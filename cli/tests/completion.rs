//! Runs the scripts that `completion` generates in real shells.

use std::os::unix::fs::symlink;
use std::path::Path;

use quorate_launcher::programs;

/// Completes `words`, the last of which is under the cursor: bash gives them to the function as it splits them.
const BASH: &str = r#"
source <(etcdctl completion bash)
COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)) COMP_LINE=$LINE COMP_POINT=${#LINE}
_etcdctl
printf '%s\n' "${COMPREPLY[@]}"
"#;

/// zsh completes only while a line is edited, so what takes the proposals there prints them here.
const ZSH: &str = r#"
compdef() { :; }
compset() { :; }
_describe() { print -l -- "${(@P)2}"; }
_files() { print files "$@"; }
source <(etcdctl completion zsh)
words=("$@") CURRENT=$# PREFIX=${@[-1]}
_etcdctl
"#;

fn shell(folder: &Path, program: &str, args: &[&str], line: &str) -> String {
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    let mut command = programs::command(program);
    // There is no such socket in the folder: what would be asked from the cluster is left out.
    command.env("PATH", path).env("HOME", folder).env("ETCDCTL_ENDPOINTS", "unix://none").env("LINE", line);
    let output = command.args(args).current_dir(folder).output();
    String::from_utf8(output.unwrap_or_else(|error| panic!("this test needs {program}: {error}")).stdout).unwrap()
}

fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for name in ["etcdctl", "etcdutl"] {
        symlink(env!("CARGO_BIN_EXE_quoratectl"), folder.path().join(name)).unwrap();
    }
    folder
}

#[test]
fn bash_completes_commands_flags_and_values() {
    let folder = folder();
    let cases: [(&str, &[&str], &str); 10] = [
        ("etcdctl comp", &["etcdctl", "comp"], "compaction completion"),
        ("etcdctl lease ", &["etcdctl", "lease", ""], "grant keep-alive list revoke timetolive"),
        ("etcdctl -w json lease gr", &["etcdctl", "-w", "json", "lease", "gr"], "grant"),
        ("etcdctl get --pre", &["etcdctl", "get", "--pre"], "--prefix"),
        ("etcdctl get --sort-by ", &["etcdctl", "get", "--sort-by", ""], "CREATE KEY MODIFY VALUE VERSION"),
        ("etcdctl get a --order=D", &["etcdctl", "get", "a", "--order", "=", "D"], "DESCEND"),
        ("etcdctl get a --write-out=", &["etcdctl", "get", "a", "--write-out", "="], "fields json protobuf simple"),
        ("etcdctl get k", &["etcdctl", "get", "k"], ""),
        ("etcdctl nonsense ", &["etcdctl", "nonsense", ""], ""),
        ("etcdutl def", &["etcdutl", "def"], "defrag"),
    ];
    for (line, words, expected) in cases {
        let args = [&["-c", BASH, "bash"][..], words].concat();
        let found = shell(folder.path(), "bash", &args, line);
        assert_eq!(found.split_whitespace().collect::<Vec<_>>().join(" "), expected, "{line}");
    }
}

#[test]
#[ignore = "needs fish"]
fn fish_completes_with_descriptions() {
    let folder = folder();
    let script = "etcdctl completion fish | source; complete -C \"$LINE\"";
    for (line, expected) in [
        ("etcdctl lease gr", "grant\t"),
        ("etcdctl get --consistency=", "--consistency=l\tlinearizable\n--consistency=s\tserializable\n"),
    ] {
        let found = shell(folder.path(), "fish", &["-c", script], line);
        assert!(found.starts_with(expected), "{line}: {found}");
    }
}

#[test]
#[ignore = "needs zsh"]
fn zsh_completes_with_descriptions() {
    let folder = folder();
    let cases: [(&[&str], &str); 4] = [
        (&["etcdctl", "lease", "gr"], "grant:"),
        (&["etcdctl", "get", "--consistency="], "l:linearizable\ns:serializable\n"),
        (&["etcdctl", "snapshot", "save", ""], "files\n"),
        (&["etcdctl", "get", "a", "--cacert", ""], "files\n"),
    ];
    for (words, expected) in cases {
        let args = [&["-f", "-c", ZSH, "zsh"][..], words].concat();
        let found = shell(folder.path(), "zsh", &args, "");
        assert!(found.starts_with(expected), "{words:?}: {found}");
    }
}

#[test]
fn scripts_of_etcds_tools_find_what_they_ask() {
    let folder = folder();
    let ask = |command: &str| {
        let output = programs::command(folder.path().join("etcdctl")).args([command, "lease", "gr"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(ask("__complete").starts_with("grant\t"));
    assert_eq!(ask("__completeNoDesc"), "grant\n:4\n");
}

#[test]
fn every_shell_has_a_script_and_other_names_are_refused() {
    let folder = folder();
    let run = |shell: &[&str]| {
        programs::command(folder.path().join("etcdctl")).arg("completion").args(shell).output().unwrap()
    };
    for shell in ["bash", "fish", "powershell", "zsh"] {
        let output = run(&[shell]);
        let script = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && script.contains("etcdctl"), "{shell}");
        assert!(!script.contains("PROGRAM") && !script.contains("FUNCTION"), "{shell}: {script}");
    }
    for (shell, error) in [
        (&[][..], "Error: accepts 1 arg(s), received 0\nUsage:\n  etcdctl completion [bash|zsh|fish|powershell]"),
        (&["tcsh"], "Error: invalid argument \"tcsh\" for \"etcdctl completion\"\nUsage:"),
    ] {
        let output = run(shell);
        assert_eq!(output.status.code(), Some(1));
        assert!(String::from_utf8(output.stderr).unwrap().starts_with(error));
    }
}
