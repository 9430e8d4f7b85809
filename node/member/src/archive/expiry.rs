//! Finds the expired objects. A *pass* lists a timeline from its oldest end, chooses the base that becomes the first one,
//! and deletes everything before that base.
//!
//! The leader chooses a base that has expired and is not the newest one. No earlier object may have a date within the
//! retention time, and no segment may pass over the base. It then deletes all earlier objects, the bases first.
//!
//! - A date that is ahead of the clock and of both newest bases, by more than a base interval, protects nothing.
//! - A base that is dated before an earlier candidate is not chosen.
//! - Without a new base, a new leader trusts its clock only after two base intervals.
//! - The present date is the earliest one according to the clock and to the two newest bases, so one wrong reading
//!   expires nothing.
//! - A leader that has seen the dates jump ahead does not take the date from two bases that are less than half a base
//!   interval apart.
//! - An object that cannot be deleted is skipped, and is reported until a retry succeeds. Locked young objects do not
//!   delay expiry.
//! - Each pass remembers the oldest base that it had to keep. If the same leader's next pass misses that base, it
//!   reports a gap.

use std::time::Duration;

use quorate_core::reach;
use quorate_core::{Instant, LogIndex};

use super::lane::Lane;
use super::listing::{Listing, Parts};
use super::object::{Id, Name, Point, WallTime};
use super::sweeper::Sweeper;
use super::turn::Turn;

/// About this many bases expire for each new base or base interval, so a clock that stays wrong cannot empty the archive
/// at once.
const EXPIRED_BASES_MAX: usize = 2;
/// The limit for a pass that the operator has ordered. It only bounds the memory.
const ORDERED_BASES_MAX: usize = 100_000;
/// A pass considers this many further bases, in case a segment passes over those that it would choose.
const SPARE_BASES: usize = 16;

/// A date, and the moment at which it applied.
type Reading = (WallTime, Instant);

/// The objects that a pass has found expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// Their number.
    pub objects: u64,
    /// The oldest state that stays, unless no base has expired.
    pub first: Option<Point>,
}

#[derive(Default)]
pub(super) struct Expiry {
    /// The result of the latest pass.
    pub(super) preview: Preview,
    pub(super) lane: Lane,
    /// The number of the operator's orders, and of those that were carried out.
    pub(super) orders: (u64, u64),
    /// The date on the operator's clock at the latest order.
    pub(super) ordered_at: WallTime,
    /// The storage has deleted a base before its time, for example because of a lifecycle rule.
    pub(super) has_found_loss: bool,
    /// The oldest base that the previous pass had to keep.
    kept: Option<LogIndex>,
    /// The two newest bases.
    bases: Option<[Point; 2]>,
    /// A reading that limits the wall clock, and the one that will replace it.
    readings: [Reading; 2],
    /// The first base after the previous pass. Objects before it may be locked.
    floor: LogIndex,
    /// No further base expires before this time.
    rests_until: Instant,
    is_due: bool,
    pass: Option<Pass>,
}

struct Pass {
    timeline: Id,
    order: u64,
    /// Dates up to this one have expired.
    expired: WallTime,
    /// Dates after this one are wrong, and protect nothing.
    plausible: WallTime,
    /// The first base must precede this index.
    limit: LogIndex,
    /// The first base is among this many candidates.
    quota: usize,
    candidates: Vec<LogIndex>,
    /// The date of the last candidate. A later base with an earlier date may be much younger than it looks.
    latest: WallTime,
    /// Whether the listing has passed the last possible candidate, and the first complete base after that.
    is_past_candidates: bool,
    kept: Option<LogIndex>,
    /// The value of `kept` in the previous pass, until that base is listed.
    expected: Option<LogIndex>,
    parts: Parts,
    found: Preview,
    stage: Stage,
    listing: Listing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    FindBases,
    CheckLog,
    /// Bases go first, because readers would see a gap after a base whose segments are deleted.
    DeleteBases(LogIndex),
    DeleteLog(LogIndex),
    Finished,
}

impl Expiry {
    /// Asks for a pass, given the newest bases that a survey has found.
    ///
    /// One wrong clock must not expire anything. The date that counts is therefore the earliest one according to the
    /// wall clock and to each of the two newest bases. Without new bases, an earlier reading of the clock takes their place.
    pub(super) fn prepare<S>(&mut self, bases: &[Name], turn: &Turn<'_, S>) {
        let (bases, now) = (bases.last_chunk().map(|bases| bases.map(|base| base.end)), turn.now());
        let (reading, interval) = ((turn.backlog.now(), now), turn.config.base_interval);
        let is_new = bases != self.bases;
        if let Some([earlier, newest]) = bases.filter(|bases| is_new && !self.share_a_jump(*bases, now, interval)) {
            self.readings = [(newest.time.min(earlier.time.plus(interval)), now), reading];
            self.rests_until = now;
        } else if now.since(self.readings[1].1) >= 2 * interval {
            self.readings = [self.readings[1], reading];
        }
        (self.bases, self.is_due) = (bases, true);
    }

    /// Returns whether two bases were written in quick succession, and both are dated far ahead of this leader's earlier
    /// reading. They then do not confirm each other, because one brief error of the clock may have dated both.
    fn share_a_jump(&self, [earlier, newest]: [Point; 2], now: Instant, interval: Duration) -> bool {
        self.bases.is_some()
            && newest.time.distance(earlier.time) < interval / 2
            && earlier.time.min(newest.time) > self.trusted_date(now + interval)
    }

    /// Returns the date at the moment `at`, according to the reading that limits the wall clock.
    fn trusted_date(&self, at: Instant) -> WallTime {
        let [(date, moment), _] = self.readings;
        date.plus(at.since(moment))
    }

    /// Gives up the running pass.
    pub(super) fn cancel(&mut self) {
        (self.pass, self.lane) = Default::default();
    }

    pub(super) fn measure(&self) -> usize {
        self.pass.as_ref().map_or(0, |pass| pass.candidates.len() + pass.parts.0.len())
    }

    /// `cursor` is the state at which the writer's next segment starts. Without a `sweeper`, the pass only counts.
    /// Returns whether a pass has just ended.
    pub(super) fn advance<S>(
        &mut self,
        timeline: Id,
        cursor: Point,
        mut sweeper: Option<&mut Sweeper>,
        turn: &mut Turn<'_, S>,
    ) -> bool {
        if self.pass.is_none() && std::mem::take(&mut self.is_due) {
            self.pass = turn.config.retention.and_then(|retention| self.begin(timeline, cursor, retention, turn));
            if self.pass.is_none() {
                (self.orders.1, self.preview) = (self.orders.0, Preview::default());
            }
        }
        let Some(pass) = &mut self.pass else { return false };
        // A page is requested only after the objects of the previous one were deleted.
        while sweeper.as_ref().is_none_or(|it| it.has_passed(self.floor)) || self.lane.is_running() {
            if pass.stage == Stage::Finished {
                (self.orders.1, self.preview, self.pass) = (pass.order, pass.found, None);
                return true;
            }
            let Some(page) = pass.listing.next(&mut self.lane, turn) else { return false };
            if page.names.into_iter().all(|name| pass.visit(name, sweeper.as_deref_mut())) && !page.is_last {
                continue;
            }
            if pass.stage == Stage::FindBases {
                self.has_found_loss |= pass.expected.zip(pass.kept).is_some_and(|(expected, kept)| expected < kept);
                self.kept = pass.kept;
            }
            pass.finish_stage(self.floor);
            if let (Stage::DeleteBases(first), Some(_)) = (pass.stage, &sweeper) {
                self.floor = first;
                if pass.candidates[0] < first {
                    self.rests_until = turn.now() + turn.config.base_interval;
                }
            }
        }
        false
    }

    fn begin<S>(&self, timeline: Id, cursor: Point, retention: Duration, turn: &Turn<'_, S>) -> Option<Pass> {
        let [earlier, newest] = self.bases?;
        let clock = turn.backlog.now();
        let (today, bases) = if self.orders.0 > self.orders.1 {
            (clock.min(self.ordered_at), ORDERED_BASES_MAX)
        } else {
            let bases = if self.rests_until <= turn.now() { EXPIRED_BASES_MAX } else { 0 };
            (clock.min(self.trusted_date(turn.now())), bases)
        };
        Some(Pass {
            timeline,
            order: self.orders.0,
            expired: today.minus(retention)?,
            plausible: clock.max(earlier.time).max(newest.time).plus(turn.config.base_interval),
            limit: newest.index.min(cursor.index),
            quota: bases + 1,
            candidates: Vec::new(),
            latest: WallTime(0),
            is_past_candidates: false,
            kept: None,
            expected: self.kept,
            parts: Parts::default(),
            found: Preview::default(),
            stage: Stage::FindBases,
            listing: Listing::bases(timeline, self.floor),
        })
    }
}

impl Pass {
    /// Returns whether the stage needs further names.
    fn visit(&mut self, name: Name, sweeper: Option<&mut Sweeper>) -> bool {
        let (start, end) = (name.start().index, name.end.index);
        let is_retained = self.expired < name.end.time && name.end.time <= self.plausible;
        match self.stage {
            Stage::FindBases => {
                let (is_complete, _) = self.parts.add(name);
                self.expected.take_if(|expected| is_complete && *expected == end);
                self.is_past_candidates |= is_retained || end >= self.limit;
                if self.is_past_candidates {
                    self.kept = is_complete.then_some(end);
                    return !is_complete;
                }
                let is_old = (self.latest..=self.expired).contains(&name.end.time);
                if is_complete && is_old && self.candidates.last() != Some(&end) {
                    self.candidates.push(end);
                    self.latest = name.end.time;
                }
                self.candidates.len() < self.quota + SPARE_BASES
            }
            Stage::CheckLog => {
                // A segment that passes over a base needs the objects before that base.
                self.candidates.retain(|base| *base <= start || (*base >= end && !is_retained));
                self.first().is_some_and(|first| start < first)
            }
            Stage::DeleteBases(first) | Stage::DeleteLog(first) if start < first => {
                self.found.objects += u64::from(end <= first);
                if let Some(sweeper) = sweeper {
                    reach!(ObjectExpired);
                    sweeper.add((end <= first).then_some(name));
                }
                true
            }
            Stage::DeleteBases(_) => {
                self.found.first = Some(name.end);
                false
            }
            _ => false,
        }
    }

    fn first(&self) -> Option<LogIndex> {
        self.candidates.iter().take(self.quota).next_back().copied()
    }

    fn finish_stage(&mut self, floor: LogIndex) {
        (self.stage, self.listing) = match (self.stage, self.first()) {
            (Stage::FindBases, Some(_)) => (Stage::CheckLog, Listing::log(self.timeline, floor)),
            (Stage::CheckLog, Some(first)) => (Stage::DeleteBases(first), Listing::bases(self.timeline, LogIndex(0))),
            (Stage::DeleteBases(first), _) => (Stage::DeleteLog(first), Listing::log(self.timeline, LogIndex(0))),
            _ => {
                self.stage = Stage::Finished;
                return;
            }
        };
    }
}
