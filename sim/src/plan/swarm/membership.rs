//! The runs in which the membership changes often, members miss such changes, and a learner grows old.
//!
//! Under the usual faults most requests of an administrator fail, and a member refuses strict changes for its first 5 s. Some
//! seeds therefore *focus* on the membership, and have few other faults.

use quorate_core::entry::{BASELINE, FEATURE_LEVEL};

use super::parts::Part;
use super::{Setup, named_stream, pick};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::draw::{below, one_of};
use crate::plan::schedule::Fault;

/// A focused run has no faults before this time, so that its learner can join.
const JOINED: Nanos = 2 * SECOND;

impl Setup {
    /// Makes some short runs focus on the membership. This may change only the values that a schedule file can set.
    pub(super) fn draw_focus(&mut self, keeps_fault: bool) {
        let rng = &mut named_stream(self.seed, "membership-focus");
        let has_old_build = self.first_level() < FEATURE_LEVEL;
        let is_drawn = rng.chance(if has_old_build { 2 } else { 1 }, 3);
        // Administrators exclude stragglers and late starts, and a small disk needs its own faults.
        if !is_drawn || self.has_outage() || self.late_start.is_some() || self.small_disks.is_some() {
            return;
        }
        self.switch(Part::Admins, true);
        self.switch(Part::StrictChanges, false);
        self.churn.iter_mut().for_each(|churn| churn.pause = churn.pause.min(150 * MILLI));
        // A member that is away for a second needs a snapshot.
        self.knobs.catchup_entries = self.knobs.catchup_entries.min(pick(rng, &[(3, 1), (1, 1_000)]));
        self.knobs.flush_batches = self.knobs.flush_batches.min(5);
        if !keeps_fault {
            self.duration = self.duration.max(10 * SECOND);
        }
        self.schedule.retain(|it| match it.fault {
            Fault::Upgrade { .. } => !has_old_build,
            _ => it.at >= JOINED && rng.chance(1, 3),
        });
        // Few drawn upgrades of a short run are complete, so a learner would seldom see the level rise.
        if has_old_build {
            let level = BASELINE.0.max(self.first_level().0 + 1);
            let (machines, first) = (self.machines(), below(rng, self.machines()));
            let upgrade = |turn: usize| {
                let fault = Fault::Upgrade { member: (first + turn) % machines, level, down: 100 * MILLI };
                (2 * JOINED + turn as u64 * 200 * MILLI, fault)
            };
            self.add_faults((0..machines).map(upgrade).collect());
        }
    }
}

/// Draws the faults of the class `lag-members`, with their times.
pub(super) fn draw(setup: &Setup) -> Vec<(Nanos, Fault)> {
    if !setup.classes.lag_members || !setup.has(Part::Admins) {
        return Vec::new();
    }
    let (rng, end) = (&mut named_stream(setup.seed, "lag-members"), setup.calm_from());
    let lag = Fault::LagMembers { span: end.saturating_sub(JOINED) };
    let mut faults = Vec::from_iter(rng.chance(5, 6).then_some((JOINED.min(end), lag)));
    // The learner gets the first spare machine.
    let learner = setup.members;
    if learner == setup.machines() || (rng.chance(1, 3) && setup.first_level() == FEATURE_LEVEL) {
        return faults;
    }
    let kept = pick(rng, &[(2, setup.duration), (1, end / 3 * 2 / MICRO * MICRO)]);
    faults.push((0, Fault::KeepLearner { span: kept }));
    let mut at = JOINED + rng.below(1_000) * MILLI;
    while at < kept.min(end) {
        let span = (50 + rng.below(2_000)) * MILLI;
        let events = [
            Fault::Kill { member: learner, down: span },
            Fault::Partition { side: 1 << learner, span },
            Fault::Transfer { member: below(rng, setup.members) },
        ];
        faults.push((at, one_of(rng, &events)));
        at += span + rng.below(end / 4) / MICRO * MICRO;
    }
    faults
}
