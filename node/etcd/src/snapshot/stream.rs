//! Streams a member's state to a client as a snapshot file. (etcd: Maintenance.Snapshot)

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::Blob;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::parallel::Parallel;
use quorate_core::raft::{UNKNOWN_INCARNATION, restored};
use quorate_core::rows::Rows;
use quorate_member::applier::Published;
use quorate_member::budget::{Budget, Client};
use quorate_member::service::{CLUSTER_VERSION, MemberStatus, check_snapshot};

use crate::snapshot::{CHECKSUM_BYTES, Export, RaftPosition};

/// Bytes of the file in one message. etcd sends 32 KiB. With that size, every message would be copied from the start of a page to
/// just behind the start of another, which is five times slower on AMD Zen 3.
const BLOB_BYTES: usize = (32 << 10) - 64;

/// A snapshot that is being sent to a client.
pub struct SnapshotStream<S> {
    export: Export<Pinned<S>>,
    /// The unsent rest of the current piece.
    rest: Bytes,
    /// Bytes of the file that are still to come.
    remaining: u64,
}

/// The rows of a published state, which is kept while they are read.
struct Pinned<S>(Arc<Published<S>>);

impl<S: Rows> Rows for Pinned<S> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.0.rows.get_uncached(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.0.rows.scan(from, to, visit);
    }
}

impl<S: Rows> SnapshotStream<S> {
    /// Prepares a snapshot of `published` for `author`. This visits every key in the index.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the member's state has diverged, or an authorization error if the author lacks the root
    /// role.
    pub fn new(author: &Author, published: Arc<Published<S>>, status: &MemberStatus) -> Result<Self, Error> {
        check_snapshot(author, &published, status)?;
        let voters = status.raft.config.voters.keys().copied().collect();
        let position = RaftPosition { applied: published.applied, term: status.raft.term, voters };
        let mut incarnations: Vec<_> = status.raft.config.voters.values().copied().collect();
        // A placeholder is the same in every cluster that is restored from one backup.
        incarnations.retain(|it| *it != UNKNOWN_INCARNATION && !restored::is_placeholder(*it));
        let export = Export::with_incarnations(published.view.clone(), Pinned(published), &position, &incarnations);
        Ok(Self { remaining: export.bytes(), export, rest: Bytes::new() })
    }

    /// Returns the next message, or `None` at the end. The last message contains only the checksum. This may be slow.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn next_message(&mut self) -> Option<pb::SnapshotResponse> {
        self.next_message_from(Export::next_piece)
    }

    /// Returns the same message as [`SnapshotStream::next_message`], but reads values in parallel.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn next_message_in_parallel(&mut self, parallel: &impl Parallel) -> Option<pb::SnapshotResponse>
    where
        S: Send + Sync,
    {
        self.next_message_from(|export| export.next_piece_in_parallel(parallel))
    }

    /// Returns the next message, and reads values ahead with memory that is charged to `client`.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn next_message_within(
        &mut self,
        budget: &Budget,
        client: &Client,
        parallel: &(impl Parallel + Sync),
    ) -> Option<pb::SnapshotResponse>
    where
        S: Send + Sync,
    {
        self.next_message_from(|export| export.next_piece_within(budget, client, parallel))
    }

    fn next_message_from<P: Into<Bytes>>(
        &mut self,
        next_piece: impl FnOnce(&mut Export<Pinned<S>>) -> Option<P>,
    ) -> Option<pb::SnapshotResponse> {
        if self.rest.is_empty() {
            self.rest = next_piece(&mut self.export)?.into();
        }
        let blob = self.rest.split_to(self.rest.len().min(BLOB_BYTES));
        self.remaining = match self.remaining {
            0 => {
                assert_eq!(blob.len(), CHECKSUM_BYTES, "the file is followed by its checksum");
                0
            }
            remaining => remaining.checked_sub(blob.len() as u64).expect("the file is as long as planned"),
        };
        let version = CLUSTER_VERSION.to_owned();
        Some(pb::SnapshotResponse { header: None, remaining_bytes: self.remaining, blob, version })
    }
}
