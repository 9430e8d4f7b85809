//! Tests the messages for people: the log on a terminal, failed starts, help and suggestions.

use std::fs::File;
use std::io::Read as _;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use quorate_launcher::programs;
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use serde_json::Value;

use crate::process::{Node, READY, cluster, free_port, run};

fn server() -> Command {
    programs::command(env!("CARGO_BIN_EXE_quorate"))
}

/// Runs `command` with a terminal as its stderr, until the terminal shows `text` or the process exits. Returns all that
/// the terminal has shown.
fn on_terminal(mut command: Command, text: &str) -> String {
    let mut screen = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap());
    unlockpt(&screen).unwrap();
    let path = ptsname(&screen, Vec::new()).unwrap().into_string().unwrap();
    let terminal = File::options().write(true).open(path).unwrap();
    let mut child = command.env("NO_COLOR", "1").stdout(Stdio::null()).stderr(terminal).spawn().unwrap();
    drop(command);
    let (sender, pieces) = mpsc::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        // Reading fails once the process has closed the terminal.
        while let Ok(read @ 1..) = screen.read(&mut buffer) {
            let _ = sender.send(String::from_utf8_lossy(&buffer[..read]).replace('\r', ""));
        }
    });
    let mut shown = String::new();
    while !shown.contains(text)
        && let Ok(piece) = pieces.recv_timeout(Duration::from_secs(60))
    {
        shown += &piece;
    }
    child.kill().unwrap();
    child.wait().unwrap();
    shown
}

fn member(mut command: Command, node: &Node, more: &[&str]) -> Command {
    command.args(node.flags()).args(more);
    command
}

fn alone(directory: &Path) -> Node {
    cluster(directory, 1).remove(0)
}

#[test]
fn a_terminal_gets_readable_lines_and_a_next_step() {
    let directory = tempfile::tempdir().unwrap();
    let node = alone(directory.path());
    let shown = on_terminal(member(server(), &node, &[]), " status\n");
    let url = format!("http://127.0.0.1:{}", node.client_port);
    let ending = format!("{READY}\n\nReady at {url}. In another terminal, run: quoratectl --endpoints={url} status\n");
    assert!(shown.contains(&ending), "{shown}");
    assert!(shown.lines().next().unwrap().contains(" info  starting Quorate "), "{shown}");
    assert!(!shown.contains('{') && !shown.contains("etcd server") && !shown.contains('\x1b'), "{shown}");
}

#[test]
fn tools_get_json_on_a_terminal_too() {
    let directory = tempfile::tempdir().unwrap();
    let node = alone(directory.path());
    let etcd = directory.path().join("etcd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_quorate"), &etcd).unwrap();
    let outputs = format!("--log-outputs=stderr,{}", directory.path().join("log").display());
    let last = format!("{READY}\"}}\n");
    for (command, more) in
        [(programs::command(etcd), &[][..]), (server(), &["--log-format=json"]), (server(), &[&outputs])]
    {
        let shown = on_terminal(member(command, &node, more), &last);
        assert!(shown.starts_with("{\"level\"") && shown.contains("\"msg\":\"starting an etcd server\""), "{shown}");
        assert!(shown.contains(&last) && !shown.contains("readable"), "{shown}");
    }
}

#[test]
fn a_failed_start_names_its_cause() {
    let directory = tempfile::tempdir().unwrap();
    let node = alone(directory.path());
    let path = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(path("file"), "").unwrap();
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let busy = format!("--listen-metrics-urls=http://{}", busy.local_addr().unwrap());
    let others = format!("--initial-cluster=m1={},m2=http://127.0.0.1:{}", node.peer_url(), free_port());
    let https = format!("--listen-client-urls=https://127.0.0.1:{}", node.client_port);
    let cases: [(&[&str], &str, &str); 6] = [
        (&[&busy], "a listen address is already in use", "with --listen-metrics-urls."),
        (&[&format!("--data-dir={}", path("file"))], "cannot use the data directory", "Check --data-dir."),
        (&[&https, "--cert-file=none.pem", "--key-file=none.pem"], "cannot load the TLS certificates", "none.pem"),
        (&[&others, "--initial-cluster-state=existing"], "cannot join the cluster", "quoratectl member add"),
        (&["--auth-token=jwt,sign-method=RS256,priv-key=none.pem"], "cannot load the keys of --auth-token", "none.pem"),
        (&[&format!("--listen-client-urls=unix://{}", path("none/socket"))], "cannot open a listen address", "socket"),
    ];
    for (flags, cause, detail) in cases {
        let args: Vec<String> = node.flags().into_iter().chain(flags.iter().map(|&flag| flag.to_owned())).collect();
        let (code, _, log) = run(&args, &[]);
        let last = log.lines().last().unwrap();
        let line: Value = serde_json::from_str(last).unwrap();
        assert_eq!((code, line["level"].as_str(), line["msg"].as_str()), (1, Some("fatal"), Some(cause)), "{log}");
        assert!(last.contains(detail), "{log}");
    }

    let shown = on_terminal(member(server(), &node, &[&busy]), "--listen-metrics-urls.\n");
    assert!(shown.contains(" fatal a listen address is already in use\n  listen tcp "), "{shown}");
    // The person at the terminal does not see the log file.
    let to_file = format!("--log-outputs={}", path("log"));
    let shown = on_terminal(member(server(), &node, &[&busy, &to_file]), "--listen-metrics-urls.\n");
    assert!(shown.starts_with("Error: a listen address is already in use\n"), "{shown}");
}

#[test]
fn warnings_precede_a_refused_configuration_and_a_hint_follows_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let misplaced = "config file: ignoring misplaced key cert-file";
    for (mistake, error, hint) in [
        ("listen-client-urls: https://127.0.0.1:1\nadvertise-client-urls: https://127.0.0.1:1", "would be ignored", ""),
        ("quota-backend-bytes: 8GB", "invalid value", "write 8000000000"),
    ] {
        std::fs::write(&file, format!("cert-file: a.crt\n{mistake}\n")).unwrap();
        let command = || {
            let mut command = server();
            command.arg("--config-file").arg(file.path());
            command
        };
        let logged = String::from_utf8(command().output().unwrap().stderr).unwrap();
        for text in [logged, on_terminal(command(), if hint.is_empty() { error } else { hint })] {
            let (first, rest) = text.split_once('\n').unwrap();
            assert!(first.contains(misplaced) && rest.contains(error) && rest.contains(hint), "{text}");
        }
    }
}

#[test]
fn scripts_keep_the_messages_that_they_search_for() {
    let directory = tempfile::tempdir().unwrap();
    let node = alone(directory.path());
    let last_line = |mut command: Command| {
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        serde_json::from_str::<Value>(String::from_utf8_lossy(&output.stderr).lines().last().unwrap()).unwrap()
    };
    let no_log = format!("--log-outputs={}", directory.path().join("none/log").display());
    assert_eq!(last_line(member(server(), &node, &[&no_log]))["msg"], "failed to verify flags");

    let mut etcd = server();
    etcd.arg0("etcd");
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let busy = format!("--listen-metrics-urls=http://{}", busy.local_addr().unwrap());
    let line = last_line(member(etcd, &node, &[&busy]));
    assert_eq!(line["msg"], "discovery failed");
    assert_eq!(line["cause"], "a listen address is already in use");
}

#[test]
fn no_message_names_the_default_directory_if_another_is_used() {
    let directory = tempfile::tempdir().unwrap();
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let peers = format!("--listen-peer-urls=http://{}", busy.local_addr().unwrap());
    let (_, _, log) = run(&["--data-dir", directory.path().to_str().unwrap(), &peers], &[]);
    assert!(log.contains("starting an etcd server") && !log.contains("default.etcd"), "{log}");
}

#[test]
fn a_closed_pipe_does_not_change_the_exit_code() {
    for (line, code) in [
        ("--help", 0),
        ("--version", 0),
        ("help gateway", 0),
        ("help dev", 0),
        ("--nope", 2),
        ("gateway start --nope", 1),
        ("dev --nope", 2),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let status = server().args(line.split(' ')).stdout(writer.try_clone().unwrap()).stderr(writer).status();
        assert_eq!(status.unwrap().code(), Some(code), "{line}");
    }
}

#[test]
fn the_help_lists_the_commands_before_the_flags() {
    let output = tempfile::NamedTempFile::new().unwrap();
    let file = || output.as_file().try_clone().unwrap();
    assert!(server().arg("--help").stdout(file()).stderr(file()).status().unwrap().success());
    let help = std::fs::read_to_string(&output).unwrap();
    assert!(help.starts_with("Usage:") && help.contains("--initial-cluster-token"), "{help}");
}

#[test]
fn help_is_a_command_and_mistakes_get_suggestions() {
    assert_eq!(run(&["help"], &[]), run(&["--help"], &[]));
    let (code, help, _) = run(&["help", "gateway"], &[]);
    assert!(code == 0 && help.contains("gateway start [flags]") && help.contains("--listen-addr"), "{help}");

    let (code, help, _) = run(&["help", "dev"], &[]);
    assert!(code == 0 && help.contains("quorate dev [flags]") && help.contains("--members"), "{help}");

    let (code, _, error) = run(&["dev", "--member=5"], &[]);
    assert_eq!((code, error.as_str()), (2, "Error: unknown flag: --member\nDid you mean --members?\n"));
    let (code, _, error) = run(&["--datadir=x"], &[]);
    assert!(code == 2 && error.starts_with("flag provided but not defined: -datadir\nUsage:"), "{error}");
    assert!(error.ends_with("\nDid you mean --data-dir?\n"), "{error}");
    let (code, _, error) = run(&["grpc-proxy", "start", "--endpoint=x"], &[]);
    assert!(code == 1 && error.ends_with("\nDid you mean --endpoints?\n"), "{error}");

    let mut command = server();
    command.arg("gatway");
    assert_eq!(
        on_terminal(command, "?\n"),
        "Error: \"gatway\" is not a valid flag\nDid you mean \"quorate gateway\"?\n"
    );
}
