//! The receivers of signals. Only SIGCHLD has a handler, because the command must inherit the signals that the user ignores.

use std::io;

use nix::sys::signal::{SigSet, Signal};
pub(super) use quorate_system::process::BlockedSignals as Signals;
use tokio::signal::unix::{self, SignalKind};

/// Returns a receiver of SIGCHLD. This signal has a handler, because ignoring it discards the children's exit codes.
pub(super) fn child_exits() -> io::Result<unix::Signal> {
    SigSet::from_iter([Signal::SIGCHLD]).thread_unblock()?;
    unix::signal(SignalKind::child())
}
