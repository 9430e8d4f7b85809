//! The pace of a run: its length, its load, and the periods in which clients are silent.
//!
//! Most of the CPU time of a minute under full load is spent between the faults, and constant traffic hides a lost
//! wake-up or a missing retry, because the next request repairs it. Most seeds therefore get a *short* run.

use super::faults::draw_schedule;
use super::parts::Part;
use super::{Choices, Classes, Setup, Stream, pick, restores, small_disks, stream};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::schedule::{Fault, ScheduledFault};

/// The number of the first random stream of this module.
const STREAM: usize = 4_800;

/// One seed in this many keeps the full length and load, because some bugs need a large store or a long log.
const STEADY_ONE_IN: u64 = 40;

/// A short run that keeps a fault gets no new ones after this time.
const CALM_FROM: Nanos = 6 * SECOND;
/// The duration of a short run that keeps a fault.
const LASTING_DURATION: Nanos = 18 * SECOND;

impl Setup {
    /// Generates the run that `quorate-sim` performs for `seed`.
    #[must_use]
    pub(crate) fn generate(seed: u64, mut choices: Choices) -> Self {
        if choices.is_migration {
            return Self::draw_migration(seed);
        }
        choices.has_small_disks |= choices.faults.is_none() && small_disks::is_drawn(seed);
        choices.has_small_disks &= !choices.skips_fsync;
        let steady = Self::draw_steady(seed, choices);
        let is_drawn = stream(seed, Stream::Setup, STREAM).chance(1, STEADY_ONE_IN) && !choices.skips_fsync;
        let is_steady = choices.duration.is_some() || is_drawn;
        let mut setup = if is_steady { steady } else { steady.shortened() };
        if !is_steady && choices.faults.is_none() && !choices.skips_fsync {
            setup.draw_focus(setup.keeps_fault());
        }
        // This class needs administrators, who exclude stragglers.
        if choices.faults.is_some_and(|faults| faults.lag_members && !faults.straggler) {
            setup.switch(Part::Admins, true);
        }
        if choices.has_small_disks && choices.faults.is_none_or(|faults| faults.disk_full) {
            setup.schedule_disk_pressure(choices.faults.unwrap_or_else(Classes::all));
        }
        if !is_steady && setup.keeps_fault() {
            setup.keep_fault();
        }
        if choices.faults.is_some_and(|faults| !faults.clock) || choices.skips_fsync {
            // Seeds with v2 clients draw these faults without their class.
            setup.schedule.retain(|it| !matches!(it.fault, Fault::WallClock { .. }));
        }
        let mut setup = setup.completed();
        if restores::is_drawn(seed) && choices.faults.is_none() && !choices.skips_fsync {
            setup.draw_restores();
        }
        if !choices.skips_fsync {
            setup.draw_histories();
        }
        setup
    }

    /// Turns a steady run into a short one. This may change only the values that a schedule file can set.
    pub(super) fn shortened(mut self) -> Self {
        let rng = &mut stream(self.seed, Stream::Setup, STREAM + 1);
        self.clients = pick(rng, &[(1, 2), (2, 4), (1, 8)]);
        self.think = SECOND * self.clients as u64 / pick(rng, &[(1, 10), (2, 40), (1, 100)]);
        self.watchers = self.watchers.min(pick(rng, &[(2, 1), (1, 3)]));
        self.keys = self.keys.min(pick(rng, &[(1, 8), (1, 40)]));
        if let Some(contest) = &mut self.contest {
            contest.contenders = contest.contenders.min(pick(rng, &[(1, 0), (1, 2), (1, 3)]));
            contest.pause *= 4;
        }
        if let Some(churn) = &mut self.churn {
            // A learner has to be added and to catch up before it can be promoted.
            churn.pause /= 2;
        }
        if let Some(plane) = &mut self.control_plane {
            (plane.controllers, plane.pause) = (2, 3 * plane.pause);
        }
        // A short run writes little, so it needs lower limits to rotate its log and to send snapshots.
        let knobs = &mut self.knobs;
        knobs.catchup_entries = knobs.catchup_entries.min(pick(rng, &[(1, 1), (1, 10), (2, 1_000)]));
        knobs.flush_batches = knobs.flush_batches.min(pick(rng, &[(1, 5), (1, 50)]));
        knobs.segment_bytes = knobs.segment_bytes.min(pick(rng, &[(2, 8 << 10), (1, 64 << 10)]));
        // Heartbeats would dominate the cost with a shorter timeout, and a longer one leaves time for few elections.
        knobs.election = knobs.election.clamp(300 * MILLI, SECOND);
        knobs.heartbeat = knobs.election / pick(rng, &[(3, 5), (1, 10)]);

        self.duration = pick(rng, &[(2, 6), (2, 10), (1, 16)]) * SECOND;
        if self.keeps_fault() {
            // The others must have time to elect a leader, and to work without the faulty member.
            let election = self.knobs.election.min(500 * MILLI);
            (self.duration, self.knobs.election, self.knobs.heartbeat) = (CALM_FROM, election, election / 5);
        }
        self.late_start = self.late_start.map(|delay| delay / 60 * (self.duration / SECOND) / MICRO * MICRO);
        self.schedule = self.compressed_schedule(pick(rng, &[(1, 1), (2, 2), (2, 4)]));
        self
    }

    /// Whether a short run keeps a fault. That is useful only if the other members can form a healthy majority.
    fn keeps_fault(&self) -> bool {
        let is_drawn = match self.small_disks {
            Some(_) => self.has_ample_majority(),
            None => stream(self.seed, Stream::Setup, STREAM + 5).chance(1, 4),
        };
        is_drawn && self.members >= 3 && self.degraded_links.is_empty() && !self.skips_fsync()
    }

    /// Returns the time of an administrator's next request, which is due `at`. In half of the runs that keep a fault, the
    /// membership stays as it is too, even if a learner still waits for its promotion.
    pub(crate) fn next_change_at(&self, at: Nanos) -> Nanos {
        let rests = at > self.calm_from() && stream(self.seed, Stream::Setup, STREAM + 6).chance(1, 2);
        if rests { at.max(self.duration) } else { at }
    }

    /// Returns the time after which the members get no new faults.
    pub(crate) fn calm_from(&self) -> Nanos {
        if self.keeps_fault() && self.duration == LASTING_DURATION { CALM_FROM } else { self.duration }
    }

    /// Prolongs the run. The latest fault of one member lasts until the new end, and all others stop at the former end. The
    /// other members then work without it for a long time, whatever the run's workload is.
    fn keep_fault(&mut self) {
        let calm = self.duration;
        (self.duration, self.think) = (LASTING_DURATION, 2 * self.think);
        self.churn.iter_mut().for_each(|churn| churn.pause *= 2);
        self.contest.iter_mut().for_each(|contest| contest.pause *= 2);
        let kept = self.schedule.iter().rposition(|it| match it.fault {
            Fault::DiskFull { .. } => true,
            Fault::LossyLinks { .. } => false,
            Fault::Cut { from, to, .. } => from.max(to) < self.members,
            fault => fault.members().is_power_of_two() && fault.members() < 1 << self.members && fault.span() > 0,
        });
        for (position, ScheduledFault { at, fault }) in self.schedule.iter_mut().enumerate() {
            *fault = fault.map_spans(|span| {
                if kept == Some(position) { self.duration - *at } else { span.min(calm.saturating_sub(*at)) }
            });
        }
    }

    /// Draws the faults of a run that is `factor` times as long, and compresses them into this run.
    fn compressed_schedule(&self, factor: u64) -> Vec<ScheduledFault> {
        let mut stretched = self.clone();
        stretched.duration *= factor;
        stretched.knobs.election *= factor;
        let compress = |time: Nanos| time / factor / MICRO * MICRO;
        let faults = draw_schedule(&stretched).into_iter();
        faults.map(|it| ScheduledFault { at: compress(it.at), fault: it.fault.map_spans(compress) }).collect()
    }

    /// Whether the final phase waits for slow events: the expiry of all leases, and periodic progress notifications.
    /// These waits cost more than the faults of a short run, so only a quarter of the seeds have them.
    pub(crate) fn has_long_ending(&self) -> bool {
        stream(self.seed, Stream::Setup, STREAM + 3).chance(1, 4)
    }

    /// Returns the factor by which watch clients act more often during the faults. It is 1 in runs of 20 s or more.
    pub(crate) fn watcher_haste(&self) -> u64 {
        let haste = pick(&mut stream(self.seed, Stream::Setup, STREAM + 4), &[(1, 1), (2, 4), (1, 12)]);
        if self.duration < 20 * SECOND { haste } else { 1 }
    }

    /// If clients are silent at the time `now` of the fault phase, returns the end of that period. In half of the
    /// seeds, a third of all periods are silent.
    pub(crate) fn silent_until(&self, now: Nanos) -> Option<Nanos> {
        let rng = &mut stream(self.seed, Stream::Setup, STREAM + 2);
        let period = pick(rng, &[(4, None), (1, Some(200)), (2, Some(1_000)), (1, Some(2_500))])? * MILLI;
        let number = now / period;
        let is_silent = now < self.duration && number > 0 && rng.split(number).chance(1, 3);
        is_silent.then(|| ((number + 1) * period).min(self.duration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_runs_are_short_light_and_denser_with_faults() {
        let generated = (0..400).map(|seed| Setup::generate(seed, Choices::default()));
        let short: Vec<_> = generated.filter(|setup| setup.duration < 60 * SECOND).collect();
        assert!((360..400).contains(&short.len()), "{}", short.len());
        let steady: Vec<_> = short.iter().map(|setup| Setup::draw(setup.seed, None)).collect();
        let requests_per_fault = |setups: &[Setup]| {
            let requests: u64 = setups.iter().map(|it| it.clients as u64 * it.duration / it.think).sum();
            requests / setups.iter().map(|it| it.basic_faults().count() as u64).sum::<u64>()
        };
        assert!(5 * requests_per_fault(&short) < requests_per_fault(&steady));
    }
}
