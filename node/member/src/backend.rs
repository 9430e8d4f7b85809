//! The storage interface for a member's applied state: an ordered key-value store with defined behavior after a crash.

use quorate_core::parallel::{Parallel, Sequential};
use quorate_core::rows::{RowWrite, Rows};
use quorate_core::store::io::Batch;
use quorate_core::{Generation, LogIndex};

/// One generation of applied state, open for reading and writing.
///
/// **Crash contract.** After any crash or power loss, reopening the generation either fails or yields exactly the rows
/// of the first n committed batches. That prefix includes every batch up to the last index that [`Backend::durable`]
/// has returned. Reopening never yields part of a batch, a batch without its predecessors, or a row that a later batch
/// of the prefix replaced or removed. The caller commits the batches after n again from its log.
pub trait Backend {
    /// See [`Backend::snapshot`].
    type Snapshot: Rows + Clone + Send + Sync + 'static;

    /// Returns a consistent snapshot of everything committed so far. It is cheap, and later commits do not change it.
    ///
    /// Do not hold a snapshot for minutes, because it prevents the cleanup of the versions that it can see.
    fn snapshot(&self) -> Self::Snapshot;

    /// Atomically commits a batch that advances the state to log index `applied`. The batch is not durable on return.
    /// If a key is written several times, the last write wins. `writes` may be empty.
    ///
    /// # Errors
    /// After any error the backend is unusable, and the caller must exit the process.
    fn commit(&mut self, applied: LogIndex, writes: &[RowWrite]) -> Result<(), BackendError>;

    /// [Commits](Backend::commit) the writes and the tombstones of `batch` atomically. By default, this encodes all
    /// tombstones at once. A backend that must bound its memory encodes them as it reads or flushes them.
    ///
    /// # Errors
    /// See [`Backend::commit`].
    fn commit_batch(&mut self, batch: &Batch) -> Result<(), BackendError> {
        let Some(tombstones) = &batch.tombstones else { return self.commit(batch.applied.index, &batch.writes) };
        self.commit(batch.applied.index, &Vec::from_iter(tombstones.writes().chain(batch.writes.iter().cloned())))
    }

    /// Returns the highest `applied` index that survives a power loss. Only later log entries are still needed. The
    /// call is cheap, and the result never decreases.
    fn durable(&self) -> LogIndex;

    /// Starts a background flush of everything committed so far. [`Backend::durable`] advances when it completes.
    ///
    /// # Errors
    /// See [`Backend::commit`].
    fn flush(&mut self) -> Result<(), BackendError>;

    /// Reports the memory that the index leaves, or `None` if that is ample. A backend may then buffer fewer writes.
    fn set_spare_memory(&mut self, _bytes: Option<u64>) {}

    /// Approximate bytes used on disk.
    fn disk_bytes(&self) -> u64;

    /// Returns the bytes that deleted rows may use in normal operation, however small the store is. They do not count
    /// towards an automatic defragmentation.
    fn slack_bytes(&self) -> u64 {
        512 << 20
    }

    /// Starts reclaiming the space of rows that are no longer visible. The returned job does the slow part of the work.
    /// It may run on any thread while the backend is in use.
    ///
    /// # Errors
    /// See [`Backend::commit`].
    fn defragment(&mut self) -> Result<Defragmentation, BackendError>;

    /// Returns a job that reads all stored data at a limited rate and checks it for corruption. It may run on any
    /// thread while the backend is in use.
    fn verify(&self) -> Verification;
}

/// Returns whether a commit that fills the write buffer must wait, because `queued` full buffers are not flushed yet.
/// This bounds the memory of a member whose disk is slower than its clients.
#[must_use]
pub fn must_wait_for_flush(queued: u64) -> bool {
    const QUEUED_MAX: u64 = 3;
    queued >= QUEUED_MAX
}

/// A job that reclaims disk space and returns the number of bytes used afterwards. Its errors are not fatal by
/// themselves: it may only have lacked disk space. If the backend has failed, the next commit fails too.
pub type Defragmentation = Box<dyn FnOnce() -> Result<u64, BackendError> + Send>;

/// A job that checks stored data and fails if it finds corruption.
pub type Verification = Box<dyn FnOnce() -> Result<(), BackendError> + Send>;

/// All generations of one member's applied state. One generation is in use. A received snapshot fills the next
/// generation, which then replaces it.
pub trait Backends {
    /// An open generation.
    type Backend: Backend;
    /// A generation that is being filled.
    type Filling: Filling;

    /// Opens `generation`, which is empty if it does not exist yet. `applied` reads the applied index from the rows,
    /// where the store writes it with every batch. That index is the initial value of [`Backend::durable`].
    ///
    /// # Errors
    /// The generation cannot be read. The caller decides whether to rebuild it.
    fn open(
        &mut self,
        generation: Generation,
        applied: &dyn Fn(&dyn Rows) -> LogIndex,
    ) -> Result<Self::Backend, BackendError>;

    /// Starts filling `generation` with a snapshot's rows, removing whatever it contained. It must not be open.
    ///
    /// # Errors
    /// The disk failed.
    fn fill(&mut self, generation: Generation) -> Result<Self::Filling, BackendError>;

    /// Removes every generation but `generation`.
    ///
    /// # Errors
    /// The disk failed.
    fn retain(&mut self, generation: Generation) -> Result<(), BackendError>;

    /// Returns the executor that reads a generation's rows when it is loaded.
    fn readers(&self) -> impl Parallel {
        Sequential
    }
}

/// A bulk loader for the rows of a snapshot.
pub trait Filling: Send {
    /// Adds a row. Keys must be in strictly ascending order.
    ///
    /// # Errors
    /// The disk failed.
    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BackendError>;

    /// Makes the generation and all its rows durable. The generation cannot be opened without this call.
    ///
    /// # Errors
    /// The disk failed.
    fn finish(self) -> Result<(), BackendError>;
}

/// A fatal error of the backend.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// The stored data is corrupt and must be restored from another source.
    #[error("{0}")]
    Damaged(String),
    /// The operating system failed, for example because it ran out of file descriptors or memory. The stored data
    /// may be intact and must not be discarded.
    #[error("{0}")]
    Failed(String),
    /// A write has failed for this reason, because the disk is full.
    #[error("{0}; the disk is full")]
    OutOfSpace(String),
}

impl BackendError {
    /// Whether a write has failed because the disk is full.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Self::OutOfSpace(_))
    }
}
