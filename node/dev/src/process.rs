//! The process of one member.
//!
//! A member is killed when its parent exits, even while it is paused.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;
use quorate_system::process::signal_on_parent_exit;
use rustix::process::{Pid, Signal};
use serde_json::Value;

use super::client::Address;
use super::network;
use super::ports::Reservation;

/// The environment variable that marks a process as a member of `quorate dev`. It holds the parent's process ID.
const PARENT_VARIABLE: &str = "QUORATE_DEV_PARENT";

/// The election timeout in milliseconds. An election begins within twice this time, so with the usual 1000 ms a reopened
/// cluster could need more than two seconds to start.
const ELECTION_TIMEOUT_MS: &str = "750";

/// The socket through which the parent reaches a member that serves TLS. It is in the member's working directory, which
/// only the user can enter.
const SOCKET: &str = "client:2379";

/// Returns the name of the member with this index.
pub(super) fn member_name(index: usize) -> String {
    format!("m{}", index + 1)
}

/// If this process is a member of `quorate dev`, arranges for it to be killed when the parent exits.
pub(super) fn exit_with_parent() -> io::Result<()> {
    let Some(parent) = std::env::var_os(PARENT_VARIABLE) else { return Ok(()) };
    signal_on_parent_exit(Signal::KILL)?;
    // The parent has blocked SIGINT and SIGTERM for itself.
    SigSet::empty().thread_set_mask()?;
    // The parent may have exited before the request above.
    match parent == *std::os::unix::process::parent_id().to_string() {
        true => Ok(()),
        false => Err(io::Error::other(format!("the process that {PARENT_VARIABLE} names is not the parent"))),
    }
}

/// One member, running or not. Dropping it kills its process.
pub(super) struct Member {
    index: usize,
    name: String,
    port: Reservation,
    has_tls: bool,
    data_dir: PathBuf,
    log: PathBuf,
    /// The flags that all members have in common.
    flags: Vec<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The process, until it has been reaped. Its ID cannot be reused before that.
    child: Option<Child>,
    is_paused: bool,
    /// The length of the log when the process started.
    log_offset: u64,
    /// Why the last process exited, unless the playground killed it.
    exit: Option<String>,
}

/// What the playground shows about a member's process.
pub(super) struct Status {
    pub(super) pid: Option<u32>,
    pub(super) is_paused: bool,
    pub(super) exit: Option<String>,
}

impl Member {
    /// Returns a stopped member that keeps its data and its log in `directory`.
    pub(super) fn new(index: usize, mut port: Reservation, directory: &Path, flags: &[String], has_tls: bool) -> Self {
        port.hand_over();
        let name = member_name(index);
        let (data_dir, log) = (directory.join(format!("{name}.etcd")), directory.join(format!("{name}.log")));
        Self { index, name, port, has_tls, data_dir, log, flags: flags.to_vec(), state: Mutex::default() }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the address at which the process listens without TLS.
    pub(super) fn address(&self) -> Address {
        match self.has_tls {
            true => Address::Socket(network::working_directory(self.index).join(SOCKET)),
            false => Address::Port(self.port.port),
        }
    }

    /// Returns the address for clients. With `--chaos`, it belongs to the relay.
    pub(super) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port.advertised)
    }

    pub(super) fn client_url(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.endpoint())
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(super) fn log(&self) -> &Path {
        &self.log
    }

    /// Returns whether the member has a process, which may be paused.
    pub(super) fn is_running(&self) -> bool {
        self.state().child.is_some()
    }

    pub(super) fn status(&self) -> Status {
        let state = self.state();
        Status { pid: state.child.as_ref().map(Child::id), is_paused: state.is_paused, exit: state.exit.clone() }
    }

    /// Starts the stopped member as one of `size`. The process holds `lifeline` as its stdin, which it never uses.
    pub(super) fn start(&self, program: &Path, size: usize, lifeline: Stdio) -> io::Result<()> {
        let mut state = self.state();
        assert!(state.child.is_none(), "{} is already running", self.name);
        let log = quorate_system::private::options().create(true).append(true).open(&self.log)?;
        let log_offset = log.metadata()?.len();
        let peers: Vec<String> = (0..size).map(|it| format!("{}={}", member_name(it), network::peer_url(it))).collect();
        let (client_url, peer_url) = (self.client_url(), network::peer_url(self.index));
        let Reservation { host, port, .. } = &self.port;
        let listen_urls = if self.has_tls {
            format!("https://{host}:{port},unix://{SOCKET}")
        } else {
            format!("http://{host}:{port}")
        };
        let mut command = Command::new(program);
        command
            .args(["--name", &self.name, "--data-dir"])
            .arg(&self.data_dir)
            .args(["--listen-client-urls", &listen_urls, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &peers.join(","), "--election-timeout", ELECTION_TIMEOUT_MS])
            .arg("--enable-console")
            .args(&self.flags)
            .current_dir(network::working_directory(self.index))
            .env(PARENT_VARIABLE, std::process::id().to_string())
            // In a separate process group, the member does not receive the terminal's Ctrl-C.
            .process_group(0)
            .stdin(lifeline)
            .stdout(log.try_clone()?)
            .stderr(log);
        // Settings for another server must not apply. For example, ETCD_WAL_DIR could name a real member's log.
        for (name, _) in std::env::vars_os() {
            let is_setting = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
            if ["ETCD_", "NOTIFY_SOCKET", "WATCHDOG_"].iter().any(is_setting) {
                command.env_remove(name);
            }
        }
        *state = State { child: Some(command.spawn()?), log_offset, ..State::default() };
        Ok(())
    }

    /// Kills the process, if there is one, and waits until it has exited.
    pub(super) async fn kill(&self) -> io::Result<()> {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        const TIMEOUT: Duration = Duration::from_secs(30);
        let began = Instant::now();
        let Some(mut child) = std::mem::take(&mut *self.state()).child else { return Ok(()) };
        child.kill()?;
        // A blocking wait would stall the relays, because a process that is syncing a file can take a while to exit.
        while child.try_wait()?.is_none() {
            if began.elapsed() >= TIMEOUT {
                self.state().child = Some(child);
                return Err(io::Error::other(format!(
                    "{} has not exited after {TIMEOUT:?}; check the disk",
                    self.name
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Pauses or resumes the process, if there is one.
    pub(super) fn set_paused(&self, is_paused: bool) -> io::Result<()> {
        let mut state = self.state();
        let Some(child) = &state.child else { return Ok(()) };
        rustix::process::kill_process(Pid::from_child(child), if is_paused { Signal::STOP } else { Signal::CONT })?;
        state.is_paused = is_paused;
        Ok(())
    }

    /// If the process has exited since the last call, returns a message that explains why.
    pub(super) fn reap(&self) -> Option<String> {
        let mut state = self.state();
        let status = state.child.as_mut()?.try_wait().ok()??;
        let log = read_tail(&self.log, state.log_offset).unwrap_or_default();
        let exit = format!("{} {}", self.name, describe_exit(status, &log));
        *state = State { exit: Some(exit.clone()), ..State::default() };
        Some(exit)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl Drop for Member {
    /// Killing the member is safe, because it has synced every write that it has acknowledged.
    fn drop(&mut self) {
        if let Some(child) = self.state.get_mut().ok().and_then(|state| state.child.as_mut()) {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Returns the end of the file at `path`, but nothing before `offset`.
fn read_tail(path: &Path, offset: u64) -> io::Result<String> {
    const BYTES_MAX: u64 = 64 << 10;
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset.max(file.metadata()?.len().saturating_sub(BYTES_MAX))))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Describes how a member exited, as the rest of a sentence that begins with its name.
fn describe_exit(status: ExitStatus, log: &str) -> String {
    let how = match (status.code(), status.signal()) {
        // A member exits successfully only in this case. After SIGTERM, it kills itself with that signal.
        (Some(0), _) => return "exited because it was removed from the cluster".to_owned(),
        (Some(code), _) => format!("exited with code {code}"),
        (None, signal) => format!("was killed by signal {}", signal.unwrap_or_default()),
    };
    let Some(line) = log.lines().next_back() else { return how };
    let Ok(entry) = serde_json::from_str::<Value>(line) else { return format!("{how}: {line}") };
    // After an external kill, the last line is unrelated to the exit.
    let is_cause = status.code().is_some() || entry["level"] == "fatal" || entry["level"] == "error";
    match entry["error"].as_str().or(entry["msg"].as_str()) {
        Some(cause) if is_cause => format!("{how}: {cause}"),
        _ => how,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_is_explained_by_the_last_log_line_only_if_that_is_its_cause() {
        let (code_1, killed, aborted) =
            (ExitStatus::from_raw(1 << 8), ExitStatus::from_raw(9), ExitStatus::from_raw(6));
        let warning = "{\"level\":\"warn\",\"msg\":\"slow\"}\n";
        let error = format!("{warning}{{\"level\":\"error\",\"msg\":\"failed\",\"error\":\"disk full\"}}\n");
        assert_eq!(describe_exit(code_1, &error), "exited with code 1: disk full");
        assert_eq!(describe_exit(code_1, "plain text\n"), "exited with code 1: plain text");
        assert_eq!(describe_exit(code_1, ""), "exited with code 1");
        assert_eq!(describe_exit(aborted, &error), "was killed by signal 6: disk full");
        assert_eq!(describe_exit(killed, warning), "was killed by signal 9");
    }
}
