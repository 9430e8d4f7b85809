//! The checks of a long archiving test. No bound on a cost depends on the archive's age.

use std::ops::Range;

use quorate_core::Blob;
use quorate_core::Revision;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rng::Rng;
use quorate_member::archive::{ReadError, Target, Timeline, read_timelines, restore, state_at};
use quorate_member::backend::Backend as _;

use super::cluster::{Cluster, KEYS, REPLAYED_MAX, date};
use super::{DAY, HOUR, MINUTE};
use crate::components::{Outcome, below};
use crate::devices::backend::SimBackends;
use crate::devices::bucket::{Condition, Objects};
use crate::devices::time::{Nanos, SECOND};
use crate::plan::draw::one_of;

/// The most names that an archiver may hold.
const NAMES_MAX: usize = 500;
/// An idle day may take this many requests, and each write four more.
const DAILY_REQUESTS_MAX: usize = 24 * 40;
const DAILY_HEAD_VERSIONS_MAX: usize = 32;
/// A day may add this many objects, and one for each fifty writes. Each fault may leave some segments unmerged.
const DAILY_OBJECTS_MAX: usize = 40;
const FAULT_OBJECTS_MAX: usize = 100;
/// A state may outlive the retention by this time: for the next base, an idle day, and dates that are days ahead.
const OVERDUE_MAX: Nanos = 8 * DAY;

pub(super) struct WrongClock {
    pub(super) period: Range<Nanos>,
    /// The error in seconds.
    pub(super) ahead: i64,
}

impl WrongClock {
    /// Returns the moment at which a clock with this error shows the true date of `moment`.
    fn shows_date_of(&self, moment: Nanos) -> Nanos {
        moment.saturating_add_signed(-self.ahead * SECOND.cast_signed())
    }
}

#[derive(Default)]
pub(super) struct Oracle {
    /// The true time of each revision, starting with revision 2.
    pub(super) writes: Vec<Nanos>,
    /// The time of each crash, and the number of writes before it.
    pub(super) restarts: Vec<(Nanos, usize)>,
    /// The time of each election that no crash has caused.
    pub(super) elections: Vec<Nanos>,
    pub(super) wrong_clocks: Vec<WrongClock>,
    /// The number of objects that each day was allowed to add, and the number at the end of the previous day.
    allowances: Vec<usize>,
    objects: usize,
}

/// A storage that has refused one kind of request for some minutes must be reported, whatever else succeeds.
pub(super) fn check_failures(cluster: &Cluster) -> Outcome {
    let is_lasting = cluster.refused_since.values().any(|since| since + 10 * MINUTE < cluster.now);
    let is_reported = cluster.report().failing.iter().any(|(_, time)| time.as_secs() >= 5 * 60);
    let condition = cluster.bucket.condition;
    suspect_unless!(
        is_reported || !is_lasting || condition == Condition::Flaky,
        "{condition:?} gives {:?}",
        cluster.report()
    );
    Ok(())
}

impl Oracle {
    /// Checks the day that has just ended, and in which `faults` began or ended.
    pub(super) fn check_day(&mut self, cluster: &mut Cluster, faults: &[Nanos], rng: &mut Rng) -> Outcome {
        let (now, report) = (cluster.now, cluster.report());
        let has_all = report.restorable.map(|point| point.revision) == Some(self.revision_at(now));
        suspect_unless!(has_all && report.failing.is_empty(), "the archive has not recovered: {report:?}");
        let retention = cluster.config.retention.map_or(0, |retention| retention.as_secs() * SECOND);
        self.check_costs(cluster, faults.len(), retention)?;

        // A large archive is read less often.
        let objects = &mut cluster.bucket.objects;
        if below(rng, objects.0.len()) > 300 {
            return Ok(());
        }
        let timelines = read_timelines(objects)?;
        let [timeline] = &timelines[..] else { return Err("the cluster has left its timeline".into()) };
        let oldest = self.time_of(timeline.bases().next().ok_or("there is no base")?.revision);
        suspect_unless!(now <= oldest + retention + OVERDUE_MAX, "a base of day {} has not expired", oldest / DAY);
        // A clock that is ahead may shorten the retention by one base interval.
        self.check_retained(timeline, (now + DAY).saturating_sub(retention))?;
        for sample in 0..6 {
            let span = one_of(rng, &[10 * SECOND, MINUTE, 3 * HOUR]);
            let moment = match faults {
                [_, ..] if sample > 1 => (one_of(rng, faults) + rng.below(2 * span)).saturating_sub(span),
                _ => oldest + rng.below(now - oldest),
            };
            self.check_time(timeline, objects, moment, oldest, sample == 0)?;
        }
        Ok(())
    }

    fn revision_at(&self, moment: Nanos) -> Revision {
        Revision(1 + self.writes.partition_point(|at| *at <= moment) as i64)
    }

    fn time_of(&self, revision: Revision) -> Nanos {
        usize::try_from(revision.0 - 2).map_or(0, |position| self.writes[position])
    }

    fn is_clock_wrong(&self, moment: Nanos) -> bool {
        self.wrong_clocks.iter().any(|clock| clock.period.contains(&moment))
    }

    fn check_costs(&mut self, cluster: &mut Cluster, faults: usize, retention: Nanos) -> Outcome {
        let (costs, objects) = (std::mem::take(&mut cluster.costs), cluster.bucket.objects.0.len());
        let requests_max = DAILY_REQUESTS_MAX + 4 * costs.writes + self.objects.saturating_sub(objects);
        suspect_unless!(costs.requests <= requests_max || faults > 0, "too many requests: {costs:?}");
        suspect_unless!(costs.names_max <= NAMES_MAX && costs.head_versions <= DAILY_HEAD_VERSIONS_MAX, "{costs:?}");
        let allowance = DAILY_OBJECTS_MAX + costs.writes / 50 + costs.writes.min(faults * FAULT_OBJECTS_MAX);
        suspect_unless!(objects <= self.objects + allowance, "the objects grow from {} to {objects}", self.objects);
        self.objects = objects;
        self.allowances.push(allowance);
        let days = usize::try_from((retention + OVERDUE_MAX) / DAY)?;
        suspect_unless!(objects <= self.allowances.iter().rev().take(days).sum(), "the archive has {objects} objects");
        Ok(())
    }

    /// Each revision since `start` must be restorable, or be in a gap that a crash has caused and a writer has marked.
    fn check_retained(&self, timeline: &Timeline, start: Nanos) -> Outcome {
        // A revision that has got too early a date may expire with the preceding ones.
        let Some(start) = self.writes.iter().find(|at| **at >= start && !self.is_clock_wrong(**at)) else {
            return Ok(());
        };
        let (first, ranges) = (self.revision_at(*start), timeline.ranges());
        let is_kept = ranges[0].first.revision <= first || self.is_near_crash(first);
        require!(is_kept, "revision {first} of day {} has expired", start / DAY);
        for (range, next) in ranges.iter().zip(&ranges[1..]).filter(|(range, _)| range.last.revision >= first) {
            let is_known = timeline.is_known_gap(range.last, next.first) && self.is_near_crash(range.last.revision);
            require!(is_known, "a gap follows {range}");
        }
        Ok(())
    }

    /// Whether a crash may have lost `revision` or its date, before a storage fault let the leader upload it.
    fn is_near_crash(&self, revision: Revision) -> bool {
        let time = self.time_of(revision);
        let is_near = |writes: usize| {
            writes.abs_diff(revision.0 as usize) <= REPLAYED_MAX || self.writes[writes - 1].abs_diff(time) <= 6 * HOUR
        };
        self.restarts.iter().any(|(_, writes)| is_near(*writes))
    }

    /// Whether the leader may have changed before it could upload `revision`. A storage fault lasts for up to five hours.
    fn may_be_inherited(&self, revision: Revision) -> bool {
        let Some(&time) = self.writes.get(revision.0 as usize - 2) else { return false };
        let mut changes = self.elections.iter().chain(self.restarts.iter().map(|(at, _)| at));
        changes.any(|at| (time..time + 6 * HOUR).contains(at))
    }

    /// Whether `revision` was current at `moment`. Clocks that differ by a second count as one.
    fn is_state_at(&self, moment: Nanos, revision: Revision) -> bool {
        (self.revision_at(moment.saturating_sub(SECOND))..=self.revision_at(moment + SECOND)).contains(&revision)
    }

    /// Whether `clock` showed the date of `moment` at `revision`, and a reader cannot know that the date also occurred at `moment`.
    ///
    /// Exemption: an export by time may select the wrong state if a clock went back near a crash, or if a member leads
    /// right after its restart and its clock is ahead of its predecessor's.
    fn is_shown(&self, clock: &WrongClock, moment: Nanos, revision: Revision) -> bool {
        let shown = clock.shows_date_of(moment);
        let step_back = if clock.ahead < 0 { clock.period.start } else { clock.period.end };
        let is_undated = clock.period.contains(&moment) || self.is_near_crash(self.revision_at(step_back));
        is_undated && clock.period.contains(&shown) && self.is_state_at(shown, revision)
    }

    /// Whether the dates have jumped over that of `moment` at `revision`, because a member took over right after its restart.
    /// Such a member cannot compare its clock with its predecessor's.
    fn is_skipped(&self, clock: &WrongClock, moment: Nanos, revision: Revision) -> bool {
        let shown = clock.shows_date_of(moment);
        let jumps = moment.min(shown).max(clock.period.start)..=moment.max(shown).min(clock.period.end);
        let is_takeover = |&(at, _): &(Nanos, usize)| {
            let may_jump = at <= *jumps.end() && *jumps.start() <= at + MINUTE;
            may_jump && (self.revision_at(at)..=self.revision_at(at + MINUTE)).contains(&revision)
        };
        clock.period.contains(&moment) && self.restarts.iter().any(is_takeover)
    }

    /// The date of `moment` must give the state that the cluster had then, or be refused for a reason. Another state is right
    /// only if a wrong clock has [shown](Self::is_shown) or [skipped](Self::is_skipped) that date.
    fn check_time(
        &self,
        timeline: &Timeline,
        objects: &mut Objects,
        moment: Nanos,
        oldest: Nanos,
        exports: bool,
    ) -> Outcome {
        let (time, expected) = (date(moment, 0), self.revision_at(moment));
        let named = match state_at(timeline, time, objects) {
            Ok(point) => point.revision,
            Err(error @ (ReadError::Ambiguous { .. } | ReadError::Unrestorable { .. })) => {
                let has_wrong_dates = self.wrong_clocks.iter().any(|clock| clock.period.end + DAY > oldest);
                let is_inside = timeline.ranges().iter().any(|it| it.first.time <= time && time <= it.last.time);
                let has_reason = has_wrong_dates || !is_inside || self.is_near_crash(expected) || !objects.1.is_empty();
                require!(has_reason || self.may_be_inherited(expected.next()), "revision {expected}: {error}");
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        let is_right = self.is_state_at(moment, named)
            || self
                .wrong_clocks
                .iter()
                .any(|clock| self.is_shown(clock, moment, named) || self.is_skipped(clock, moment, named));
        require!(is_right, "{time} of day {} gives revision {named}, not {expected}", moment / DAY);
        if exports { check_export(timeline, objects, Target::Time(time), named) } else { Ok(()) }
    }
}

/// An export of `target` must have the keys of `revision`, unless it needs an unreadable object.
pub(super) fn check_export(timeline: &Timeline, objects: &mut Objects, target: Target, revision: Revision) -> Outcome {
    let restored = match restore(timeline, target, objects, &mut SimBackends::new(Rng::new(0), 1)) {
        Err(ReadError::Unrestorable { problems, .. }) if problems.iter().any(|it| objects.1.contains(&it.name)) => {
            return Ok(());
        }
        result => result?,
    };
    let all = RangeRequest::new(KeyRange::From(Blob::copy(&[0])));
    let mut kvs = restored.store.view().range(&restored.backend.snapshot(), &all).map_err(|it| it.to_string())?.kvs;
    kvs.sort_by_key(|kv| kv.mod_revision);
    let expected = ((revision.0 - KEYS + 1).max(2)..=revision.0).map(|it| Blob::copy(it.to_string().as_bytes()));
    require!(kvs.iter().map(|kv| kv.value.clone()).eq(expected), "{target} is exported as {kvs:?}");
    Ok(())
}
