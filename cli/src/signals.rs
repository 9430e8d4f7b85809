//! Signals that end a program, for commands that have something to tidy up first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_system::signals::Signals;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::register_usize;
use signal_hook::low_level::emulate_default_handler;
use tokio::signal::unix::SignalKind;

use crate::failure::{Failure, Result};

/// Waits for SIGINT or SIGTERM, which do not end the process any more.
///
/// # Errors
/// The system does not let us listen.
pub fn interrupted() -> Result<impl Future<Output = SignalKind>> {
    let mut signals = Signals::new().map_err(|error| Failure::error(error.to_string()))?;
    Ok(async move { signals.next().await })
}

/// Notes SIGINT and SIGTERM, which do not end the process any more: for work that does not wait.
#[derive(Debug)]
pub struct Noted(Arc<AtomicUsize>);

impl Noted {
    /// From now on.
    ///
    /// # Errors
    /// The system does not let us listen.
    pub fn new() -> Result<Noted> {
        let number = Arc::new(AtomicUsize::new(0));
        for signal in [SIGINT, SIGTERM] {
            let value = usize::try_from(signal).expect("signals have positive numbers");
            register_usize(signal, Arc::clone(&number), value).map_err(|error| Failure::error(error.to_string()))?;
        }
        Ok(Noted(number))
    }

    /// The latest one, if there was any.
    pub fn signal(&self) -> Option<SignalKind> {
        let number = i32::try_from(self.0.load(Ordering::Relaxed)).expect("it is a signal's number");
        (number > 0).then(|| SignalKind::from_raw(number))
    }
}

/// Ends the process as `signal` would have, had nobody listened for it: whoever started it sees the same.
pub fn end_by(signal: SignalKind) -> Failure {
    let _ = emulate_default_handler(signal.as_raw_value());
    Failure::silent(1)
}
