//! Tests that a program under `lock` gets each signal as it would without `lock`.

use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use quorate_system::process::{ancestors, descendants};
use rustix::process::{Signal, kill_process, kill_process_group};

use crate::cluster::command::{Going, quoratectl};
use crate::cluster::undo::{Shell, on_quorate};

/// Prints each signal, and ends 1.5 s after the first.
const COUNTER: &str = "for name in INT TERM HUP USR1; do trap \"echo $name; left=\\${left:-15}\" $name; done; echo ready; \
                       until [ \"$left\" = 0 ]; do sleep 0.1; \
                       left=${left:+$((left - 1))}; done; echo done";

#[derive(Clone, Copy, Debug)]
enum Sender {
    /// Signals only `lock`.
    Kill,
    /// Signals the process group.
    Terminal,
    /// Signals each process.
    Systemd,
}

/// Runs `program` under the lock `name`, and signals it after its first line. Returns its further lines.
fn lines_after(shell: Shell, name: &str, program: &[&str], sender: Sender, signal: Signal) -> Vec<String> {
    let words = [&["lock", name, "--ttl=60", "--command-timeout=60s", "--"], program].concat();
    let mut lock = Going::of(quoratectl(shell.0, &words).process_group(0));
    assert_eq!(lock.lines.next().unwrap().unwrap(), "ready");
    // The guard installs its handlers after it has started the program.
    std::thread::sleep(Duration::from_millis(300));
    match sender {
        Sender::Kill => lock.signal(signal),
        Sender::Terminal => kill_process_group(lock.pid(), signal).unwrap(),
        Sender::Systemd => {
            let mut family = descendants().unwrap();
            family.retain(|pid| ancestors(*pid).contains(&lock.pid()));
            // A short-lived process may have ended.
            [lock.pid()].into_iter().chain(family).for_each(|pid| _ = kill_process(pid, signal));
        }
    }
    lock.wait();
    assert_eq!(shell.ok(&format!("get {name}/ --prefix")), "");
    Vec::from_iter(lock.lines.by_ref().map(Result::unwrap))
}

#[test]
fn each_signal_arrives_once() {
    let scenario = |shell: Shell| {
        let plain = ["sh", "-c", COUNTER];
        let own_group = ["setsid", "sh", "-c", COUNTER];
        // The signal kills the outer shell, and the inner one is left to clean up.
        let wrapped = ["sh", "-c", "sh -c \"$0\"; true", COUNTER];
        let rows: [(&[&str], Sender, Signal, &str); 11] = [
            (&plain, Sender::Kill, Signal::TERM, "TERM"),
            (&plain, Sender::Kill, Signal::USR1, "USR1"),
            (&plain, Sender::Terminal, Signal::INT, "INT"),
            (&plain, Sender::Terminal, Signal::HUP, "HUP"),
            (&plain, Sender::Terminal, Signal::TERM, "TERM"),
            (&plain, Sender::Systemd, Signal::TERM, "TERM"),
            (&own_group, Sender::Terminal, Signal::INT, "INT"),
            (&own_group, Sender::Systemd, Signal::TERM, "TERM"),
            (&wrapped, Sender::Kill, Signal::TERM, "TERM"),
            (&wrapped, Sender::Terminal, Signal::HUP, "HUP"),
            (&wrapped, Sender::Systemd, Signal::TERM, "TERM"),
        ];
        std::thread::scope(|scope| {
            for (number, (program, sender, signal, name)) in rows.into_iter().enumerate() {
                scope.spawn(move || {
                    let lines = lines_after(shell, &number.to_string(), program, sender, signal);
                    assert_eq!(lines, [name, "done"], "row {number}");
                });
            }
        });
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_signal_to_lock_alone_lets_a_script_finish_its_step() {
    let scenario = |shell: Shell| {
        let program = ["sh", "-c", "trap 'echo trapped' TERM; sh -c 'echo ready; sleep 3 && echo finished'"];
        assert_eq!(lines_after(shell, "l", &program, Sender::Kill, Signal::TERM), ["finished", "trapped"]);
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_background_job_that_ignores_ctrl_c_is_terminated() {
    let scenario = |shell: Shell| {
        let job = "trap 'echo TERM; exit' TERM; echo ready; while sleep 0.1; do :; done";
        let program = ["sh", "-c", "sh -c \"$0\" & wait", job];
        assert_eq!(lines_after(shell, "l", &program, Sender::Terminal, Signal::INT), ["TERM"]);
    };
    on_quorate(scenario, &[]);
}
