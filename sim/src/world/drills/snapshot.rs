//! A follower is cut off until the leader's log no longer reaches it. Then it must catch up while the writes go on: it
//! must install a snapshot, and receive the entries that were written meanwhile.
//!
//! A leader keeps only a limited log for such a follower (`core/src/raft/snapshot.rs`), so no member can promise this
//! under every load. The load stays within that limit. While the snapshot is sent, it adds `catchup_bytes` and as many
//! bytes as the follower has stored. Afterwards it adds one entry for every two that the follower applies.

use quorate_core::LogIndex;

use super::{Next, SHORT_LOG_ENTRIES};
use crate::oracles::Violation;
use crate::plan::swarm::{Stream, stream};
use crate::plan::workload::caller::pick;
use crate::time::Nanos;
use crate::world::World;

/// The follower is cut off for at least this many steps, so that the writes add a few dozen small chunks to the state.
const CUT_STEPS_MIN: u64 = 100;
/// The follower is connected again after this many steps, even if the leader has not compacted its log.
const CUT_STEPS_MAX: u64 = 2_000;
/// The follower may need this many snapshots. The first ones may come too late for a log that still had large or
/// unflushed entries from before.
const SNAPSHOTS_MAX: u64 = 3;
/// A write takes at most this many bytes of the log, beside its value.
const ENTRY_OVERHEAD_BYTES: u64 = 200;

/// The state of the drill.
#[derive(Debug)]
pub(super) struct SnapshotDrill {
    follower: usize,
    stage: Stage,
    /// How many snapshots the follower has begun to receive.
    snapshots: u64,
    /// Writes since the stage began.
    writes: u64,
    /// The follower's stage and applied index when one of them last changed, and the time of that.
    last_progress: Option<((Stage, LogIndex), Nanos)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The follower has been cut off for this many steps.
    Cut(u64),
    /// The follower is connected, and has stored this many chunks before the latest one.
    Receiving(u64),
    /// The follower has loaded the snapshot up to this index.
    Restored(LogIndex),
}

impl SnapshotDrill {
    pub(super) fn observe_chunk(&mut self, member: usize, sequence: u64) {
        if member == self.follower && !matches!(self.stage, Stage::Cut(_)) {
            self.stage = Stage::Receiving(sequence);
            if sequence == 0 {
                (self.snapshots, self.writes) = (self.snapshots + 1, 0);
            }
        }
    }

    pub(super) fn observe_restore(&mut self, member: usize, index: LogIndex) {
        if member == self.follower && !matches!(self.stage, Stage::Cut(_)) {
            (self.stage, self.writes) = (Stage::Restored(index), 0);
        }
    }
}

impl World {
    /// Chooses the follower, if the others are a majority without it. With a long log the drill would take too many writes.
    pub(super) fn plan_snapshot_drill(&self) -> Option<SnapshotDrill> {
        let mut followers = self.probe_targets();
        let leader = self.leader()?;
        followers.retain(|member| *member != leader);
        (followers.len() >= 2 && self.setup.knobs.catchup_entries <= SHORT_LOG_ENTRIES).then(|| {
            let follower = pick(&mut stream(self.setup.seed, Stream::Drill, 1), &followers);
            SnapshotDrill { follower, stage: Stage::Cut(0), snapshots: 0, writes: 0, last_progress: None }
        })
    }

    pub(super) fn snapshot_drill_step(&mut self, now: Nanos, drill: &mut SnapshotDrill) -> Result<Next, Violation> {
        let follower = drill.follower;
        let Some(process) = &self.machines[follower].process else { return Ok(Next::Done) };
        let (applied, last) = (process.published().applied, process.replica().raft().status().last);
        let chunk_bytes = self.setup.knobs.slices.chunk_bytes as u64;
        let value_bytes = (self.setup.knobs.slices.chunk_bytes / 4).min(1_000);
        let may_write = match drill.stage {
            Stage::Cut(steps) => {
                drill.stage = self.keep_cut_off(follower, last, steps);
                return Ok(Next::Write(value_bytes));
            }
            Stage::Receiving(chunks) => {
                let written = drill.writes * (value_bytes as u64 + ENTRY_OVERHEAD_BYTES);
                written < self.setup.knobs.catchup_bytes() + chunks * chunk_bytes
            }
            Stage::Restored(index) => drill.writes < 2 + applied.0.saturating_sub(index.0) / 2,
        };
        let committed = self.consensus.last_committed();
        // Once the follower's log has caught up, the leader keeps no more for it than for any other follower.
        if last >= committed {
            self.totals.snapshots_under_load += u64::from(drill.snapshots > 0);
            return Ok(Next::Done);
        }
        let progress = (drill.stage, applied);
        let since = drill.last_progress.filter(|(last, _)| *last == progress).map_or(now, |(_, since)| since);
        drill.last_progress = Some((progress, since));
        if drill.snapshots > SNAPSHOTS_MAX || now > since + self.recovery_time_max() {
            let text = format!(
                "member {follower} does not catch up while a client writes: it has begun {} snapshots, and has \
                 {last} of {committed} entries",
                drill.snapshots
            );
            return Err(Violation::new("load", text));
        }
        if !may_write || self.drills.write.is_some() {
            return Ok(Next::Wait);
        }
        drill.writes += 1;
        Ok(Next::Write(value_bytes))
    }

    /// Cuts the follower off, until the leader's log begins after the follower's `last` entry. Returns the next stage.
    fn keep_cut_off(&mut self, follower: usize, last: LogIndex, steps: u64) -> Stage {
        if steps == 0 {
            self.for_each_crossing_link(1 << follower, |network, from, to| network.cut(from, to));
        }
        let leader = self.leader().and_then(|leader| self.machines[leader].process.as_ref());
        let needs_snapshot = leader.is_some_and(|leader| leader.replica().raft().log_start() > last);
        if steps < if needs_snapshot { CUT_STEPS_MIN } else { CUT_STEPS_MAX } {
            return Stage::Cut(steps + 1);
        }
        self.for_each_crossing_link(1 << follower, |network, from, to| network.heal(from, to));
        Stage::Receiving(0)
    }
}
