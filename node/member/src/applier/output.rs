//! The order in which the results of an applier's turn become visible.

use std::sync::Arc;

use quorate_core::{Revision, StreamId, replica, watch};

use super::{Effects, Published};

/// A result of the applier that clients can observe.
pub enum Output<S> {
    /// Replace the state that readers see.
    Publish(Arc<Published<S>>),
    /// Queue this response on a watch stream.
    Respond(StreamId, watch::Response),
    /// Pass this to the driver, which answers the waiting writes and reads.
    Report(replica::Input),
    /// Every row below this revision is physically deleted.
    Compacted(Revision),
}

impl<S> Effects<S> {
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
