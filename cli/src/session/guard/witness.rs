//! The *witness* is a child of the guard that stays in the process group of `lock`, and reports the signals that it receives.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Link, executable};
use crate::signals;

/// The name under which the binary acts as a witness. A `pkill` for `lock` must not match it, because the guard would then
/// assume that the program has received the signal too.
pub(super) const NAME: &str = "signal-witness";

/// How long the program waits for the witness. Until that is ready, the program could get a signal twice.
const START_TIMEOUT: Duration = Duration::from_millis(500);

/// A message from the witness to the guard.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Report {
    /// The handlers are installed.
    Ready,
    /// The witness has received the signal with this number.
    Received(i32),
}

/// A running witness. Dropping it kills and reaps the process.
pub(super) struct Witness {
    /// The process, unless it has been reaped.
    pub(super) pid: Option<Pid>,
}

impl Witness {
    /// Starts a witness. Also returns the connection with its [`Report`]s.
    pub(super) async fn start() -> io::Result<(Self, Link)> {
        let (near, far) = UnixStream::pair()?;
        let mut command = Command::new(executable()?);
        command.arg0(NAME).stdin(OwnedFd::from(far)).stdout(Stdio::null()).stderr(Stdio::null());
        let witness = Self { pid: Some(Pid::from_child(&command.spawn()?)) };
        let mut link = Link::new(near)?;
        let _ = timeout(START_TIMEOUT, link.receive::<Report>()).await;
        Ok((witness, link))
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if let Some(pid) = self.pid
            && kill_process(pid, Signal::KILL).is_ok()
        {
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
    }
}

/// Acts as the witness until the guard has exited.
pub(super) async fn run() -> io::Result<()> {
    let mut link = Link::on_stdin()?;
    let mut signals = signals::each()?;
    link.send(&Report::Ready).await;
    loop {
        tokio::select! {
            Some(signal) = signals.recv() => link.send(&Report::Received(signal)).await,
            _ = link.receive::<()>() => return Ok(()),
        }
    }
}
