//! The probability distributions of the values in a [`Setup`].

use quorate_core::rng::Rng;
use quorate_member::applier::Slices;

use super::policies::Policies;
use super::{Churn, Classes, Contest, ControlPlane, Knobs, MACHINES_MAX, Mix, Setup, Stream, is_crowded_with, stream};
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};

/// Draws one of the choices, each with a probability in proportion to its weight.
pub(crate) fn pick<T: Copy>(rng: &mut Rng, choices: &[(u64, T)]) -> T {
    let mut number = rng.below(choices.iter().map(|(weight, _)| weight).sum());
    for (weight, choice) in choices {
        if number < *weight {
            return *choice;
        }
        number -= weight;
    }
    unreachable!("the number is below the sum of all weights")
}

pub(super) fn ppm(rng: &mut Rng) -> i64 {
    let span = 2 * DRIFT_PPM_MAX as u64 + 1;
    rng.below(span) as i64 - DRIFT_PPM_MAX
}

/// How the membership changes, in a third of the seeds; and the clocks of the additional machines.
pub(super) fn churn(seed: u64, members: usize) -> (Option<Churn>, Vec<(u64, i64)>) {
    let rng = &mut stream(seed, Stream::Churn, 0);
    if !rng.chance(1, 3) {
        return (None, Vec::new());
    }
    let churn = churn_of(rng, members);
    (Some(churn), (members..churn.machines).map(|_| (rng.below(1_000 * SECOND), ppm(rng))).collect())
}

/// Draws how the membership changes in a cluster that has administrators.
pub(super) fn churn_of(rng: &mut Rng, members: usize) -> Churn {
    Churn {
        admins: pick(rng, &[(2, 1), (1, 2)]),
        machines: (members + pick(rng, &[(1, 1), (2, 2), (2, 3)])).min(MACHINES_MAX),
        pause: pick(rng, &[(1, 100), (2, 500), (1, 2_000)]) * MILLI,
        strict: rng.chance(1, 2),
        learners_max: pick(rng, &[(3, 1), (1, 3)]),
    }
}

/// Clients that contend. There are none with a quota, because the operator frees space by deleting keys, and only
/// contenders may delete theirs. They are rarer with users, because they leave no room for the operator's CORRUPT alarms.
pub(super) fn contest(seed: u64, policies: &Policies) -> Option<Contest> {
    let rng = &mut stream(seed, Stream::Contender, 1_000);
    let contest = contest_of(rng);
    let is_drawn = rng.chance(if policies.auth { 1 } else { 2 }, 3) && policies.quota_bytes.is_none();
    is_drawn.then_some(contest)
}

/// Draws the contenders of a run that has some.
pub(super) fn contest_of(rng: &mut Rng) -> Contest {
    Contest {
        contenders: pick(rng, &[(2, 2), (3, 4), (1, 8)]),
        is_election: rng.chance(1, 2),
        pause: pick(rng, &[(2, 2), (2, 10), (1, 60)]) * MILLI,
    }
}

/// The control plane, in a quarter of all runs. There is none with a quota, for the same reason as in [`contest`].
pub(super) fn control_plane(seed: u64, policies: &Policies) -> Option<ControlPlane> {
    let rng = &mut stream(seed, Stream::Controller, 1_000);
    let plane = control_plane_of(rng);
    let is_drawn = rng.chance(1, 3) && policies.quota_bytes.is_none();
    is_drawn.then_some(plane)
}

/// Draws the control plane of a run that has one.
pub(super) fn control_plane_of(rng: &mut Rng) -> ControlPlane {
    ControlPlane {
        controllers: pick(rng, &[(2, 2), (3, 3), (1, 5)]),
        objects: pick(rng, &[(1, 4), (3, 16), (2, 60)]),
        page: pick(rng, &[(1, 1), (2, 3), (2, 10), (1, 500)]),
        pause: pick(rng, &[(1, 10), (3, 30), (1, 200)]) * MILLI,
        compaction: pick(rng, &[(1, 300), (2, 2_000), (2, 8_000)]) * MILLI,
    }
}

/// Returns the fault classes that a cluster with `members` initial members and this workload can have.
pub(super) fn supported_classes(members: usize, churn: Option<&Churn>, policies: &Policies) -> Classes {
    // Rebuilding a member needs a majority of other members. Without one, the cluster could make no further changes.
    let is_static = members >= 3 && churn.is_none();
    let can_rebuild = is_static || churn.is_some();
    let machines = churn.map_or(members, |churn| churn.machines);
    Classes {
        wipe: machines >= 3,
        partition: machines >= 2,
        lossy_links: machines >= 2,
        transfer: machines >= 2,
        disrupt_leaders: machines >= 2,
        isolate_leaders: machines >= 2,
        log_bit_rot: machines >= 3,
        throttle: machines >= 2,
        swizzle: machines >= 3,
        flap: machines >= 2,
        divergence: can_rebuild,
        lose_state: can_rebuild,
        state_bit_rot: can_rebuild,
        // Stragglers need the probe to show that the others make progress. The probe can neither log in nor free space.
        straggler: is_static && !policies.restricts_clients(),
        ..Classes::all()
    }
}

/// Draws the fault classes. The run gets those that it [supports](supported_classes).
pub(super) fn classes(rng: &mut Rng, seed: u64, churn: Option<&Churn>) -> Classes {
    Classes {
        kill: rng.chance(1, 2),
        power: rng.chance(1, 2),
        // A lost disk is often skipped while the membership changes.
        wipe: rng.chance(1, 2) || (churn.is_some() && stream(seed, Stream::Flags, 1_002).chance(1, 2)),
        pause: rng.chance(1, 2),
        partition: rng.chance(1, 2),
        lossy_links: rng.chance(1, 2),
        slow_disk: rng.chance(1, 3),
        clock: rng.chance(1, 2),
        transfer: rng.chance(1, 3),
        disrupt_leaders: rng.chance(1, 3),
        log_bit_rot: rng.chance(1, 3),
        disk_error: rng.chance(1, 3),
        disk_full: rng.chance(1, 3),
        crash_point: rng.chance(1, 3),
        slow_apply: rng.chance(1, 3),
        throttle: rng.chance(1, 4),
        swizzle: rng.chance(1, 4),
        flap: rng.chance(1, 5),
        rolling_restart: rng.chance(1, 5),
        upgrade: stream(seed, Stream::Upgrade, 1_000).chance(1, 4) || is_crowded_with(seed, "upgrade"),
        // Always enabled with membership changes, because rebuilds that overlap with joins or removals are rare.
        divergence: churn.is_some() || stream(seed, Stream::Churn, 1_000).chance(2, 3),
        state_bit_rot: stream(seed, Stream::Churn, 1_001).chance(1, 2),
        lose_state: stream(seed, Stream::Churn, 1_002).chance(2, 3),
        isolate_leaders: stream(seed, Stream::Schedule, 1_001).chance(1, 6),
        disrupt_transitions: stream(seed, Stream::Schedule, 1_002).chance(1, if churn.is_some() { 2 } else { 3 }),
        straggler: stream(seed, Stream::Schedule, 1_000).chance(3, 5),
        lossy_requests: stream(seed, Stream::Schedule, 1_010).chance(2, 3),
        // The class has an effect only if the membership changes.
        lag_members: true,
        flags: stream(seed, Stream::Flags, 1_000).chance(2, 5),
        force: stream(seed, Stream::Flags, 1_001).chance(3, 5),
    }
}

/// Draws the start time of the last member in a cluster that bootstraps with only a majority. Such runs have no disk
/// losses, because one lost disk could lose all data before that member joins.
///
/// Exemption: with `--initial-cluster-majority`, one lost disk can lose all data. Such runs lose no disk.
pub(super) fn late_start(seed: u64, members: usize, churn: Option<&Churn>, classes: &Classes) -> Option<Nanos> {
    let rng = &mut stream(seed, Stream::LateStart, 0);
    let keeps_disks = !classes.wipe && !classes.log_bit_rot && !classes.lose_state;
    let is_late = rng.chance(1, 2) && members >= 3 && churn.is_none() && keeps_disks;
    is_late.then(|| rng.below(30 * SECOND))
}

/// The default mix of operations.
pub(super) const USUAL_MIX: Mix = Mix { puts: 35, ranges: 25, deletes: 12, txns: 25, compactions: 3, leases: 18 };

/// Draws the mix of operations. Half of the seeds use the default mix. The others omit some operations and favor
/// others. Every mix has puts, because otherwise there would be nothing to read.
pub(super) fn mix(seed: u64) -> Mix {
    let rng = &mut stream(seed, Stream::Workload, 1_000);
    let usual = USUAL_MIX;
    if rng.chance(1, 2) {
        return usual;
    }
    let mut vary = |weight: u64, least: u64| pick(rng, &[(1, least), (1, weight), (1, 3 * weight)]);
    Mix {
        puts: vary(usual.puts, 5),
        ranges: vary(usual.ranges, 0),
        deletes: vary(usual.deletes, 0),
        txns: vary(usual.txns, 0),
        compactions: vary(usual.compactions, 0),
        leases: vary(usual.leases, 0),
    }
}

pub(super) fn knobs(rng: &mut Rng, seed: u64, election: Nanos) -> Knobs {
    let limits = &mut stream(seed, Stream::Setup, 1);
    Knobs {
        heartbeat: election / 10,
        election,
        append_bytes_max: pick(rng, &[(1, 1), (1, 1_000), (2, 1 << 20)]),
        inflight_messages_max: pick(rng, &[(1, 1), (1, 4), (2, 256)]),
        inflight_bytes_max: pick(rng, &[(1, 2_000), (3, 16 << 20)]),
        catchup_entries: pick(rng, &[(1, 1), (1, 30), (2, 1_000)]),
        segment_bytes: pick(rng, &[(1, 8 << 10), (2, 64 << 10), (1, 1 << 20)]),
        lease_checkpoint: pick(rng, &[(1, 1), (1, 4), (2, 300)]) * SECOND,
        stream_bytes_max: pick(rng, &[(1, 200), (1, 4_000), (2, 1 << 20)]),
        fragment_bytes: pick(limits, &[(1, 100), (1, 2_000), (2, 2 << 20)]),
        ring_bytes_max: pick(rng, &[(1, 0), (1, 2_000), (2, 1 << 20)]),
        history_bytes_max: pick(rng, &[(1, 1), (1, 2_000), (2, 1 << 20)]),
        apply_inputs_max: pick(rng, &[(1, 1), (1, 4), (2, 1_000)]),
        flush_batches: pick(rng, &[(1, 1), (2, 20), (1, 500)]),
        read_retry: pick(rng, &[(1, 20), (1, 100), (2, 500)]) * MILLI,
        apply_lag_max: pick(limits, &[(1, 30), (4, 5_000)]),
        held_max: pick(limits, &[(1, 3), (4, 1_000)]),
        slices: Slices {
            chunk_bytes: pick(rng, &[(1, 500), (2, 4_000), (1, 1 << 20)]),
            batch_entries: pick(rng, &[(1, 1), (1, 5), (2, 2_048)]),
            compaction_keys: pick(rng, &[(1, 1), (1, 7), (2, 1_000)]),
        },
        start_spread: pick(rng, &[(3, 50), (1, 1_000)]) * MILLI,
    }
}

impl Setup {
    /// Returns the run's knobs with other limits for the log, the state and replication, which the members of a cluster need not
    /// share. The limits on throughput only rise, because the run's load was drawn for them.
    pub(crate) fn varied_knobs(&self, variant: usize) -> Knobs {
        let own = self.knobs;
        let other = knobs(&mut super::named_stream(variant as u64, "limits"), self.seed, own.election);
        Knobs {
            segment_bytes: other.segment_bytes,
            flush_batches: other.flush_batches,
            ring_bytes_max: other.ring_bytes_max,
            append_bytes_max: other.append_bytes_max.max(own.append_bytes_max),
            inflight_messages_max: other.inflight_messages_max.max(own.inflight_messages_max),
            slices: Slices { compaction_keys: other.slices.compaction_keys, ..own.slices },
            ..own
        }
    }
}

pub(super) fn network(rng: &mut Rng, election: Nanos) -> Quality {
    Quality {
        delay_min: pick(rng, &[(1, 20), (2, 200), (1, 5_000)]) * MICRO,
        // Delays stay short enough for elections to succeed.
        delay_tail: pick(rng, &[(2, 20 * MICRO), (4, 200 * MICRO), (2, 10 * MILLI), (1, election / 20)]),
        bandwidth: pick(rng, &[(3, 0), (1, 1 << 20)]),
        ..Quality::HEALTHY
    }
}

/// In a third of the seeds some links are worse than the others: to or from a member that is far away, with losses, or
/// with little bandwidth. Elections still succeed.
pub(super) fn degraded_links(setup: &Setup) -> Vec<(LinkSelector, Quality)> {
    let rng = &mut stream(setup.seed, Stream::Network, 1_000);
    let election = setup.knobs.election;
    let count = if setup.machines() >= 2 && rng.chance(1, 3) { 1 + rng.below(3) } else { 0 };
    let degraded = |_| {
        let links = links(rng, setup.machines());
        let far = Quality { delay_min: election / 40, delay_tail: election / 80, ..Quality::PERFECT };
        let ppm = |rng: &mut Rng| pick(rng, &[(1, 0), (1, 1_000), (2, 20_000)]);
        let bad = Quality {
            loss_ppm: ppm(rng),
            duplicate_ppm: ppm(rng),
            reorder_ppm: ppm(rng),
            reorder_delay_max: election / 2,
            ..Quality::PERFECT
        };
        let narrow = Quality { bandwidth: pick(rng, &[(1, 100_000), (2, 1 << 20)]), ..Quality::PERFECT };
        (links, pick(rng, &[(2, far), (2, bad), (1, narrow)]))
    };
    (0..count).map(degraded).collect()
}

/// Draws a link between two members.
pub(super) fn link(rng: &mut Rng, members: usize) -> (usize, usize) {
    let mut below = |bound: usize| usize::try_from(rng.below(bound as u64)).expect("few members");
    let from = below(members);
    (from, (from + 1 + below(members - 1)) % members)
}

/// Draws all links from a member, all links to a member, or a single link.
pub(super) fn links(rng: &mut Rng, members: usize) -> LinkSelector {
    let (from, to) = link(rng, members);
    let (from, to) = (Some(from), Some(to));
    pick(
        rng,
        &[(1, LinkSelector { from, to: None }), (1, LinkSelector { from: None, to }), (1, LinkSelector { from, to })],
    )
}
