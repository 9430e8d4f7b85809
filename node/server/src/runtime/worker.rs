//! What the workers of a member have in common, and what they hand to each other.

use std::time::Instant;

use quorate_core::WriteId;
use quorate_core::entry::Record;
use quorate_core::error::Error;
use quorate_core::replica::{Request, Response};
use quorate_member::driver::Event;
use tokio::sync::oneshot;

/// Owns one of the member's machines and does what waits in its queue. Two things run a worker: a
/// [`Combiner`](super::combiner::Combiner) or a [`WorkerThread`](super::worker_thread::WorkerThread).
pub(super) trait Worker: Send {
    /// What waits in its queue.
    type Item: Send;
    /// What a turn leaves to others.
    type Output: Default;

    /// Does everything in `items`, and what time demands. The turn begins at `now`, which is not before any earlier one.
    fn turn(&mut self, now: Instant, items: &mut Vec<Self::Item>, output: &mut Self::Output);

    /// When the next turn is due at the latest, whatever arrives.
    fn deadline(&self) -> Option<Instant>;

    /// Whether deferrable items should wait for the next urgent one.
    fn is_busy(&self) -> bool {
        false
    }

    /// Does what may wait until the output of the last turn was delivered.
    fn clean_up(&mut self) {}

    /// Nothing comes any more.
    fn finish(&mut self) {}
}

/// An item for the driver.
pub(super) enum DriverItem {
    Event(Event),
    /// A client's request, and who waits for the answer.
    Request(Request, oneshot::Sender<Result<Response, Error>>),
}

/// An item for the log: records to store, and the last write among them.
pub(super) struct LogItem {
    pub(super) records: Vec<Record>,
    pub(super) through: WriteId,
}

/// The workers for which a turn of the driver has left items. They have not been woken yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use = "somebody must do that work or wake the workers"]
pub(super) struct Wakeups {
    pub(super) log: bool,
    pub(super) applier: bool,
}
