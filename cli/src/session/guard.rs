//! The *guard* is a second process, which runs the program of `lock` and stops it when the lock is no longer safe.
//!
//! ```text
//! lock ── orders ──▶ guard ── signals ──▶ program and its descendants
//!      ◀── outcome ──      ◀── reports ── witness
//! ```
//!
//! `lock` cannot do that itself, because it may be paused or killed. It sends new deadlines after each renewal, and the guard
//! acts if they pass or the connection closes. The connection is the guard's stdin, and carries one JSON value per line.

mod holder;
mod program;
mod relay;
mod run;
mod witness;

use std::ffi::OsString;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::process::Command;

use quorate_system::process::Reaper;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use self::holder::Guard;
use self::program::Program;
use self::relay::Listener;
use self::run::{Ending, Run};
use self::witness::{Report, Witness};
use super::deadlines::{Deadlines, now, sleep_until};
use crate::signals;

/// The name under which the binary acts as a guard. It differs from the binary's own, so that a `pkill` spares the guard.
const NAME: &str = "quorate-lock-guard";
/// The names under which `lock` starts the binary again.
pub const NAMES: [&str; 2] = [NAME, witness::NAME];

/// A message from `lock` to its guard.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Order {
    /// The lease has been granted or renewed. This is the first order.
    Extend(Deadlines),
    /// `lock` has received the signal with this number.
    Signalled(i32),
    /// The lock is lost.
    Stop,
}

/// The guard's only message to `lock`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Outcome {
    /// The program has ended under the lock, with this wait status.
    Ended(i32),
    /// The guard has stopped the program, or has not started it. The wait status is missing after a SIGKILL.
    Stopped(Option<i32>),
    /// The program could not be started or stopped, for this reason.
    Failed(String),
}

/// One end of the connection between the guard and `lock` or the witness.
struct Link(Lines<BufReader<UnixStream>>);

impl Link {
    fn new(socket: std::os::unix::net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    fn on_stdin() -> io::Result<Self> {
        Self::new(io::stdin().as_fd().try_clone_to_owned()?.into())
    }

    /// Sends `message`. It ignores an error, because [`receive`](Self::receive) reports a closed connection.
    async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("the messages have no maps") + "\n";
        let _ = self.0.get_mut().write_all(line.as_bytes()).await;
    }

    /// Returns the next message, or `None` once the other process has exited. Cancelling the call loses no message.
    async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

/// Returns the path of this binary. Linux's link still works after an upgrade has replaced the file.
fn executable() -> io::Result<PathBuf> {
    let link = PathBuf::from("/proc/self/exe");
    if link.exists() { Ok(link) } else { std::env::current_exe() }
}

/// Acts as the process `own_name`, which is one of [`NAMES`]. A guard runs the command line `program`.
///
/// # Errors
/// This process was not started by `lock`.
pub async fn run(own_name: &str, program: &[OsString]) -> io::Result<()> {
    if own_name == witness::NAME {
        return witness::run().await;
    }
    let (name, args) = program.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(name);
    command.args(args).stdin(receive_stdin()?);
    let mut link = Link::on_stdin()?;
    let Some(Order::Extend(deadlines)) = link.receive().await else { return Err(io::ErrorKind::InvalidData.into()) };
    let outcome = guard(command, deadlines, &mut link).await;
    link.send(&outcome.unwrap_or_else(|error| Outcome::Failed(error.to_string()))).await;
    Ok(())
}

/// Receives the descriptor that becomes the program's stdin.
fn receive_stdin() -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(io::stdin(), &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
    let stdin = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let stdin = stdin.ok_or(io::ErrorKind::InvalidData)?;
    fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
    Ok(stdin)
}

async fn guard(mut command: Command, deadlines: Deadlines, link: &mut Link) -> io::Result<Outcome> {
    let reaper = Reaper::track(&mut command)?;
    let outcome = supervise(command, deadlines, link).await;
    if !matches!(outcome, Ok(Ending::ByItself(_))) {
        reaper.kill_all().map_err(|error| io::Error::other(format!("cannot stop the program's processes: {error}")))?;
    }
    Ok(match outcome? {
        Ending::ByItself(status) | Ending::Interrupted(status) => Outcome::Ended(status),
        Ending::Lost(status) => Outcome::Stopped(status),
    })
}

async fn supervise(command: Command, deadlines: Deadlines, link: &mut Link) -> io::Result<Ending> {
    let mut exits = signal(SignalKind::child())?;
    let (witness, mut reports) = Witness::start().await?;
    if now() >= deadlines.terminate {
        return Ok(Ending::Lost(None));
    }
    let program = Program::start(command, witness)?;
    // The handlers come after the start, so that a signal before it prevents the start.
    let mut signals = signals::each()?;
    let mut run = Run::new(program, deadlines);
    let mut is_connected = true;
    loop {
        if let Some(ending) = run.advance() {
            return Ok(ending);
        }
        tokio::select! {
            // After a pause of this process, the reports must come before the decision that needs them.
            biased;
            Some(signal) = signals.recv() => run.report(Listener::Guard, signal),
            Some(report) = reports.receive() => if let Report::Received(signal) = report {
                run.report(Listener::Witness, signal);
            },
            order = link.receive(), if is_connected => {
                is_connected = order.is_some();
                run.obey(order.unwrap_or(Order::Stop));
            }
            _ = exits.recv() => {}
            () = sleep_until(run.deadline()) => {}
        }
    }
}
