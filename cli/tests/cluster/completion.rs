//! Tests the completion of keys, names and IDs from a running cluster, in real shells on a terminal.

use std::os::unix::fs::symlink;
use std::path::Path;

use quorate_launcher::programs;

use super::command::{OnTerminal, run, wait_for};
use super::server::Server;

fn complete(endpoint: &str, words: &[&str]) -> Vec<String> {
    let mut command = programs::command(env!("CARGO_BIN_EXE_quoratectl"));
    let output = command.arg("__complete").args(words).env("ETCDCTL_ENDPOINTS", endpoint).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter(|line| !line.starts_with(':')).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn users_roles_and_leases_are_offered() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    let lease = run(&server.endpoint, &["lease", "grant", "1000"]).1.split(' ').nth(1).unwrap().to_owned();
    for words in [
        &["user", "add", "ann:x"][..],
        &["role", "add", "reader"],
        &["role", "add", "writer"],
        &["user", "grant-role", "ann", "reader"],
        &["put", "key", "1"],
    ] {
        assert_eq!(run(&server.endpoint, words).0, Some(0));
    }
    for (words, expected) in [
        (&["user", "get", ""][..], &["ann"][..]),
        (&["user", "grant-role", "ann", ""], &["reader", "writer"]),
        (&["user", "revoke-role", "ann", ""], &["reader"]),
        (&["role", "get", "w"], &["writer"]),
        (&["role", "grant-permission", "reader", "r"], &["read", "readwrite"]),
        (&["role", "grant-permission", "reader", "read", "k"], &["key"]),
        (&["lease", "revoke", ""], &[&lease]),
        (&["put", "--lease", ""], &[&lease]),
        (&["put", "a", "b", "--lease="], &[&lease]),
    ] {
        assert_eq!(complete(&server.endpoint, words), expected, "{words:?}");
    }
}

/// The exit status for a format that a command does not have.
const BAD_FEATURE: i32 = 4;

#[tokio::test(flavor = "multi_thread")]
async fn the_formats_that_are_offered_are_those_that_a_command_has() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["user", "add", "ann:x"]);
    let file = folder.path().join("x.db").display().to_string();
    run(&server.endpoint, &["snapshot", "save", &file]);
    for words in [
        &["doctor"][..],
        &["get", "a"],
        &["auth", "status"],
        &["alarm", "list"],
        &["endpoint", "hashkv"],
        &["endpoint", "health"],
        &["endpoint", "status"],
        &["hashkv", &file],
        &["lease", "list"],
        &["member", "list"],
        &["role", "list"],
        &["snapshot", "status", &file],
        &["user", "get", "ann"],
        &["user", "list"],
    ] {
        // Not whether it succeeds: `doctor` may find that a busy machine is slow.
        let has = |format: &&str| run(&server.endpoint, &[words, &["-w", format]].concat()).0 != Some(BAD_FEATURE);
        let formats: Vec<&str> = ["fields", "json", "protobuf", "simple", "table"].into_iter().filter(has).collect();
        assert_eq!(complete(&server.endpoint, &[words, &["-w", ""]].concat()), formats, "{words:?}");
    }
}

/// What `shell` makes of each line when the Tab key is pressed behind it.
fn press_tab(shell: &str, endpoint: &str, folder: &Path, lines: &[&str]) -> Vec<String> {
    let (flags, file, setup): (&[&str], _, _) = match shell {
        "bash" => (
            &["--noprofile", "--rcfile", "setup", "-i"],
            "setup",
            "source <(quoratectl completion bash); alias q=quoratectl; complete -F _quoratectl q
             bind -x '\"\\C-xd\": printf %s \"$READLINE_LINE\" >line; mv line done'
             PS1='type: '",
        ),
        "zsh" => (
            &["-i"],
            ".zshrc",
            "autoload -U compinit; compinit -u -D; source <(quoratectl completion zsh); alias q=quoratectl
             dump() { print -rn -- \"$BUFFER\" >line; mv line done }; zle -N dump; bindkey '^Xd' dump
             PS1='type: '",
        ),
        _ => (
            &["--no-config", "-i", "-C", "source setup.fish"],
            "setup.fish",
            "quoratectl completion fish | source; alias q quoratectl
             bind \\cxd 'commandline -b >line; mv line done'
             function fish_prompt; printf 'type: '; end",
        ),
    };
    assert!(programs::command(shell).arg("--version").output().is_ok(), "this test needs {shell}");
    std::fs::write(folder.join(file), setup).unwrap();
    // Shells want a terminal that is theirs alone.
    let mut command = programs::command("setsid");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    command
        .args(["--ctty", shell])
        .args(flags)
        .current_dir(folder)
        .env("PATH", path)
        .env("HOME", folder)
        .env("TERM", "xterm");
    command.env("ETCDCTL_ENDPOINTS", endpoint);
    let mut terminal = OnTerminal::start(command);
    // What is typed before the prompt may be lost.
    terminal.wait_for("type: ");
    terminal.look_away();
    let mut completed = Vec::new();
    for line in lines {
        // The last keys write the line to a file, and clear it.
        terminal.type_in(&format!("{line}\t\x18d\x15"));
        wait_for(&folder.join("done"), "");
        completed.push(std::fs::read_to_string(folder.join("done")).unwrap().trim_end().to_owned());
        std::fs::remove_file(folder.join("done")).unwrap();
    }
    terminal.kill();
    completed
}

async fn complete_quoted_keys(shell: &str) {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    symlink(env!("CARGO_BIN_EXE_quoratectl"), folder.path().join("quoratectl")).unwrap();
    for key in ["back\\slash", "col:on", "my key", "plain/one", "say!!", "two/1", "two/2"] {
        assert_eq!(run(&server.endpoint, &["put", key, "1"]).0, Some(0));
    }
    let cases = [
        ("quoratectl get pl", "quoratectl get plain/one"),
        ("quoratectl get \"pl", "quoratectl get \"plain/one\""),
        ("quoratectl get 'my ", "quoratectl get 'my key'"),
        ("quoratectl get my\\ ", "quoratectl get my\\ key"),
        ("quoratectl get back", "quoratectl get back\\\\slash"),
        ("quoratectl get \"back", "quoratectl get \"back\\\\slash\""),
        ("quoratectl get col:", "quoratectl get col:on"),
        ("q get pl", "q get plain/one"),
        // No space follows a prefix.
        ("quoratectl get tw\t2", "quoratectl get two/2"),
    ];
    let found = press_tab(shell, &server.endpoint, folder.path(), &cases.map(|(line, _)| line));
    assert_eq!(found, cases.map(|(_, expected)| expected));
    if shell == "bash" {
        // Within double quotes, Bash would replace `!!` with the previous command.
        let found = press_tab(shell, &server.endpoint, folder.path(), &["quoratectl get \"sa"]);
        assert_eq!(found, ["quoratectl get \"say\"\\!\"\"\\!\"\""]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bash_completes_keys_however_they_are_quoted() {
    complete_quoted_keys("bash").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs zsh"]
async fn zsh_completes_keys_however_they_are_quoted() {
    complete_quoted_keys("zsh").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs fish"]
async fn fish_completes_keys_however_they_are_quoted() {
    complete_quoted_keys("fish").await;
}
