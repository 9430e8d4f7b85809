//! Keeps a member within its disk: decides when it refuses writes, and when it ends a reader of an old state.

use std::time::Duration;

use quorate_core::rows::{DiskUsage, Rows};
use quorate_core::store::View;

use crate::status::{Code, Status};

/// The interval at which a server checks its disk, and calls [`BackupLimit::check`] for each backup.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The tables may use this multiple of the logical size, plus a constant.
pub(crate) const DISK_FACTOR: u64 = 3;
/// The space that stays free during a merge, for flushes. Up to the same amount again stays free for the log.
pub(crate) const RESERVE_BYTES: u64 = 64 << 20;
/// A disk with less free space than this is full. An alarm could no longer save the member, and would only stop the
/// writes of the other members.
const FULL_BYTES: u64 = 1 << 20;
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
    let needed = usage.unflushed_bytes + needed_free_bytes(usage.table_bytes + usage.unflushed_bytes);
    usage.free_bytes.is_some_and(|free| free.saturating_add(usage.transient_bytes) < needed.saturating_add(extra_bytes))
}

/// Whether the member refuses a write of `cost` bytes because of its disk.
pub(crate) fn refuses(rows: &dyn Rows, cost: u64) -> bool {
    let usage = rows.disk_usage();
    is_short(usage, cost) && usage.free_bytes >= Some(FULL_BYTES)
}

/// Whether the reader of `rows` must be ended. `latest` is the member's latest state. `allowed_bytes` do not count
/// towards the bound on the directory's size, but must fit on the disk.
fn keeps_too_much(rows: &dyn Rows, latest: &View, allowed_bytes: u64) -> bool {
    let (usage, kept) = (rows.disk_usage(), rows.kept_bytes());
    let bound = DISK_FACTOR * (latest.logical_bytes() + latest.v2().history_bytes());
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
        // A merge that frees much space would otherwise cancel even the fastest backup.
        let allowed_bytes = if elapsed < self.grace { self.table_bytes } else { 0 };
        if keeps_too_much(rows, latest, allowed_bytes) {
            Err(Status::new(Code::ResourceExhausted, WHY))
        } else {
            Ok(())
        }
    }
}
