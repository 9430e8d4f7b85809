//! The backups and online restores of a run, and the cluster that was lost before a run that awaits a restore.

use quorate_core::rng::Rng;

use super::{Setup, named_stream, pick};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::draw::below;
use crate::plan::schedule::{Fault, Mishap, Users};

/// Consecutive seeds form blocks of this size, and one seed of each block has restores.
const BLOCK: u64 = 6;
/// For a lost cluster, `quoratectl` takes the new revision from the clock, which skips about this many revisions.
pub(crate) const CLOCK_JUMP: u64 = 1 << 40;
/// The first backup is taken after this time, when the clients have written something.
const EARLIEST: Nanos = SECOND;
/// Members get aimed faults for this long after a restore has begun.
const DISRUPTION_SPAN: Nanos = SECOND;
/// The mishaps, with their weights.
const MISHAPS: [(u64, Mishap); 6] = [
    (14, Mishap::None),
    (5, Mishap::Crash),
    (2, Mishap::Abort),
    (2, Mishap::EarlyCommit),
    (1, Mishap::Hang),
    (2, Mishap::DryRun),
];

/// Returns the seed with this position among those that have restores.
pub(crate) fn nth_seed(position: u64) -> u64 {
    let block = position % (u64::MAX / BLOCK);
    block * BLOCK + named_stream(block, "restore-block").below(BLOCK)
}

/// Whether `seed` has restores.
pub(super) fn is_drawn(seed: u64) -> bool {
    nth_seed(seed / BLOCK) == seed
}

impl Setup {
    /// Whether the run may save or restore a backup.
    pub(crate) fn has_restores(&self) -> bool {
        self.awaits_restore || self.all_faults().any(|it| matches!(it, Fault::Backup { .. } | Fault::Restore { .. }))
    }

    /// Adds backups and restores to the schedule. In a quarter of the runs, the cluster also awaits its first restore.
    pub(super) fn draw_restores(&mut self) {
        let (rng, end) = (&mut named_stream(self.seed, "restores"), self.calm_from());
        // The backup of the lost cluster might exceed a small quota.
        self.awaits_restore = rng.chance(1, 4) && (self.policies.quota_bytes.is_none() || self.small_disks.is_some());
        let mut faults = Vec::new();
        if self.awaits_restore {
            self.add_restore(&mut faults, rng.below(2 * SECOND), rng);
        }
        for _ in 0..1 + rng.below(2 + end / (5 * SECOND)) {
            let at = EARLIEST + rng.below(end.saturating_sub(EARLIEST).max(1));
            let age_max = pick(rng, &[(1, 100 * MILLI), (2, SECOND), (2, at)]);
            let age = rng.below(age_max);
            faults.push((at - age, Fault::Backup { member: below(rng, self.members) }));
            self.add_restore(&mut faults, at, rng);
        }
        faults.retain(|(at, fault)| at + fault.span() < end);
        self.add_faults(faults.into_iter().map(|(at, fault)| (at / MICRO * MICRO, fault)).collect());
    }

    /// Adds a command that begins `at` that time. After a mishap, the operator usually repeats it.
    fn add_restore(&self, faults: &mut Vec<(Nanos, Fault)>, at: Nanos, rng: &mut Rng) {
        let mishap = pick(rng, &MISHAPS);
        let restore = Fault::Restore {
            age: pick(rng, &[(3, 0), (1, 1), (1, 2)]),
            jump: pick(rng, &[(2, 0), (1, 100), (2, CLOCK_JUMP)]),
            users: pick(rng, &[(1, Users::Keep), (1, Users::Replace)]),
            // The longer pauses outlast most leases of the workloads.
            pause: pick(rng, &[(3, 0), (3, 2 * SECOND), (2, 5 * SECOND)]),
            mishap,
            calls: 1 + rng.below(12),
        };
        faults.push((at, restore));
        if (self.classes.disrupt_transitions || self.classes.kill) && rng.chance(1, 2) {
            faults.push((at, Fault::DisruptTransitions { span: DISRUPTION_SPAN }));
        }
        if mishap != Mishap::None && rng.chance(3, 4) {
            let pause_max = pick(rng, &[(1, 50 * MILLI), (1, SECOND)]);
            self.add_restore(faults, at + rng.below(pause_max), rng);
        }
    }

    /// Returns the run of the lost cluster, which has the clients and the policies of this run, but no faults.
    pub(crate) fn lost_cluster(&self) -> Self {
        Self {
            // With the same seed, its members would choose the same lease IDs.
            seed: !self.seed,
            classes: super::Classes::default(),
            duration: 60 * SECOND,
            policies: super::Policies { uses_reference: true, ..self.policies },
            awaits_restore: false,
            small_disks: None,
            late_start: None,
            has_former_data: false,
            degraded_links: Vec::new(),
            schedule: Vec::new(),
            aimed_faults: Vec::new(),
            future: None,
            what_if: None,
            script: None,
            clients_from: 0,
            ..self.clone()
        }
    }
}
