//! Snapshot transfers: reads the applied state in chunks for a follower, and writes the chunks that a leader sends.

use std::sync::Arc;

use quorate_core::replica::{self, ChunkAck, PeerMessage, SnapshotId};
use quorate_core::{Blob, LogIndex, NodeId, Term};

use super::io::Effects;
use super::read::{HistoryRead, Read};
use super::{Applier, OpenError, Snap};
use crate::backend::{Backend as _, BackendError, Backends, Filling as _};
use crate::space;

/// A snapshot being read for a follower.
#[derive(Debug)]
pub(super) struct SnapshotReader<S> {
    rows: Arc<S>,
    to: NodeId,
    index: LogIndex,
    term: Term,
    /// Where the next chunk begins.
    next: Vec<u8>,
    /// The size of the chunks so far.
    sent_bytes: u64,
}

impl<B: Backends> Applier<B> {
    /// Schedules a read of the next chunk. The first call for a snapshot pins the current state.
    pub(super) fn read_snapshot(&mut self, snapshot: SnapshotId, to: NodeId, effects: &mut Effects<Snap<B>>) {
        let reader = self.outgoing.entry(snapshot).or_insert_with(|| {
            let (index, term) = self.store.applied();
            SnapshotReader { rows: Arc::new(self.backend.snapshot()), to, index, term, next: Vec::new(), sent_bytes: 0 }
        });
        let (rows, from, bytes) = (Arc::clone(&reader.rows), reader.next.clone(), self.config.slices.chunk_bytes);
        effects.history.push(HistoryRead(Read::Chunk { snapshot, rows, from, bytes }));
    }

    /// Passes a chunk that has been read to the driver, and notes where the next chunk begins.
    pub(super) fn chunk_read(
        &mut self,
        snapshot: SnapshotId,
        rows: Vec<(Blob, Blob)>,
        next: Option<Vec<u8>>,
        effects: &mut Effects<Snap<B>>,
    ) {
        // It may have been dropped meanwhile.
        let Some(reader) = self.outgoing.remove(&snapshot) else { return };
        let (to, index, term, last) = (reader.to, reader.index, reader.term, next.is_none());
        let sent_bytes =
            reader.sent_bytes + rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        self.outgoing.extend(next.map(|next| (snapshot, SnapshotReader { next, sent_bytes, ..reader })));
        effects.driver.push(replica::io::Input::SnapshotRead { snapshot, to, index, term, rows, last });
    }

    /// Ends the transfers that keep too much disk space in use. The replica handles each as if the follower had asked
    /// to start over, and so begins another transfer from a newer state.
    pub(super) fn end_costly_transfers(&mut self, effects: &mut Effects<Snap<B>>) {
        self.outgoing.retain(|&snapshot, reader| {
            let is_ended = space::ends_transfer(&*reader.rows, &self.published.view, reader.sent_bytes);
            if is_ended {
                let message =
                    PeerMessage::SnapshotAck { snapshot, sequence: ChunkAck::StartOver.into(), installed: None };
                effects.driver.push(replica::io::Input::Receive { from: reader.to, message });
            }
            !is_ended
        });
    }

    /// Writes a received chunk into the next generation of the backend. A full disk ends only the transfer.
    pub(super) fn write_snapshot(
        &mut self,
        snapshot: SnapshotId,
        sequence: u64,
        rows: &[(Blob, Blob)],
        last: bool,
        effects: &mut Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        match self.write_chunk(snapshot, sequence, rows, last, effects) {
            Err(OpenError::Backend(error)) if error.is_out_of_space() => {
                effects.driver.push(replica::io::Input::SnapshotOutOfSpace);
                Ok(())
            }
            result => result,
        }
    }

    fn write_chunk(
        &mut self,
        snapshot: SnapshotId,
        sequence: u64,
        rows: &[(Blob, Blob)],
        last: bool,
        effects: &mut Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        let generation = self.generation.next();
        if sequence == 0 {
            self.incoming = None;
            self.incoming = Some((snapshot, self.backends.fill(generation)?));
        }
        let (id, mut filling) = self.incoming.take().expect("chunk 0 starts the folder");
        assert_eq!(id, snapshot, "one snapshot is received at a time");
        for (key, value) in rows {
            filling.row(key, value)?;
        }
        if last {
            filling.finish()?;
        } else {
            self.incoming = Some((snapshot, filling));
        }
        effects.driver.push(replica::io::Input::SnapshotWritten { snapshot, sequence, generation });
        Ok(())
    }

    /// Removes what was received of a snapshot. If another one is being received by now, that has removed it already.
    pub(super) fn abandon_snapshot(&mut self, snapshot: SnapshotId) -> Result<(), BackendError> {
        if self.incoming.as_ref().is_some_and(|(id, _)| *id != snapshot) {
            return Ok(());
        }
        self.incoming = None;
        self.backends.retain(self.generation)
    }
}
