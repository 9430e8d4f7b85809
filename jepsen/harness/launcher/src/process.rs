//! One server process and its log file.

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::{Error, Result};

/// The pause between two checks while waiting for a process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A process that has not exited after this time hangs.
const EXIT_TIMEOUT: Duration = Duration::from_secs(600);
/// A probe gets at least this long, even at the end of a wait.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// The number of lines that [`Process::log_tail`] returns.
const TAIL_LINES: usize = 15;

/// A server that can be started and stopped repeatedly. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    name: String,
    log: PathBuf,
    logs_stdout: bool,
    /// `None` until the start, and again after [`Process::kill`] or [`Process::wait`].
    child: Option<Child>,
}

impl Process {
    /// Returns a server that is not running yet. Every start appends its stdout and stderr to the file `log`.
    pub fn new(name: impl Into<String>, log: PathBuf) -> Self {
        Self { name: name.into(), log, logs_stdout: true, child: None }
    }

    /// Discards stdout, so that the log contains only stderr.
    pub fn without_stdout(mut self) -> Self {
        self.logs_stdout = false;
        self
    }

    /// Returns the name that error messages use for this server.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Starts `command` without waiting until it is ready, and returns the process ID.
    ///
    /// The process does not inherit `ETCD_*` variables, so that only its flags configure it.
    pub fn start(&mut self, command: &mut Command) -> Result<u32> {
        let open_log = || {
            let file = File::options().create(true).append(true).open(&self.log);
            file.map_err(|error| Error::Create { path: self.log.clone(), error })
        };
        let stdout = if self.logs_stdout { open_log()?.into() } else { Stdio::null() };
        command.stdin(Stdio::null()).stdout(stdout).stderr(open_log()?);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_")) {
            command.env_remove(name);
        }
        let child = command.spawn().map_err(|error| Error::Start { program: command.get_program().into(), error })?;
        Ok(self.child.insert(child).id())
    }

    /// Returns the process ID, or `None` if the server is down.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(self.started_pid()?, signal).map_err(|errno| self.control_error(errno.into()))
    }

    /// Sends SIGSTOP and waits until the process has stopped. [`Signal::CONT`] resumes it.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.started_pid()?), options).map(drop).map_err(|errno| self.control_error(errno.into()))
    }

    /// Kills the process with SIGKILL and waits for it. Does nothing if the server is down.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = (child.kill(), child.wait()); // The process may have exited already.
        }
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait()
    }

    /// Sends SIGTERM unless the process has exited already, and waits for at most `timeout` without blocking the thread.
    pub async fn shut_down(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let began = Instant::now();
        if self.is_running() {
            self.signal(Signal::TERM)?;
        }
        while self.is_running() {
            self.check_timeout(began, timeout, "it has not exited after SIGTERM")?;
            tokio::time::sleep(POLL_INTERVAL / 2).await;
        }
        self.wait()
    }

    /// Waits for a process that has been told to stop, and kills it after a minute. etcd sometimes hangs after SIGTERM.
    pub fn wait_or_kill(&mut self) {
        if self.wait_timeout(Duration::from_secs(60)).is_err() {
            self.kill();
        }
    }

    /// Waits until the process has exited, for at most ten minutes.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        self.wait_timeout(EXIT_TIMEOUT)
    }

    /// Waits until the process has exited, for at most `timeout`.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let began = Instant::now();
        while self.is_running() {
            self.check_timeout(began, timeout, "it has not exited")?;
            std::thread::sleep(POLL_INTERVAL / 2);
        }
        let mut child = self.child.take().ok_or_else(|| self.not_running())?;
        child.wait().map_err(|error| self.control_error(error))
    }

    /// Returns whether the process has been started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Fails if the process has exited by itself. A server that was killed or never started is not an error.
    pub fn check_running(&mut self) -> Result<()> {
        match self.child.as_mut().map_or(Ok(None), Child::try_wait) {
            Ok(None) => Ok(()),
            Ok(Some(status)) => Err(Error::Exited { name: self.name.clone(), status, log: self.log.clone() }),
            Err(error) => Err(self.control_error(error)),
        }
    }

    /// Retries `probe` until it succeeds, and returns how long that took. Fails if the process exits or `timeout` passes.
    pub async fn wait_until_ready<T, E: Display, F: Future<Output = std::result::Result<T, E>>>(
        &mut self,
        timeout: Duration,
        mut probe: impl FnMut() -> F,
    ) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let limit = timeout.saturating_sub(began.elapsed()).max(PROBE_TIMEOUT_MIN);
            let reason = match tokio::time::timeout(limit, probe()).await {
                Ok(Ok(_)) => return Ok(began.elapsed()),
                Ok(Err(reason)) => format!("{reason:#}"),
                Err(_) => "no response".to_owned(),
            };
            self.check_running()?;
            self.check_timeout(began, timeout, reason)?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Blocks the thread until `probe` succeeds. Fails if the process exits or `timeout` passes.
    pub fn block_until_ready<T, E: Display>(
        &mut self,
        timeout: Duration,
        mut probe: impl FnMut(&Self) -> std::result::Result<T, E>,
    ) -> Result<()> {
        let began = Instant::now();
        while let Err(reason) = probe(self) {
            self.check_running()?;
            self.check_timeout(began, timeout, reason)?;
            std::thread::sleep(POLL_INTERVAL / 2);
        }
        Ok(())
    }

    /// Returns the output of all starts so far.
    pub fn log(&self) -> String {
        fs::read(&self.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns the last lines of the log.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    fn check_timeout(&self, began: Instant, timeout: Duration, reason: impl Display) -> Result<()> {
        if began.elapsed() <= timeout {
            return Ok(());
        }
        Err(Error::Timeout { name: self.name.clone(), timeout, reason: format!("{reason:#}"), log: self.log.clone() })
    }

    fn started_pid(&self) -> Result<Pid> {
        self.child.as_ref().map(Pid::from_child).ok_or_else(|| self.not_running())
    }

    fn not_running(&self) -> Error {
        Error::NotRunning { name: self.name.clone() }
    }

    fn control_error(&self, error: io::Error) -> Error {
        Error::Control { name: self.name.clone(), error }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::path::Path;

    use super::*;

    fn shell(script: &str) -> Process {
        let mut process = Process::new("shell", "/dev/null".into());
        process.start(Command::new("sh").args(["-c", script])).unwrap();
        process
    }

    #[test]
    fn waiting_for_readiness_ends_when_the_process_exits() {
        let error = shell("exit 3").block_until_ready(Duration::from_secs(60), |_| Err::<(), _>("not ready"));
        assert!(matches!(error, Err(Error::Exited { status, .. }) if status.code() == Some(3)), "{error:?}");
    }

    #[test]
    fn a_timeout_reports_why_the_last_probe_failed() {
        let error = shell("exec sleep 60").block_until_ready(Duration::ZERO, |_| Err::<(), _>("no leader"));
        assert!(matches!(&error, Err(Error::Timeout { reason, .. }) if reason == "no leader"), "{error:?}");
    }

    #[tokio::test]
    #[ignore = "slow: it waits for a timeout"]
    async fn a_probe_that_hangs_times_out() {
        let error = shell("exec sleep 60").wait_until_ready(Duration::ZERO, std::future::pending::<Result<()>>).await;
        assert!(matches!(&error, Err(Error::Timeout { reason, .. }) if reason == "no response"), "{error:?}");
    }

    #[test]
    fn a_terminated_process_has_not_exited_unexpectedly() {
        let mut process = shell("exec sleep 60");
        assert_eq!(process.terminate().unwrap().signal(), Some(Signal::TERM.as_raw()));
        assert!(!process.is_running());
        process.check_running().unwrap();
    }

    #[tokio::test]
    async fn shutting_down_returns_the_status_or_times_out() {
        let status = shell("exec sleep 60").shut_down(Duration::from_secs(60)).await.unwrap();
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));

        let mut paused = shell("exec sleep 60");
        paused.pause().unwrap();
        let error = paused.shut_down(Duration::ZERO).await;
        assert!(matches!(error, Err(Error::Timeout { .. })), "{error:?}");
    }

    #[test]
    fn dropping_kills_the_process() {
        let pid = shell("exec sleep 60").pid().unwrap();
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }
}
