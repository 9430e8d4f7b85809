//! Decides which state a time names. Clocks are set both ways and differ between leaders, so the dates of a timeline need
//! not increase. A time names a state only if all earlier states have earlier dates, and all later ones have later dates.
//!
//! Only the leader of an entry's term knows when it was written, because a follower may lag. A writer therefore follows
//! each batch of another term with an empty batch, and a reader refuses a time if such batches follow it and change the
//! revision.
//!
//! A segment vouches for the times from its start to its end. The backlog compares the wall clock with the monotonic
//! one, and ends a segment at each step of more than a second. The next segment starts at the same state with the new
//! date. A new leader does the same if its own date for that state is more than a second later, unless it has just
//! restarted and no change is undated.
//!
//! A pause between two changes can hide a step back. For example, the clock goes back by one minute during a pause of
//! ten, so the dates still increase. The leader therefore uploads a marker with the latest date that the old clock may
//! have shown in that state, and the earliest one of the new clock. A new leader does so too, if its clock is behind
//! its predecessor's.
//!
//! The times between a step and an opposite one that may have corrected it are refused too. A step during a restart can
//! look like a pause. The times in that pause are refused once a correction leads back into it. A crash can also erase
//! the dates before a step back, so that a time which occurred twice names only one of its states.

use std::collections::BTreeMap;

use quorate_core::entry::Entry;
use quorate_core::format::codec;

use super::catalog::{Target, Timeline};
use super::object::{Batch, CLOCK_TOLERANCE, Link, Name, Point, WallTime, follower_mark};

/// The meaning of a time.
pub(super) enum Meaning {
    /// This state, which a replay reaches if it stops at the target within the piece.
    State(Point, Name, Target),
    /// Any of these states, or one near them.
    Ambiguous(Vec<Point>),
    /// The time is outside the restorable ranges.
    Unknown,
}

/// Two consecutive states of a segment, between which the writer's clock has passed a time.
pub(super) struct Crossing {
    segment: Name,
    before: Point,
    after: Point,
}

/// Returns the places at which the dates in `segment` pass `time`.
pub(super) fn crossings(segment: Name, batches: &[Batch], time: WallTime) -> impl Iterator<Item = Crossing> {
    let ends = batches.iter().map(|(end, _)| *end);
    let pairs = [segment.start()].into_iter().chain(ends.clone()).zip(ends);
    let passing = pairs.filter(move |(before, after)| (before.time..after.time).contains(&time));
    passing.map(move |(before, after)| Crossing { segment, before, after })
}

/// Returns the end of the consecutive batches after `time` that a follower has dated, if the first one is such a batch. A
/// follower may lag, so its dates are only upper bounds.
pub(super) fn follower_dated(batches: &[Batch], time: WallTime) -> Option<Point> {
    let groups = Vec::from_iter(batches.chunk_by(|one, next| one.0 == next.0));
    let is_marked = |group: &[Batch]| group[1..].contains(&follower_mark(group[0].0));
    let entries = |group: &[Batch]| codec::decode::<Vec<Entry>>(group[0].1.0.clone()).unwrap_or_default();
    // Releases up to ea0107de write no marks, but a leader's first segment ends in its own term.
    let led = groups.iter().rfind(|group| !is_marked(group)).and_then(|group| entries(group).pop()).map(|it| it.term);
    let is_inherited = |group: &[Batch]| is_marked(group) || entries(group).first().map(|it| it.term) < led;
    let later = groups.into_iter().skip_while(|group| group[0].0.time <= time);
    later.take_while(|group| is_inherited(group)).last().map(|group| group[0].0)
}

impl Timeline {
    /// Returns each dated state in the names, including those that are not restorable.
    fn points(&self) -> impl Iterator<Item = Point> {
        self.names.iter().flat_map(|name| [name.start(), name.end])
    }

    /// Returns each place at which the dates jump, as the states before and after it. Some dates near it may be wrong.
    #[must_use]
    pub fn clock_steps(&self) -> Vec<(Point, Point)> {
        self.visible_steps().into_iter().chain(self.marked_steps()).collect()
    }

    /// Omits the marks that have outlived their segments, because release 1f126044 does not delete them.
    fn marked_steps(&self) -> impl Iterator<Item = (Point, Point)> {
        let marks = self.names.iter().skip_while(|name| name.is_step()).filter(|name| name.is_step());
        marks.map(|mark| (mark.start(), mark.end))
    }

    fn visible_steps(&self) -> Vec<(Point, Point)> {
        let ends = self.names.iter().filter(|name| !name.is_step()).map(|name| name.end);
        let pairs = ends.clone().zip(ends.skip(1));
        let mut steps = Vec::from_iter(pairs.filter(|(before, after)| before.time.since(after.time) > CLOCK_TOLERANCE));
        // The ends hide each step forward, and each step back that is shorter than the next segment.
        let mut dated = BTreeMap::<Link, Vec<Point>>::new();
        for segment in self.names.iter().filter(|name| name.is_segment()) {
            let start = segment.start();
            let distance = |end: &&Point| end.time.distance(start.time);
            let nearest = dated.get(&start.link()).into_iter().flatten().min_by_key(distance);
            steps.extend(nearest.filter(|end| distance(end) > CLOCK_TOLERANCE).map(|end| (*end, start)));
            dated.entry(segment.end.link()).or_default().push(segment.end);
        }
        steps
    }

    /// Returns the states at the two steps around `point`, if the later step may be the correction of the earlier one. The
    /// dates between them may be wrong even where they are unique.
    fn wrong_clock_around(&self, point: Point) -> Option<[Point; 2]> {
        let steps = self.clock_steps();
        let earlier = steps.iter().filter(|(from, _)| from.index < point.index).max_by_key(|(from, _)| from.index)?;
        let later = steps.iter().filter(|(from, _)| from.index > point.index).min_by_key(|(from, _)| from.index)?;
        let undoes = |back: &(Point, Point), forward: &(Point, Point)| {
            // A pause between two changes makes a step forward look longer, and a step back shorter.
            let (back, forward) = (back.0.time.since(back.1.time), forward.1.time.since(forward.0.time));
            !back.is_zero() && !forward.is_zero() && back <= forward + CLOCK_TOLERANCE
        };
        (undoes(earlier, later) || undoes(later, earlier)).then_some([earlier.0, later.0])
    }

    /// Decides the meaning of `time`. `usable` is this timeline without its damaged objects, and has the `crossings`.
    pub(super) fn interpret(&self, usable: &Self, time: WallTime, crossings: &[Crossing]) -> Meaning {
        let last_before = self.points().filter(|point| point.time <= time).max();
        let first_after = self.points().filter(|point| point.time > time).min();
        let Some(last_before) = last_before else { return Meaning::Unknown };

        let mut candidates = Vec::from_iter(crossings.iter().map(|crossing| crossing.before));
        if candidates.iter().all(|it| it.revision < last_before.revision) {
            candidates.push(last_before);
        }
        candidates.extend(first_after.filter(|first| candidates.iter().all(|it| first.revision < it.revision)));
        // The dates may have reached the time just before a gap, and have gone back afterwards.
        let nearest = self.points().filter(|point| point.time <= time).max_by_key(|point| point.time);
        candidates.extend(nearest.filter(|point| crossings.is_empty() && point.time > last_before.time));
        // A clock that was set during a restart, or under an earlier version, looks like a pause between two changes.
        // Its correction gives it away, by returning to a date within that pause.
        for Crossing { before, after, .. } in crossings {
            // A mark's dates always reach into the neighbouring pauses, so they count only if a restart is possible.
            let mut reversals = if self.changes_writer_at(*before) { self.clock_steps() } else { self.visible_steps() };
            reversals.retain(|(from, to)| to.time < from.time);
            let is_within = |point: &&Point| before.time < point.time && point.time < after.time;
            let earlier = reversals.iter().map(|(from, _)| from).filter(|from| from.index <= before.index);
            let later = reversals.iter().map(|(_, to)| to).filter(|to| to.index >= after.index);
            candidates.extend(earlier.chain(later).filter(is_within));
            candidates.extend(self.wrong_clock_around(*before).into_iter().flatten());
        }
        candidates.sort_by_key(|point| point.revision);
        candidates.dedup_by_key(|point| point.revision);

        if candidates.len() > 1 {
            return Meaning::Ambiguous(candidates);
        }
        if let Some(crossing) = crossings.first() {
            return Meaning::State(crossing.before, crossing.segment, Target::Time(time));
        }
        let ranges = usable.ranges();
        let range = ranges.iter().find(|it| (it.first.index..=it.last.index).contains(&last_before.index));
        match range.zip(usable.piece_ending_at(last_before)) {
            // The next segment starts later than this state ends, so no writer vouches for the times between.
            Some((range, _)) if last_before.index < range.last.index && last_before.time < time => {
                Meaning::Ambiguous(candidates)
            }
            Some((range, piece)) if time <= range.last.time => Meaning::State(last_before, piece, Target::Latest),
            // The dates have gone back since that range, so they may have passed the time again within a gap.
            _ if ranges.iter().any(|it| (it.first.time..=it.last.time).contains(&time)) => {
                Meaning::Ambiguous(candidates)
            }
            _ => Meaning::Unknown,
        }
    }
}
