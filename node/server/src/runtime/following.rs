//! Runs the [`Adapter`] around the driver while the member follows etcd.

use quorate_core::Instant;
use quorate_etcd::adapter::{Adapter, Input, Output};
use quorate_member::driver::{Driver, Effects, Event};
use tokio::sync::mpsc;

/// The adapter with its buffers. The driver's worker drops it after the switch.
pub(crate) struct Following {
    pub(super) adapter: Adapter,
    /// The inputs for the next turn.
    pub(super) inputs: Vec<Input>,
    outputs: Vec<Output>,
    transport: mpsc::UnboundedSender<Vec<Output>>,
}

impl Following {
    /// Also returns the receiver of each turn's outputs. It is closed after the switch. It has no limit, so the task
    /// that reads it must not wait for a peer.
    pub(crate) fn new(adapter: Adapter) -> (Self, mpsc::UnboundedReceiver<Vec<Output>>) {
        let (transport, outputs) = mpsc::unbounded_channel();
        (Self { adapter, inputs: Vec::new(), outputs: Vec::new(), transport }, outputs)
    }

    /// Runs [`Adapter::turn`], and passes its outputs to the transport.
    pub(super) fn turn(&mut self, now: Instant, driver: &mut Driver, events: &mut Vec<Event>, effects: &mut Effects) {
        self.adapter.turn(now, driver, (events, &mut self.inputs), (effects, &mut self.outputs));
        if !self.outputs.is_empty() {
            let _ = self.transport.send(std::mem::take(&mut self.outputs)); // The member may be stopping.
        }
    }
}
