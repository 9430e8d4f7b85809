//! Automatic compaction.

use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::overrides::{self, Change, Retention};
use quorate_core::replica::AutoCompaction;
use quorate_core::replica::io::{Output, Request};
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::rng::Rng;
use quorate_core::{Instant, NodeId};

use super::steps::{ONE, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::SECOND;
use crate::components::in_memory::replica::{Cluster, Filter, TRANSFERS};
use crate::plan::draw::one_of;

const QUOTA_BYTES: u64 = 100_000;
const PLANS: Filter = |it| matches!(it, Output::PlanCompaction { .. });
const DISCARDS: Filter = |it| matches!(it, Output::Discarding(_));

/// Compaction retains the configured history, and at most one interval more. It appends nothing once the store is idle.
pub(super) fn retention(rng: &mut Rng) -> Outcome {
    // The store gets one revision per tick. The retention and the documented interval are in ticks.
    let (mode, tick, retention, interval) = one_of(
        rng,
        &[
            (AutoCompaction::revisions(4), 300 * SECOND, 4, 1),
            (AutoCompaction::Periodic(3_000 * SECOND), 300 * SECOND, 10, 10),
            (AutoCompaction::Periodic(5_400 * SECOND), 360 * SECOND, 15, 10),
        ],
    );
    let mut cluster = Cluster::elect(1, tick / 7, rng, |_, it| it.auto_compaction = Some(mode));
    for ticks in 1..=36_u32 {
        cluster.submit(ONE, put(1));
        cluster.run((Instant(0) + ticks * tick).since(cluster.now));
        let view = cluster[ONE].store.view();
        let history = u32::try_from(view.revision().0 - view.compacted().0.max(1))?;
        let promised = retention.min(ticks)..=retention + interval;
        require!(promised.contains(&history), "{mode:?} retains {history} revisions at tick {ticks}");
    }
    cluster.run((retention + interval + 1) * tick);
    let last = cluster.status(ONE).last;
    cluster.run(interval * tick);
    same!("the last index of an idle store", cluster.status(ONE).last, last);
    Ok(())
}

/// Neither frequent restarts nor a member that leads for the first time delay compaction by much.
pub(super) fn interruptions(rng: &mut Rng) -> Outcome {
    const TICK: Duration = Duration::from_secs(60);
    // The store gets one revision per tick. A restart loses up to a sixth of a tick.
    let (mode, retention, history_max) =
        one_of(rng, &[(AutoCompaction::revisions(4), 4, 12), (AutoCompaction::Periodic(10 * TICK), 10, 22)]);
    let size = one_of(rng, &[1, 3]);
    let mut cluster = Cluster::elect(size, TICK / 7, rng, |_, it| it.auto_compaction = (size > 1).then_some(mode));
    for ticks in 1..=30 {
        cluster.submit(cluster.leader(), put(1));
        if size == 1 {
            // Compaction is enabled late, so the member knows nothing about the age of the first revisions.
            cluster[ONE].config.auto_compaction = (ticks > 3).then_some(mode);
            cluster.restart(ONE);
        } else if ticks == 18 {
            cluster.appoint(TWO)?;
        }
        cluster.run(TICK);
        let view = cluster[ONE].store.view();
        let history = view.revision().0 - view.compacted().0.max(1);
        let promised = (retention - 1).min(ticks)..=history_max;
        require!(promised.contains(&history), "{mode:?} retains {history} revisions at tick {ticks} of {size} members");
    }
    Ok(())
}

/// Without a retention, history gives way after a minute, and only as much as the quota needs.
pub(super) fn giving_way(rng: &mut Rng) -> Outcome {
    const LARGE_BYTES: u64 = 5_000;
    let mut cluster = Cluster::elect(one_of(rng, &[1, 3]), SECOND, rng, |_, it| it.quota_bytes = Some(QUOTA_BYTES));
    // Most revisions are small, so a count of revisions would be a poor measure.
    for bytes in [LARGE_BYTES as usize - 100; 16].into_iter().chain([35; 100]) {
        cluster.submit(ONE, put(bytes));
    }
    cluster.run(59 * SECOND);
    same!("the compacted revision within a minute", cluster[ONE].store.view().compacted().0, -1);
    cluster.run(10 * SECOND);
    let bytes = cluster[ONE].store.view().logical_bytes();
    let comfortable_bytes = QUOTA_BYTES / 5 * 3;
    require!(
        bytes.abs_diff(comfortable_bytes) <= LARGE_BYTES,
        "{bytes} bytes of the quota {QUOTA_BYTES} remain in use"
    );
    Ok(())
}

/// History does not give way during a follower's retention, a CORRUPT alarm or a transfer, even if the compaction is already planned.
pub(super) fn obstacles(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |member, it| {
        it.quota_bytes = Some(QUOTA_BYTES);
        it.auto_compaction = (member == THREE).then_some(AutoCompaction::Periodic(3_600 * SECOND));
    });
    cluster[ONE].holds = PLANS;
    cluster.submit_puts(18, 4_900);
    cluster.run(65 * SECOND);
    same!("the plans despite a follower's retention", cluster[ONE].count(PLANS), 0);

    let change = overrides::Command { quota: Change::Keep, retention: Change::Set(Retention::WhileRoom) };
    cluster.request(ONE, Request::Command(change.into()));
    cluster.wait_for("a plan after the retention is overridden", |cluster| !cluster[ONE].held.is_empty())?;
    let alarm = Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) };
    cluster.submit(ONE, Command::RaiseAlarm(alarm));
    cluster.release(ONE);
    same!("the compactions during a CORRUPT alarm", cluster[ONE].count(DISCARDS), 0);

    cluster.submit(ONE, Command::ClearAlarm(alarm));
    cluster.wait_for("a plan after the alarm", |cluster| !cluster[ONE].held.is_empty())?;
    cluster[ONE].loses = TRANSFERS;
    cluster.request(ONE, Request::Transfer(TWO));
    cluster.resume(ONE);
    same!("the compactions during a transfer", cluster[ONE].count(DISCARDS), 0);
    cluster.run(5 * SECOND);
    suspect_unless!(cluster[ONE].store.view().compacted().0 > 0, "no history gives way after a failed transfer");
    Ok(())
}
