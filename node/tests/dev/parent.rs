//! A `quorate dev` process on free ports, and HTTP requests to it and its members.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use quorate_launcher::programs;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{self, TIMEOUT, eventually};

/// The value that [`put`] stores, in base64.
pub(super) const VALUE: &str = "dmFsdWU=";

/// A parent process with its own `TMPDIR`. Dropping it stops the process.
pub(super) struct Dev {
    child: Child,
    folder: TempDir,
    /// The members' client ports.
    pub(super) ports: Vec<u16>,
    pub(super) console: u16,
}

impl Dev {
    /// Starts a cluster on free ports, and waits until it is announced.
    pub(super) fn start(flags: &[&str]) -> Self {
        Self::spawn(&[&["--port", "0"], flags].concat(), &[]).until_ready()
    }

    /// Starts the process in a new process group, without waiting.
    pub(super) fn spawn(flags: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut command = programs::command(env!("CARGO_BIN_EXE_quorate"));
        Self::spawn_with(command.envs(variables.iter().copied()).process_group(0), flags)
    }

    /// Starts the process with the mechanisms for macOS. It gets a new session, because no process of the same session adopts
    /// orphans on macOS, whereas `ci/run` does.
    pub(super) fn spawn_portable(flags: &[&str]) -> Self {
        let mut command = programs::command("setsid");
        Self::spawn_with(command.arg(env!("CARGO_BIN_EXE_quorate")).env("QUORATE_DEV_PORTABLE", "1"), flags)
    }

    fn spawn_with(command: &mut Command, flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(temporary_directory(&folder)).unwrap();
        let output = File::create(folder.path().join("output")).unwrap();
        let child = command
            .arg("dev")
            .args(flags)
            .env("TMPDIR", temporary_directory(&folder))
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        Self { child, folder, ports: Vec::new(), console: 0 }
    }

    /// Waits until the cluster is announced, and notes its ports.
    pub(super) fn until_ready(mut self) -> Self {
        eventually("the cluster is announced", || {
            assert_eq!(self.child.try_wait().unwrap(), None, "{}", self.output());
            self.output().contains("Press Ctrl-C to stop.")
        });
        let port = |address: &str| address.trim_end_matches("/console/").rsplit_once(':').unwrap().1.parse().unwrap();
        self.ports = self.field("Endpoints").split(',').map(port).collect();
        self.console = port(&self.field("Console"));
        self
    }

    /// Runs a start that must fail without leaving temporary files, and returns its output.
    pub(super) fn refusal(flags: &[&str]) -> String {
        let mut dev = Self::spawn(flags, &[]);
        assert_eq!((dev.wait().code(), dev.temporary_files()), (Some(1), 0), "{}", dev.output());
        dev.output()
    }

    /// Returns stdout and stderr so far.
    pub(super) fn output(&self) -> String {
        fs::read_to_string(self.folder.path().join("output")).unwrap()
    }

    /// Waits until the output contains `text`.
    pub(super) fn until_printed(&self, text: &str) {
        eventually(&format!("{text:?} is printed"), || self.output().contains(text));
    }

    /// Returns the word that follows `label` in the output.
    pub(super) fn field(&self, label: &str) -> String {
        self.output().split_whitespace().skip_while(|word| *word != label).nth(1).unwrap().to_owned()
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(super) fn wait(&mut self) -> ExitStatus {
        eventually("the parent exits", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap()
    }

    /// Returns whether the process has inherited the setting to ignore `signal`.
    pub(super) fn ignores(&self, signal: Signal) -> bool {
        let mask = status_field(self.child.id(), "SigIgn:").map(|mask| u64::from_str_radix(&mask, 16).unwrap());
        mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
    }

    /// Returns the IDs of the parent's child processes.
    pub(super) fn children(&self) -> Vec<u32> {
        let all = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        all.filter(|pid| status_field(*pid, "PPid:") == Some(self.child.id().to_string())).collect()
    }

    /// Returns the number of entries in the parent's `TMPDIR`.
    pub(super) fn temporary_files(&self) -> usize {
        fs::read_dir(temporary_directory(&self.folder)).unwrap().count()
    }

    /// Runs `quorate dev` with the words of `command`. Returns its stdout, or its stderr if it fails.
    pub(super) fn try_act(&self, command: &str) -> Result<String, String> {
        let line = format!("dev {command} --console-port {}", self.console);
        let (code, stdout, stderr) = process::run(&line.split(' ').collect::<Vec<_>>(), &[]);
        if code == 0 { Ok(stdout) } else { Err(stderr) }
    }

    /// Runs an action that must succeed, and returns its report.
    pub(super) fn act(&self, command: &str) -> String {
        self.try_act(command).unwrap()
    }

    /// Posts to `path` below the playground's faults, and returns the status and the body.
    pub(super) fn try_fault(&self, path: &str) -> (u16, String) {
        request(self.console, &format!("POST /playground/faults/{path}"), "", "")
    }

    /// Runs an action on a fault that must succeed, and returns its report.
    pub(super) fn fault(&self, path: &str) -> Value {
        let (status, body) = self.try_fault(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Returns the playground's entry for the member `name`.
    pub(super) fn member(&self, name: &str) -> Value {
        let state: Value = serde_json::from_str(&request(self.console, "GET /playground", "", "").1).unwrap();
        state["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap().clone()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            kill_process(self.pid(), Signal::TERM).unwrap();
            self.child.wait().unwrap();
        }
        if std::thread::panicking() {
            eprintln!("quorate dev printed:\n{}", self.output());
        }
    }
}

/// Returns the parent's `TMPDIR`. Its path is too long for a Unix socket.
fn temporary_directory(folder: &TempDir) -> PathBuf {
    folder.path().join("t".repeat(120))
}

pub(super) fn status_field(pid: u32, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

/// Returns whether any thread of the process is left. In a container, an orphan may remain a zombie forever.
pub(super) fn is_alive(pid: u32) -> bool {
    status_field(pid, "State:").is_some_and(|state| !state.starts_with(['Z', 'X']))
        || status_field(pid, "Threads:").is_some_and(|threads| threads.parse().is_ok_and(|count: u32| count > 1))
}

/// Sends an HTTP/1.0 request, whose response is not chunked. `headers` are complete lines, and may include `Host`.
pub(super) fn send(port: u16, request: &str, headers: &str, body: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let host = if headers.contains("Host: ") { String::new() } else { format!("Host: 127.0.0.1:{port}\r\n") };
    let length = body.len();
    stream
        .write_all(format!("{request} HTTP/1.0\r\n{host}{headers}Content-Length: {length}\r\n\r\n{body}").as_bytes())?;
    Ok(stream)
}

/// Returns the status and the body of the response to a request. The status is 0 if there is no response.
pub(super) fn request(port: u16, request: &str, headers: &str, body: &str) -> (u16, String) {
    let mut response = String::new();
    // The server may reset the connection after a complete response, if it has not read the request's body.
    let _ = send(port, request, headers, body).and_then(|mut stream| stream.read_to_string(&mut response));
    response
        .split_once("\r\n\r\n")
        .map_or((0, String::new()), |(head, body)| (head[9..12].parse().unwrap(), body.into()))
}

/// Returns the request that stores [`VALUE`] under `key`, which is in base64.
pub(super) fn put_body(key: &str) -> String {
    format!(r#"{{"key":"{key}","value":"{VALUE}"}}"#)
}

/// Stores [`VALUE`] under `key`, and retries until that succeeds.
pub(super) fn put(port: u16, key: &str) {
    eventually("a put succeeds", || request(port, "POST /v3/kv/put", "", &put_body(key)).0 == 200);
}

/// Returns the response to a serializable read of `key`, which shows the member's own state.
pub(super) fn read(port: u16, key: &str) -> String {
    request(port, "POST /v3/kv/range", "", &format!(r#"{{"key":"{key}","serializable":true}}"#)).1
}
