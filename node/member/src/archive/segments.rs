//! Uploads the backlog as segments, and marks the entries that it has to skip and the steps of the clock.
//!
//! The marks let a reader tell a gap from lost objects. A base that is lost just before an election is the exception:
//! the new leader cannot tell it from an unfinished one, and reports a gap.

use quorate_core::reach;
use quorate_core::{Instant, LogIndex};

use super::lane::{Lane, Outbox};
use super::object::{Id, Kind, Name, Point, encode_segment};
use super::turn::Turn;
use super::upload::{Progress, Upload};

#[derive(Default)]
pub(super) struct Segments {
    /// The state at which the next segment starts.
    pub(super) cursor: Point,
    /// The start of a gap that ends at the cursor, until its mark is stored.
    pub(super) gap: Option<Point>,
    /// The state at which the next mark starts, while a gap still lacks its base.
    pub(super) unmarked: Option<Point>,
    pub(super) lane: Lane,
    current: Option<(Name, Upload)>,
    /// The state of the latest step that was marked.
    stepped: Option<LogIndex>,
    due: Instant,
}

impl Segments {
    pub(super) fn starting_at(cursor: Point) -> Self {
        Self { cursor, ..Self::default() }
    }

    /// Continues at the published state.
    pub(super) fn skip<S>(&mut self, turn: &Turn<'_, S>) {
        self.gap.get_or_insert(self.cursor);
        (self.cursor, self.current) = (turn.backlog.as_applied(turn.point()), None);
        self.unmarked = Some(self.cursor);
        self.lane.pause(turn.now());
    }

    /// Extends a gap to the cursor, because no base has been stored since its mark.
    pub(super) fn extend_gap(&mut self) {
        if self.unmarked.is_some_and(|start| start.index < self.cursor.index) && self.current.is_none() {
            self.gap = self.unmarked.replace(self.cursor);
        }
    }

    /// Returns the name and the size of a segment that has just been stored.
    pub(super) fn receive(&mut self, outbox: &mut Outbox<'_>) -> Option<(Name, usize)> {
        let progress = self.current.as_mut()?.1.receive(&mut self.lane, outbox);
        // An absent segment is built again, with the entries that have arrived meanwhile.
        let (name, upload) = self.current.take_if(|_| progress != Progress::Running)?;
        if progress != Progress::Stored {
            reach!(SegmentNotStored);
            return None;
        }
        if name.is_step() {
            self.stepped = Some(name.end.index);
            return None;
        }
        self.cursor = name.end;
        self.gap.take().is_none().then_some((name, upload.bytes()))
    }

    /// Sends the next request. With `cut`, a segment must end at that index.
    pub(super) fn send<S>(&mut self, (timeline, writer): (Id, Id), cut: Option<LogIndex>, turn: &mut Turn<'_, S>) {
        if self.current.is_none() {
            let step = turn.backlog.step_after(self.cursor).filter(|_| self.stepped != Some(self.cursor.index));
            let (kind, end, batches) = match (self.gap, step) {
                (Some(start), _) => (Kind::Gap { start }, self.cursor, Vec::new()),
                _ if cut.is_none() && !self.is_due(turn) => return,
                (_, Some([start, end])) => (Kind::Step { start }, end, Vec::new()),
                _ => {
                    let last = cut.unwrap_or(turn.state.applied);
                    let Some((start, batches)) =
                        turn.backlog.read(self.cursor, last, turn.config.object_bytes, turn.term)
                    else {
                        return;
                    };
                    (Kind::Segment { start }, batches.last().map_or(start, |(end, _)| *end), batches)
                }
            };
            let name = Name { timeline, end, writer, kind };
            self.current = Some((name, Upload::new(name.to_string(), |name| encode_segment(name, &batches))));
            if name.end.index == turn.state.applied {
                self.due = turn.now() + turn.config.segment_interval;
            }
        }
        self.current.iter().for_each(|(_, upload)| upload.send(&mut self.lane, &mut turn.outbox));
    }

    fn is_due<S>(&self, turn: &Turn<'_, S>) -> bool {
        let is_full =
            turn.backlog.pending(self.cursor.index).is_some_and(|(_, bytes)| bytes >= turn.config.object_bytes);
        is_full || turn.is_stopping || self.lane.is_failing() || self.due <= turn.now()
    }
}
