//! Discards the oldest history of a cluster without a retention, before it stops the writes.
//!
//! At every tick of the compactor, the leader compares the history with its own [`Capacity`] and with those that followers have
//! [reported](super::reports). It takes the lowest limit, asks its applier for the revision that satisfies it, and proposes an
//! ordinary compaction. The archive is not affected, because it consists of log entries and of pinned copies of the rows.

// Differs from etcd: it keeps all history, and refuses writes once that has filled the quota.

use alloc::vec::Vec;

use super::limit::usable_disk_bytes;
use super::{Capacity, HistoryLimit, LimitedResource};
use crate::command::Command;
use crate::replica::Replica;
use crate::replica::io::Output;
use crate::replica::space::Room;
use crate::request::AlarmKind;
use crate::{Instant, NodeId, Revision};

/// A disk counts only after it has been crowded for this many ticks, because another program may soon free its files.
const DISK_TICKS: u32 = 10;
/// A disk is sick once other programs have left only one part in this many of the space that the member could use.
const SICK_DISK_PART: u64 = 4;

/// A compaction that makes room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Discard {
    /// The oldest revision that remains readable.
    pub revision: Revision,
    /// The member that needs the room.
    pub member: NodeId,
    /// The history for which that member has room.
    pub limit: HistoryLimit,
    /// The logical size of the history before the compaction.
    pub history_bytes: u64,
}

/// The course of this member's disk space, as of the last tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskWatch {
    /// The number of consecutive ticks at which the disk has been crowded.
    crowded_ticks: u32,
    /// The most space that this process could use while it had room. It is unknown if the process has always lacked room.
    peak_bytes: Option<u64>,
}

impl Replica {
    /// Reports this follower's capacity, or begins to plan this leader's compaction, if there is too much history.
    pub(super) fn give_way(&mut self, out: &mut Vec<Output>) {
        self.watch_disk();
        if self.compactor.mode.is_some() {
            return;
        }
        let capacities = self.follower_capacities().chain([(self.member, self.capacity())]);
        let limits = capacities.filter_map(|(member, capacity)| Some((self.exceeded_limit(capacity)?, member)));
        self.compactor.shortage = limits.min();
        self.exchange_capacities(out);
        if let Some((limit, _)) = self.compactor.shortage
            && let Some(newest) = self.compactor.newest_expired().filter(|_| self.may_discard())
        {
            out.push(Output::PlanCompaction { kept_bytes: limit.kept_bytes(), newest });
        }
    }

    /// Handles [`Input::CompactionPlanned`](crate::replica::io::Input::CompactionPlanned).
    pub(in crate::replica) fn compaction_planned(&mut self, revision: Revision, out: &mut Vec<Output>) {
        // The settings may have changed since the request.
        let Some((limit, member)) = self.compactor.shortage.filter(|_| self.may_discard()) else { return };
        // A slow commit must not cause a proposal at every tick.
        let is_repeated =
            |(last, at): (Revision, Instant)| revision <= last && self.now < at + self.config.request_timeout;
        if !self.compactor.last.is_some_and(is_repeated) && self.propose_here(Command::Compact { revision }, out) {
            self.compactor.done(self.now, revision);
            let history_bytes = self.compactor.footprint.history_bytes;
            out.push(Output::Discarding(Discard { revision, member, limit, history_bytes }));
        }
    }

    /// Returns whether the ages of the samples are worth saving, because a shortage waits for them.
    pub(super) fn waits_for_history_to_age(&self) -> bool {
        self.compactor.shortage.is_some() && self.compactor.newest_expired().is_none_or(|old| old < self.revision)
    }

    /// Returns the room that this member has. A sick disk counts only if the cluster cannot do without it. Otherwise it would
    /// take all history with it before its member steps aside.
    pub(super) fn capacity(&self) -> Capacity {
        let (disk, index) = self.space.measurements();
        let DiskWatch { crowded_ticks, peak_bytes } = self.compactor.disk;
        let is_needed = || self.space_status().refuses_growth || self.peers().is_empty();
        let is_healthy = |bytes: u64| peak_bytes.is_some_and(|peak_bytes| bytes >= peak_bytes / SICK_DISK_PART);
        let counts = |bytes: &u64| crowded_ticks > DISK_TICKS && (is_healthy(*bytes) || is_needed());
        Capacity {
            quota_bytes: self.quota_bytes(),
            disk_bytes: usable_disk_bytes(disk).filter(counts),
            index_bytes: index.map(|index| index.limit_bytes),
        }
    }

    fn watch_disk(&mut self) {
        let (disk, _) = self.space.measurements();
        let disk_bytes = usable_disk_bytes(disk);
        let capacity = Capacity { quota_bytes: None, disk_bytes, index_bytes: None };
        let is_crowded = self.space_status().is_short || self.exceeded_limit(capacity).is_some();
        let watch = &mut self.compactor.disk;
        watch.crowded_ticks = if is_crowded { watch.crowded_ticks.saturating_add(1) } else { 0 };
        watch.peak_bytes = watch.peak_bytes.max(disk_bytes.filter(|_| disk.room == Room::Enough));
    }

    /// Returns the lowest limit of `capacity` that this member's history exceeds.
    fn exceeded_limit(&self, capacity: Capacity) -> Option<HistoryLimit> {
        let (disk, index) = self.space.measurements();
        let footprint = self.compactor.footprint;
        let is_exceeded = |limit: &HistoryLimit| {
            // A large put can raise the alarm before the history has reached its limit.
            let is_urgent = limit.resource == LimitedResource::Quota && self.has_alarm(AlarmKind::NoSpace);
            footprint.history_bytes > if is_urgent { limit.kept_bytes() } else { limit.bytes }
        };
        capacity.limits(footprint.live_bytes, disk, index).filter(is_exceeded).min()
    }

    /// Returns whether this member may propose a compaction, and the store would accept it.
    fn may_discard(&self) -> bool {
        let is_refused = self.has_alarm(AlarmKind::Corrupt) || self.restores().refusal().is_some();
        self.has_applied_own_term() && !self.may_follower_have_retention() && !is_refused
    }

    fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.exclusion.alarms().iter().any(|alarm| alarm.kind == kind)
    }
}
