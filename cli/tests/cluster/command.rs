//! quoratectl as a process, with pipes or on a pseudo-terminal.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use quorate_cli::client::{Client, Config};
use quorate_launcher::programs;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use signal_hook::consts::{SIGHUP, SIGINT};
use signal_hook::flag::register_conditional_default;

/// How long a test waits for a process to exit or to write a file.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn quoratectl(endpoint: &str, words: &[&str]) -> Command {
    // A script's background job ignores SIGINT, and `nohup` ignores SIGHUP. Children inherit that, but not a handler.
    static HANDLER: Once = Once::new();
    HANDLER.call_once(|| {
        for signal in [SIGHUP, SIGINT] {
            register_conditional_default(signal, Arc::new(AtomicBool::new(true))).unwrap();
        }
    });
    let mut command = programs::command(env!("CARGO_BIN_EXE_quoratectl"));
    command.arg(format!("--endpoints={endpoint}")).args(words).env("TERM", "xterm").stdin(Stdio::null());
    command
}

/// Returns a client of the library, for the calls that no command makes.
pub(crate) fn client(endpoint: &str) -> Client {
    let config = Config {
        endpoints: vec![endpoint.to_owned()],
        dial_timeout: TIMEOUT,
        command_timeout: Some(TIMEOUT),
        keepalive_time: TIMEOUT,
        keepalive_timeout: TIMEOUT,
        max_request_bytes: 1 << 20,
        max_recv_bytes: 1 << 20,
        user: None,
        token: None,
        connector: quorate_tls::Connector::plain(),
        is_secure: false,
    };
    Client::create(config).unwrap()
}

/// Exit code, stdout, stderr.
pub(crate) fn run(endpoint: &str, words: &[&str]) -> (Option<i32>, String, String) {
    let output = quoratectl(endpoint, words).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// A process that goes on until it is told to end, and the lines of its stdout.
pub(crate) struct Going {
    child: Child,
    pub(crate) lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Going {
    pub(crate) fn start(endpoint: &str, words: &[&str]) -> Going {
        Self::with_errors(endpoint, words, Stdio::inherit())
    }

    /// Writes its stderr to `errors`.
    pub(crate) fn with_errors(endpoint: &str, words: &[&str], errors: Stdio) -> Going {
        Self::of(quoratectl(endpoint, words).stderr(errors))
    }

    pub(crate) fn of(command: &mut Command) -> Going {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Going { child, lines }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Sends `signal` and waits for the end: its exit code, or the signal's number below zero.
    pub(crate) fn end(&mut self, signal: Signal) -> i32 {
        self.signal(signal);
        self.wait()
    }

    /// Waits for the end, which it comes to by itself.
    pub(crate) fn wait(&mut self) -> i32 {
        wait_for_exit(&mut self.child)
    }
}

impl Drop for Going {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the exit code, or the signal's number below zero.
fn wait_for_exit(child: &mut Child) -> i32 {
    wait_until("the process exits", || child.try_wait().unwrap().is_some());
    let status = child.wait().unwrap();
    status.code().unwrap_or_else(|| -status.signal().unwrap())
}

/// Waits until the file at `path` contains `text`.
pub(crate) fn wait_for(path: &Path, text: &str) {
    let is_written = || std::fs::read_to_string(path).is_ok_and(|found| found.contains(text));
    wait_until(&format!("{} contains {text:?}", path.display()), is_written);
}

/// Waits until `holds` returns true. `condition` describes it in the panic after a timeout.
pub(crate) fn wait_until(condition: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until {condition}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A process whose stdin, stdout and stderr are a terminal.
pub(crate) struct OnTerminal {
    child: Child,
    user: File,
    terminal: File,
    seen: String,
}

impl OnTerminal {
    pub(crate) fn start(mut command: Command) -> OnTerminal {
        let user = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&user).unwrap();
        unlockpt(&user).unwrap();
        let path = ptsname(&user, Vec::new()).unwrap().into_string().unwrap();
        let terminal = File::options().read(true).write(true).open(path).unwrap();
        let end = || Stdio::from(OwnedFd::from(terminal.try_clone().unwrap()));
        let child = command.stdin(end()).stdout(end()).stderr(end()).spawn().unwrap();
        OnTerminal { child, user: File::from(user), terminal, seen: String::new() }
    }

    /// Reads until the terminal has shown `text`.
    pub(crate) fn wait_for(&mut self, text: &str) {
        let mut buffer = [0; 4096];
        while !self.seen.contains(text) {
            let read = self.user.read(&mut buffer).unwrap();
            self.seen += &String::from_utf8_lossy(&buffer[..read]);
        }
    }

    pub(crate) fn type_in(&mut self, keys: &str) {
        self.user.write_all(keys.as_bytes()).unwrap();
    }

    pub(crate) fn shows_what_is_typed(&self) -> bool {
        tcgetattr(&self.terminal).unwrap().local_modes.contains(LocalModes::ECHO)
    }

    /// Waits until the process exits, presses Enter, and returns the line that the next program would read.
    pub(crate) fn input_left_for_the_shell(&mut self) -> String {
        self.child.wait().unwrap();
        self.type_in("\n");
        BufReader::new(&self.terminal).lines().next().unwrap().unwrap()
    }

    pub(crate) fn end(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Reads from now on all that the terminal shows, so that the process never waits for that.
    pub(crate) fn look_away(&self) {
        let mut user = self.user.try_clone().unwrap();
        std::thread::spawn(move || std::io::copy(&mut user, &mut std::io::sink()));
    }

    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits for the end: the exit code, and all that the terminal has shown.
    pub(crate) fn finish(mut self) -> (i32, String) {
        let code = wait_for_exit(&mut self.child);
        // A mark behind all that the process has written: reading would otherwise wait for more.
        self.terminal.write_all(b"<end>").unwrap();
        self.wait_for("<end>");
        (code, self.seen.replace("<end>", ""))
    }
}
