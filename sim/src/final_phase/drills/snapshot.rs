//! The snapshot drill. A follower is isolated until the leader has discarded entries that it needs. The follower must
//! then catch up while writes continue, by installing a snapshot and receiving the entries that follow it.
//!
//! A leader retains only a limited log for such a follower (`core/src/raft/snapshot.rs`), so catching up is not
//! guaranteed under every load. The drill stays within that limit. During the transfer it writes `catchup_bytes` plus
//! as many bytes as the follower has stored. Afterwards it writes one entry for every two that the follower applies.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::LogIndex;
use quorate_core::format::codec;
use quorate_core::replica::PeerMessage;

use super::{Next, SHORT_LOG_ENTRIES};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::oracles::{Oracle, Oracles, Violation};
use crate::plan::swarm::{Stream, stream};
use crate::plan::workload::caller::pick;

/// The follower is cut off for at least this many steps, so that the writes add a few dozen small chunks to the state.
const CUT_STEPS_MIN: u64 = 100;

/// The follower is connected again after this many steps, even if the leader has not compacted its log.
const CUT_STEPS_MAX: u64 = 2_000;

/// The follower may need this many snapshots. The first ones may come too late for a log that still had large or
/// unflushed entries from before.
const SNAPSHOTS_MAX: u64 = 3;

/// A write takes at most this many bytes of the log, in addition to its value.
const ENTRY_OVERHEAD_BYTES: u64 = 200;

/// The state of the drill.
#[derive(Debug)]
pub(crate) struct SnapshotDrill {
    follower: usize,
    stage: Stage,
    /// The number of snapshots of which the follower has stored rows.
    snapshots: u64,
    /// The size of the rows in each chunk that was sent, by its number. The leader adapts it to the link.
    chunk_bytes: BTreeMap<u64, u64>,
    /// Writes since the stage began.
    writes: u64,
    /// The follower's stage and applied index when one of them last changed, and the time of that.
    last_progress: Option<((Stage, LogIndex), Nanos)>,
    /// The leader's applied index at the previous step, once the follower is connected again.
    goal: Option<LogIndex>,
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
    pub(crate) fn observe_bulk_frame(&mut self, frame: &Bytes) {
        if let Ok(PeerMessage::Snapshot(chunk)) = codec::decode(frame.clone()) {
            let bytes = chunk.rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
            self.chunk_bytes.insert(chunk.sequence, bytes);
        }
    }

    pub(crate) fn observe_chunk(&mut self, member: usize, sequence: u64) {
        if member == self.follower && !matches!(self.stage, Stage::Cut(_)) {
            self.stage = Stage::Receiving(sequence);
            match sequence {
                0 => self.writes = 0,
                1 => self.snapshots += 1,
                _ => {}
            }
        }
    }

    pub(crate) fn observe_restore(&mut self, member: usize, index: LogIndex) {
        if member == self.follower && !matches!(self.stage, Stage::Cut(_)) {
            (self.stage, self.writes) = (Stage::Restored(index), 0);
        }
    }

    /// Takes the next step. `is_writing` is true while a write of the load is in flight.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        is_writing: bool,
    ) -> Result<Next, Violation> {
        let follower = self.follower;
        let Some(process) = &env.machines[follower].process else { return Ok(Next::Done) };
        let (applied, last) = (process.published().applied, process.replica().raft().status().last);
        let value_bytes = (env.setup.knobs.slices.chunk_bytes / 4).min(1_000);
        let may_write = match self.stage {
            Stage::Cut(steps) => {
                self.stage = keep_cut_off(env, follower, last, steps);
                return Ok(Next::Write(value_bytes));
            }
            Stage::Receiving(chunks) => {
                let written = self.writes * (value_bytes as u64 + ENTRY_OVERHEAD_BYTES);
                let stored: u64 = self.chunk_bytes.range(..=chunks).map(|(_, bytes)| bytes).sum();
                written < env.setup.knobs.catchup_bytes() + stored
            }
            Stage::Restored(index) => self.writes < 2 + applied.0.saturating_sub(index.0) / 2,
        };
        let committed = oracles.consensus.last_committed();
        // Once the follower's log has caught up, the leader keeps no more for it than for any other follower. That may
        // have been true for only a moment since the previous step.
        let leader = env.leader().and_then(|leader| env.machines[leader].process.as_ref());
        let goal = std::mem::replace(&mut self.goal, leader.map(|leader| leader.published().applied));
        if last >= goal.unwrap_or(committed) {
            env.totals.snapshots_under_load += u64::from(self.snapshots > 0);
            return Ok(Next::Done);
        }
        let progress = (self.stage, applied);
        let since = self.last_progress.filter(|(last, _)| *last == progress).map_or(now, |(_, since)| since);
        self.last_progress = Some((progress, since));
        if self.snapshots > SNAPSHOTS_MAX || now > oracles.deadline(env, since) {
            let text = format!(
                "{follower} does not catch up while a client writes: it has stored rows of {} snapshots, and has \
                 {last} of {committed} entries",
                self.snapshots,
                follower = Name(follower)
            );
            return Err(Oracle::Load.suspicion(text));
        }
        if !may_write || is_writing {
            return Ok(Next::Wait);
        }
        self.writes += 1;
        Ok(Next::Write(value_bytes))
    }
}

/// Chooses the follower, if the other voters are a majority without it. Returns `None` if the log is long, because
/// the drill would need too many writes.
pub(crate) fn plan_snapshot_drill(env: &Env, oracles: &Oracles) -> Option<SnapshotDrill> {
    let mut followers = oracles.probe_targets(env);
    let leader = env.leader()?;
    followers.retain(|member| *member != leader);
    (followers.len() >= 2 && env.setup.knobs.catchup_entries <= SHORT_LOG_ENTRIES).then(|| {
        let follower = pick(&mut stream(env.setup.seed, Stream::Drill, 1), &followers);
        SnapshotDrill {
            follower,
            stage: Stage::Cut(0),
            snapshots: 0,
            chunk_bytes: BTreeMap::new(),
            writes: 0,
            last_progress: None,
            goal: None,
        }
    })
}

/// Cuts the follower off, until the leader's log begins after the follower's `last` entry. Returns the next stage.
fn keep_cut_off(env: &mut Env, follower: usize, last: LogIndex, steps: u64) -> Stage {
    if steps == 0 {
        env.for_each_crossing_link(1 << follower, |network, from, to| network.cut(from, to));
    }
    let leader = env.leader().and_then(|leader| env.machines[leader].process.as_ref());
    let needs_snapshot = leader.is_some_and(|leader| leader.replica().raft().log_start() > last);
    if steps < if needs_snapshot { CUT_STEPS_MIN } else { CUT_STEPS_MAX } {
        return Stage::Cut(steps + 1);
    }
    env.for_each_crossing_link(1 << follower, |network, from, to| network.heal(from, to));
    Stage::Receiving(0)
}
