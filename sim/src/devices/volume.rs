//! A small disk for the applied state, whose usage follows the stored rows as it does with the real storage engine.
//!
//! The limits of a member are tens of megabytes, and a simulated store has kilobytes. Each row therefore takes the space of
//! many real ones. New rows are flushed to tables. Deleted rows keep their space until a merge, which writes its result
//! before it frees anything. A reader of an old state keeps all tables that merges have replaced since.

use std::collections::BTreeMap;

use quorate_core::rows::DiskUsage;
use quorate_member::space::margin_bytes;

/// One mebibyte.
pub(crate) const MIB: u64 = 1 << 20;

/// The size of a generation without rows. It stands for the data that no client touches.
const BASE_BYTES: u64 = 18 * MIB;
/// A log entry adds at most this many bytes, however many rows it writes, because the size of a request is limited.
const ENTRY_BYTES_MAX: u64 = 3 * MIB / 2;
/// The write buffer is flushed once it has this many bytes.
const BUFFER_BYTES: u64 = 2 * MIB;
/// All tables are merged after this many bytes have been flushed.
const MERGE_INTERVAL_BYTES: u64 = 8 * MIB;
/// The size of the whole file system. A member's capacity is the part that permanent files leave.
const FILE_SYSTEM_BYTES: u64 = 1 << 34;
/// A merge waits until it can leave this many bytes free. A defragmentation in pieces needs twice as many.
const MERGE_MARGIN_BYTES: u64 = 8 * MIB;
/// Compression saves one part in this many. With more, the disks would rarely fill.
const SAVED_PART: u64 = 8;
/// The capacity of a disk that the operator has enlarged.
const ENLARGED_BYTES: u64 = 1 << 50;

/// A file system that holds the generations of a member, and the files of another program.
#[derive(Clone, Debug)]
pub(super) struct Volume {
    capacity: u64,
    /// The space that a row takes.
    pub(super) row_bytes: u64,
    /// The space that the other program uses.
    foreign_bytes: u64,
    /// The result of the latest measurement.
    pub(super) usage: DiskUsage,
}

impl Volume {
    pub(super) fn new(capacity: u64, row_bytes: u64) -> Self {
        let usage = DiskUsage {
            free_bytes: Some(capacity),
            margin_bytes: margin_bytes(FILE_SYSTEM_BYTES),
            ..DiskUsage::default()
        };
        Self { capacity, row_bytes, foreign_bytes: 0, usage }
    }

    /// Lets the other program take all free space but `room` bytes. With `None`, it frees all its space.
    pub(super) fn set_room(&mut self, room: Option<u64>) {
        let DiskUsage { table_bytes, transient_bytes, .. } = self.usage;
        let taken = |room: u64| self.capacity.saturating_sub(table_bytes + transient_bytes).saturating_sub(room);
        self.foreign_bytes = room.map_or(0, |room| taken(room).max(self.foreign_bytes));
    }

    /// Returns the space that a snapshot can take. The other program may have taken some since the latest measurement.
    pub(super) fn snapshot_room(&self) -> u64 {
        self.capacity.saturating_sub(self.foreign_bytes + self.usage.table_bytes)
    }

    /// Lets `tables` take all free space but `room` bytes.
    pub(super) fn bloat(&self, tables: &mut Tables, room: u64) {
        let bytes = self.usage.free_bytes.unwrap_or(0).saturating_sub(room);
        tables.bloat_bytes += bytes;
        tables.totals.live_bytes += bytes;
    }

    pub(super) fn enlarge(&mut self) {
        self.capacity = ENLARGED_BYTES;
    }

    pub(super) fn is_enlarged(&self) -> bool {
        self.usage.free_bytes > Some(ENLARGED_BYTES / 2)
    }

    /// Flushes and merges the `tables` of the open generation, which has this many `rows`, and measures the disk. The other
    /// generations use `other_bytes`.
    pub(super) fn measure(&mut self, tables: &mut Tables, rows: usize, other_bytes: u64) -> DiskUsage {
        if self.capacity == ENLARGED_BYTES {
            tables.totals.live_bytes -= std::mem::take(&mut tables.bloat_bytes);
        }
        let room = self.capacity.saturating_sub(self.foreign_bytes + other_bytes);
        let free = |tables: &Tables| room.saturating_sub(tables.bytes());
        if tables.unflushed_bytes >= BUFFER_BYTES {
            tables.flush(free(tables));
        }
        if tables.unmerged_bytes >= MERGE_INTERVAL_BYTES {
            tables.merge(rows, free(tables));
        }
        self.usage = DiskUsage {
            free_bytes: Some(free(tables)),
            table_bytes: tables.totals.live_bytes,
            transient_bytes: tables.bytes() - tables.totals.live_bytes + other_bytes,
            unflushed_bytes: tables.unflushed_bytes,
            saved_bytes: tables.totals.live_bytes / (SAVED_PART - 1),
            is_blocked: free(tables) == 0 && tables.unflushed_bytes >= BUFFER_BYTES,
            ..self.usage
        };
        self.usage
    }
}

/// Returns the space that rows of this many `bytes` take in a table.
fn compressed(bytes: u64) -> u64 {
    bytes - bytes / SAVED_PART
}

/// The sizes of a generation's tables at one moment.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    live_bytes: u64,
    /// The size of all tables that merges have replaced so far.
    replaced_bytes: u64,
}

/// The files of one generation.
#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    row_bytes: u64,
    totals: Totals,
    unflushed_bytes: u64,
    /// The part of the live tables that no merge frees until the disk is enlarged.
    bloat_bytes: u64,
    /// The bytes that were flushed since the latest merge.
    unmerged_bytes: u64,
    /// For each earlier batch that has readers, the totals when the next batch was committed.
    pinned: BTreeMap<u64, Totals>,
    /// This is the generation that was opened last.
    pub(super) is_open: bool,
}

impl Tables {
    pub(super) fn new(row_bytes: u64) -> Self {
        let totals = Totals { live_bytes: BASE_BYTES, replaced_bytes: 0 };
        Self { row_bytes, totals, ..Self::default() }
    }

    /// Returns the space that the files take.
    pub(super) fn bytes(&self) -> u64 {
        let oldest = self.pinned.values().next().unwrap_or(&self.totals);
        self.totals.live_bytes + self.totals.replaced_bytes - oldest.replaced_bytes
    }

    /// Returns the space that cannot be freed while `batch` has readers.
    pub(super) fn kept_bytes(&self, batch: u64) -> u64 {
        let (now, then) = (self.totals, self.pinned.get(&batch).unwrap_or(&self.totals));
        let growth = if self.is_open { now.live_bytes.saturating_sub(then.live_bytes) } else { now.live_bytes };
        now.replaced_bytes - then.replaced_bytes + growth
    }

    /// Notes that the readers of `batch` keep the present tables.
    pub(super) fn pin(&mut self, batch: u64) {
        self.pinned.insert(batch, self.totals);
    }

    /// Notes that `batch` has no readers any more.
    pub(super) fn unpin(&mut self, batch: u64) {
        self.pinned.remove(&batch);
    }

    /// Adds the new `rows` of this many log `entries` to the write buffer.
    pub(super) fn write(&mut self, rows: usize, entries: u64) {
        self.unflushed_bytes += (rows as u64 * self.row_bytes).min(entries * ENTRY_BYTES_MAX);
    }

    /// Adds a row of a snapshot that is being received.
    pub(super) fn load_row(&mut self) {
        self.totals.live_bytes += compressed(self.row_bytes);
    }

    pub(super) fn crash(&mut self) {
        self.unflushed_bytes = 0;
        self.pinned.clear();
    }

    /// Writes as much of the write buffer as fits in `free_bytes`.
    fn flush(&mut self, free_bytes: u64) {
        let bytes = self.unflushed_bytes.min(free_bytes);
        self.unflushed_bytes -= bytes;
        self.totals.live_bytes += compressed(bytes);
        self.unmerged_bytes += bytes;
    }

    /// Merges the tables, in pieces if necessary. Pieces free no space while a reader keeps the old tables.
    pub(super) fn defragment(&mut self, rows: usize, free_bytes: u64) -> u64 {
        let pieces_fit = self.pinned.is_empty() && free_bytes >= 2 * MERGE_MARGIN_BYTES;
        self.merge(rows, if pieces_fit { u64::MAX } else { free_bytes })
    }

    /// Rewrites the tables so that they hold only this many `rows`, if the result fits in `free_bytes`. Returns the size
    /// of the live tables.
    fn merge(&mut self, rows: usize, free_bytes: u64) -> u64 {
        let Totals { live_bytes, replaced_bytes } = self.totals;
        let merged_bytes = live_bytes.min(compressed(BASE_BYTES + rows as u64 * self.row_bytes) + self.bloat_bytes);
        if merged_bytes + MERGE_MARGIN_BYTES <= free_bytes {
            self.totals = Totals { live_bytes: merged_bytes, replaced_bytes: replaced_bytes + live_bytes };
            self.unmerged_bytes = 0;
        }
        self.totals.live_bytes
    }
}
