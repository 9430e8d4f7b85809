//! `import` reads every successful export, wherever the prompts and the messages have gone.

use std::process::Command;

use quorate_launcher::programs;

use super::{OnTerminal, Shell, fill, import_of, on_quorate};

/// Returns a shell that runs `script` in a new session, where `$q` is quoratectl. `setsid` gets the `options`.
fn session(shell: Shell, options: &str, script: &str) -> Command {
    let mut command = programs::command("setsid");
    command.args([options, "sh", "-c", script]).env("q", env!("CARGO_BIN_EXE_quoratectl")).env("TERM", "xterm");
    command.env("ETCDCTL_ENDPOINTS", shell.0).env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    command
}

/// Runs `script` with a controlling terminal, types the password after each of the `prompts`, and returns the screen.
fn on_terminal(shell: Shell, script: &str, prompts: &[&str]) -> String {
    let mut terminal = OnTerminal::start(session(shell, "-wc", script));
    for prompt in prompts {
        terminal.wait_for(prompt);
        terminal.type_in("pw\n");
    }
    let (code, screen) = terminal.finish();
    assert_eq!(code, 0, "{script}: {screen}");
    screen
}

fn without_terminal(shell: Shell, script: &str) -> String {
    String::from_utf8(session(shell, "-w", script).output().unwrap().stdout).unwrap()
}

#[test]
fn prompts_and_messages_never_spoil_an_export() {
    let scenario = |shell: Shell| {
        let directory = tempfile::tempdir().unwrap();
        let [file, backup] = ["file", "backup"].map(|name| directory.path().join(name).display().to_string());
        let expected = shell.ok(&format!("put a/1 v; snapshot save {backup}; export a/"));
        shell.ok("user add root:pw; user grant-role root root; auth enable");

        on_terminal(shell, &format!("$q export a/ --user=root >{file}"), &["Password: "]);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), expected);
        assert_eq!(without_terminal(shell, "echo pw | $q export a/ --user=root 2>&1"), expected);
        for source in ["--user=root:pw".to_owned(), format!("--snapshot={backup}")] {
            assert_eq!(on_terminal(shell, &format!("$q export a/ {source}"), &[]), expected.replace('\n', "\r\n"));
        }

        let done = "Done: 1 unchanged.";
        let (_file, import) = import_of(on_terminal(shell, "ETCDCTL_API=3 $q export a/ --user=root", &["Password: "]));
        assert!(shell.ok(&format!("{import} --user=root:pw")).contains(done));
        let by_path = format!("(echo pw; cat {file}) | $q import /dev/stdin --user=root");
        assert!(without_terminal(shell, &by_path).contains(done));
        let pipeline = "$q export a/ --user=root 2>/dev/null | $q import - --user=root";
        assert!(on_terminal(shell, pipeline, &["Password: ", "\nPassword: "]).contains(done));
        assert!(without_terminal(shell, &format!("(echo pw; cat {file}) | $q import - --user=root")).contains(done));
        assert!(
            without_terminal(shell, &format!("$q import - --user=root <{file} 2>&1")).contains("set ETCDCTL_PASSWORD")
        );
    };
    on_quorate(scenario, &[]);
}

#[test]
fn an_import_finishes_after_its_reader_has_gone() {
    let scenario = |shell: Shell| {
        fill(shell, (0..300).map(|number| (format!("a/{number}"), "v")));
        let (_file, import) = import_of(shell.ok("export a/").replace("\"v\"", "\"new\""));
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        assert!(session(shell, "-w", &format!("$q {import} --overwrite")).stdout(writer).status().unwrap().success());
        assert_eq!(shell.ok(&import), "Done: 300 unchanged.\n");
    };
    on_quorate(scenario, &[]);
}
