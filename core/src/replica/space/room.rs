//! The two inputs of the state machine, disk and memory, and the estimates of whether the leader's store fits in them.
//!
//! Each has a *margin*. A member is short once it uses the margin, and full once it has used half of it.

use crate::knob::Knob;

/// A margin has this many *steps*. A shortage ends with one step to spare, so that a member does not keep leaving and
/// returning. A full member may use one more step while its clients finish their calls.
pub const STEPS_PER_MARGIN: u64 = 8;
/// The margin of the index lies above its limit, and is one part in this many of that limit.
const INDEX_MARGIN_PART: u64 = 16;
/// A snapshot must leave this many bytes of the disk free. A full member spends at most this many on catching up.
pub(super) const RESERVE_BYTES: u64 = 32 << 20;

/// How much room a member has, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// The store can grow.
    #[default]
    Enough,
    /// The member uses the first half of its margin.
    Short,
    /// Only the second half of the margin is left, which the member needs for deletes and compactions.
    Full,
}

/// A measurement of this member's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    /// The room that is left.
    pub room: Room,
    /// The free space, including the member's temporary files.
    pub free_bytes: u64,
    /// The free space that [`Room::Enough`] requires.
    pub needed_bytes: u64,
    /// The logical size of the store.
    pub store_bytes: u64,
    /// The disk space of the store, or `None` if the member cannot write, and so cannot replace its store.
    pub replaceable_bytes: Option<u64>,
    /// The part of the margin that this member's clients may use for small writes while no quorum has room.
    pub small_write_bytes: u64,
    /// The part of `store_bytes` that compression saves.
    pub saved_bytes: u64,
}

/// A measurement of this member's index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexUsage {
    /// The memory that the index takes.
    pub bytes: u64,
    /// The memory that the index may take without its margin.
    pub limit_bytes: u64,
    /// Whether the index is about to shrink.
    pub is_compacting: bool,
    /// The part of `bytes` that holds history.
    pub history_bytes: u64,
    /// The logical size of that history.
    pub logical_history_bytes: u64,
}

impl IndexUsage {
    fn margin_bytes(self) -> u64 {
        self.limit_bytes / INDEX_MARGIN_PART
    }

    fn step_bytes(self) -> u64 {
        self.margin_bytes() / STEPS_PER_MARGIN
    }

    /// Returns the size above which the index is full.
    fn full_bytes(self) -> u64 {
        self.limit_bytes.saturating_add(self.margin_bytes() / 2)
    }

    /// Returns whether the member could hold an index of `bytes`, if it used its whole margin.
    fn can_hold(self, bytes: u64) -> bool {
        bytes <= self.limit_bytes.saturating_add(self.margin_bytes()).max(self.bytes)
    }
}

/// Something that a member can lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Disk,
    Memory,
}

/// The sizes that the leader has reported. An unknown size of the store counts as 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderSizes {
    pub(super) store_bytes: u64,
    /// The part of `store_bytes` that compression saves.
    pub(super) saved_bytes: u64,
    pub(super) index_bytes: Option<u64>,
}

impl LeaderSizes {
    fn table_bytes(self) -> u64 {
        self.store_bytes.saturating_sub(self.saved_bytes)
    }
}

/// The latest measurements of this member. A resource that was never measured has no limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Resources {
    pub(super) disk: Measurement,
    pub(super) index: Option<IndexUsage>,
    pub(super) index_room: Room,
}

impl Resources {
    pub(super) fn room(&self) -> Room {
        self.disk.room.max(self.index_room)
    }

    pub(super) fn index_measured(&mut self, index: IndexUsage) {
        let has_reached = |room: Room, threshold_bytes: u64| {
            let spare_bytes = if self.index_room >= room { index.step_bytes() } else { 0 };
            index.bytes > threshold_bytes - spare_bytes
        };
        self.index_room = if has_reached(Room::Full, index.full_bytes()) {
            Room::Full
        } else if has_reached(Room::Short, index.limit_bytes) {
            Room::Short
        } else {
            Room::Enough
        };
        self.index = Some(index);
    }

    /// Returns whether the member has used a step of either margin since it became full with `store_bytes`.
    pub(super) fn has_used_step(&self, store_bytes: u64) -> bool {
        let growth_bytes = self.disk.store_bytes.saturating_sub(store_bytes);
        let step_bytes = RESERVE_BYTES.min(self.disk.needed_bytes / STEPS_PER_MARGIN);
        let on_disk = self.disk.room == Room::Full && growth_bytes > step_bytes;
        on_disk || self.index.is_some_and(|index| index.bytes.saturating_sub(index.full_bytes()) > index.step_bytes())
    }

    /// Returns whether the rest of the margins is enough to catch up through the log.
    pub(super) fn can_catch_up(&self, leader: LeaderSizes) -> bool {
        let growth_bytes = leader.store_bytes.saturating_sub(self.disk.store_bytes);
        // Even a full disk can take deletes, because the log allocates its segments in advance.
        let fits_on_disk = self.disk.room != Room::Full || growth_bytes <= Knob::CatchUpBytes.or(RESERVE_BYTES);
        // An index grows by at most about as much as its store.
        let fits_in_memory = self.index.filter(|_| self.index_room == Room::Full).is_none_or(|index| {
            growth_bytes <= index.margin_bytes() / 2 || leader.index_bytes.is_some_and(|bytes| index.can_hold(bytes))
        });
        fits_on_disk && fits_in_memory
    }

    /// Returns the free space that a snapshot needs beside this member's store.
    pub(super) fn snapshot_bytes(&self, leader: LeaderSizes) -> u64 {
        match self.disk.needed_bytes {
            0 => 0,
            needed_bytes => leader.table_bytes().saturating_add(RESERVE_BYTES.min(needed_bytes)),
        }
    }

    /// Returns the resource that is too small to install a snapshot, if there is one.
    pub(super) fn lacking_for_snapshot(&self, leader: LeaderSizes) -> Option<Resource> {
        if self.index.zip(leader.index_bytes).is_some_and(|(index, bytes)| !index.can_hold(bytes)) {
            Some(Resource::Memory)
        } else if self.disk.free_bytes < self.snapshot_bytes(leader) {
            Some(Resource::Disk)
        } else {
            None
        }
    }

    /// Returns whether the leader's index is known to leave this member's margin free.
    pub(super) fn has_memory_for(&self, leader: LeaderSizes) -> bool {
        self.index.is_none_or(|index| leader.index_bytes.is_some_and(|bytes| bytes <= index.limit_bytes))
    }

    /// Returns whether the leader's store, in place of this member's, would leave the margin of the disk free.
    ///
    /// The store must fit both by the leader's estimate and at the density of this member's tables. A rebuild corrects that
    /// density, so a wrong estimate cannot cause one rebuild after another.
    pub(super) fn has_disk_for(&self, leader: LeaderSizes) -> bool {
        let Some(own_bytes) = self.disk.replaceable_bytes else { return false };
        let available_bytes = self.disk.free_bytes.saturating_add(own_bytes).saturating_sub(self.disk.needed_bytes);
        let at_own_density =
            u128::from(leader.store_bytes) * u128::from(own_bytes) / u128::from(self.disk.store_bytes.max(1));
        at_own_density.max(leader.table_bytes().into()) < available_bytes.into()
    }
}
