//! The log writer: stores the records that consensus needs to be durable, and reports when they are.
//!
//! The log writer is synchronous. The server runs it on a thread, and the simulator calls the same methods. The steps
//! always run in this order, although time may pass between them:
//!
//! 1. [`LogWriter::append`] writes all pending records at once.
//! 2. [`LogWriter::sync`] makes them durable and returns the write ID to report to the driver as
//!    [`quorate_core::replica::io::Input::Persisted`]. Only then are votes sent and entries acknowledged.
//! 3. After that report, [`LogWriter::release`] removes the segments that the records have made obsolete.
//!
//! The caller runs [`LogWriter::mark`] when the log has been idle for a while, and `LogWriter::read` between two
//! writes when consensus needs entries that are no longer in memory.

use std::io;

use quorate_core::WriteId;
use quorate_core::entry::Record;
use quorate_core::raft::eviction::LogRead;
use quorate_core::replica::io::Input;

use crate::disk::Disk;
use crate::wal::Wal;

/// A member's log and the records that are waiting to be written to it.
///
/// After an error the process must exit, because the contents of the log file are unknown.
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
    /// Creates a writer for `wal`.
    #[must_use]
    pub fn new(wal: Wal<D>) -> Self {
        Self { wal, waiting: Vec::new(), waiting_through: None, syncing: None, has_unneeded: false }
    }

    /// Queues records in order. `through` is the ID of the last write among them.
    pub fn add(&mut self, records: impl IntoIterator<Item = Record>, through: WriteId) {
        self.waiting.extend(records);
        self.waiting_through = Some(through);
    }

    /// Whether records are pending and no sync is in progress.
    #[must_use]
    pub fn can_append(&self) -> bool {
        self.syncing.is_none() && self.waiting_through.is_some()
    }

    /// Writes all pending records and returns their number.
    ///
    /// # Errors
    /// The disk failed.
    ///
    /// # Panics
    /// If a sync is in progress.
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

    /// Reads entries, and returns the report for the driver.
    ///
    /// # Errors
    /// The disk failed, or a record is damaged.
    pub fn read(&mut self, read: LogRead) -> io::Result<Input> {
        let mut entries = Vec::new();
        self.wal.read_entries(read.first, read.last, |entry| entries.push(entry))?;
        Ok(Input::LogRead { read, entries })
    }

    /// Whether records have been appended and not synced yet.
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Bytes written to the log since it was opened.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.wal.written_bytes()
    }

    /// Makes all appended records durable and returns the ID of the last durable write.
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

    /// Removes obsolete segments. Returns whether the written records have made any segments obsolete.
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

    /// Records in the log that its last records are durable ([`Wal::mark`]), unless more records are pending. The mark
    /// is not synced, because the operating system eventually writes it back.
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
