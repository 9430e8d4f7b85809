//! One leader's work on a timeline. Segments, the head, deletions and *chores* each have their own lane, so that a slow
//! listing or a large base does not delay the latest changes.

use std::time::Duration;

use quorate_core::rows::Rows;
use quorate_core::store::recent_boots;
use quorate_core::{Instant, LogIndex};

use super::Config;
use super::backlog::Backlog;
use super::base::BaseUpload;
use super::catalog::Timeline;
use super::lane::{Action, Lane, Outbox, Reply};
use super::object::{Head, Id, Kind, Name, Point, encode_segment};
use super::sweeper::Sweeper;
use crate::applier::Published;

/// A week of segments is 150 pages of an S3 listing. The timeout doubles whenever it expires, for longer timelines.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
const LISTING_TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The longest pause between failing bases, as a multiple of the first one.
const BASE_PAUSE_FACTOR_MAX: u32 = 16;

/// The inputs and outputs of one turn of the archiver.
pub(super) struct Turn<'a, S> {
    pub(super) config: &'a Config,
    pub(super) backlog: &'a Backlog,
    pub(super) state: &'a Published<S>,
    pub(super) is_stopping: bool,
    pub(super) outbox: Outbox<'a>,
}

impl<S> Turn<'_, S> {
    /// Describes the published state.
    pub(super) fn point(&self) -> Point {
        let Published { applied, view, hash, .. } = self.state;
        Point { index: *applied, revision: view.revision(), time: self.backlog.now(), hash: *hash }
    }

    fn has_passed(&self, time: Instant) -> bool {
        time.since(self.outbox.now).is_zero()
    }
}

pub(super) struct Writer<S> {
    pub(super) timeline: Id,
    id: Id,
    /// The state at which the next segment starts.
    cursor: Point,
    /// The newest base of the current chain, if it is known to exist.
    base: Option<Point>,
    /// The newest state that is known to be restorable.
    pub(super) restorable: Option<Point>,
    /// How often entries were dropped before they were archived.
    pub(super) gaps: u64,
    segments: Lane,
    segment_end: Point,
    segment_due: Instant,
    /// Whether the timeline has a head. Nothing else is written before that.
    pub(super) is_founded: bool,
    heads: Lane,
    /// The end in the head that was sent last, unless it has to be sent again.
    head: Option<Point>,
    chores: Lane,
    chore: Chore<S>,
    check_due: Instant,
    listing_timeout: Duration,
    base_pause_factor: u32,
    sweeper: Sweeper,
}

enum Chore<S> {
    Idle,
    /// Lists the timeline, to check that this state is restorable.
    Check {
        point: Point,
        follows_base: bool,
    },
    Base(BaseUpload<S>),
}

impl<S: Rows + Clone> Writer<S> {
    /// Starts a new timeline.
    pub(super) fn founding(turn: &mut Turn<'_, S>) -> Self {
        let head = Head { timeline: Id(turn.outbox.rng.next_u64()), end: turn.point(), witness: None };
        Self { chore: Chore::Idle, is_founded: false, ..Self::continuing(head, turn) }
    }

    pub(super) fn continuing(head: Head, turn: &mut Turn<'_, S>) -> Self {
        Self {
            timeline: head.timeline,
            id: Id(turn.outbox.rng.next_u64()),
            cursor: head.end,
            base: None,
            restorable: None,
            gaps: 0,
            segments: Lane::default(),
            segment_end: head.end,
            segment_due: turn.outbox.now,
            is_founded: true,
            heads: Lane::default(),
            head: None,
            chores: Lane::default(),
            chore: Chore::Check { point: head.end, follows_base: false },
            check_due: turn.outbox.now,
            listing_timeout: LISTING_TIMEOUT,
            base_pause_factor: 1,
            sweeper: Sweeper::default(),
        }
    }

    pub(super) fn error(&self) -> Option<&String> {
        [&self.segments.error, &self.chores.error, &self.heads.error, &self.sweeper.lane.error]
            .into_iter()
            .flatten()
            .next()
    }

    /// Returns the reason why a new timeline could not be created.
    pub(super) fn founding_error(&self) -> Option<&String> {
        self.heads.error.as_ref().filter(|_| !self.is_founded)
    }

    /// Whether the storage has the published state, and a head that points to it.
    pub(super) fn is_current(&self, turn: &Turn<'_, S>) -> bool {
        let has_head = self.head == Some(self.cursor) && self.heads.is_free(turn.outbox.now);
        self.base.is_some() && self.cursor.index == turn.state.applied && has_head
    }

    pub(super) fn advance(&mut self, turn: &mut Turn<'_, S>) {
        if let Some(Reply::Done) = self.segments.receive(&mut turn.outbox) {
            self.cursor = self.segment_end;
        }
        match self.heads.receive(&mut turn.outbox) {
            Some(Reply::Failed(_)) => self.head = None,
            Some(_) => self.is_founded = true,
            None => {}
        }
        self.finish_chore(turn);
        if self.base.is_some() {
            self.restorable = Some(self.cursor);
        }
        if self.chores.is_free(turn.outbox.now) {
            self.skip_gap(turn);
            self.choose_chore(turn);
            if self.is_founded && self.awaited_base().is_none() {
                self.send_chore(turn);
            }
        }
        self.sweeper.advance(&mut turn.outbox);
        if self.is_founded && self.segments.is_free(turn.outbox.now) {
            self.send_segment(turn);
        }
        if self.heads.is_free(turn.outbox.now) && self.head != Some(self.cursor) {
            let witness = recent_boots(&turn.state.rows).pop();
            let head = Head { timeline: self.timeline, end: *self.head.insert(self.cursor), witness };
            self.heads.put(Head::name(self.timeline), head.encode(), &mut turn.outbox);
        }
    }

    /// Returns the index of a new base that the segments have yet to reach. A segment must end there before the base is
    /// uploaded, because readers would otherwise see a gap.
    fn awaited_base(&self) -> Option<LogIndex> {
        let Chore::Base(upload) = &self.chore else { return None };
        Some(upload.point.index).filter(|index| *index > self.cursor.index)
    }

    fn send_segment(&mut self, turn: &mut Turn<'_, S>) {
        let Config { object_bytes, segment_interval, .. } = *turn.config;
        let Some((_, pending_bytes)) = turn.backlog.pending(self.cursor.index) else { return };
        let cut = self.awaited_base();
        let is_urgent =
            cut.is_some() || turn.is_stopping || self.segments.error.is_some() || pending_bytes >= object_bytes;
        if !is_urgent && !turn.has_passed(self.segment_due) {
            return;
        }
        let batches = turn.backlog.read(self.cursor.index, cut.unwrap_or(turn.state.applied), object_bytes);
        let Some(&(end, _)) = batches.last() else { return };
        let name = Name { timeline: self.timeline, end, writer: self.id, kind: Kind::Segment { start: self.cursor } };
        self.segments.put(name.to_string(), encode_segment(&name.to_string(), &batches), &mut turn.outbox);
        self.segment_end = end;
        if end.index == turn.state.applied {
            self.segment_due = turn.outbox.now + segment_interval;
        }
    }

    /// Starts a new chain if the backlog has dropped entries that were not archived. A chore that makes progress is
    /// finished first. Otherwise a storage that is slower than the clients would never receive a whole base.
    fn skip_gap(&mut self, turn: &Turn<'_, S>) {
        let makes_progress =
            !matches!(self.chore, Chore::Idle) && self.chores.error.is_none() && self.awaited_base().is_none();
        if !makes_progress && turn.backlog.agrees_with(self.cursor).is_none() {
            self.gaps += 1;
            self.cancel_chore(turn);
            (self.cursor, self.base) = (turn.point(), None);
            self.segments = Lane::default();
        }
    }

    fn choose_chore(&mut self, turn: &Turn<'_, S>) {
        let (Chore::Idle, latest) = (&self.chore, turn.point()) else { return };
        // A base from the future is replaced too, because it would otherwise suspend bases until that time.
        let age = |base: Point| latest.time.since(base.time).max(base.time.since(latest.time));
        let is_outdated = |base: Point| base.index < self.cursor.index && age(base) >= turn.config.base_interval;
        self.chore = match self.base.filter(|base| !is_outdated(*base)) {
            None => Chore::Base(BaseUpload::new(latest, turn.state.rows.clone())),
            Some(_) if turn.has_passed(self.check_due) => Chore::Check { point: self.cursor, follows_base: false },
            Some(_) => Chore::Idle,
        };
    }

    fn send_chore(&mut self, turn: &mut Turn<'_, S>) {
        let (lane, outbox) = (&mut self.chores, &mut turn.outbox);
        match &mut self.chore {
            Chore::Idle => {}
            Chore::Check { .. } => lane.send(Action::List(self.timeline.to_string()), self.listing_timeout, outbox),
            Chore::Base(upload) => upload.send((self.timeline, self.id), turn.config.object_bytes, lane, outbox),
        }
    }

    fn finish_chore(&mut self, turn: &mut Turn<'_, S>) {
        let has_expired = self.chores.has_expired(turn.outbox.now);
        match (&mut self.chore, self.chores.receive(&mut turn.outbox)) {
            (Chore::Base(upload), reply) => match upload.receive(reply, &turn.state.view) {
                Ok(false) => {}
                Ok(true) => {
                    (self.base, self.chore) =
                        (Some(upload.point), Chore::Check { point: upload.point, follows_base: true });
                }
                Err(reason) => self.postpone_base(reason, turn),
            },
            (&mut Chore::Check { point, follows_base }, Some(Reply::Names(names))) => {
                self.check(&Timeline::from_listing(self.timeline, &names), point, follows_base, turn);
            }
            (Chore::Check { .. }, _) if has_expired => {
                self.listing_timeout = LISTING_TIMEOUT_MAX.min(2 * self.listing_timeout)
            }
            _ => {}
        }
    }

    fn cancel_chore(&mut self, turn: &Turn<'_, S>) {
        if let (Chore::Base(upload), Some(_)) = (std::mem::replace(&mut self.chore, Chore::Idle), turn.config.retention)
        {
            self.sweeper.names.extend(upload.leftovers((self.timeline, self.id)));
        }
    }

    fn postpone_base(&mut self, reason: &str, turn: &Turn<'_, S>) {
        self.cancel_chore(turn);
        self.chores.pause(turn.outbox.now + turn.config.base_pause * self.base_pause_factor, Some(reason));
        self.base_pause_factor = BASE_PAUSE_FACTOR_MAX.min(2 * self.base_pause_factor);
    }

    /// Acts on a listing that was requested after `point` had been stored.
    fn check(&mut self, listed: &Timeline, point: Point, follows_base: bool, turn: &mut Turn<'_, S>) {
        if listed.points().any(|point| turn.backlog.agrees_with(point) == Some(false)) {
            // A copy of this cluster writes here too, or this cluster has lost entries that were archived.
            *self = Self::founding(turn);
            return;
        }
        // The head is written again, because it is not in the listing and may have been lost.
        (self.chore, self.head, self.check_due) = (Chore::Idle, None, turn.outbox.now + turn.config.check_interval);
        (self.base, self.restorable) = (listed.base_of(point), listed.ranges().last().map(|range| range.last));
        if !follows_base {
            // A stale head can precede the base of the newest chain. Segments that start at such a head continue nothing,
            // so the writer moves to the end of that chain. Otherwise the states up to the next base would be lost.
            let is_ahead = |end: &Point| end.index > point.index && turn.backlog.agrees_with(*end) == Some(true);
            if let Some(end) = self.restorable.filter(|end| self.base.is_none() && is_ahead(end)) {
                (self.cursor, self.base, self.segments) = (end, listed.base_of(end), Lane::default());
                self.segment_due = turn.outbox.now;
            }
            return;
        }
        if self.base.map(Point::link) == Some(point.link()) {
            self.base_pause_factor = 1;
            self.sweeper.names.extend(turn.config.retention.into_iter().flat_map(|time| listed.expired(point, time)));
        } else {
            self.postpone_base("the storage does not list the base that it has accepted", turn);
        }
    }
}
