//! Keeps a member within its disk: decides when it is short of space, and when it ends a reader of an old state.
//! [`quorate_core::replica::space`] decides what a shortage means for the cluster.

use std::time::Duration;

use quorate_core::replica::space::{Measurement, Room};
use quorate_core::rows::{DiskUsage, Rows};
use quorate_core::store::View;

use crate::compression::Schedule;
use crate::status::{Code, Status};

/// The interval at which a server checks its disk, and calls [`BackupLimit::check`] for each backup.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The tables may use this multiple of the logical size, plus a constant.
pub(crate) const DISK_FACTOR: u64 = 3;
/// The space that stays free during a merge, for flushes. Up to the same amount again stays free for the log.
pub(crate) const RESERVE_BYTES: u64 = 64 << 20;
/// A disk with less free space than this is full.
const FULL_BYTES: u64 = 16 << 20;
/// A shortage ends with this many bytes to spare, or after the number of checks below, so that a member does not keep
/// leaving and returning.
const RECOVERY_BYTES: u64 = 16 << 20;
const RECOVERY_CHECKS: u32 = 50;
/// The number of checks for which a shortage is tolerated while a defragmentation that could end it has not begun.
const RECLAIM_CHECKS_MAX: u32 = 15;
/// A reader may keep the bytes by which the tables are below their multiple of the logical size, plus this many.
const READER_SLACK_BYTES: u64 = 256 << 20;
/// A reader may keep this many bytes even if the disk is nearly full, because a backup is most needed then.
const NEGLIGIBLE_BYTES: u64 = 16 << 20;
/// A transfer may additionally keep this multiple of the bytes that it has sent. The log lets a follower catch up while
/// clients write twice as fast as the transfer runs, and this allows for merges that rewrite each row eight times.
const TRANSFER_FACTOR: u64 = 16;
/// A backup may keep the tables with which it began for this long, plus the time to send the store at the rate below.
const BACKUP_TIME_MIN: Duration = Duration::from_secs(30);
const BACKUP_BYTES_PER_SECOND: u64 = 10_000_000;

/// Returns the free space that a member needs beside a database of `database_bytes`. It is the room to merge all tables:
/// deleted rows free their space only in a merge, and a merge writes its result before it deletes anything.
///
/// The files of the write-ahead log are not included. A new member allocates two segments.
#[doc(hidden)]
#[must_use]
pub fn needed_free_bytes(database_bytes: u64) -> u64 {
    database_bytes.saturating_add(database_bytes / 4 + RESERVE_BYTES + database_bytes.min(RESERVE_BYTES))
}

/// Whether the disk would lack the room to merge all tables if `extra_bytes` of it were in use too.
pub(crate) fn is_short(usage: DiskUsage, extra_bytes: u64) -> bool {
    let needed = usage.unflushed_bytes + needed_free_bytes(stored_bytes(usage));
    usage.free_bytes.is_some_and(|free| free.saturating_add(usage.transient_bytes) < needed.saturating_add(extra_bytes))
}

/// Returns the size of the database once its write buffers are flushed.
pub(crate) fn stored_bytes(usage: DiskUsage) -> u64 {
    usage.table_bytes + usage.unflushed_bytes
}

/// Returns the logical size of the rows that a defragmentation keeps.
pub(crate) fn live_bytes(view: &View) -> u64 {
    view.logical_bytes() + view.v2().history_bytes()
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

/// Classifies a member's disk. Call [`Monitor::measure`] every [`CHECK_INTERVAL`], and pass the result to the replica.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Monitor {
    room: Room,
    /// The number of checks that have found a shortage and no defragmentation, since the disk last had room.
    idle_checks: u32,
    /// The number of consecutive checks that have found the reserve free.
    good_checks: u32,
    conversion: Schedule,
}

impl Monitor {
    /// Returns the measurement for the disk that holds the latest state, `rows` and `view`, and directs the conversion of
    /// its tables. `has_turn` is the result of [`quorate_core::replica::Replica::has_turn`].
    pub fn measure(&mut self, rows: &dyn Rows, view: &View, has_turn: bool) -> Measurement {
        let usage = rows.disk_usage();
        let (step, wants_turn) = self.conversion.check(usage, view.feature_level(), has_turn);
        if usage.conversion.is_some_and(|conversion| conversion.step != step) {
            rows.convert(step);
        }
        Measurement { wants_turn, ..self.classify(usage, live_bytes(view)) }
    }

    pub(crate) fn classify(&mut self, usage: DiskUsage, store_bytes: u64) -> Measurement {
        let kept_bytes = compressed_bytes(usage, store_bytes);
        let sizes = Measurement { store_bytes, saved_bytes: store_bytes - kept_bytes, ..Measurement::default() };
        let Some(unused_bytes) = usage.free_bytes else { return sizes };
        let (free_bytes, stored) = (unused_bytes.saturating_add(usage.transient_bytes), stored_bytes(usage));
        let was_short = self.room != Room::Enough;
        self.good_checks = if is_short(usage, 0) { 0 } else { self.good_checks.saturating_add(1) };
        let spare_bytes = if was_short && self.good_checks < RECOVERY_CHECKS { RECOVERY_BYTES } else { 0 };
        let needed = |stored| usage.unflushed_bytes + needed_free_bytes(stored) + spare_bytes;
        let missing = needed(stored).saturating_sub(free_bytes);

        // A member reclaims space first. A defragmentation needs room only for the live rows.
        self.idle_checks =
            if missing == 0 { 0 } else { self.idle_checks.saturating_add(u32::from(!usage.is_reclaiming)) };
        let can_reclaim = has_much_garbage(stored, kept_bytes) && free_bytes >= needed(kept_bytes);
        let is_reclaiming = can_reclaim && !was_short && self.idle_checks <= RECLAIM_CHECKS_MAX;

        let full_bytes = FULL_BYTES + u64::from(self.room == Room::Full) * RECOVERY_BYTES;
        self.room = if unused_bytes < full_bytes || free_bytes < usage.unflushed_bytes + full_bytes {
            Room::Full
        } else if missing > 0 && !is_reclaiming {
            Room::Short
        } else {
            Room::Enough
        };
        // Each byte that the database loses frees one byte, and lowers the need by at least 1.25.
        let fitting = u128::from(stored.saturating_sub(missing / 9 * 4)) * u128::from(store_bytes);
        let fitting_bytes = u64::try_from(fitting / u128::from(stored.max(1))).expect("it is at most `store_bytes`");
        let needed_bytes = needed(stored).max(usage.transient_bytes + full_bytes);
        Measurement { room: self.room, free_bytes, needed_bytes, fitting_bytes, ..sizes }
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
    kept > kept_max || (kept > NEGLIGIBLE_BYTES && is_short(usage, kept))
}

/// Whether the transfer of `rows` to a follower must be ended, after it has sent `sent_bytes`.
pub(crate) fn ends_transfer(rows: &dyn Rows, latest: &View, sent_bytes: u64) -> bool {
    keeps_too_much(rows, latest, TRANSFER_FACTOR * sent_bytes)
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
