//! Runs the [`Adapter`] around the driver while the member follows etcd.

use std::sync::Arc;

use quorate_core::Instant;
use quorate_core::store::KvHash;
use quorate_etcd::adapter::{Adapter, Input, Output, Stalemate};
use quorate_etcd::archive::{Lookup, Run};
use quorate_member::driver::{Driver, Effects, Event};
use tokio::sync::mpsc;

use crate::migration::archive::Archive;

/// A message from the transport to the adapter.
pub(crate) enum ToAdapter {
    Input(Input),
    /// The result of [`Output::Hash`], and the size of the history.
    Hashed(KvHash, u64),
    /// The result of one of [`FromAdapter::lookups`].
    Found(Lookup, Option<Run>),
}

impl From<Input> for ToAdapter {
    fn from(input: Input) -> Self {
        Self::Input(input)
    }
}

/// The work that one turn has for the transport.
pub(crate) struct FromAdapter {
    pub(crate) outputs: Vec<Output>,
    pub(crate) lookups: Vec<Lookup>,
    pub(crate) stalemate: Option<Stalemate>,
}

/// The adapter with its buffers. The driver's worker drops it after the switch.
pub(crate) struct Following {
    pub(super) adapter: Adapter,
    pub(super) archive: Arc<Archive>,
    /// The inputs for the next turn.
    pub(super) inputs: Vec<ToAdapter>,
    transport: mpsc::UnboundedSender<FromAdapter>,
}

impl Following {
    /// Also returns the receiver of each turn's outputs. It is closed after the switch. It has no limit, so the task
    /// that reads it must not wait for a peer.
    pub(crate) fn new(adapter: Adapter, archive: &Arc<Archive>) -> (Self, mpsc::UnboundedReceiver<FromAdapter>) {
        let (transport, outputs) = mpsc::unbounded_channel();
        (Self { adapter: adapter.with_archive(), archive: Arc::clone(archive), inputs: Vec::new(), transport }, outputs)
    }

    /// Runs [`Adapter::turn`], and passes its outputs to the archive and the transport.
    pub(super) fn turn(&mut self, now: Instant, driver: &mut Driver, events: &mut Vec<Event>, effects: &mut Effects) {
        let (mut inputs, mut outputs, before) = (Vec::new(), Vec::new(), self.adapter.stalemate());
        for input in self.inputs.drain(..) {
            match input {
                ToAdapter::Input(input) => inputs.push(input),
                ToAdapter::Hashed(hash, bytes) => {
                    self.adapter.set_history_bytes(bytes);
                    inputs.push(Input::Hashed(hash));
                }
                ToAdapter::Found(lookup, run) => self.adapter.found(lookup, run),
            }
        }
        self.adapter.turn(now, driver, (events, &mut inputs), (effects, &mut outputs));
        self.archive.add(self.adapter.take_runs());
        let (lookups, stalemate) = (self.adapter.take_lookups(), self.adapter.stalemate());
        if !outputs.is_empty() || !lookups.is_empty() || stalemate != before {
            let _ = self.transport.send(FromAdapter { outputs, lookups, stalemate }); // The member may be stopping.
        }
    }
}
