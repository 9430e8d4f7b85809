//! Reports the process's state to the service manager with systemd's `sd_notify` protocol, for units of `Type=notify`.
//!
//! The protocol is implemented here because the small crates for it do not support abstract sockets.

use std::env;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tracing::{error, info};

/// How long a report waits for room in the queue of a service manager that has stopped reading.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A state to report to the service manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The process needs at least another minute to start.
    Starting,
    /// The process has started and is serving.
    Ready,
    /// The process is about to exit.
    Stopping,
    /// The process is responsive. This resets the watchdog.
    Alive,
}

/// Reports `state` to the service manager, if there is one.
///
/// # Errors
/// The service manager's socket cannot be reached.
pub fn notify(state: State) -> io::Result<()> {
    let text = match state {
        State::Starting => "EXTEND_TIMEOUT_USEC=60000000",
        State::Ready => "READY=1",
        State::Stopping => "STOPPING=1",
        State::Alive => "WATCHDOG=1",
    };
    send(text, true)
}

/// Sets the line that `systemctl status` shows. Never blocks, and returns `false` if the line could not be sent.
#[allow(clippy::must_use_candidate)] // Most callers also log the line.
pub fn set_status(line: &str) -> bool {
    // A line break, for example in a member's name, would start another command of the protocol.
    send(&format!("STATUS={}", line.replace(char::is_control, " ")), false).is_ok()
}

/// Returns whether a service manager expects reports from this process.
#[must_use]
pub fn is_present() -> bool {
    socket_path().is_some()
}

fn socket_path() -> Option<OsString> {
    env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())
}

fn send(text: &str, may_block: bool) -> io::Result<()> {
    let Some(path) = socket_path() else { return Ok(()) };
    let address = match path.as_bytes() {
        [b'@', name @ ..] => crate::platform::abstract_address(name)?,
        _ => SocketAddr::from_pathname(&path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(!may_block)?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(text.as_bytes(), &address).map(drop)
}

/// Tells the service manager that the process serves, and logs that. (etcd)
pub fn announce() {
    // The empty field `readable` hides these lines on a terminal, where there is usually no service manager.
    info!(readable = "", "notifying init daemon");
    match notify(State::Ready) {
        Ok(()) => info!(readable = "", "successfully notified init daemon"),
        Err(error) => error!(error = error.to_string(), "failed to notify systemd for readiness"),
    }
}

/// How often [`State::Alive`] is expected: the service manager kills a process that is silent for longer.
#[must_use]
pub fn watchdog_timeout() -> Option<Duration> {
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    let is_for_us = env::var_os("WATCHDOG_PID").is_none() || number("WATCHDOG_PID") == Some(std::process::id().into());
    number("WATCHDOG_USEC").filter(|micros| *micros > 0 && is_for_us).map(Duration::from_micros)
}
