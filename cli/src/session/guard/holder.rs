//! The side of `lock`: it starts the guard, and exchanges messages with it.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use quorate_system::process::Reaper;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::task::block_in_place;

use super::{Link, NAME, Order, Outcome, executable};

/// A running guard. Dropping it makes the guard stop its program.
pub(crate) struct Guard {
    link: Link,
    process: Child,
    /// Finds the program's processes if the guard dies.
    reaper: Option<Reaper>,
}

impl Guard {
    /// Starts a guard for the arguments and variables of `program`. The program starts after the first [`Order::Extend`].
    pub(crate) fn start(program: &Command, stdin: BorrowedFd<'_>) -> io::Result<Self> {
        let (near, far) = UnixStream::pair()?;
        send_stdin(&near, stdin)?;
        let mut command = Command::new(executable()?);
        command.arg0(NAME).arg(program.get_program()).args(program.get_args()).stdin(OwnedFd::from(far));
        for (name, value) in program.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let reaper = Reaper::track(&mut command).ok();
        Ok(Self { link: Link::new(near)?, process: command.spawn()?, reaper })
    }

    pub(crate) async fn send(&mut self, order: Order) {
        self.link.send(&order).await;
    }

    /// Waits until the program has ended. Cancelling the call loses no outcome.
    pub(crate) async fn outcome(&mut self) -> Outcome {
        let outcome = self.link.receive().await;
        block_in_place(|| {
            let _ = self.process.wait();
            outcome.unwrap_or_else(|| {
                let fate = match self.reaper.as_ref().map(Reaper::kill_all) {
                    Some(Ok(())) => "was killed",
                    _ => "may still be running",
                };
                Outcome::Failed(format!("the program {fate}, because the process that supervised it has died"))
            })
        })
    }
}

fn send_stdin(socket: &UnixStream, stdin: BorrowedFd<'_>) -> io::Result<()> {
    let descriptors = [stdin];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}
