//! The *guard* is a second process, which runs the program of `lock` and stops it when the lock is no longer safe.
//!
//! ```text
//! lock ── orders ──▶ guard ── signals ──▶ program and its descendants
//!      ◀── outcome ──
//! ```
//!
//! `lock` cannot do that itself, because it may be paused or killed. It sends new deadlines after each renewal, and the guard
//! acts if they pass or the connection closes. The connection is the guard's stdin, and carries one JSON value per line.

mod holder;

use std::ffi::OsString;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use quorate_system::process::{Reaper, descendants};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, setsid, wait};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

pub(crate) use self::holder::Guard;
use super::deadlines::{Deadlines, now, sleep_until};
use crate::child::start_text;

/// The name under which the binary acts as a guard. It differs from the binary's own, so that a `pkill` spares the guard.
pub const NAME: &str = "quorate-lock-guard";

/// The time between SIGTERM and SIGKILL if the lock is already lost, or `lock` has died.
const LOST_GRACE: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for the descendants that an interrupted or killed program leaves behind.
const LEFTOVER_GRACE: Duration = Duration::from_secs(10);
/// How long `lock` may take to report a signal.
const REPORT_TIMEOUT: Duration = Duration::from_millis(100);

/// A message from `lock` to its guard.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Order {
    /// The lease has been granted or renewed. This is the first order.
    Extend(Deadlines),
    /// `lock` has received a signal. It names the signal's number, unless the terminal has sent it to the program too.
    Interrupt(Option<i32>),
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

/// One end of the connection between `lock` and its guard.
struct Link(Lines<BufReader<UnixStream>>);

impl Link {
    fn new(socket: std::os::unix::net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?).lines()))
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

/// Acts as the guard of `program`, which is a command line.
///
/// # Errors
/// This process was not started by `lock`.
pub async fn run(program: &[OsString]) -> io::Result<()> {
    let (name, args) = program.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(name);
    command.args(args).stdin(receive_stdin()?);
    let mut link = Link::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;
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

async fn guard(mut command: Command, mut deadlines: Deadlines, link: &mut Link) -> io::Result<Outcome> {
    let mut exits = signal(SignalKind::child())?;
    let reaper = Reaper::track(&mut command)?;
    if now() >= deadlines.terminate {
        return Ok(Outcome::Stopped(None));
    }
    let mut program = Program::start(command)?;
    let (mut is_stopping, mut is_interrupted, mut is_connected, mut is_lost) = (false, false, true, false);
    loop {
        program.reap();
        if !is_stopping {
            is_lost = now() >= deadlines.terminate;
            match program.status {
                _ if is_lost => {}
                None => {}
                // A daemon that the program has started on purpose keeps running.
                Some(status) if !is_interrupted && program.has_ended_by_itself(link).await => {
                    return Ok(Outcome::Ended(status));
                }
                Some(_) => deadlines = deadlines.stopping_within(LEFTOVER_GRACE),
            }
            is_stopping = is_lost || program.status.is_some();
            if is_stopping {
                program.signal(Signal::TERM);
            }
        }
        if is_stopping && (now() >= deadlines.kill || program.processes().is_empty()) {
            break;
        }
        tokio::select! {
            order = link.receive(), if is_connected => match order {
                Some(Order::Extend(later)) if !is_stopping && !deadlines.terminate.is_zero() => deadlines = later,
                Some(Order::Extend(_)) => {}
                Some(Order::Interrupt(number)) => {
                    is_interrupted = true;
                    if let Some(signal) = number.and_then(Signal::from_named_raw) {
                        program.signal(signal);
                    }
                }
                Some(Order::Stop) | None => {
                    is_connected = order.is_some();
                    deadlines = deadlines.stopping_within(LOST_GRACE);
                }
            },
            _ = exits.recv() => {}
            () = sleep_until(if is_stopping { deadlines.kill } else { deadlines.terminate }) => {}
        }
    }
    program.signal(Signal::KILL);
    reaper.kill_all().map_err(|error| io::Error::other(format!("cannot stop the program's processes: {error}")))?;
    Ok(match program.status {
        Some(status) if !is_lost => Outcome::Ended(status),
        status => Outcome::Stopped(status),
    })
}

/// The program and its descendants.
struct Program {
    pid: Pid,
    /// The wait status, once the program itself has ended.
    status: Option<i32>,
}

impl Program {
    /// Starts the program in the process group of `lock`, where it can use the terminal. The guard then leaves that group, so
    /// that it is not stopped or killed with it.
    fn start(mut command: Command) -> io::Result<Self> {
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.spawn().map_err(|error| io::Error::other(start_text(&name, &error)))?;
        let _ = setsid();
        // A service manager signals all processes at once. Tokio keeps a handler for the life of the process. The handlers
        // come after the start, because the program must inherit an ignored signal.
        for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()] {
            drop(signal(kind));
        }
        Ok(Self { pid: Pid::from_child(&child), status: None })
    }

    /// Collects the children that have ended, including orphans.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                self.status.get_or_insert(status.as_raw());
            }
        }
    }

    /// Whether the program has exited without a signal. If `lock` and the program get a signal together, as with Ctrl-C, the
    /// program may exit before `lock` has reported it, so this waits for that report if there are descendants left.
    async fn has_ended_by_itself(&self, link: &mut Link) -> bool {
        let interruption = async { while let Some(Order::Extend(_)) = link.receive().await {} };
        self.status.is_some_and(|status| ExitStatus::from_raw(status).code().is_some())
            && (self.processes().is_empty() || timeout(REPORT_TIMEOUT, interruption).await.is_err())
    }

    /// Returns the processes, with each parent before its children. Without a table of processes, it knows only the program.
    fn processes(&self) -> Vec<Pid> {
        descendants().unwrap_or_else(|_| Vec::from_iter(self.status.is_none().then_some(self.pid)))
    }

    /// Signals all processes, because a shell does not pass a signal on to the command that it is waiting for.
    fn signal(&self, signal: Signal) {
        for pid in self.processes() {
            // The process may have exited meanwhile.
            let _ = kill_process(pid, signal);
        }
    }
}
