//! Reads that run outside the applier's thread, because they would delay applying entries.

use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_core::replica::SnapshotId;
use quorate_core::rows::Rows;
use quorate_core::{Blob, Instant, JobId, Revision, watch};

use super::watch_queue::{Disk, WatchQueue};
use super::{Input, Published};

/// A read of a past state. [`HistoryRead::run`] executes it on any thread.
#[derive(Debug)]
pub struct HistoryRead<S>(pub(super) Read<S>);

#[derive(Debug)]
pub(super) enum Read<S> {
    /// Past events for watchers that are catching up.
    Events {
        job: JobId,
        from: Revision,
        through: Revision,
        bytes_max: u64,
        previous: bool,
        keys: Box<watch::WatchedKeys>,
        published: Arc<Published<S>>,
    },
    /// The steps of the lent watch hub.
    Hub { hub: Box<watch::WatchHub>, queue: Box<WatchQueue<S>>, now: Instant, published: Arc<Published<S>> },
    /// The next chunk of a snapshot for a follower: about `bytes` bytes of rows, starting at key `from`.
    Chunk { snapshot: SnapshotId, rows: Arc<S>, from: Vec<u8>, bytes: usize },
}

impl<S: Rows> HistoryRead<S> {
    /// Whether all watchers wait for this read. It should then not wait for other reads.
    #[must_use]
    pub fn holds_watch_hub(&self) -> bool {
        matches!(self.0, Read::Hub { .. })
    }

    /// Executes the read and returns the input to pass to the applier.
    #[must_use]
    pub fn run(self) -> Input {
        match self.0 {
            Read::Events { job, from, through, bytes_max, previous, keys, published } => {
                let Published { view, rows, .. } = &*published;
                let (result, unserved) = match keys.read(view, rows, (from, through), bytes_max, previous) {
                    Ok((events, through, unserved)) => (watch::Input::History { job, through, events }, unserved),
                    Err(_) => (
                        watch::Input::HistoryCompacted { job, compacted: view.compacted() },
                        watch::Unserved::default(),
                    ),
                };
                Input::EventsRead { result, unserved }
            }
            Read::Hub { mut hub, mut queue, now, published } => {
                let mut outputs = Vec::new();
                queue.run(&mut hub, now, &published, Disk::Allowed, &mut outputs);
                Input::HubReturned(hub, outputs)
            }
            Read::Chunk { snapshot, rows, from, bytes } => {
                let (chunk, next) = read_chunk(&*rows, &from, bytes);
                Input::ChunkRead { snapshot, rows: chunk, next }
            }
        }
    }
}

/// Reads about `bytes` of rows, starting at key `from`. Also returns the next key, if there is one.
pub(crate) fn read_chunk(rows: &impl Rows, from: &[u8], bytes: usize) -> (Vec<(Blob, Blob)>, Option<Vec<u8>>) {
    let (mut chunk, mut read, mut next) = (Vec::new(), 0, None);
    // No row key starts with 0xff.
    rows.scan(from, &[0xff], &mut |key, value| {
        if read >= bytes {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        read += key.len() + value.len();
        chunk.push((Blob::copy(key), value));
        ControlFlow::Continue(())
    });
    (chunk, next)
}
