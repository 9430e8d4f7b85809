//! One leader's work on a timeline. Each [`Task`] has its own lane, so that a slow or failing one delays no other.

use quorate_core::rows::Rows;
use quorate_core::{Instant, LogIndex};

use super::base::Bases;
use super::claims::Claims;
use super::expiry::Expiry;
use super::head::HeadWriter;
use super::lane::{Lane, Trouble};
use super::merge::Merger;
use super::object::{Id, Name, Point, WallTime};
use super::oldest::Oldest;
use super::segments::Segments;
use super::successor::{LaterState, Uptime};
use super::survey::{Findings, Scope, Survey};
use super::sweeper::Sweeper;
use super::turn::Turn;

/// Merging pauses if this many merged segments have not replaced their small ones, because it then only adds objects.
const FUTILE_MERGES_MAX: usize = 4;

/// A kind of work that can fail by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Uploading the latest changes.
    Changes,
    /// Uploading a base, and reading it back.
    Base,
    /// Finding, listing and checking the timeline.
    Listing,
    /// Replacing the head, and recording the cluster's ID.
    Head,
    /// Uploading a merged segment.
    Merge,
    /// Finding and deleting the objects that have expired or were merged.
    Deletion,
}

impl Task {
    /// All tasks, with the most urgent one first.
    pub const ALL: [Self; 6] = [Self::Changes, Self::Base, Self::Listing, Self::Head, Self::Merge, Self::Deletion];
}

/// Work that an operator can order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Takes a base of the current state.
    Base,
    /// Deletes everything that has expired according to both the leader's clock and this date, which is the operator's.
    Expire(WallTime),
    /// Counts the objects that [`Job::Expire`] would delete.
    Preview(WallTime),
}

pub(super) struct Writer<S> {
    pub(super) timeline: Id,
    pub(super) id: Id,
    /// The newest base of the current chain, if it is known to exist.
    pub(super) base: Option<Point>,
    /// The newest state that is known to be restorable.
    pub(super) restorable: Option<Point>,
    /// How often entries were dropped before they were archived, or were lost by the storage.
    pub(super) gaps: u64,
    pub(super) head: HeadWriter,
    pub(super) sweeper: Sweeper,
    pub(super) oldest: Oldest,
    /// The passes of [`Job::Preview`].
    pub(super) rehearsal: Expiry,
    /// The timeline that this writer has left because of a fork.
    pub(super) forked: Option<Id>,
    /// Nothing is deleted while the timeline has a later state than this member's.
    later_state: LaterState,
    /// When the expiry has missed a base, unless that loss is already counted.
    missed_base: Option<Uptime>,
    claims: Claims,
    segments: Segments,
    bases: Bases<S>,
    /// The order for the first base with the current keys. An earlier base may have parts for other keys.
    rekey_order: u64,
    merger: Merger,
    futile_merges: usize,
    /// Why merging has paused, unless deletions are the reason.
    merge_setback: Trouble,
    expiry: Expiry,
    surveys: Lane,
    survey: Option<(Occasion, Survey)>,
    /// The survey to start next.
    wanted: Option<Occasion>,
    /// See [`Scope`].
    survey_start: Option<LogIndex>,
    tidied: LogIndex,
    sample: usize,
    check_due: Instant,
    /// While uploads fail, the time of the next search for expired objects.
    room_due: Instant,
}

/// The reason for a survey. If there are several, the one that is declared last counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Occasion {
    Merge,
    Expiry,
    Check,
    Base,
    Takeover,
}

impl<S: Rows + Clone> Writer<S> {
    /// Starts a new timeline.
    pub(super) fn founding(timeline: Id, turn: &mut Turn<'_, S>) -> Self {
        Self {
            head: HeadWriter::default(),
            wanted: None,
            ..Self::continuing(timeline, turn.backlog.as_applied(turn.point()), turn)
        }
    }

    /// Starts the timeline `fresh`, because `forked` has states of a copy of this cluster, or states that it has lost.
    pub(super) fn leaving(forked: Id, fresh: Id, turn: &mut Turn<'_, S>) -> Self {
        Self { forked: Some(forked), ..Self::founding(fresh, turn) }
    }

    pub(super) fn continuing(timeline: Id, end: Point, turn: &mut Turn<'_, S>) -> Self {
        let (id, mut head) = (Id(turn.outbox.rng.next_u64()), HeadWriter::default());
        head.is_founded = true;
        Self {
            timeline,
            id,
            base: None,
            restorable: None,
            gaps: 0,
            head,
            sweeper: Sweeper::default(),
            oldest: Oldest::default(),
            rehearsal: Expiry::default(),
            forked: None,
            later_state: LaterState::default(),
            missed_base: None,
            claims: Claims::default(),
            segments: Segments::starting_at(end),
            bases: Bases::new((timeline, id)),
            rekey_order: 0,
            merger: Merger::default(),
            futile_merges: 0,
            merge_setback: Trouble::default(),
            expiry: Expiry::default(),
            surveys: Lane::default(),
            survey: None,
            wanted: Some(Occasion::Takeover),
            survey_start: None,
            tidied: end.index,
            // Each leader starts at another part, in case leaders change often.
            sample: usize::from(id.0 as u16),
            check_due: turn.now() + turn.config.check_interval,
            room_due: turn.now(),
        }
    }

    pub(super) fn trouble(&self, task: Task) -> &Trouble {
        match task {
            Task::Changes => &self.segments.lane.trouble,
            Task::Base => self.bases.trouble(),
            Task::Listing if self.surveys.is_failing() => &self.surveys.trouble,
            Task::Listing => &self.oldest.lane.trouble,
            Task::Head if self.head.lane.is_failing() => &self.head.lane.trouble,
            Task::Head => &self.claims.lane.trouble,
            Task::Merge if self.merger.lane.is_failing() => &self.merger.lane.trouble,
            Task::Merge => &self.merge_setback,
            Task::Deletion if self.expiry.lane.is_failing() => &self.expiry.lane.trouble,
            Task::Deletion => self.sweeper.trouble(),
        }
    }

    pub(super) fn measure(&self) -> usize {
        self.survey.as_ref().map_or(0, |(_, survey)| survey.measure()) + self.expiry.measure() + self.sweeper.measure()
    }

    /// Returns the number of the new order.
    pub(super) fn order(&mut self, job: Job) -> u64 {
        let (orders, _) = match job {
            Job::Base => {
                if self.bases.point().is_none() {
                    self.bases.lane.pause(Instant::default());
                }
                &mut self.bases.orders
            }
            Job::Expire(date) => {
                self.expiry.ordered_at = date;
                self.want(Occasion::Expiry);
                &mut self.expiry.orders
            }
            Job::Preview(date) => {
                self.rehearsal.ordered_at = date;
                // Any other occasion would start a real expiry.
                self.want(Occasion::Merge);
                &mut self.rehearsal.orders
            }
        };
        *orders += 1;
        *orders
    }

    /// Gives up the work that was planned under the previous policy.
    pub(super) fn change_policy(&mut self, has_other_keys: bool) {
        self.expiry.cancel();
        self.sweeper.clear();
        // A merge would store earlier changes for the new keys, or without encryption.
        self.merger.clear();
        self.want(Occasion::Expiry);
        if has_other_keys {
            self.rekey_order = self.order(Job::Base);
        }
    }

    /// Returns the troubles that can hold `job` up.
    pub(super) fn obstacles(&self, job: Job) -> Vec<&Trouble> {
        // An earlier setback is no obstacle while the next attempt runs.
        let base = if self.bases.point().is_some() { &self.bases.lane.trouble } else { self.bases.trouble() };
        match job {
            Job::Base => vec![base, self.trouble(Task::Changes), self.trouble(Task::Listing)],
            Job::Expire(_) => vec![self.trouble(Task::Deletion), self.trouble(Task::Listing)],
            Job::Preview(_) => vec![&self.rehearsal.lane.trouble, self.trouble(Task::Listing)],
        }
    }

    /// Returns the number of the last order that was carried out.
    pub(super) fn finished(&self, job: Job) -> u64 {
        match job {
            _ if self.later_state.exists() => 0,
            Job::Base if self.awaits(Occasion::Base) || self.bases.orders.1 < self.rekey_order => 0,
            Job::Base => self.bases.orders.1,
            Job::Expire(_) => self.expiry.orders.1,
            Job::Preview(_) => self.rehearsal.orders.1,
        }
    }

    /// Whether the storage has the published state.
    pub(super) fn is_current(&self, turn: &Turn<'_, S>) -> bool {
        let is_busy = self.head.is_busy() || self.claims.is_busy();
        self.base.is_some() && self.segments.cursor.index == turn.state.applied && !is_busy
    }

    /// Whether the cluster has used this archive, in this timeline or in the one that it has just left.
    pub(super) fn has_uploaded(&self) -> bool {
        self.head.is_founded || self.forked.is_some()
    }

    /// Takes the place of [`Writer::advance`] while a new timeline may not begin. It will begin at a later state.
    pub(super) fn wait(&mut self, turn: &Turn<'_, S>) {
        self.segments = Segments::starting_at(turn.backlog.as_applied(turn.point()));
    }

    pub(super) fn advance(&mut self, turn: &mut Turn<'_, S>) {
        self.receive(turn);
        self.resolve_doubts(turn);
        self.skip_gap(turn);
        let cursor = self.segments.cursor;
        if !self.awaits(Occasion::Takeover) && !self.awaits(Occasion::Base) {
            self.bases.consider(self.base, cursor, turn);
        }
        // A successor marks gaps from the head on, so the head must not pass a gap whose mark is not stored.
        let moves_head = self.head.advance(self.timeline, self.segments.gap.unwrap_or(cursor), turn);
        if self.bases.point().is_some_and(|base| base.index == cursor.index) {
            self.merger.cut();
            self.segments.extend_gap();
        } else if moves_head {
            self.merger.cut();
        }
        if !self.head.is_founded {
            return;
        }
        self.claims.advance(self.timeline, turn);
        self.segments.send((self.timeline, self.id), self.awaited_base(), turn);
        if self.may_send_base() {
            self.bases.send(turn);
        }
        self.merger.advance(turn);
        self.begin_survey(turn);
        if turn.leads && !self.later_state.exists() {
            let has_ended = self.expiry.advance(self.timeline, cursor, Some(&mut self.sweeper), turn);
            self.oldest.is_due |= has_ended && self.expiry.preview.objects > 0;
            self.oldest.advance(self.timeline, turn);
            self.rehearsal.advance(self.timeline, cursor, None, turn);
            if std::mem::take(&mut self.expiry.has_found_loss) {
                self.missed_base.get_or_insert(turn.uptime);
            }
            self.sweeper.send(turn);
        }
    }

    fn receive(&mut self, turn: &mut Turn<'_, S>) {
        if let Some((segment, bytes)) = self.segments.receive(&mut turn.outbox) {
            if turn.timeline().is_none() {
                self.head.check_witness(&turn.state.rows);
            }
            if turn.config.retention.is_some() && self.futile_merges < FUTILE_MERGES_MAX {
                self.merger.add(segment, bytes, turn.config);
            }
        }
        if let Some(base) = self.bases.receive(&mut self.sweeper, turn) {
            self.base = Some(base);
            self.restart_survey(Occasion::Base, turn);
        }
        if let Some((occasion, survey)) = self.survey.take_if(|(_, survey)| survey.advance(&mut self.surveys, turn)) {
            if survey.found.is_forked {
                *self = Self::leaving(self.timeline, Id(turn.outbox.rng.next_u64()), turn);
                return;
            }
            self.later_state.observe(survey.found.ahead, turn);
            if survey.found.ahead.is_some() && survey.found.base.is_none() {
                // A successor may have expired or merged the missing objects. Look again once that is ruled out.
                self.want(occasion);
                self.surveys.pause(turn.now() + turn.config.handover);
            } else {
                self.check_chain(occasion, survey.scope.point, &survey.found, turn);
                self.tidy(occasion, survey.scope, survey.found, turn);
            }
        }
        self.sweeper.receive(turn);
        if self.base.is_some() {
            (self.restorable, self.segments.unmarked) = (Some(self.segments.cursor), None);
        }
    }

    /// Counts a loss, or leaves a forked timeline, once no successor can be the cause.
    fn resolve_doubts(&mut self, turn: &mut Turn<'_, S>) {
        self.gaps += u64::from(self.missed_base.take_if(|missed| missed.had_no_successor(turn)).is_some());
        self.later_state.forget_if_reached(turn);
        if self.later_state.is_fork(turn) {
            *self = Self::leaving(self.timeline, Id(turn.outbox.rng.next_u64()), turn);
        }
    }

    /// Returns the index of a new base that the segments have yet to reach.
    fn awaited_base(&self) -> Option<LogIndex> {
        self.bases.point().map(|base| base.index).filter(|index| *index > self.segments.cursor.index)
    }

    /// A segment or the mark of a gap must end at a base before it is uploaded. Readers would otherwise see damage.
    fn may_send_base(&self) -> bool {
        self.bases.point().is_some() && self.awaited_base().is_none() && self.segments.gap.is_none()
    }

    /// Starts a new chain if the backlog has dropped entries that were not archived. A base or a survey that makes
    /// progress is finished first. Otherwise a storage that is slower than the clients would never receive a whole base.
    fn skip_gap(&mut self, turn: &Turn<'_, S>) {
        let marks_gap = self.segments.gap.is_some() && !self.segments.lane.is_failing();
        let sends_base = self.may_send_base() && !self.bases.lane.is_failing();
        let surveys = (self.awaits(Occasion::Takeover) || self.awaits(Occasion::Base)) && !self.surveys.is_failing();
        let must_wait = marks_gap || sends_base || surveys || self.bases.is_postponed(turn.now());
        if !must_wait && turn.backlog.agrees_with(self.segments.cursor).is_none() {
            (self.gaps, self.base) = (self.gaps + 1, None);
            self.bases.cancel(&mut self.sweeper, turn);
            self.segments.skip(turn);
            self.restart_survey(Occasion::Expiry, turn);
        }
    }

    fn want(&mut self, occasion: Occasion) {
        self.wanted = self.wanted.max(Some(occasion));
    }

    fn awaits(&self, occasion: Occasion) -> bool {
        self.wanted == Some(occasion) || self.survey.as_ref().is_some_and(|(running, _)| *running == occasion)
    }

    /// Replaces the running survey, whose findings would be out of date.
    fn restart_survey(&mut self, occasion: Occasion, turn: &Turn<'_, S>) {
        (self.survey, self.wanted) = (None, Some(occasion));
        self.surveys.pause(turn.now());
    }

    fn begin_survey(&mut self, turn: &mut Turn<'_, S>) {
        let (now, point) = (turn.now(), self.segments.cursor);
        if self.merger.settle(point.index, turn) {
            self.want(Occasion::Merge);
        }
        if self.check_due <= now {
            self.check_due = now + turn.config.check_interval;
            self.head.refresh();
            self.want(Occasion::Check);
        }
        if self.room_due <= now && (self.bases.lane.is_failing() || self.segments.lane.is_failing()) {
            self.room_due = now + turn.config.base_pause.min(turn.config.base_interval);
            self.want(Occasion::Expiry);
        }
        let Some(occasion) = self.wanted.take_if(|_| self.survey.is_none()) else { return };
        let Self { timeline, survey_start: start, tidied, .. } = *self;
        self.sample += usize::from(occasion == Occasion::Check);
        let sample = (occasion == Occasion::Check).then_some(self.sample);
        let scope = Scope { timeline, point, start, tidied, settled: self.merger.settled, sample };
        self.survey.insert((occasion, Survey::new(scope))).1.advance(&mut self.surveys, turn);
    }

    /// Acts on a survey that began after `point` had been stored.
    fn check_chain(&mut self, occasion: Occasion, point: Point, found: &Findings, turn: &Turn<'_, S>) {
        let expected = std::mem::replace(&mut self.base, found.base);
        self.restorable = found.end.map(|(end, _)| end);
        // The timeline may extend past the end that the search has found. Segments that start at an expired state continue
        // nothing, and the backlog may not reach back that far.
        let is_stuck = self.base.is_none() || turn.backlog.agrees_with(self.segments.cursor).is_none();
        let is_ahead = |end: &Point| end.index > point.index && turn.backlog.agrees_with(*end) == Some(true);
        match occasion {
            Occasion::Takeover => {
                if let Some((end, base)) = found.end.filter(|(end, _)| is_stuck && is_ahead(end)) {
                    (self.segments, self.merger, self.base) =
                        (Segments::starting_at(end), Merger::default(), Some(base));
                }
                if self.base.is_some() {
                    self.want(Occasion::Check);
                } else if let Some((end, _)) = found.end.filter(|(end, _)| end.index < point.index) {
                    // Either the predecessor has left a gap without a base, or the storage has lost objects.
                    self.gaps += 1;
                    self.segments.unmarked = found.marked.filter(|marked| marked.index > end.index).or(Some(point));
                } else if found.bases.is_empty() && found.incomplete.is_empty() {
                    // The head promises a state, but not even a part of a base is left.
                    self.gaps += 1;
                }
                // A base from the future is replaced too, because its age is unknown.
                let age = self.base.map(|base| turn.backlog.now().distance(base.time)).unwrap_or_default();
                self.bases.due = turn.now() + turn.config.base_interval.saturating_sub(age);
            }
            Occasion::Base if found.bases.last().map(|base| base.end.index) < expected.map(|base| base.index) => {
                self.bases.postpone("the storage does not list the base that it has accepted", &mut self.sweeper, turn);
            }
            _ if expected.is_some() && self.base.is_none() && turn.leads => {
                self.gaps += 1;
                self.bases.postpone(
                    "the storage has lost objects that the newest state needs",
                    &mut self.sweeper,
                    turn,
                );
            }
            _ if found.is_base_unreadable => self.bases.setback.note(turn.now(), "the newest base cannot be read"),
            Occasion::Base => self.bases.failures = 0,
            _ => {}
        }
    }

    /// Deletes the unnecessary objects that a survey has found, and looks for expired ones.
    fn tidy(&mut self, occasion: Occasion, scope: Scope, found: Findings, turn: &Turn<'_, S>) {
        (self.survey_start, self.tidied) = (Some(found.start), scope.tidied.max(scope.settled));
        self.futile_merges = found.futile_merges;
        if found.is_merge_unreadable && found.futile_merges >= FUTILE_MERGES_MAX {
            self.merge_setback.note(turn.now(), "the merged objects cannot be read back");
        } else {
            self.merge_setback = Trouble::default();
        }
        if occasion != Occasion::Merge {
            self.expiry.prepare(&found.bases, turn);
        }
        if self.rehearsal.orders.0 > self.rehearsal.orders.1 {
            self.rehearsal.prepare(&found.bases, turn);
        }
        self.oldest.is_due |= matches!(occasion, Occasion::Check | Occasion::Base);
        // The parts of a base that an earlier attempt has left unfinished may be in the way of the next one.
        let (newest, lacks_room) = (found.bases.last().map(|base| base.end.index), self.bases.lane.is_failing());
        let is_abandoned = |part: &Name| {
            let is_former = Some(part.end.index) < newest || (lacks_room && part.end.index <= scope.settled);
            is_former && Some(part.end) != self.bases.point()
        };
        if turn.config.retention.is_some() {
            self.sweeper.add(found.incomplete.into_iter().filter(is_abandoned).chain(found.repeated));
        }
    }
}
