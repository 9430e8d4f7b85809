//! Handles the signals that stop a member or a proxy, and exits the process afterwards.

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
    /// Installs the handlers, so that these signals no longer terminate the process.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn new() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and logs it.
    pub async fn next(&mut self) -> SignalKind {
        let (name, signal) = tokio::select! {
            _ = self.terminate.recv() => ("terminated", SignalKind::terminate()),
            _ = self.interrupt.recv() => ("interrupt", SignalKind::interrupt()),
        };
        info!(signal = name, "received signal; shutting down");
        signal
    }
}

/// Terminates the process as if `signal` had killed it, as etcd does. systemd treats this as a clean exit, and a shell
/// sees 128 plus the signal number. The function returns only in the first process of a container, which cannot be
/// killed by its own signal. That process exits successfully, also as in etcd.
pub fn end_by(signal: SignalKind) -> ExitCode {
    if std::process::id() == 1 {
        return ExitCode::SUCCESS;
    }
    let number = signal.as_raw_value();
    let _ = signal_hook::low_level::emulate_default_handler(number);
    ExitCode::from(u8::try_from(128 + number).unwrap_or(u8::MAX))
}
