//! Runs the program of `lock` for as long as the lock is held.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;

use tokio::sync::mpsc::Receiver;

use super::EXPIRED;
use crate::child::{exit_code, exit_text};
use crate::client::Client;
use crate::escape;
use crate::failure::{Failure, Kind, Result, status_text};
use crate::flags::Word;
use crate::line::Context;
use crate::session::guard::{Guard, Order, Outcome};
use crate::session::{Claim, Loss, Session};
use crate::tool::Tool;

/// A lock that has been acquired.
pub(super) struct Held<'a> {
    pub(super) context: &'a Context,
    pub(super) client: &'a Client,
    pub(super) session: &'a Session,
    pub(super) claim: &'a Claim,
}

impl Held<'_> {
    /// Runs the command line `exec`, and passes `signals` on to it. Succeeds only if the lock was held until its end.
    pub(super) async fn run(&self, exec: &[Word], signals: &mut Receiver<i32>) -> Result<()> {
        let started = self.start(exec);
        let mut guard = started.map_err(|error| Failure::error(format!("cannot start the program: {error}")))?;
        let mut renewals = self.session.renewals();
        let mut lost = pin!(self.session.lost(Some(self.claim)));
        let mut loss = None;
        let outcome = loop {
            let order = tokio::select! {
                // The first order must have the deadlines.
                biased;
                Ok(()) = renewals.changed(), if loss.is_none() => Order::Extend(renewals.borrow_and_update().deadlines),
                reason = &mut lost, if loss.is_none() => {
                    loss = Some(reason);
                    Order::Stop
                }
                outcome = guard.outcome() => break outcome,
                Some(signal) = signals.recv() => Order::Signalled(signal),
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
                let (name, reason) = (escape::name(&exec[0]), loss.unwrap_or(Loss::NotRenewed));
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
            .env("ETCD_LOCK_KEY", OsStr::from_bytes(&self.claim.key))
            .env("ETCD_LOCK_REV", self.claim.revision.to_string());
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
        match self.session.across_failover(|| self.claim.confirm(self.client)).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => {
                Err(Failure::error(format!("the program has succeeded, but the lock is lost, because {}", Loss::Key)))
            }
            Err(status) => Err(Failure::error(format!(
                "the program has succeeded, but the cluster has not confirmed that the lock was still held: {}",
                status_text(&status)
            ))
            .because(status)),
        }
    }
}

/// Turns the program's wait status into the result of `lock`.
fn check(status: i32) -> Result<()> {
    let status = ExitStatus::from_raw(status);
    if status.success() { Ok(()) } else { Err(Failure::new(Kind::Exit(exit_code(status)), exit_text(status))) }
}
