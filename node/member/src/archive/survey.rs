//! Checks that the newest state is restorable, and finds unnecessary objects. A survey lists only the latest bases and
//! the segments that follow them, so its cost does not depend on the archive's age.

use std::collections::BTreeMap;

use quorate_core::LogIndex;

use super::catalog::objects_of;
use super::lane::{Action, Lane, Reply, timeout_for};
use super::listing::{Listing, Parts};
use super::merge::{Cover, Covers, merged_bytes};
use super::object::{Id, Link, Name, Point, is_intact};
use super::turn::Turn;

/// The search for the newest bases goes back by this many entries, and then by [`WIDENING`] times as many.
const DISTANCE_MIN: u64 = 4_096;
const WIDENING: u64 = 8;
/// These limits bound the memory. The next survey or the expiry deals with further objects.
const BASES_MAX: usize = 64;
const COVERS_MAX: usize = 16;
const INCOMPLETE_MAX: usize = 10_000;
/// An object counts as unreadable after this many failures.
const TRIES: u32 = 3;

/// The questions of a survey.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    pub(super) timeline: Id,
    /// A stored state, which should be restorable.
    pub(super) point: Point,
    /// The value of [`Findings::start`] in the previous survey.
    pub(super) start: Option<LogIndex>,
    /// Earlier surveys have seen the merged segments up to this index.
    pub(super) tidied: LogIndex,
    /// Merged segments up to this index may replace the small ones.
    pub(super) settled: LogIndex,
    /// A counter that selects a part of the base to read, because the base may have moved to cold storage.
    pub(super) sample: Option<usize>,
}

#[derive(Default)]
pub(super) struct Findings {
    /// The last parts of the newest complete bases, oldest first.
    pub(super) bases: Vec<Name>,
    /// The index from which the bases have to be listed.
    pub(super) start: LogIndex,
    /// The newest base from which the scope's point is restorable.
    pub(super) base: Option<Point>,
    pub(super) is_base_unreadable: bool,
    pub(super) is_merge_unreadable: bool,
    /// The end of the last gap that a writer has marked.
    pub(super) marked: Option<Point>,
    /// The newest restorable state, and its base.
    pub(super) end: Option<(Point, Point)>,
    /// A name contradicts this member's history.
    pub(super) is_forked: bool,
    /// The latest state that this member has not reached. It comes from another member, or from a copy of this cluster.
    pub(super) ahead: Option<Point>,
    /// The parts of incomplete bases.
    pub(super) incomplete: Vec<Name>,
    /// The segments that an intact merged one repeats.
    pub(super) repeated: Vec<Name>,
    /// The number of merged segments whose small ones have outlived an earlier survey.
    pub(super) futile_merges: usize,
}

pub(super) struct Survey {
    pub(super) scope: Scope,
    pub(super) found: Findings,
    stage: Stage,
    listing: Listing,
    parts: Parts,
    /// The restorable states that the remaining segments may continue, each with its newest base.
    reached: BTreeMap<Link, Point>,
    covers: Covers,
    /// The objects to read, each with the segments that it replaces.
    unread: Vec<(Name, Vec<Name>)>,
    failures: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Bases,
    /// Follows the segments from the base with this position in [`Findings::bases`].
    Log(usize),
    Reading,
}

impl Survey {
    pub(super) fn new(scope: Scope) -> Self {
        let start = scope.start.unwrap_or(LogIndex(scope.point.index.0.saturating_sub(DISTANCE_MIN)));
        let (parts, reached, covers, unread, failures) = Default::default();
        let (found, listing) = (Findings { start, ..Findings::default() }, Listing::bases(scope.timeline, start));
        Self { scope, found, stage: Stage::Bases, listing, parts, reached, covers, unread, failures }
    }

    pub(super) fn measure(&self) -> usize {
        let Findings { bases, incomplete, repeated, .. } = &self.found;
        let covered = self.unread.iter().map(|(_, names)| names).chain(self.covers.0.iter().map(|it| &it.covered));
        let lists = [bases, incomplete, repeated, &self.parts.0].into_iter().chain(covered);
        self.reached.len() + lists.map(|names| 1 + names.len()).sum::<usize>()
    }

    /// Returns whether the survey has finished.
    pub(super) fn advance<S>(&mut self, lane: &mut Lane, turn: &mut Turn<'_, S>) -> bool {
        while self.stage != Stage::Reading {
            let Some(page) = self.listing.next(lane, turn) else { return false };
            for name in page.names {
                self.found.is_forked |= turn.backlog.agrees_with(name.end) == Some(false);
                self.found.ahead = self.found.ahead.max(Some(name.end).filter(|end| end.index > turn.state.applied));
                if name.is_part() && name.end.index <= turn.state.applied {
                    self.add_part(name);
                } else if name.is_segment() {
                    self.add_segment(name);
                } else if name.is_gap() {
                    self.found.marked = self.found.marked.max(Some(name.end));
                }
            }
            match self.stage {
                _ if !page.is_last => {}
                Stage::Log(position) => self.finish_log(position),
                _ => self.finish_bases(),
            }
        }
        self.read(lane, turn)
    }

    fn add_part(&mut self, part: Name) {
        let (Findings { bases, incomplete, .. }, (is_complete, others)) = (&mut self.found, self.parts.add(part));
        incomplete.extend(others);
        incomplete.truncate(INCOMPLETE_MAX);
        bases.extend(is_complete.then_some(part));
        if bases.len() > 2 && (bases[1].end.index <= self.scope.tidied || bases.len() > BASES_MAX) {
            bases.remove(0);
        }
    }

    fn finish_bases(&mut self) {
        let (found, index) = (&mut self.found, self.scope.point.index.0);
        if let [first, _, ..] = found.bases[..] {
            found.start = first.end.index;
        } else if found.start > LogIndex(0) {
            let distance = index.saturating_sub(found.start.0).max(DISTANCE_MIN).saturating_mul(WIDENING);
            *self = Self::new(Scope { start: Some(LogIndex(index.saturating_sub(distance))), ..self.scope });
            return;
        }
        found.incomplete.append(&mut self.parts.0);
        let position = found.bases.iter().rposition(|base| base.end.index <= self.scope.tidied);
        self.follow_log(position.unwrap_or(0));
    }

    fn follow_log(&mut self, position: usize) {
        let start = self.found.bases.get(position).map_or(self.scope.point, |base| base.end);
        (self.stage, self.listing) = (Stage::Log(position), Listing::log(self.scope.timeline, start.index));
        (self.reached, self.covers, self.unread, self.found.futile_merges) = Default::default();
        for base in self.found.bases.clone() {
            self.reach(base.end, base.end);
        }
    }

    fn reach(&mut self, point: Point, base: Point) {
        self.reached.entry(point.link()).and_modify(|known| *known = base.max(*known)).or_insert(base);
        self.found.end = self.found.end.max(Some((point, base)));
        if point.link() == self.scope.point.link() {
            self.found.base = self.found.base.max(Some(base));
        }
    }

    fn add_segment(&mut self, segment: Name) {
        let start = segment.start();
        while self.reached.first_key_value().is_some_and(|((index, _), _)| *index < start.index) {
            self.reached.pop_first();
        }
        let base = self.reached.get(&start.link()).copied();
        if let Some(base) = base {
            self.reach(segment.end, base);
        }
        self.collect_covers(start.index);
        self.covers.add(segment, base.is_some());
    }

    fn collect_covers(&mut self, index: LogIndex) {
        for Cover { name, covered, .. } in self.covers.take(index) {
            if name.end.index <= self.scope.settled && self.unread.len() < COVERS_MAX {
                self.found.futile_merges += usize::from(name.end.index <= self.scope.tidied);
                self.unread.push((name, covered));
            }
        }
    }

    fn finish_log(&mut self, position: usize) {
        if self.found.base.is_none() && position > 0 {
            // The newest base may be a deposed leader's, which no segment continues.
            return self.follow_log(0);
        }
        self.collect_covers(self.scope.settled);
        let base = self.found.bases.iter().find(|base| Some(base.end) == self.found.base);
        if let Some((base, sample)) = base.zip(self.scope.sample) {
            let parts = Vec::from_iter(objects_of(*base));
            self.unread.push((parts[sample % parts.len()], Vec::new()));
        }
        self.stage = Stage::Reading;
    }

    /// Returns whether all objects have been read.
    fn read<S>(&mut self, lane: &mut Lane, turn: &mut Turn<'_, S>) -> bool {
        match lane.receive(&mut turn.outbox) {
            Some(Reply::Failed(_)) if self.failures + 1 < TRIES => self.failures += 1,
            Some(reply) => {
                let (name, covered) = self.unread.pop().expect("the object was requested");
                match reply {
                    Reply::Object(Some(object)) if is_intact(&name.to_string(), &object) => {
                        self.found.repeated.extend(covered);
                    }
                    _ if name.is_part() => self.found.is_base_unreadable = true,
                    _ => self.found.is_merge_unreadable = true,
                }
                self.failures = 0;
                lane.recover();
            }
            None => {}
        }
        if let Some((name, _)) = self.unread.last().filter(|_| lane.is_free(turn.now())) {
            lane.send(Action::Get(name.to_string()), timeout_for(merged_bytes(turn.config)), &mut turn.outbox);
        }
        self.unread.is_empty()
    }
}
