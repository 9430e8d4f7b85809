//! Finds the timeline that a new leader continues, and its end.
//!
//! The replicated state names the timeline. The leader reads its head, and lists the later segments to find the end.
//!
//! While the state has no ID, as below feature level 7, the leader reads all heads. Each names a *witness*: the random
//! boot ID of the process that made the cluster's latest proposal. A head is the cluster's own if its witness is in the
//! deduplication state, which keeps eight boots of each member. An offline restore clears that state, and the boots
//! before a forced start do not count.
//!
//! Before it chooses a gap or a new timeline, the leader reads the heads again for three election timeouts, because its
//! predecessor may still be uploading.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::Instant;
use quorate_core::reach;
use quorate_core::rows::Rows;

use super::head::witnesses;
use super::lane::{Action, Lane, Reply, Trouble, timeout_for};
use super::listing::Listing;
use super::object::{HEADS, Head, Id, Point};
use super::precedent::Precedent;
use super::successor::{LaterState, Uptime};
use super::turn::Turn;
use super::writer::Writer;

/// The heads are read about this many times while the leader waits for its predecessor.
const ROUNDS: u32 = 6;
/// A head that stays unreadable for this time and for [`ROUNDS`] rounds, while other reads work, counts as missing.
const UNREADABLE_TIME: Duration = Duration::from_secs(20);

/// Each *round* reads the heads that may be this cluster's, and lists the segments that follow its own.
pub(super) struct Search {
    /// The name for a new timeline. It stays the same, because a failed attempt may have created its head.
    fresh: Id,
    has_tried_fresh: bool,
    /// The head of the recorded timeline stays unreadable.
    skips_head: bool,
    lane: Lane,
    /// Why earlier rounds have failed.
    setback: Trouble,
    round: Round,
    /// The beginning of the wait for the predecessor's last upload.
    waits_since: Option<Uptime>,
    later_state: LaterState,
    /// The timelines whose heads have named a witness of this cluster. A successor may replace it by an unknown one.
    recognized: BTreeSet<Id>,
    /// Since when, and for how many rounds, a head has been unreadable.
    unreadable: Option<(Instant, u32)>,
    precedent: Option<Precedent>,
    /// The timelines in the latest listing of the heads.
    pub(super) listed: Option<Vec<Id>>,
}

#[derive(Default)]
struct Round {
    /// The timeline in the replicated state when the round began.
    recorded: Option<Id>,
    /// `None` until the heads have been listed.
    unread: Option<Vec<Id>>,
    has_heads: bool,
    /// The heads of this cluster, each moved to the newest state that is listed.
    own: Vec<Head>,
    /// Follows the last of those heads.
    tail: Option<Listing>,
    /// The most recent head of another cluster.
    foreign: Option<Head>,
    /// The last head that could not be read, and the reason.
    unreadable: Option<(Id, String)>,
}

impl Round {
    fn follow(&mut self, head: Head) {
        self.own.push(head);
        self.tail = Some(Listing::log(head.timeline, head.end.index));
    }

    /// Lists a timeline from its beginning, because it has no usable head.
    fn follow_headless(&mut self, timeline: Id) {
        self.follow(Head { timeline, end: Point::default(), witness: None });
    }
}

impl Search {
    pub(super) fn new(fresh: Id) -> Self {
        let (lane, setback, round, waits_since, unreadable, precedent) = Default::default();
        Self {
            fresh,
            has_tried_fresh: false,
            skips_head: false,
            lane,
            setback,
            round,
            waits_since,
            later_state: LaterState::default(),
            recognized: BTreeSet::new(),
            unreadable,
            precedent,
            listed: None,
        }
    }

    pub(super) fn trouble(&self) -> &Trouble {
        match &self.precedent {
            Some(precedent) if precedent.lane.is_failing() => &precedent.lane.trouble,
            _ if self.setback.0.is_some() => &self.setback,
            _ => &self.lane.trouble,
        }
    }

    /// Returns the encrypted timeline that keeps the search from ending, if there is one.
    pub(super) fn encrypted(&self) -> Option<Id> {
        self.precedent.as_ref().filter(|it| it.is_encrypted).map(|it| it.timeline)
    }

    /// Returns the writer once the search has ended. A leader `may_lack_keys` if it has none, and another voter may have some.
    pub(super) fn advance<S: Rows + Clone>(
        &mut self,
        may_lack_keys: bool,
        turn: &mut Turn<'_, S>,
    ) -> Option<Writer<S>> {
        self.precedent.take_if(|_| !may_lack_keys);
        if self.round.tail.is_none() {
            self.receive(turn);
        }
        if let Some(recorded) = turn.timeline().filter(|_| self.round.unread.is_none() && self.lane.is_free(turn.now()))
        {
            let heads = [self.has_tried_fresh.then_some(self.fresh), (!self.skips_head).then_some(recorded)];
            (self.round.recorded, self.round.unread) = (Some(recorded), Some(heads.into_iter().flatten().collect()));
            if self.skips_head {
                self.round.follow_headless(recorded);
            }
        }
        self.follow_tail(turn);
        let action = match self.round.unread.as_deref() {
            _ if self.round.tail.is_some() || !self.lane.is_free(turn.now()) => return None,
            None => Action::List(HEADS.to_owned()),
            Some([.., timeline]) => Action::Get(Head::name(*timeline)),
            Some([]) => {
                let latest = self.round.own.last().or(self.round.foreign.as_ref()).filter(|_| may_lack_keys);
                let precedent = latest.map(|head| self.precedent.get_or_insert_with(|| Precedent::new(head.timeline)));
                return if precedent.is_none_or(|it| it.allows_plaintext(turn)) { self.choose(turn) } else { None };
            }
        };
        self.lane.send(action, timeout_for(0), &mut turn.outbox);
        None
    }

    /// Starts again after a pause, because the head of the new timeline `fresh` may not have been stored.
    pub(super) fn retry<S>(&mut self, fresh: Id, reason: &str, turn: &Turn<'_, S>) {
        if Some(fresh) != turn.timeline() {
            (self.fresh, self.has_tried_fresh) = (fresh, true);
        }
        self.rest(reason, turn);
    }

    fn rest<S>(&mut self, reason: &str, turn: &Turn<'_, S>) {
        self.waits_since = None;
        self.setback.note(turn.now(), reason);
        self.lane.pause(turn.now() + turn.config.handover);
    }

    fn receive<S: Rows>(&mut self, turn: &mut Turn<'_, S>) -> Option<()> {
        let (reply, round) = (self.lane.receive(&mut turn.outbox)?, &mut self.round);
        if let Reply::Names(names) = reply {
            round.has_heads = !names.is_empty();
            round.unread = Some(names.iter().filter_map(|name| Head::timeline_of(name)).collect());
            self.listed.clone_from(&round.unread);
            self.lane.recover();
            return None;
        }
        let unread = round.unread.as_mut()?;
        match (unread.pop()?, reply) {
            (timeline, Reply::Object(object)) if Some(timeline) == round.recorded => {
                match object.and_then(|object| Head::decode(timeline, &object).ok()) {
                    Some(head) => round.follow(head),
                    None => round.follow_headless(timeline),
                }
            }
            (timeline, Reply::Object(object)) => {
                let head = Head::decode(timeline, &object?).ok()?;
                if head.witness.is_some_and(|it| witnesses(&turn.state.rows).contains(&it)) {
                    self.recognized.insert(timeline);
                }
                if timeline == self.fresh || self.recognized.contains(&timeline) {
                    round.follow(head);
                } else if round.foreign.is_none_or(|other| other.end.time < head.end.time) {
                    round.foreign = Some(head);
                }
            }
            (timeline, Reply::Failed(failure)) => {
                if round.unreadable.replace((timeline, failure.reason)).is_none() {
                    // The answer for a missing object shows whether reads work at all.
                    unread.insert(0, self.fresh);
                }
                self.lane.recover();
                self.lane.pause(turn.now());
            }
            _ => {}
        }
        None
    }

    fn follow_tail<S>(&mut self, turn: &mut Turn<'_, S>) {
        let Round { own, tail, .. } = &mut self.round;
        while let (Some(listing), Some(head)) = (tail.as_mut(), own.last_mut()) {
            let Some(page) = listing.next(&mut self.lane, turn) else {
                // It is better to upload some entries twice than to wait for a storage that cannot list them.
                let is_stalled = self.lane.trouble.duration(turn.now()) >= Some(turn.config.handover);
                if is_stalled && head.end != Point::default() && turn.backlog.agrees_with(head.end) == Some(true) {
                    self.lane.pause(turn.now());
                    *tail = None;
                }
                return;
            };
            head.end = page.names.iter().map(|name| name.end).fold(head.end, Ord::max);
            tail.take_if(|_| page.is_last);
        }
    }

    fn choose<S: Rows + Clone>(&mut self, turn: &mut Turn<'_, S>) -> Option<Writer<S>> {
        let (Round { recorded, mut own, has_heads, unreadable, .. }, now) =
            (std::mem::take(&mut self.round), turn.now());
        own.retain(|head| head.end != Point::default());
        let has_heads = has_heads || !own.is_empty();
        let continued = own.iter().filter(|head| turn.backlog.agrees_with(head.end) == Some(true));
        if let Some(head) = continued.max_by_key(|head| head.end) {
            reach!(TimelineContinued);
            return Some(Writer::continuing(head.timeline, head.end, turn));
        }
        let latest = turn.point();
        self.later_state.forget_if_reached(turn);
        self.later_state.observe(own.iter().map(|head| head.end).find(|end| end.index > latest.index), turn);
        let (since, rounds) = self.unreadable.take().unwrap_or((now, 0));
        if let Some((timeline, reason)) = unreadable {
            self.unreadable = (timeline != self.fresh).then_some((since, rounds + 1));
            if self.unreadable.is_none() || rounds < ROUNDS || now.since(since) < UNREADABLE_TIME {
                self.rest(&reason, turn);
                return None;
            }
            if recorded.is_some() {
                self.skips_head = true;
                return None;
            }
        } else if has_heads && !self.waits_since.get_or_insert(turn.uptime).has_outlasted_handover(turn) {
            self.lane.pause(now + turn.config.handover / ROUNDS);
            return None;
        }
        // A timeline that ends before the backlog continues after a gap. If it has states that this cluster has lost, as
        // after a rollback of all disks, then its revisions would get a second meaning.
        let is_in_past = |head: &Head| {
            let is_earlier = head.end.index < latest.index && head.end.revision <= latest.revision;
            is_earlier && turn.backlog.agrees_with(head.end).is_none()
        };
        Some(match own.iter().max_by_key(|head| head.end.time) {
            Some(head) if is_in_past(head) => Writer::continuing(head.timeline, head.end, turn),
            _ if self.later_state.exists() && !self.later_state.is_fork(turn) => {
                if !turn.leads {
                    self.setback.note(now, "another leader has archived later states");
                }
                self.lane.pause(now + turn.config.handover / ROUNDS);
                return None;
            }
            Some(head) => Writer::leaving(head.timeline, self.fresh, turn),
            None => {
                let mut writer = Writer::founding(recorded.unwrap_or(self.fresh), turn);
                // The cluster records a timeline only after its head is stored, so its objects have vanished from this place.
                writer.gaps += u64::from(recorded.is_some() && !self.skips_head);
                writer
            }
        })
    }
}
