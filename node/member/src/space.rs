//! Keeps a member within its disk: decides when it is short of space, and when it ends a reader of an old state.
//! [`quorate_core::replica::space`] decides what a shortage means for the cluster.

use std::time::Duration;

use quorate_core::knob::Knob;
use quorate_core::reach;
use quorate_core::replica::space::{Measurement, Room, STEPS_PER_MARGIN};
use quorate_core::rows::{DiskUsage, Rows};
use quorate_core::store::View;

use crate::status::{Code, Status};

/// The interval at which a server checks its disk, and calls [`BackupLimit::check`] for each backup.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The tables may use this multiple of the logical size, plus a constant.
pub(crate) const DISK_FACTOR: u64 = 3;
/// The margin is one part in this many of the disk, up to the limit below.
const MARGIN_PART: u64 = 8;
const MARGIN_BYTES_MAX: u64 = 128 << 20;
/// A shortage ends without a step of the margin to spare once the margin has been free for this many checks.
const RECOVERY_CHECKS: u32 = 50;
/// The free space in which a member can begin a new log.
const NEW_LOG_BYTES: u64 = 1 << 20;
/// Near the margin, checks are frequent enough for clients that fill the disk at this rate, down to the interval below.
const FILL_BYTES_PER_MILLISECOND: u64 = 1 << 20;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// A reader may keep the bytes by which the tables are below their multiple of the logical size, plus this many.
const READER_SLACK_BYTES: u64 = 256 << 20;
/// A reader may keep one part in this many of the margin even if the disk is nearly full, because a backup is most needed then.
const NEGLIGIBLE_PART: u64 = 8;
/// A transfer may additionally keep this multiple of the bytes that it has sent. The log lets a follower catch up while
/// clients write twice as fast as the transfer runs, and this allows for merges that rewrite each row eight times.
const TRANSFER_FACTOR: u64 = 16;
/// A backup may keep the tables with which it began for this long, plus the time to send the store at the rate below.
const BACKUP_TIME_MIN: Duration = Duration::from_secs(30);
const BACKUP_BYTES_PER_SECOND: u64 = 10_000_000;

/// Returns the *margin* of a disk: the free space below which its member is short. Writes may use the first half. The
/// second half is for deletes, and for the defragmentation that frees their space.
#[must_use]
pub fn margin_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / MARGIN_PART).min(MARGIN_BYTES_MAX)
}

/// Returns the limit for a table or a segment of the log on a disk of this size, so that several fit in the margin.
#[must_use]
pub fn file_bytes_max(disk_bytes: u64) -> u64 {
    (disk_bytes / MARGIN_PART / 4).max(1 << 20)
}

/// Returns the free space with which any merge fits while clients write, or 0 if the free space is unknown. With less, the
/// operator is warned and optional work waits, but no request is refused.
#[must_use]
pub fn warning_bytes(usage: DiskUsage) -> u64 {
    let merge_bytes = (stored_bytes(usage) / 4 * 5).max(usage.margin_bytes / 2);
    usage.free_bytes.map_or(0, |_| usage.unflushed_bytes + usage.margin_bytes + merge_bytes)
}

/// Whether the disk would lack the room to merge all tables if `extra_bytes` of it were in use too.
pub(crate) fn is_tight(usage: DiskUsage, extra_bytes: u64) -> bool {
    has_less_than(usage, warning_bytes(usage).saturating_add(extra_bytes))
}

/// Whether the disk would be within half a margin of a shortage if `extra_bytes` of it were in use too.
pub(crate) fn is_nearly_short(usage: DiskUsage, extra_bytes: u64) -> bool {
    has_less_than(usage, (usage.unflushed_bytes + usage.margin_bytes / 2 * 3).saturating_add(extra_bytes))
}

fn has_less_than(usage: DiskUsage, bytes: u64) -> bool {
    usage.free_bytes.is_some_and(|free| free.saturating_add(usage.transient_bytes) < bytes)
}

/// Returns the size of the database once its write buffers are flushed.
pub(crate) fn stored_bytes(usage: DiskUsage) -> u64 {
    usage.table_bytes + usage.unflushed_bytes
}

/// Returns the logical size of the rows that a defragmentation keeps.
pub(crate) fn live_bytes(view: &View) -> u64 {
    view.logical_bytes() + view.v2().history_bytes() + view.restore().staged_bytes()
}

/// Returns the size that the database would have without compression. Only this size is comparable with a logical size.
pub(crate) fn uncompressed_bytes(usage: DiskUsage) -> u64 {
    stored_bytes(usage) + usage.saved_bytes
}

/// Estimates the disk space for rows of `logical_bytes`, if they compress as well as the whole database.
fn compressed_bytes(usage: DiskUsage, logical_bytes: u64) -> u64 {
    let saved =
        u128::from(logical_bytes) * u128::from(usage.saved_bytes) / u128::from(uncompressed_bytes(usage).max(1));
    logical_bytes - u64::try_from(saved).expect("it is at most `logical_bytes`")
}

/// Classifies a member's disk. Call [`Monitor::measure`] every [`Monitor::interval`], and pass the result to the replica.
#[derive(Debug, Default)]
pub struct Monitor {
    room: Room,
    /// The free space beyond the margin, if the disk has enough room.
    spare_bytes: Option<u64>,
    /// The number of consecutive checks that have found the margin free.
    good_checks: u32,
    /// The space that the largest possible delete and its compaction take before they free any.
    repair_bytes: u64,
}

impl Monitor {
    /// Returns the measurement for the disk that holds the latest state, `rows` and `view`.
    pub fn measure(&mut self, rows: &dyn Rows, view: &View) -> Measurement {
        let usage = rows.disk_usage();
        if !view.is_unloaded() {
            // Both steps write each key once. The tables already have each key twice, so their size is an upper bound.
            self.repair_bytes = (2 * view.delete_all_bytes().min(live_bytes(view))).min(stored_bytes(usage));
        }
        self.classify(usage, live_bytes(view))
    }

    /// Returns the time until the next measurement. Fast clients could fill a small margin within [`CHECK_INTERVAL`].
    #[must_use]
    pub fn interval(&self) -> Duration {
        let milliseconds = self.spare_bytes.unwrap_or(u64::MAX) / FILL_BYTES_PER_MILLISECOND;
        Duration::from_millis(milliseconds).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL)
    }

    pub(crate) fn classify(&mut self, usage: DiskUsage, store_bytes: u64) -> Measurement {
        let kept_bytes = compressed_bytes(usage, store_bytes);
        let sizes = Measurement { store_bytes, saved_bytes: store_bytes - kept_bytes, ..Measurement::default() };
        let Some(unused_bytes) = usage.free_bytes else { return sizes };
        let free_bytes = unused_bytes.saturating_add(usage.transient_bytes);
        let DiskUsage { margin_bytes, unflushed_bytes, .. } = usage;
        let reserved_bytes = margin_bytes.max(margin_bytes / 2 + self.repair_bytes);
        self.good_checks =
            if free_bytes < unflushed_bytes + reserved_bytes { 0 } else { self.good_checks.saturating_add(1) };
        let is_recovering =
            self.room != Room::Enough && self.good_checks < Knob::SpaceRecoveryChecks.or(RECOVERY_CHECKS);
        let step_bytes = margin_bytes / STEPS_PER_MARGIN;
        let needed_bytes = unflushed_bytes + reserved_bytes + u64::from(is_recovering) * step_bytes;
        let full_bytes = unflushed_bytes + margin_bytes / 2 + u64::from(self.room == Room::Full) * step_bytes;
        // A blocked backend does not know how much it lacks.
        let needed_bytes = if usage.is_blocked && free_bytes >= needed_bytes {
            free_bytes.saturating_add(margin_bytes)
        } else {
            needed_bytes
        };
        self.spare_bytes = free_bytes.checked_sub(needed_bytes);
        self.room = match self.spare_bytes {
            Some(_) => Room::Enough,
            None if free_bytes < full_bytes => Room::Full,
            None => Room::Short,
        };
        reach!(DiskFull if self.room == Room::Full);
        // To replace its store, a member must finish its pending writes and begin a new log.
        let can_write = !usage.is_blocked && unused_bytes >= unflushed_bytes + NEW_LOG_BYTES;
        let replaceable_bytes = can_write.then(|| stored_bytes(usage));
        Measurement { room: self.room, free_bytes, needed_bytes, replaceable_bytes, ..sizes }
    }
}

/// Whether a defragmentation would probably free an eighth of a database.
pub(crate) fn has_much_garbage(stored_bytes: u64, live_bytes: u64) -> bool {
    live_bytes < stored_bytes / 8 * 7
}

/// Whether the reader of `rows` must be ended. `latest` is the member's latest state. `allowed_bytes` do not count
/// towards the bound on the directory's size, but must fit on the disk.
fn keeps_too_much(rows: &dyn Rows, latest: &View, allowed_bytes: u64) -> bool {
    let (usage, kept) = (rows.disk_usage(), rows.kept_bytes());
    let bound = DISK_FACTOR * live_bytes(latest);
    let kept_max = bound.saturating_sub(usage.table_bytes) + READER_SLACK_BYTES + allowed_bytes;
    kept > kept_max || (kept > usage.margin_bytes / NEGLIGIBLE_PART && is_nearly_short(usage, kept))
}

/// Whether the transfer of `rows` to a follower must be ended, after it has sent `sent_bytes`.
pub(crate) fn ends_transfer(rows: &dyn Rows, latest: &View, sent_bytes: u64) -> bool {
    // A row on a simulated disk stands for many real ones, so each byte of it must count for many too.
    keeps_too_much(rows, latest, TRANSFER_FACTOR * Knob::SentByteWeight.or(1_u64) * sent_bytes)
}

/// The disk space that a running backup may keep in use.
#[derive(Clone, Copy, Debug)]
pub struct BackupLimit {
    /// The size of the tables when the backup began.
    table_bytes: u64,
    /// The time for which the backup may keep those tables, however many of their rows have been deleted.
    grace: Duration,
}

impl BackupLimit {
    /// Returns the limit for a backup of `view` and `rows` that begins now.
    #[must_use]
    pub fn new(rows: &dyn Rows, view: &View) -> Self {
        let grace = BACKUP_TIME_MIN + Duration::from_secs(view.logical_bytes() / BACKUP_BYTES_PER_SECOND);
        Self { table_bytes: rows.disk_usage().table_bytes, grace }
    }

    /// Checks whether the backup of `rows` may continue after it has run for `elapsed`. `latest` is the member's latest
    /// state.
    ///
    /// # Errors
    /// The backup keeps too much disk space in use. The caller must drop `rows` without waiting for the client.
    pub fn check(self, rows: &dyn Rows, latest: &View, elapsed: Duration) -> Result<(), Status> {
        const WHY: &str = "the snapshot was canceled because it kept too much old data on the member's disk; \
                           retry with a faster connection, or while there are fewer writes";
        if latest.is_unloaded() {
            // The backup would keep the former index in memory beside the new one.
            return Err(quorate_core::error::Error::Stopped.into());
        }
        // A merge that frees much space would otherwise cancel even the fastest backup.
        let allowed_bytes = if elapsed < self.grace { self.table_bytes } else { 0 };
        if keeps_too_much(rows, latest, allowed_bytes) {
            Err(Status::new(Code::ResourceExhausted, WHY))
        } else {
            Ok(())
        }
    }
}
