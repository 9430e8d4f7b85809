//! The log writer: stores what consensus asks to be made durable, and says when it is.
//!
//! Synchronous, like the driver and the applier: a thread of the server runs it, and the simulator calls the same
//! steps. They come in this order, whether time passes in between or not:
//!
//! 1. [`LogWriter::append`] writes everything that waits in one piece.
//! 2. [`LogWriter::sync`] makes that durable, and gives the write to report to the driver as
//!    [`quorate_core::replica::Input::Persisted`]: only then votes are sent and entries acknowledged.
//! 3. [`LogWriter::release`], once the driver was told, removes the segments that the records have made unneeded.
//!
//! [`LogWriter::mark`] follows when nothing has arrived for a while.

use std::io;

use quorate_core::WriteId;
use quorate_core::entry::Record;

use crate::disk::Disk;
use crate::wal::Wal;

/// A member's log, and the records that wait to be written to it.
///
/// After an error the process must end: nothing is known of the log's file then.
#[derive(Debug)]
pub struct LogWriter<D> {
    wal: Wal<D>,
    waiting: Vec<Record>,
    /// The last write in `waiting`.
    waiting_through: Option<WriteId>,
    /// The last write that is appended, and not synced yet.
    syncing: Option<WriteId>,
    /// A record since the last [`LogWriter::release`] has made segments unneeded.
    has_unneeded: bool,
}

impl<D: Disk> LogWriter<D> {
    /// Writes to `wal`.
    #[must_use]
    pub fn new(wal: Wal<D>) -> Self {
        Self { wal, waiting: Vec::new(), waiting_through: None, syncing: None, has_unneeded: false }
    }

    /// Takes records that are to be written, in order; `through` is the last write among them.
    pub fn add(&mut self, records: impl IntoIterator<Item = Record>, through: WriteId) {
        self.waiting.extend(records);
        self.waiting_through = Some(through);
    }

    /// Whether there is something to write, and no sync under way.
    #[must_use]
    pub fn can_append(&self) -> bool {
        self.syncing.is_none() && self.waiting_through.is_some()
    }

    /// Writes all that waits, and gives the number of records.
    ///
    /// # Errors
    /// The disk failed.
    ///
    /// # Panics
    /// If a sync is under way.
    pub fn append(&mut self) -> io::Result<usize> {
        assert!(self.syncing.is_none(), "one write is synced at a time");
        self.syncing = self.waiting_through.take();
        let makes_unneeded = |record: &Record| matches!(record, Record::Compact { .. } | Record::Snapshot { .. });
        self.has_unneeded |= self.waiting.iter().any(makes_unneeded);
        let count = self.waiting.len();
        self.wal.append(&self.waiting)?;
        self.waiting.clear();
        Ok(count)
    }

    /// Bytes written to the log since it was opened.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.wal.written_bytes()
    }

    /// Makes everything appended durable, and gives the last write that now is.
    ///
    /// # Errors
    /// The disk failed.
    ///
    /// # Panics
    /// If nothing was appended.
    pub fn sync(&mut self) -> io::Result<WriteId> {
        self.wal.sync()?;
        Ok(self.syncing.take().expect("a sync follows an append"))
    }

    /// Removes segments if the records written have made some unneeded, and gives whether they have.
    ///
    /// # Errors
    /// The disk failed.
    pub fn release(&mut self) -> io::Result<bool> {
        let is_due = std::mem::take(&mut self.has_unneeded);
        if is_due {
            self.wal.release()?;
        }
        Ok(is_due)
    }

    /// Notes in the log that its last records are durable ([`Wal::mark`]), unless more are waiting. No sync follows:
    /// the system writes the mark back in time.
    ///
    /// # Errors
    /// The disk failed.
    pub fn mark(&mut self) -> io::Result<()> {
        if self.waiting_through.is_some() { Ok(()) } else { self.wal.mark() }
    }

    /// Marks and syncs the log before a clean stop.
    ///
    /// # Errors
    /// The disk failed.
    pub fn close(&mut self) -> io::Result<()> {
        self.wal.mark()?;
        self.wal.sync()
    }
}
