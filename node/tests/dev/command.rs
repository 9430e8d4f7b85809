//! `quorate dev -- COMMAND`: the command's environment and status, and the processes that it leaves behind.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;

use quorate_launcher::programs;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::parent::{Dev, is_alive};
use crate::process::{self, eventually};

/// Starts a grandchild in a session of its own, and prints its ID.
const DAEMON: &str = "(setsid sleep 300 & echo daemon $!)";

/// Runs a shell script against a single member.
fn spawn(flags: &[&str], script: &str) -> Dev {
    Dev::spawn(&[flags, &["--members", "1", "--", "sh", "-c", script]].concat(), &[])
}

#[test]
fn the_command_keeps_its_directory_stdout_and_status() {
    let script = "pwd -P; echo $ETCD_ENDPOINTS; echo $ETCDCTL_ENDPOINTS; exit 42";
    let (code, stdout, stderr) = process::run(&["dev", "--", "sh", "-c", script], &[]);
    let [directory, endpoints, ctl_endpoints] = stdout.lines().collect::<Vec<_>>()[..] else { panic!("{stdout}") };
    assert_eq!((code, endpoints.split(',').count(), endpoints), (42, 3, ctl_endpoints), "{stderr}");
    assert!(!directory.contains("quorate-dev-") && !endpoints.contains(":2379,"), "{stdout}");
}

#[test]
fn no_variable_leads_the_command_to_another_cluster() {
    let mut dev = programs::command(env!("CARGO_BIN_EXE_quorate"));
    dev.args(["dev", "--members=1", "--", "sh", "-c", "echo \"[$QUORATECTL_CONTEXT$ETCDCTL_DISCOVERY_SRV]\""]);
    dev.env("QUORATECTL_CONTEXT", "prod").env("ETCDCTL_DISCOVERY_SRV", "prod.invalid");
    assert_eq!(dev.output().unwrap().stdout, b"[]\n");
}

#[test]
fn the_command_inherits_the_users_limits_and_signal_settings() {
    let report = "grep -hE '^(Max|SigBlk|SigIgn|THP|Umask)' /proc/self/limits /proc/self/status";
    for signals in ["", "--ignore-signal=HUP,INT,TERM,USR1 --block-signal=CHLD,TERM,USR2"] {
        let run = |prefix: &str| {
            let script = format!("ulimit -Sn 256; exec timeout -s KILL 120 env {signals} {prefix} {report}");
            let output = programs::command("sh").args(["-c", &script, env!("CARGO_BIN_EXE_quorate")]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(run("\"$0\" dev --members 1 --chaos --seeds 0..2 --"), run("").repeat(2));
    }
}

#[test]
fn each_kind_of_failure_has_its_exit_code() {
    for (flags, code, text) in [
        (&["--", "/no/such/program"][..], 127, "Cannot run \"/no/such/program\""),
        (&["--", "/"], 126, "Permission denied"),
        (&["--chaos", "--timeline", "/", "--", "true"], 125, "cannot write the timeline"),
        (&["--chaos", "--require-faults", "--", "true"], 123, "the command never connected"),
        (&["--timeout", "100ms", "--", "sleep", "300"], 124, "still running after 100ms"),
        (&["--chaos", "--", "sh", "-c", "kill -9 $$"], 137, "FAILED with status 137"),
    ] {
        let mut dev = Dev::spawn(&[&["--members", "1"], flags].concat(), &[]);
        assert_eq!((dev.wait().code(), dev.temporary_files()), (Some(code), 0));
        assert!(dev.output().contains(text));
    }
}

#[test]
fn a_daemon_does_not_outlive_the_command() {
    let mut dev = spawn(&[], DAEMON);
    assert!(dev.wait().success());
    assert!(!is_alive(dev.field("daemon").parse().unwrap()));
}

#[test]
fn no_process_or_file_outlives_a_signal() {
    let [group, alone]: [fn(Pid, Signal) -> rustix::io::Result<()>; 2] = [kill_process_group, kill_process];
    for (signal, send) in [(Signal::INT, group), (Signal::TERM, alone), (Signal::KILL, alone), (Signal::KILL, group)] {
        let script = format!("trap 'echo cleaned; exit 0' INT TERM; {DAEMON}; sleep 300 & echo child $!; wait");
        let mut dev = spawn(&["--chaos", "--seeds", "0..2"], &script);
        dev.until_printed("child ");
        // A test that runs in the background passes on its ignored SIGINT, which a shell cannot trap.
        if dev.ignores(signal) {
            continue;
        }
        let mut processes = dev.children();
        processes.extend(["daemon", "child"].map(|label| dev.field(label).parse::<u32>().unwrap()));
        send(dev.pid(), signal).unwrap();
        assert_eq!(dev.wait().signal(), Some(signal.as_raw()));
        let is_clean = || !processes.iter().any(|pid| is_alive(*pid)) && dev.temporary_files() == 0;
        assert!(signal == Signal::KILL || (is_clean() && dev.output().contains("cleaned")));
        eventually("the processes exit and the files are deleted", is_clean);
    }
}

#[test]
fn seeds_run_until_one_fails() {
    let directory = tempfile::tempdir().unwrap();
    let timeline = directory.path().join("run.html");
    let script = format!("mkdir {}/once </dev/null", directory.path().display());
    let mut dev = spawn(&["--chaos", "--seeds", "4..9", "--timeline", timeline.to_str().unwrap()], &script);
    assert_eq!((dev.wait().code(), dev.temporary_files()), (Some(1), 0));
    let (output, page) = (dev.output(), fs::read_to_string(timeline).unwrap());
    assert!(output.contains("Seed 4 passed") && output.contains("never connected") && !output.contains("seed 6"));
    assert!(page.contains("Seed 5 FAILED with status 1") && page.contains("&lt;/dev/null"), "{page}");
}
