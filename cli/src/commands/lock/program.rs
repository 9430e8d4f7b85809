//! Runs the program of `lock` for as long as the lock is held.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;
use std::sync::Arc;

use tokio::sync::mpsc::Receiver;

use super::EXPIRED;
use crate::child::{exit_code, exit_text};
use crate::client::Client;
use crate::commands::{Context, Tool};
use crate::escape;
use crate::failure::{Failure, Result, status_text};
use crate::flags::Word;
use crate::session::guard::{Guard, Order, Outcome};
use crate::session::{QueueEntry, Session};
use crate::signals::Received;

const DELETED: &str = "its key was deleted, or its lease has ended";
const NOT_RENEWED: &str = "its lease was not renewed in time";

/// A lock that has been acquired.
pub(super) struct Held<'a> {
    pub(super) context: &'a Context,
    pub(super) client: &'a Arc<Client>,
    pub(super) session: &'a Session,
    pub(super) entry: &'a QueueEntry,
}

impl Held<'_> {
    /// Runs the command line `exec`, and passes `signals` on to it. Succeeds only if the lock was held until its end.
    pub(super) async fn run(&self, exec: &[Word], signals: &mut Receiver<Received>) -> Result<()> {
        let started = self.start(exec);
        let mut guard = started.map_err(|error| Failure::error(format!("cannot start the program: {error}")))?;
        let (mut deadlines, mut deleted) = (self.session.deadlines(), pin!(self.entry.deleted(self.client)));
        deadlines.mark_changed();
        let mut loss = None;
        let outcome = loop {
            let order = tokio::select! {
                // The first order must have the deadlines.
                biased;
                renewed = deadlines.changed(), if loss.is_none() => match renewed {
                    Ok(()) => Order::Extend(*deadlines.borrow_and_update()),
                    Err(_) => {
                        loss = Some(if self.session.is_overdue() { NOT_RENEWED } else { DELETED });
                        Order::Stop
                    }
                },
                outcome = guard.outcome() => break outcome,
                () = &mut deleted, if loss.is_none() => {
                    loss = Some(DELETED);
                    Order::Stop
                }
                Some(signal) = signals.recv() => Order::Interrupt((!signal.is_typed).then_some(signal.number)),
            };
            guard.send(order).await;
        };
        match outcome {
            Outcome::Ended(status) => {
                check(status)?;
                self.confirm().await
            }
            Outcome::Stopped(status) if self.context.program.tool == Tool::Etcdctl => {
                status.map_or(Ok(()), check).and(Err(Failure::error(EXPIRED)))
            }
            Outcome::Stopped(_) => {
                let (name, reason) = (escape::name(&exec[0]), loss.unwrap_or(NOT_RENEWED));
                Err(Failure::error(format!("the lock is lost, because {reason}, so {name} was stopped")))
            }
            Outcome::Failed(reason) => Err(Failure::error(reason)),
        }
    }

    fn start(&self, exec: &[Word]) -> io::Result<Guard> {
        let context = self.context;
        let mut command = context.target.child(&context.args, &context.vars, OsStr::from_bytes(&exec[0]));
        command
            .args(exec[1..].iter().map(|word| OsStr::from_bytes(word)))
            .env("ETCD_LOCK_KEY", OsStr::from_bytes(&self.entry.key))
            .env("ETCD_LOCK_REV", self.entry.revision.to_string());
        let stdin: OwnedFd = match context.program.tool {
            Tool::Etcdctl => File::open("/dev/null")?.into(),
            _ => io::stdin().as_fd().try_clone_to_owned()?,
        };
        Guard::start(command.as_std(), stdin.as_fd())
    }

    /// Checks that the lock is still held, because the program may have ended before the news of a deletion arrived.
    async fn confirm(&self) -> Result<()> {
        if self.context.program.tool == Tool::Etcdctl {
            return Ok(());
        }
        match self.entry.confirm(self.client).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => {
                Err(Failure::error(format!("the program has succeeded, but the lock is lost, because {DELETED}")))
            }
            Err(status) => Err(Failure::error(format!(
                "the program has succeeded, but the cluster has not confirmed that the lock was still held: {}",
                status_text(&status)
            ))),
        }
    }
}

/// Turns the program's wait status into the result of `lock`.
fn check(status: i32) -> Result<()> {
    let status = ExitStatus::from_raw(status);
    if status.success() { Ok(()) } else { Err(Failure { code: exit_code(status), message: Some(exit_text(status)) }) }
}
