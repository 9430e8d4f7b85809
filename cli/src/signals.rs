//! Handles signals for commands that must clean up before they exit, or that run another program.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use procfs_core::FromRead as _;
use procfs_core::process::Status;
use quorate_system::signals::Signals;
use rustix::process::{Pid, getpid};
use signal_hook::consts::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::flag::register_usize;
use signal_hook::low_level::emulate_default_handler;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::failure::{Failure, Result};

/// The signals that the command handles, with one bit for each number.
static HANDLED: AtomicU64 = AtomicU64::new(0);

/// Whether the command has installed one of this module's handlers for `signal`.
pub(crate) fn is_handled_by_command(signal: i32) -> bool {
    HANDLED.load(Ordering::Relaxed) & (1 << signal) != 0
}

fn note_handled(signals: impl IntoIterator<Item = i32>) {
    for signal in signals {
        HANDLED.fetch_or(1 << signal, Ordering::Relaxed);
    }
}

/// Installs handlers for SIGINT and SIGTERM, and returns a future that completes when either signal arrives.
///
/// # Errors
/// The signal handlers cannot be installed.
pub fn interrupted() -> Result<impl Future<Output = SignalKind>> {
    let mut signals = Signals::new().map_err(|error| Failure::error(error.to_string()))?;
    note_handled([SIGINT, SIGTERM]);
    Ok(async move { signals.next().await })
}

/// Works like [`interrupted`], but also completes after a hangup, unless the process ignores that as under `nohup`.
pub(crate) fn ended() -> Result<impl Future<Output = SignalKind>> {
    let is_handled = may_handle_hangup();
    let hangups = is_handled.then(|| signal(SignalKind::hangup())).transpose();
    let (hangups, interrupted) = (hangups.map_err(|error| Failure::error(error.to_string()))?, interrupted()?);
    note_handled(is_handled.then_some(SIGHUP));
    Ok(async move {
        tokio::select! {
            signal = interrupted => signal,
            Some(()) = async move { hangups?.recv().await } => SignalKind::hangup(),
        }
    })
}

/// Whether the process is known not to ignore SIGHUP.
fn may_handle_hangup() -> bool {
    is_ignored(getpid(), SIGHUP) == Some(false)
}

/// Returns whether the process `pid` ignores `signal`, if the system reports that.
pub(crate) fn is_ignored(pid: Pid, signal: i32) -> Option<bool> {
    let name = if pid == getpid() { "self".to_owned() } else { pid.as_raw_pid().to_string() };
    let status = Status::from_file(format!("/proc/{name}/status")).ok()?;
    Some(status.sigign & (1 << (signal - 1)) != 0)
}

/// Installs handlers for the signals that terminals and service managers send, and returns a receiver of their numbers.
///
/// An ignored signal stays ignored, because a child must inherit that. The exceptions are SIGINT and SIGTERM, with which a
/// script stops its background commands.
pub(crate) fn each() -> std::io::Result<mpsc::Receiver<i32>> {
    let has_hangup = may_handle_hangup();
    let others = [SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM, SIGWINCH];
    let others = others.into_iter().filter(|signal| is_ignored(getpid(), *signal) != Some(true));
    let numbers = Vec::from_iter([SIGINT, SIGTERM].into_iter().chain(has_hangup.then_some(SIGHUP)).chain(others));
    let mut signals = signal_hook::iterator::Signals::new(&numbers)?;
    note_handled(numbers);
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || signals.forever().try_for_each(|signal| sender.blocking_send(signal)));
    Ok(receiver)
}

/// Records SIGINT and SIGTERM instead of exiting, for synchronous code that polls for them.
#[derive(Debug)]
pub(crate) struct Noted(Arc<AtomicUsize>);

impl Noted {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// The signal handlers cannot be installed.
    pub(crate) fn new() -> Result<Noted> {
        let number = Arc::new(AtomicUsize::new(0));
        for signal in [SIGINT, SIGTERM] {
            let value = usize::try_from(signal).expect("signals have positive numbers");
            register_usize(signal, Arc::clone(&number), value).map_err(|error| Failure::error(error.to_string()))?;
        }
        note_handled([SIGINT, SIGTERM]);
        Ok(Noted(number))
    }

    /// The most recent signal, if one has arrived.
    pub(crate) fn signal(&self) -> Option<SignalKind> {
        let number = i32::try_from(self.0.load(Ordering::Relaxed)).expect("it is a signal's number");
        (number > 0).then(|| SignalKind::from_raw(number))
    }
}

/// Performs the default action of `signal`, so that the parent sees the process as killed by it. Returns a silent
/// failure if the process survives.
pub fn end_by(signal: SignalKind) -> Failure {
    let _ = emulate_default_handler(signal.as_raw_value());
    Failure::silent(1)
}
