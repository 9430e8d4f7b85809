//! The results of an applier's turn, and the order in which they become visible.

use std::sync::Arc;

use quorate_core::entry::Entry;
use quorate_core::store::io::Applied;
use quorate_core::store::{RevisionEvents, Store};
use quorate_core::{Revision, StreamId, replica, watch};

use super::{Figures, HistoryRead, Published};
use crate::backend::{Defragmentation, Verification};

/// The results of one turn. [`Effects::outputs`] orders those that clients can observe.
pub struct Effects<S> {
    /// The newest state. It must be visible to readers before `driver` is delivered.
    pub published: Option<Arc<Published<S>>>,
    /// Inputs for the driver.
    pub driver: Vec<replica::io::Input>,
    /// Responses for watch streams, in order within each stream.
    pub watch: Vec<(StreamId, watch::Response)>,
    /// Reads for the caller to run. Each result is passed back as an [`Input`](super::Input).
    pub history: Vec<HistoryRead<S>>,
    /// Every row below this revision has been physically deleted.
    pub compacted: Option<Revision>,
    /// A defragmentation job for the caller to run on a separate thread. The applier also starts such jobs by itself.
    pub defragment: Option<Defragmentation>,
    /// A verification job for the caller to run on a separate thread.
    pub verify: Option<Verification>,
    /// Counters of the work done.
    pub figures: Figures,
    /// The changes of each new revision, if the caller collects them. The simulator's oracles do.
    pub changes: Option<Vec<RevisionEvents>>,
}

impl<S> Default for Effects<S> {
    fn default() -> Self {
        Self {
            published: None,
            driver: Vec::new(),
            watch: Vec::new(),
            history: Vec::new(),
            compacted: None,
            defragment: None,
            verify: None,
            figures: Figures::default(),
            changes: None,
        }
    }
}

/// Receives the applied entries on the applier's thread. It must not block.
pub trait Recorder: Send + Sync {
    /// The next entry follows the state of `store`, which the member has loaded.
    fn restart(&self, store: &Store);
    /// `entries` were applied, with the result `applied`.
    fn record(&self, entries: &[Entry], applied: &Applied);
}

/// A result of the applier that clients can observe.
pub enum Output<S> {
    /// Replace the state that readers see.
    Publish(Arc<Published<S>>),
    /// Queue this response on a watch stream.
    Respond(StreamId, watch::Response),
    /// Pass this to the driver, which answers the waiting writes and reads.
    Report(replica::io::Input),
    /// Every row below this revision is physically deleted.
    Compacted(Revision),
}

impl<S> Effects<S> {
    /// Returns empty effects that collect [`Effects::changes`].
    #[must_use]
    pub fn collecting_changes() -> Self {
        Self { changes: Some(Vec::new()), ..Self::default() }
    }

    /// Removes the results that clients can observe. The caller carries them out in the order given.
    ///
    /// The state is published first. A client that has seen an event, or the reply to a write, may read at that
    /// revision next, and that read must not find an older state.
    pub fn outputs(&mut self) -> impl Iterator<Item = Output<S>> {
        let published = self.published.take().map(Output::Publish);
        let responses = self.watch.drain(..).map(|(stream, response)| Output::Respond(stream, response));
        let reports = self.driver.drain(..).map(Output::Report);
        published.into_iter().chain(responses).chain(reports).chain(self.compacted.take().map(Output::Compacted))
    }
}
