//! The faults of a test, and the schedule that a seed draws from them.

use std::fmt;
use std::time::Duration;

use quorate_core::rng::Rng;

use super::Chaos;
use crate::api::cluster::nanos;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::draw::below;
use crate::plan::swarm::{Stream, pick, stream};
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
    /// The cluster has no quorum, because all members are down or cut off from each other. A seed has at most one
    /// outage, and half of the outages last for all of [`Chaos::longest_fault`].
    Outage,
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
        Self::Outage,
    ];
}

/// One fault, for [`Run::inject`](super::Run::inject). `copy` is the [index](super::Node::index) of a copy, and `span`
/// is the length of the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are described above")]
pub enum Disruption {
    /// A fault of the members.
    Cluster(Fault),
    /// All members are down, so they refuse connections.
    ClusterDown { span: Duration },
    /// The members accept connections, but cannot reach each other. This needs at least two members.
    LostQuorum { span: Duration },
    /// See [`FaultKind::Compaction`].
    Compaction,
    /// See [`FaultKind::Kill`].
    Kill { copy: usize, span: Duration },
    /// See [`FaultKind::Pause`].
    Pause { copy: usize, span: Duration },
    /// See [`FaultKind::Partition`].
    Partition { copy: usize, span: Duration },
    /// See [`FaultKind::LostReplies`].
    LostReplies { copy: usize, span: Duration },
    /// A copy's wall clock is ahead by `millis` milliseconds, or behind if that number is negative.
    ClockSkew { copy: usize, millis: i64, span: Duration },
}

impl Disruption {
    pub(super) fn kind(self) -> FaultKind {
        self.parts().0
    }

    pub(super) fn copy(self) -> Option<usize> {
        self.parts().1
    }

    pub(super) fn span(self) -> Nanos {
        nanos(self.parts().2)
    }

    fn parts(self) -> (FaultKind, Option<usize>, Duration) {
        match self {
            Self::Cluster(fault) => (FaultKind::Cluster, None, Duration::from_nanos(fault.span())),
            Self::ClusterDown { span } | Self::LostQuorum { span } => (FaultKind::Outage, None, span),
            Self::Compaction => (FaultKind::Compaction, None, Duration::ZERO),
            Self::Kill { copy, span } => (FaultKind::Kill, Some(copy), span),
            Self::Pause { copy, span } => (FaultKind::Pause, Some(copy), span),
            Self::Partition { copy, span } => (FaultKind::Partition, Some(copy), span),
            Self::LostReplies { copy, span } => (FaultKind::LostReplies, Some(copy), span),
            Self::ClockSkew { copy, span, .. } => (FaultKind::ClockSkew, Some(copy), span),
        }
    }
}

impl fmt::Display for Disruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(fault) => return write!(f, "cluster: {fault}"),
            Self::Compaction => return f.write_str("compact the history"),
            Self::ClusterDown { .. } => f.write_str("outage: stop all members"),
            Self::LostQuorum { .. } => f.write_str("outage: cut all links between the members"),
            Self::Kill { copy, .. } => write!(f, "kill copy {copy}, and leave it down"),
            Self::Pause { copy, .. } => write!(f, "pause copy {copy}"),
            Self::Partition { copy, .. } => write!(f, "cut off copy {copy}"),
            Self::LostReplies { copy, .. } => write!(f, "lose the replies to copy {copy}"),
            Self::ClockSkew { copy, millis, .. } => write!(f, "skew the clock of copy {copy} by {millis:+}ms"),
        }?;
        write!(f, " for {:?}", Duration::from_nanos(self.span()))
    }
}

/// A fault, with its time after the copies have started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Planned {
    pub(super) at: Nanos,
    pub(super) fault: Disruption,
}

/// Draws the faults of `seed`, sorted by time.
pub(super) fn draw(settings: &Chaos, seed: u64) -> Vec<Planned> {
    let rng = &mut stream(seed, Stream::Schedule, 4_800);
    // Each seed omits some kinds, because one fault can hide the effect of another. An outage hides the most.
    let is_chosen = |kind: &FaultKind| rng.chance(if *kind == FaultKind::Outage { 1 } else { 2 }, 3);
    let mut kinds: Vec<FaultKind> = settings.faults.iter().copied().filter(is_chosen).collect();
    // Many applications never feel these kinds, so a seed with no others could test nothing.
    if kinds.iter().all(|kind| matches!(kind, FaultKind::Compaction | FaultKind::LostReplies | FaultKind::ClockSkew)) {
        kinds.clone_from(&settings.faults);
    }
    // The cluster and each copy have up to this many faults at a time.
    let layers = pick(rng, &[(2, 1), (1, 2)]);
    let (end, longest) = (nanos(settings.duration) / TICK, (nanos(settings.longest_fault) / TICK).max(1));
    let mut schedule = Vec::new();
    let mut series = |layers: usize, fault: &dyn Fn(&mut Rng, Duration) -> Disruption| {
        let pause_max = (6 * SECOND / TICK).min(end).max(1);
        for _ in 0..layers {
            let mut at = rng.below(pause_max);
            while at < end {
                let span_max = pick(rng, &[(1, longest / 10), (2, longest)]).max(1);
                let span = (1 + rng.below(span_max)).min(end - at);
                let fault = fault(rng, Duration::from_nanos(span * TICK));
                schedule.push(Planned { at: at * TICK, fault });
                at += fault.span() / TICK + 1 + rng.below(pause_max);
            }
        }
    };
    let mut of_copies: Vec<fn(&mut Rng, usize, Duration) -> Disruption> = Vec::new();
    for kind in &kinds {
        match kind {
            FaultKind::Cluster => {
                series(layers, &|rng, span| Disruption::Cluster(cluster_fault(rng, settings.members, nanos(span))));
            }
            FaultKind::Compaction => series(1, &|_, _| Disruption::Compaction),
            FaultKind::Kill => of_copies.push(|_, copy, span| Disruption::Kill { copy, span }),
            FaultKind::Pause => of_copies.push(|_, copy, span| Disruption::Pause { copy, span }),
            FaultKind::Partition => of_copies.push(|_, copy, span| Disruption::Partition { copy, span }),
            FaultKind::LostReplies => of_copies.push(|_, copy, span| Disruption::LostReplies { copy, span }),
            FaultKind::ClockSkew => of_copies.push(clock_skew),
            FaultKind::Outage => {}
        }
    }
    for copy in (0..settings.copies).filter(|_| !of_copies.is_empty()) {
        series(layers, &|rng, span| of_copies[below(rng, of_copies.len())](rng, copy, span));
    }
    if kinds.contains(&FaultKind::Outage) && end > 0 {
        let outage = outage(rng, settings.members, end, longest);
        // A member that is killed again would restart before the end of the outage.
        let during = outage.at..outage.at + outage.fault.span();
        schedule.retain(|other| other.fault.kind() != FaultKind::Cluster || !during.contains(&other.at));
        schedule.push(outage);
    }
    schedule.sort_by_key(|fault| fault.at);
    schedule
}

/// Draws an outage that is over by `end`. Both `end` and `longest` are numbers of ticks.
fn outage(rng: &mut Rng, members: usize, end: u64, longest: u64) -> Planned {
    // The application must have its leases and watches first.
    let warm_up = end / 10;
    let ticks = if rng.chance(1, 2) { longest } else { longest - rng.below(longest.div_ceil(2)) }.min(end - warm_up);
    let span = Duration::from_nanos(ticks * TICK);
    let faults = [(1, Disruption::ClusterDown { span }), (u64::from(members > 1), Disruption::LostQuorum { span })];
    Planned { at: (warm_up + rng.below(end - warm_up - ticks + 1)) * TICK, fault: pick(rng, &faults) }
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

fn clock_skew(rng: &mut Rng, copy: usize, span: Duration) -> Disruption {
    let far = pick(rng, &[(3, 10_000), (1, 3_600_000)]);
    Disruption::ClockSkew { copy, millis: rng.below(2 * far + 1).cast_signed() - far.cast_signed(), span }
}
