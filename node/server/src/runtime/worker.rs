//! The [`Worker`] trait, and the items that workers pass to each other.

use std::time::Instant;

use quorate_core::entry::Record;
use quorate_core::error::Error;
use quorate_core::raft::eviction::LogRead;
use quorate_core::replica::io::{Request, Response};
use quorate_core::{RequestId, WriteId};
use quorate_etcd::adapter;
use quorate_member::applier;
use quorate_member::driver::io::Event;
use tokio::sync::oneshot;

use super::queue::Queue;

/// Owns one of the member's state machines and processes its queue. A worker is run by a
/// [`Combiner`](super::combiner::Combiner) or a [`WorkerThread`](super::worker_thread::WorkerThread).
pub(super) trait Worker: Send {
    /// The type of queued items.
    type Item: Send;
    /// The work that a turn produces for other workers.
    type Output: Default;

    /// Processes all `items` and any expired timers. `now` is the start of the turn, and never decreases.
    fn turn(&mut self, now: Instant, items: &mut Vec<Self::Item>, output: &mut Self::Output);

    /// Makes the results of the last turn visible, before its output is delivered. It must not block.
    fn publish(&mut self, _output: &mut Self::Output) {}

    /// Whether network threads should serve the tasks that the last turn wakes, so that the next turn can start at once.
    fn leaves_tasks(&self, _has_queued_items: bool) -> bool {
        false
    }

    /// Returns the latest time for the next turn, even if no item arrives.
    fn deadline(&self) -> Option<Instant>;

    /// Whether deferrable items should wait for the next urgent one.
    fn is_busy(&self) -> bool {
        false
    }

    /// Does work that can wait until the last turn's output has been delivered.
    fn clean_up(&mut self) {}

    /// Called once after the last turn.
    fn finish(&mut self) {}
}

/// The channel for the response to a client's request.
pub(super) type Answer = oneshot::Sender<Result<Response, Error>>;

/// An item for the driver.
pub(super) enum DriverItem {
    Event(Event),
    /// A client's request, and the channel for its response.
    Request(RequestId, Request, Answer),
    /// An input for the adapter. It is boxed to keep the other items small.
    Etcd(Box<adapter::io::Input>),
}

/// An item for the log.
pub(super) enum LogItem {
    /// Records to store, and the last write among them.
    Write { records: Vec<Record>, through: WriteId },
    /// A request for entries that are no longer in memory.
    Read(LogRead),
}

/// The work that remains after a turn of the driver. It is done once the driver is unlocked, because waking a thread is
/// a system call, and the woken thread may take over the core.
#[derive(Default)]
pub(super) struct Wakeups {
    /// Whether the log has new items.
    pub(super) log: bool,
    /// Whether the applier has new items.
    pub(super) applier: bool,
    /// The responses for waiting clients.
    pub(super) answers: Vec<(Answer, Result<Response, Error>)>,
}

impl Wakeups {
    pub(super) fn carry_out(self, log: &Queue<LogItem>, applier: &Queue<applier::Input>) {
        if self.log {
            log.wake();
        }
        if self.applier {
            applier.wake();
        }
        for (answer, result) in self.answers {
            let _ = answer.send(result); // The client may have gone.
        }
    }
}
