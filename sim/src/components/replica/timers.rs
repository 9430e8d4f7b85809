//! The timers for automatic compaction and for leases.

use quorate_core::replica::AutoCompaction;
use quorate_core::replica::lease_expiry::{Config, LeaseExpiry, Renewal};
use quorate_core::request::Lease;
use quorate_core::rng::Rng;
use quorate_core::store::LeaseChange;
use quorate_core::{Instant, LeaseId, Ttl};

use super::group::{Group, put};
use super::{NANO, SECOND};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// Compaction runs on schedule and retains the configured history. It appends nothing once the store is idle.
pub(super) fn compact(rng: &mut Rng) -> Outcome {
    // The store gets one revision per tick. All other times are in ticks.
    let (mode, tick, kept, interval) = one_of(
        rng,
        &[
            (AutoCompaction::revisions(4), 300 * SECOND, 4, 1),
            (AutoCompaction::Periodic(3_000 * SECOND), 300 * SECOND, 10, 10),
            (AutoCompaction::Periodic(5_400 * SECOND), 360 * SECOND, 15, 10),
        ],
    );
    let mut group = Group::elect(1, tick / 7, rng, |_, it| it.auto_compaction = Some(mode));
    for ticks in 1..=36 {
        group.submit(0, put(1));
        let last = group.status(0).last;
        group.run((Instant(0) + ticks * tick).since(group.now));
        let is_due = ticks >= kept && (ticks - kept) % interval == 0;
        same!("{mode:?} compacts at tick {ticks}", group.status(0).last > last, is_due);
        let view = group.nodes[0].store.view();
        let excess = view.revision().0 - view.compacted().0 - i64::from(kept);
        require!(!is_due || excess == 0 || (excess == 1 && interval > 1), "{mode:?} retains {excess} extra revisions");
    }
    group.run((kept + interval + 1) * tick);
    let last = group.status(0).last;
    group.run(interval * tick);
    same!("the last index of an idle store", group.status(0).last, last);
    Ok(())
}

/// Follows a lease through renewals, checkpoints and changes of the leader, until it expires.
pub(super) fn lease(rng: &mut Rng) -> Outcome {
    let (id, seconds, interval) = (LeaseId(1), one_of(rng, &[2_u32, 3, 4, 6, 10]), 3 * SECOND);
    let (ttl, span, grace) = (Ttl(seconds.into()), seconds * SECOND, one_of(rng, &[SECOND / 2, SECOND, 4 * SECOND]));
    let (mut table, mut now) = (LeaseExpiry::new(Config { grace, checkpoint_interval: interval }, []), Instant(0));
    table.promote(now);
    table.apply(now, &LeaseChange::Granted(Lease { id, ttl }));
    let (mut expiry, mut stored, mut is_pending) = (now + span, None, false);
    for round in 0.. {
        let action = if round < 6 { rng.below(4) } else { 0 };
        if action == 1 {
            let clear_checkpoint = stored.take().is_some() || is_pending;
            same!("a renewal", table.renew(now, id), Renewal::Renewed { ttl, clear_checkpoint });
            table.apply(now, &LeaseChange::Checkpointed(id, None));
            expiry = now + span;
        } else if action == 2 {
            table.demote();
            same!("a follower's timer", (table.deadline(), table.renew(now, id)), (Instant::FAR, Renewal::NotLeading));
            table.promote(now);
            (expiry, is_pending) = (now + grace + stored.unwrap_or(span), false);
        }
        let due = if span > interval { expiry.min(now + interval) } else { expiry };
        same!("the deadline of a lease of {span:?}", table.deadline(), due);
        let before = now + (due.since(now) - NANO);
        for (at, max) in [(before, 1), (due, 0)] {
            let taken = table.take_expired(at, max).len() + table.take_checkpoints(at, max).len();
            same!("the timers that end early or exceed the batch", taken, 0);
        }
        now = due;
        let left = u32::try_from(expiry.since(now).as_millis().div_ceil(1_000))?.min(seconds);
        let taken = table.take_checkpoints(now, 1);
        same!("the checkpoint", taken.first().copied(), (left > 0).then_some((id, Some(Ttl(left.into())))));
        match rng.below(3) {
            _ if left == 0 => break,
            0 => is_pending = true,
            1 => table.checkpoints_refused(&taken),
            _ => {
                table.apply(now, &LeaseChange::Checkpointed(id, taken[0].1));
                stored = Some(left * SECOND);
            }
        }
    }
    for _ in 0..2 {
        same!("a renewal at the expiry", table.renew(now, id), Renewal::Expired);
        same!("the expiry", (table.take_expired(now, 2), table.deadline()), (vec![id], Instant::FAR));
        table.apply(now, &LeaseChange::ExpiryRefused(id));
        table.check_deep();
        same!("the pause after a refused expiry", table.deadline().since(now), 5 * SECOND);
        now = table.deadline();
    }
    Ok(())
}
