//! The signals that stop a member or a proxy, and how its process ends then.

use std::io;
use std::process::ExitCode;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// Receives SIGTERM and SIGINT.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// From now on they do not end the process by themselves.
    ///
    /// # Errors
    /// They cannot be received.
    pub fn new() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next one and logs it.
    pub async fn next(&mut self) -> SignalKind {
        let (name, signal) = tokio::select! {
            _ = self.terminate.recv() => ("terminated", SignalKind::terminate()),
            _ = self.interrupt.recv() => ("interrupt", SignalKind::interrupt()),
        };
        info!(signal = name, "received signal; shutting down");
        signal
    }
}

/// Ends the process as if `signal` had killed it. (etcd) For systemd that is a clean end, and a shell sees 128 and the
/// signal's number. Returns only if that is impossible: the first process of a container cannot be killed by its own
/// signal, and succeeds. (etcd, too)
#[must_use]
pub fn end_by(signal: SignalKind) -> ExitCode {
    if std::process::id() == 1 {
        return ExitCode::SUCCESS;
    }
    let number = signal.as_raw_value();
    let _ = signal_hook::low_level::emulate_default_handler(number);
    ExitCode::from(u8::try_from(128 + number).unwrap_or(u8::MAX))
}
