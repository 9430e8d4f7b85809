//! The faults of a test, and the schedule that a seed draws from them.

use std::fmt;
use std::time::Duration;

use quorate_core::rng::Rng;

use super::Chaos;
use crate::api::cluster::nanos;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::swarm::{Stream, pick, stream};
use crate::plan::workload::caller::below;
use crate::{Fault, LinkSelector};

/// Faults begin and end at multiples of this time.
pub(super) const TICK: Nanos = 10 * MILLI;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// Members are killed, paused or cut off, lose power or messages, have a stalled disk, or change their leader.
    Cluster,
    /// The history is compacted up to the current revision. This has no effect while authentication is enabled.
    Compaction,
    /// A copy is killed, and restarts later.
    Kill,
    /// All tasks of a copy stop for a while.
    Pause,
    /// A copy can reach no other node, and its open calls hang.
    Partition,
    /// A copy's writes and streams reach the cluster, but each reply breaks its connection.
    LostReplies,
    /// A copy's wall clock, [`Node::now`](super::Node::now), is wrong by up to an hour.
    ClockSkew,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: &[Self] = &[
        Self::Cluster,
        Self::Compaction,
        Self::Kill,
        Self::Pause,
        Self::Partition,
        Self::LostReplies,
        Self::ClockSkew,
    ];
}

/// A fault, with its time after the copies have started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Planned {
    pub(super) at: Nanos,
    pub(super) span: Nanos,
    pub(super) effect: Effect,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    Cluster(Fault),
    Compaction,
    Copy(usize, CopyFault),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum CopyFault {
    Kill,
    Pause,
    Partition,
    LostReplies,
    ClockSkew { millis: i64 },
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.effect {
            Effect::Cluster(fault) => return write!(f, "cluster: {fault}"),
            Effect::Compaction => return f.write_str("compact the history"),
            Effect::Copy(copy, CopyFault::Kill) => write!(f, "kill copy {copy}, and leave it down"),
            Effect::Copy(copy, CopyFault::Pause) => write!(f, "pause copy {copy}"),
            Effect::Copy(copy, CopyFault::Partition) => write!(f, "cut off copy {copy}"),
            Effect::Copy(copy, CopyFault::LostReplies) => write!(f, "lose the replies to copy {copy}"),
            Effect::Copy(copy, CopyFault::ClockSkew { millis }) => {
                write!(f, "skew the clock of copy {copy} by {millis:+}ms")
            }
        }?;
        write!(f, " for {:?}", Duration::from_nanos(self.span))
    }
}

/// Draws the faults of `seed`, sorted by time. The cluster and each copy have one fault at a time.
pub(super) fn draw(settings: &Chaos, seed: u64) -> Vec<Planned> {
    let rng = &mut stream(seed, Stream::Schedule, 4_800);
    // Each seed omits some kinds, because one fault can hide the effect of another.
    let mut kinds: Vec<FaultKind> = settings.faults.iter().copied().filter(|_| rng.chance(2, 3)).collect();
    if kinds.is_empty() {
        kinds.clone_from(&settings.faults);
    }
    let mut schedule = Vec::new();
    let mut series = |effect: &dyn Fn(&mut Rng, Nanos) -> Effect| {
        let (end, longest) = (nanos(settings.duration) / TICK, nanos(settings.longest_fault) / TICK);
        let pause_max = (6 * SECOND / TICK).min(end).max(1);
        let mut at = rng.below(pause_max);
        while at < end {
            let span_max = pick(rng, &[(1, longest / 10), (2, longest)]).max(1);
            let span = (1 + rng.below(span_max)).min(end - at);
            let effect = effect(rng, span * TICK);
            let lasts = if let Effect::Compaction = effect { 0 } else { span };
            schedule.push(Planned { at: at * TICK, span: lasts * TICK, effect });
            at += lasts + 1 + rng.below(pause_max);
        }
    };
    let mut of_copies: Vec<fn(&mut Rng) -> CopyFault> = Vec::new();
    for kind in kinds {
        match kind {
            FaultKind::Cluster => series(&|rng, span| Effect::Cluster(cluster_fault(rng, settings.members, span))),
            FaultKind::Compaction => series(&|_, _| Effect::Compaction),
            FaultKind::Kill => of_copies.push(|_| CopyFault::Kill),
            FaultKind::Pause => of_copies.push(|_| CopyFault::Pause),
            FaultKind::Partition => of_copies.push(|_| CopyFault::Partition),
            FaultKind::LostReplies => of_copies.push(|_| CopyFault::LostReplies),
            FaultKind::ClockSkew => of_copies.push(clock_skew),
        }
    }
    for copy in (0..settings.copies).filter(|_| !of_copies.is_empty()) {
        series(&|rng, _| Effect::Copy(copy, of_copies[below(rng, of_copies.len())](rng)));
    }
    schedule.sort_by_key(|fault| fault.at);
    schedule
}

fn cluster_fault(rng: &mut Rng, members: usize, span: Nanos) -> Fault {
    let (member, has_peers) = (below(rng, members), u64::from(members > 1));
    let lossy_links = Fault::LossyLinks {
        links: LinkSelector::ALL,
        loss_ppm: 200_000,
        duplicate_ppm: 0,
        reorder_ppm: 50_000,
        reorder_delay_max: 500 * MILLI,
        span,
    };
    let faults = [
        (2, Fault::Kill { member, down: span }),
        (1, Fault::Power { member, down: span }),
        (1, Fault::Blackout { down: span }),
        (2, Fault::Pause { member, span }),
        (1, Fault::DiskStall { member, span }),
        (3 * has_peers, Fault::Partition { side: 1 << member, span }),
        (2 * has_peers, Fault::Transfer { member }),
        (has_peers, lossy_links),
    ];
    pick(rng, &faults)
}

fn clock_skew(rng: &mut Rng) -> CopyFault {
    let far = pick(rng, &[(3, 10_000), (1, 3_600_000)]);
    CopyFault::ClockSkew { millis: rng.below(2 * far + 1).cast_signed() - far.cast_signed() }
}
