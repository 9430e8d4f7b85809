//! Decides when a member verifies its applied state on disk, and when it believes that the state is damaged.

use std::time::Duration;

use crate::backend::BackendError;

/// The longest pause before the pass that confirms damage.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The conclusion from one pass over the applied state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The pass found no damage.
    Intact,
    /// The pass failed for this reason, which says nothing about the data.
    Unverified(String),
    /// The pass found this damage. The cause may be a single bad read, so the next pass decides.
    Suspected(String),
    /// A second pass has confirmed this damage. The caller reports it to the replica.
    Damaged(String),
}

/// The schedule of a member's scrubs. The caller waits for [`Scrub::pause`], runs
/// [`Backend::verify`](crate::backend::Backend::verify), passes the result to [`Scrub::finish_pass`], and repeats.
#[derive(Debug)]
pub struct Scrub {
    interval: Duration,
    is_suspect: bool,
}

impl Scrub {
    /// Returns a schedule with a pass every `interval`.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self { interval, is_suspect: false }
    }

    /// Returns the time to wait before the next pass.
    #[must_use]
    pub fn pause(&self) -> Duration {
        if self.is_suspect { self.interval.min(RETRY_MAX) } else { self.interval }
    }

    /// Returns the conclusion from a pass that has ended with `result`.
    pub fn finish_pass(&mut self, result: Result<(), BackendError>) -> Finding {
        let was_suspect = std::mem::take(&mut self.is_suspect);
        match result {
            Ok(()) => Finding::Intact,
            Err(BackendError::Failed(why) | BackendError::OutOfSpace(why)) => Finding::Unverified(why),
            Err(BackendError::Damaged(damage)) if was_suspect => Finding::Damaged(damage),
            Err(BackendError::Damaged(damage)) => {
                self.is_suspect = true;
                Finding::Suspected(damage)
            }
        }
    }
}
