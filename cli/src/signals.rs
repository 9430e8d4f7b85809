//! Handles SIGINT and SIGTERM for commands that must clean up before they exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use procfs_core::FromRead as _;
use procfs_core::process::Status;
use quorate_system::process::is_in_foreground;
use quorate_system::signals::Signals;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag::register_usize;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::low_level::emulate_default_handler;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::failure::{Failure, Result};

static IS_HANDLED: AtomicBool = AtomicBool::new(false);
static IS_HANGUP_HANDLED: AtomicBool = AtomicBool::new(false);

/// Whether the command has installed one of this module's handlers for `signal`.
pub(crate) fn is_handled_by_command(signal: i32) -> bool {
    match signal {
        SIGINT | SIGTERM => IS_HANDLED.load(Ordering::Relaxed),
        SIGHUP => IS_HANGUP_HANDLED.load(Ordering::Relaxed),
        _ => false,
    }
}

/// Installs handlers for SIGINT and SIGTERM, and returns a future that completes when either signal arrives.
///
/// # Errors
/// The signal handlers cannot be installed.
pub fn interrupted() -> Result<impl Future<Output = SignalKind>> {
    let mut signals = Signals::new().map_err(|error| Failure::error(error.to_string()))?;
    IS_HANDLED.store(true, Ordering::Relaxed);
    Ok(async move { signals.next().await })
}

/// Works like [`interrupted`], but also completes after a hangup, unless the process ignores that as under `nohup`.
pub(crate) fn ended() -> Result<impl Future<Output = SignalKind>> {
    let is_handled = may_handle_hangup();
    let hangups = is_handled.then(|| signal(SignalKind::hangup())).transpose();
    let (hangups, interrupted) = (hangups.map_err(|error| Failure::error(error.to_string()))?, interrupted()?);
    IS_HANGUP_HANDLED.store(is_handled, Ordering::Relaxed);
    Ok(async move {
        tokio::select! {
            signal = interrupted => signal,
            Some(()) = async move { hangups?.recv().await } => SignalKind::hangup(),
        }
    })
}

/// Whether the process is known not to ignore SIGHUP.
fn may_handle_hangup() -> bool {
    Status::from_file("/proc/self/status").is_ok_and(|status| status.sigign & (1 << (SIGHUP - 1)) == 0)
}

/// A signal that this process has received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) number: i32,
    /// Whether it is the terminal's Ctrl-C, which all processes of the group receive.
    pub(crate) is_typed: bool,
}

/// Installs handlers for the signals of [`ended`], and returns a receiver of each one that arrives.
pub(crate) fn each() -> Result<mpsc::Receiver<Received>> {
    /// Linux's `si_code` for a signal that no process has sent.
    const SI_KERNEL: i32 = 0x80;
    let has_hangup = may_handle_hangup();
    let numbers = [SIGINT, SIGTERM].into_iter().chain(has_hangup.then_some(SIGHUP));
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(numbers).map_err(|error| Failure::error(error.to_string()))?;
    IS_HANDLED.store(true, Ordering::Relaxed);
    IS_HANGUP_HANDLED.store(has_hangup, Ordering::Relaxed);
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        signals.forever().try_for_each(|info| {
            let is_typed = info.si_signo == SIGINT
                && match cfg!(target_os = "linux") {
                    true => info.si_code == SI_KERNEL,
                    false => is_in_foreground(),
                };
            sender.blocking_send(Received { number: info.si_signo, is_typed })
        })
    });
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
        IS_HANDLED.store(true, Ordering::Relaxed);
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
