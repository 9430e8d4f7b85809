//! Uploads the rows of one state, a part at a time. Each part is read back, because older bases are deleted afterwards.

use std::time::Duration;

use quorate_core::Instant;
use quorate_core::rows::Rows;

use super::lane::{Lane, Trouble};
use super::object::{Id, Kind, Name, Point, encode_part};
use super::sweeper::Sweeper;
use super::turn::Turn;
use super::upload::{Progress, Upload};
use crate::applier::read_chunk;
use crate::space;

/// The pause between failing bases doubles at most this often.
const DOUBLINGS_MAX: u32 = 4;
/// A base starts again if one part fails for this many base pauses, because that one object may be at fault. The time
/// doubles if that happens again, because a versioned bucket keeps each attempt.
const STALLED_PAUSES: u32 = 5;

pub(super) struct Bases<S> {
    pub(super) lane: Lane,
    /// The number of the operator's orders, and of those that were carried out.
    pub(super) orders: (u64, u64),
    /// Why a new base is needed although none is due. It lasts until one is complete.
    pub(super) setback: Trouble,
    /// The time of the next regular base.
    pub(super) due: Instant,
    /// The number of bases in a row that were canceled or have not appeared in the listing.
    pub(super) failures: u32,
    ids: (Id, Id),
    current: Option<Base<S>>,
}

struct Base<S> {
    point: Point,
    began: Instant,
    order: u64,
    rows: S,
    /// The first key that has not been read yet, if there is one.
    next: Option<Vec<u8>>,
    finished_parts: usize,
    sent_bytes: u64,
    part: Option<Upload>,
}

impl<S: Rows + Clone> Bases<S> {
    /// `ids` are those of the timeline and the writer.
    pub(super) fn new(ids: (Id, Id)) -> Self {
        let (lane, orders, setback, due, failures) = Default::default();
        Self { lane, orders, setback, due, failures, ids, current: None }
    }

    /// Returns the state that is being uploaded.
    pub(super) fn point(&self) -> Option<Point> {
        self.current.as_ref().map(|base| base.point)
    }

    pub(super) fn trouble(&self) -> &Trouble {
        if self.setback.0.is_some() { &self.setback } else { &self.lane.trouble }
    }

    /// Whether the next base waits for the end of a pause.
    pub(super) fn is_postponed(&self, now: Instant) -> bool {
        self.current.is_none() && !self.lane.is_free(now)
    }

    /// Starts a base if one is needed. `newest` is the base from which the state `cursor` is restorable.
    pub(super) fn consider(&mut self, newest: Option<Point>, cursor: Point, turn: &Turn<'_, S>) {
        let is_due = newest.is_none_or(|base| base.index < cursor.index && self.due <= turn.now());
        let is_needed = is_due || self.orders.0 > self.orders.1 || self.trouble().0.is_some();
        if is_needed && self.current.is_none() && self.lane.is_free(turn.now()) {
            self.current = Some(Base {
                point: turn.point(),
                began: turn.now(),
                order: self.orders.0,
                rows: turn.state.rows.clone(),
                next: Some(Vec::new()),
                finished_parts: 0,
                sent_bytes: 0,
                part: None,
            });
        }
    }

    /// Returns the state of a base that has just been completed.
    pub(super) fn receive(&mut self, sweeper: &mut Sweeper, turn: &mut Turn<'_, S>) -> Option<Point> {
        let pause = self.pause(turn);
        let base = self.current.as_mut()?;
        let is_stalled = self.lane.trouble.duration(turn.now()).min(Some(turn.now().since(base.began)))
            >= Some(STALLED_PAUSES * pause);
        match base.part.as_mut().map(|part| (part.receive(&mut self.lane, &mut turn.outbox), part.bytes())) {
            Some((Progress::Stored, bytes)) => {
                base.sent_bytes += bytes as u64;
                (base.finished_parts, base.part) = (base.finished_parts + 1, None);
                let base = self.current.take_if(|base| base.next.is_none())?;
                (self.due, self.orders.1) = (base.began + turn.config.base_interval, base.order);
                self.setback = Trouble::default();
                return Some(base.point);
            }
            Some((Progress::Lost, _)) => {
                self.postpone("the storage does not return the base that it has accepted", sweeper, turn);
            }
            _ if space::ends_transfer(&base.rows, &turn.state.view, base.sent_bytes) => {
                let reason = "the base was canceled because it kept too much old data on the member's disk";
                self.postpone(reason, sweeper, turn);
            }
            _ if is_stalled => {
                // The first parts of the next attempt may succeed again.
                self.setback.note(base.began, self.lane.trouble.reason().unwrap_or_default());
                self.cancel(sweeper, turn);
                self.failures += 1;
            }
            _ => {}
        }
        None
    }

    /// Sends the next request. This may read a part from the disk.
    pub(super) fn send(&mut self, turn: &mut Turn<'_, S>) {
        let (Some(base), (timeline, writer)) = (&mut self.current, self.ids) else { return };
        let part = base.part.get_or_insert_with(|| {
            let first = base.next.take().expect("the base is not complete");
            let rows;
            (rows, base.next) = read_chunk(&base.rows, &first, turn.config.object_bytes);
            let kind = Kind::Part { number: base.finished_parts, is_last: base.next.is_none() };
            let name = Name { timeline, end: base.point, writer, kind };
            Upload::new(name.to_string(), |name| encode_part(name, &rows)).reading_back()
        });
        part.send(&mut self.lane, &mut turn.outbox);
    }

    /// Gives up the current base, and deletes its parts. Once the last part was sent, the base may be usable.
    pub(super) fn cancel(&mut self, sweeper: &mut Sweeper, turn: &Turn<'_, S>) {
        let (Some(base), (timeline, writer)) = (self.current.take(), self.ids) else { return };
        self.lane.pause(turn.now());
        if base.next.is_some() && turn.config.retention.is_some() {
            let name = |number| Name { timeline, end: base.point, writer, kind: Kind::Part { number, is_last: false } };
            sweeper.add((0..base.finished_parts + usize::from(base.part.is_some())).map(name));
        }
    }

    pub(super) fn postpone(&mut self, reason: &str, sweeper: &mut Sweeper, turn: &Turn<'_, S>) {
        self.cancel(sweeper, turn);
        self.setback.note(turn.now(), reason);
        self.lane.pause(turn.now() + self.pause(turn));
        self.failures += 1;
    }

    fn pause(&self, turn: &Turn<'_, S>) -> Duration {
        turn.config.base_pause * (1 << self.failures.min(DOUBLINGS_MAX))
    }
}
