//! Receives signals without installing handlers.
//!
//! A handler would replace the user's choice to ignore a signal, which the command must inherit. The signals are
//! therefore blocked, and read from a descriptor. That also keeps a signal that arrives between two seeds.

use std::io;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{self, SignalKind};

/// The receiver of some signals.
pub(super) struct Signals(AsyncFd<SignalFd>);

impl Signals {
    /// Blocks `signals` for the rest of the process's life. The process must not have another thread yet.
    #[expect(deprecated, reason = "the replacement is unsafe, and `SignalFd` keeps its descriptor open as required")]
    pub(super) fn new(signals: &[Signal]) -> io::Result<Self> {
        let set: SigSet = signals.iter().copied().collect();
        set.thread_block()?;
        Ok(Self(AsyncFd::new(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)?))
    }

    pub(super) async fn next(&mut self) -> SignalKind {
        let read = |fd: &mut SignalFd| fd.read_signal()?.ok_or(io::Error::from(io::ErrorKind::WouldBlock));
        let signal = self.0.async_io_mut(Interest::READABLE, read).await.expect("the descriptor is open");
        SignalKind::from_raw(signal.ssi_signo.cast_signed())
    }
}

/// Returns a receiver of SIGCHLD. This signal has a handler, because ignoring it discards the children's exit codes.
pub(super) fn child_exits() -> io::Result<unix::Signal> {
    SigSet::from_iter([Signal::SIGCHLD]).thread_unblock()?;
    unix::signal(SignalKind::child())
}
