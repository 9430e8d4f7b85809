//! Computes how much history fits in a member's quota, on its disk and in its memory.
//!
//! History may fill a resource up to a comfortable level. If the live data is near that level or above it, history may still
//! take a part of the remaining room. If the live data leaves no room worth having, there is no limit, because discarding
//! history would not keep writes going.

use bincode::{Decode, Encode};

use crate::knob::Knob;
use crate::replica::space::{IndexUsage, Measurement};

/// The comfortable level of the quota and of the memory. It is below the levels of the warnings and alerts.
const COMFORTABLE_PERCENT: u64 = 75;
/// The comfortable level of a disk. With 44%, it would lack the room to merge all tables, and the operator would be warned.
const COMFORTABLE_DISK_PERCENT: u64 = 40;
/// History may always take one part in this many of the room beside the live data.
const ROOM_PART: u64 = 3;
/// Less room than one part in this many of a resource is not worth having.
const USEFUL_ROOM_PART: u64 = 32;
/// A compaction keeps this much of the limit, so that the next one is not due at once.
const KEPT_PERCENT: u64 = 80;

/// The room that a member has for its live data and its history together. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Capacity {
    /// The limit for the logical size.
    pub quota_bytes: Option<u64>,
    /// The disk space that the tables may take.
    pub disk_bytes: Option<u64>,
    /// The memory that the index may take.
    pub index_bytes: Option<u64>,
}

impl Capacity {
    /// Returns the limits for a store with `live_bytes`. `disk` and `index` are measurements of that store on any member.
    pub(super) fn limits(
        self,
        live_bytes: u64,
        disk: Measurement,
        index: Option<IndexUsage>,
    ) -> impl Iterator<Item = HistoryLimit> {
        let quota = self.quota_bytes.and_then(|bytes| history_bytes_max(bytes, COMFORTABLE_PERCENT, live_bytes));
        let disk = self.disk_bytes.and_then(|bytes| on_disk(bytes, disk, live_bytes));
        let memory = self.index_bytes.zip(index).and_then(|(bytes, index)| in_memory(bytes, index));
        let limits =
            [(quota, LimitedResource::Quota), (disk, LimitedResource::Disk), (memory, LimitedResource::Memory)];
        limits.into_iter().filter_map(|(bytes, resource)| Some(HistoryLimit { bytes: bytes?, resource }))
    }
}

/// Returns the space that the tables may take on `disk`, if it is known. Deleted rows count as free, so the result does not fall
/// while a compaction has yet to reach the tables.
pub(super) fn usable_disk_bytes(disk: Measurement) -> Option<u64> {
    let own_bytes = disk.replaceable_bytes.unwrap_or_else(|| table_bytes(disk));
    (disk.needed_bytes > 0).then(|| disk.free_bytes.saturating_add(own_bytes).saturating_sub(disk.needed_bytes))
}

/// Estimates the size of the store's tables without deleted rows.
fn table_bytes(disk: Measurement) -> u64 {
    // A byte of a simulated row stands for many on the disk.
    disk.store_bytes.saturating_sub(disk.saved_bytes).saturating_mul(Knob::SentByteWeight.or(1_u64))
}

/// Returns the logical size of the history that `usable_bytes` of a disk may hold, if it compresses as the store on `disk` does.
fn on_disk(usable_bytes: u64, disk: Measurement, live_bytes: u64) -> Option<u64> {
    let table_bytes = Some(table_bytes(disk)).filter(|bytes| *bytes > 0)?;
    history_bytes_max(scale(usable_bytes, disk.store_bytes, table_bytes), COMFORTABLE_DISK_PERCENT, live_bytes)
}

/// Returns the logical size of the history that an index of `limit_bytes` may hold, if it resembles the history in `index`.
/// Returns `None` during a physical compaction, because the index then still holds history that has no logical size.
fn in_memory(limit_bytes: u64, index: IndexUsage) -> Option<u64> {
    if index.is_compacting || index.history_bytes == 0 || index.logical_history_bytes == 0 {
        return None;
    }
    let live_bytes = index.bytes.saturating_sub(index.history_bytes);
    let memory_bytes = history_bytes_max(limit_bytes, COMFORTABLE_PERCENT, live_bytes)?;
    Some(scale(memory_bytes, index.logical_history_bytes, index.history_bytes))
}

/// Something that history uses up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitedResource {
    /// The limit for the store's logical size.
    Quota,
    /// The space on the disk of the data directory.
    Disk,
    /// The memory for the index.
    Memory,
}

/// The history for which a member has room. Limits are ordered by their size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryLimit {
    /// The logical size of the history.
    pub bytes: u64,
    /// The resource that sets the limit.
    pub resource: LimitedResource,
}

impl HistoryLimit {
    /// Returns the history that a compaction for this limit keeps.
    pub(super) fn kept_bytes(self) -> u64 {
        scale(self.bytes, KEPT_PERCENT, 100)
    }
}

/// Returns the part of `capacity_bytes` that history may take beside `live_bytes`.
fn history_bytes_max(capacity_bytes: u64, comfortable_percent: u64, live_bytes: u64) -> Option<u64> {
    let useful_bytes = capacity_bytes / USEFUL_ROOM_PART;
    let room_bytes = capacity_bytes.checked_sub(live_bytes).filter(|bytes| *bytes > useful_bytes)?;
    let comfortable_bytes = scale(capacity_bytes, comfortable_percent, 100).saturating_sub(live_bytes);
    Some(comfortable_bytes.max(room_bytes / ROOM_PART))
}

fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(numerator) / u128::from(denominator)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_shares_the_room_that_the_live_data_leaves() {
        let limit = |live_bytes| history_bytes_max(1_000, COMFORTABLE_PERCENT, live_bytes);
        assert_eq!([0, 500, 700, 940].map(limit), [750, 250, 100, 20].map(Some));
        assert_eq!([970, 1_000, 5_000].map(limit), [None; 3]);
    }

    #[test]
    fn a_disk_holds_more_history_if_it_compresses_and_no_less_after_a_compaction() {
        let disk =
            Measurement { free_bytes: 700, needed_bytes: 100, replaceable_bytes: Some(400), ..Measurement::default() };
        let limit = |store_bytes, saved_bytes| {
            let disk = Measurement { store_bytes, saved_bytes, ..disk };
            on_disk(usable_disk_bytes(disk)?, disk, 0)
        };
        assert_eq!([limit(400, 0), limit(50, 0), limit(800, 400)], [400, 400, 800].map(Some));
        assert_eq!(usable_disk_bytes(Measurement::default()), None);
    }
}
