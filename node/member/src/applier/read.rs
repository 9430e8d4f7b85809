//! Reads that take too long for the applier's thread, where entries would wait for them.

use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_core::replica::SnapshotId;
use quorate_core::rows::Rows;
use quorate_core::{Blob, JobId, Revision, watch};

use super::{Input, Published};

/// A read of a state that may be old by now; carried out by [`HistoryRead::run`], on any thread.
#[derive(Debug)]
pub struct HistoryRead<S>(pub(super) Read<S>);

#[derive(Debug)]
pub(super) enum Read<S> {
    /// For watchers that catch up.
    Events {
        job: JobId,
        from: Revision,
        through: Revision,
        bytes_max: u64,
        previous: bool,
        published: Arc<Published<S>>,
    },
    /// The next chunk of a snapshot for a follower: about so many bytes of rows, from a key on.
    Chunk { snapshot: SnapshotId, rows: Arc<S>, from: Vec<u8>, bytes: usize },
}

impl<S: Rows> HistoryRead<S> {
    /// Reads, and gives what to tell the applier.
    #[must_use]
    pub fn run(self) -> Input {
        match self.0 {
            Read::Events { job, from, through, bytes_max, previous, published } => {
                let Published { view, rows, .. } = &*published;
                Input::Watch(match view.history(rows, from, through, bytes_max, previous) {
                    Ok((events, through)) => watch::Input::History { job, through, events },
                    Err(_) => watch::Input::HistoryCompacted { job, compacted: view.compacted() },
                })
            }
            Read::Chunk { snapshot, rows, from, bytes } => {
                let (mut chunk, mut read, mut next) = (Vec::new(), 0, None);
                // No row key starts with 0xff.
                rows.scan(&from, &[0xff], &mut |key, value| {
                    if read >= bytes {
                        next = Some(key.to_vec());
                        return ControlFlow::Break(());
                    }
                    read += key.len() + value.len();
                    chunk.push((Blob::copy(key), value));
                    ControlFlow::Continue(())
                });
                Input::ChunkRead { snapshot, rows: chunk, next }
            }
        }
    }
}
