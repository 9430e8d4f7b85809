//! Runs the [`Adapter`] around the driver while the member follows etcd.

use std::sync::Arc;

use quorate_core::Instant;
use quorate_etcd::adapter::Adapter;
use quorate_etcd::adapter::io::{Input, Output};
use quorate_member::driver::Driver;
use quorate_member::driver::io::{Effects, Event};
use quorate_storage::datadir::DifferenceMark;
use tokio::sync::mpsc;
use tracing::error;

use crate::migration::archive::Archive;

/// The adapter with its buffers. The driver's worker drops it after the switch.
pub(crate) struct Following {
    pub(super) adapter: Adapter,
    pub(super) archive: Arc<Archive>,
    difference: DifferenceMark,
    /// The inputs for the next turn.
    pub(super) inputs: Vec<Input>,
    /// A buffer that is empty between turns.
    outputs: Vec<Output>,
    transport: mpsc::UnboundedSender<Output>,
}

impl Following {
    /// Also returns the receiver of the transport's outputs. It is closed after the switch. It has no limit, so the task
    /// that reads it must not wait for a peer.
    pub(crate) fn new(
        adapter: Adapter,
        archive: &Arc<Archive>,
        difference: DifferenceMark,
    ) -> (Self, mpsc::UnboundedReceiver<Output>) {
        let (transport, outputs) = mpsc::unbounded_channel();
        (
            Self {
                adapter,
                archive: Arc::clone(archive),
                difference,
                inputs: Vec::new(),
                outputs: Vec::new(),
                transport,
            },
            outputs,
        )
    }

    /// Runs [`Adapter::run_turn`], and passes its outputs to the archive and the transport.
    pub(super) fn turn(&mut self, now: Instant, driver: &mut Driver, events: &mut Vec<Event>, effects: &mut Effects) {
        self.adapter.run_turn(now, driver, (events, &mut self.inputs), (effects, &mut self.outputs));
        for output in self.outputs.drain(..) {
            if let Output::Changed(status) = &output
                && let Err(error) = self.difference.set(status.verdict.difference())
            {
                error!(error = error.to_string(), "cannot store the result of the comparison with etcd");
            }
            match output {
                Output::Archive(run) => self.archive.add(run),
                output => _ = self.transport.send(output), // The member may be stopping.
            }
        }
    }
}
