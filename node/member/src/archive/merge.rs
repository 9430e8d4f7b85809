//! Uploads each run of small segments again as one segment. A later survey finds the small ones and deletes them.
//!
//! The entries come from the backlog, because a member cannot read an encrypted archive.
//!
//! Readers join segments only at their ends, so no other object may refer to a state within a merged segment:
//!
//! - A run ends at each base, head and step of the clock.
//! - The small segments are deleted only if their writer or a successor still leads a minute later. Each later leader
//!   then finds the end of the run.
//! - A survey keeps them if another segment continues one of them, or if it cannot read the merged one.

use std::collections::VecDeque;

use quorate_core::reach;
use quorate_core::{Instant, LogIndex};

use super::Config;
use super::lane::Lane;
use super::object::{Name, encode_segment};
use super::turn::Turn;
use super::upload::{Progress, Upload};

/// A run ends at this multiple of [`Config::object_bytes`], which is a quarter of the backlog.
const RUN_OBJECTS: usize = 4;
/// If more runs wait, the oldest one stays unmerged.
const WAITING_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Merger {
    pub(super) lane: Lane,
    /// No successor can continue within a merged segment that ends at this index or earlier.
    pub(super) settled: LogIndex,
    open: Option<Run>,
    waiting: VecDeque<Name>,
    current: Option<(Name, Upload)>,
    /// The next value of `settled`, and the time at which it applies.
    settling: (LogIndex, Instant),
    /// The end of the latest merged segment.
    merged: LogIndex,
}

struct Run {
    name: Name,
    segments: usize,
    bytes: usize,
}

impl Merger {
    /// Adds a stored segment.
    pub(super) fn add(&mut self, segment: Name, bytes: usize, config: &Config) {
        // Sending large segments twice would slow a busy cluster down.
        if bytes >= config.object_bytes / 2 {
            return self.cut();
        }
        // The points also differ after a step of the clock, which must stay visible in the names.
        if self.open.as_ref().is_some_and(|run| run.name.end != segment.start()) {
            self.cut();
        }
        let run = self.open.get_or_insert(Run { name: segment, segments: 0, bytes: 0 });
        (run.name.end, run.segments, run.bytes) = (segment.end, run.segments + 1, run.bytes + bytes);
        if run.segments >= config.merged_segments || run.bytes >= merged_bytes(config) {
            self.cut();
        }
    }

    /// Ends the open run, for example because a base or the head refers to its last state.
    pub(super) fn cut(&mut self) {
        self.waiting.extend(self.open.take().filter(|run| run.segments > 1).map(|run| run.name));
        self.waiting.drain(..self.waiting.len().saturating_sub(WAITING_MAX));
    }

    /// Leaves the stored segments unmerged.
    pub(super) fn clear(&mut self) {
        (self.open, self.waiting, self.current, self.lane) = Default::default();
    }

    pub(super) fn advance<S>(&mut self, turn: &mut Turn<'_, S>) {
        if let Some((name, upload)) = &mut self.current {
            match upload.receive(&mut self.lane, &mut turn.outbox) {
                Progress::Running => {}
                Progress::Stored => (self.merged, self.current) = (self.merged.max(name.end.index), None),
                Progress::Absent | Progress::Lost => {
                    self.waiting.push_front(*name);
                    self.current = None;
                    self.lane.pause(turn.now() + turn.config.base_pause);
                }
            }
        }
        while self.current.is_none() && self.lane.is_free(turn.now()) {
            let Some(name) = self.waiting.pop_front() else { return self.lane.recover() };
            let (_, batches) =
                turn.backlog.read(name.start(), name.end.index, usize::MAX, turn.term).unwrap_or_default();
            if batches.last().is_some_and(|(end, _)| *end == name.end) {
                reach!(SegmentsMerged);
                self.current = Some((name, Upload::new(name.to_string(), |name| encode_segment(name, &batches))));
            }
        }
        self.current.iter().for_each(|(_, upload)| upload.send(&mut self.lane, &mut turn.outbox));
    }

    /// Returns whether further merged segments may have settled. That is the case if this member still leads some time
    /// after it has stored them, because each successor then finds their ends.
    pub(super) fn settle<S>(&mut self, cursor: LogIndex, turn: &Turn<'_, S>) -> bool {
        let (index, time) = self.settling;
        if turn.now() < time || !turn.leads {
            return false;
        }
        let current = self.current.iter().map(|(name, _)| name);
        let unmerged = current.chain(&self.waiting).chain(self.open.iter().map(|run| &run.name)).next();
        let delay = turn.config.base_pause.max(turn.config.handover);
        self.settling = (unmerged.map_or(cursor, |name| name.start().index), turn.now() + delay);
        std::mem::replace(&mut self.settled, index) < index.min(self.merged)
    }
}

/// Finds the segments that a merged one repeats, in a listing that is ordered by the starts.
#[derive(Default)]
pub(super) struct Covers(pub(super) Vec<Cover>);

/// A segment, and the smaller ones that it makes unnecessary.
pub(super) struct Cover {
    pub(super) name: Name,
    pub(super) covered: Vec<Name>,
    /// Another segment continues one of the small ones, so they must stay.
    is_branched: bool,
}

impl Covers {
    /// Adds the next segment. It can replace others only if it `is_restorable`.
    pub(super) fn add(&mut self, segment: Name, is_restorable: bool) {
        for cover in self.0.iter_mut().filter(|cover| !cover.name.covers(&segment)) {
            cover.is_branched |= cover.covered.iter().any(|small| small.end.link() == segment.start().link());
        }
        match self.0.iter_mut().find(|cover| cover.name.covers(&segment) || segment.covers(&cover.name)) {
            Some(cover) if cover.name.covers(&segment) => cover.covered.push(segment),
            Some(cover) => cover.covered.push(std::mem::replace(&mut cover.name, segment)),
            None if is_restorable => self.0.push(Cover { name: segment, covered: Vec::new(), is_branched: false }),
            None => {}
        }
    }

    /// Removes and returns the covers that end at `index` or earlier.
    pub(super) fn take(&mut self, index: LogIndex) -> Vec<Cover> {
        let ended = self.0.extract_if(.., |cover| cover.name.end.index <= index);
        ended.filter(|cover| !cover.is_branched && !cover.covered.is_empty()).collect()
    }
}

/// Returns the most bytes that a merged segment usually has.
pub(super) fn merged_bytes(config: &Config) -> usize {
    RUN_OBJECTS * config.object_bytes
}
