//! Finds the timeline that a new leader continues.

use quorate_core::Instant;
use quorate_core::rows::Rows;
use quorate_core::store::recent_boots;

use super::lane::{Action, Lane, Reply, timeout_for};
use super::object::{HEADS, Head, Id};
use super::writer::{Turn, Writer};

/// The heads are read about this many times while the leader waits for its predecessor.
const ROUNDS: u32 = 6;

/// Reads the heads of all timelines, one after the other.
#[derive(Default)]
pub(super) struct Search {
    pub(super) lane: Lane,
    /// `None` until the heads have been listed.
    unread: Option<Vec<Id>>,
    heads: Vec<Head>,
    /// Why one of the heads could not be read.
    unreadable: Option<String>,
    /// The end of the wait for the predecessor's last upload.
    deadline: Option<Instant>,
}

impl Search {
    /// Returns the writer once the search has ended.
    pub(super) fn advance<S: Rows + Clone>(&mut self, turn: &mut Turn<'_, S>) -> Option<Writer<S>> {
        match self.lane.receive(&mut turn.outbox) {
            Some(Reply::Names(names)) => {
                self.unread = Some(names.iter().filter_map(|it| Head::timeline_of(it)).collect())
            }
            Some(Reply::Object(object)) => {
                let timeline = self.unread.as_mut()?.pop()?;
                self.heads.extend(object.and_then(|object| Head::decode(timeline, &object).ok()));
            }
            // The head may belong to another cluster, and stay unreadable.
            Some(Reply::Failed(error)) => self.unreadable = self.unread.as_mut()?.pop().map(|_| error),
            _ => {}
        }
        let action = match self.unread.as_deref() {
            _ if !self.lane.is_free(turn.outbox.now) => return None,
            None => Action::List(HEADS.to_owned()),
            Some([.., timeline]) => Action::Get(Head::name(*timeline)),
            Some([]) => return self.choose(turn),
        };
        self.lane.send(action, timeout_for(0), &mut turn.outbox);
        None
    }

    /// Starts again after a pause.
    pub(super) fn retry<S>(&mut self, error: &str, turn: &Turn<'_, S>) {
        *self = Self::default();
        self.lane.pause(turn.outbox.now + turn.config.handover, Some(error));
    }

    fn choose<S: Rows + Clone>(&mut self, turn: &mut Turn<'_, S>) -> Option<Writer<S>> {
        let (heads, boots) = (std::mem::take(&mut self.heads), recent_boots(&turn.state.rows));
        let own = heads.iter().filter(|head| head.witness.is_some_and(|boot| boots.contains(&boot)));
        let continued = own.clone().filter(|head| turn.backlog.agrees_with(head.end) == Some(true));
        if let Some(head) = continued.max_by_key(|head| head.end) {
            return Some(Writer::continuing(*head, turn));
        }
        if let Some(error) = self.unreadable.take().filter(|_| own.clone().next().is_none()) {
            self.retry(&error, turn);
            return None;
        }
        let now = turn.outbox.now;
        if !heads.is_empty() && !self.deadline.get_or_insert(now + turn.config.handover).since(now).is_zero() {
            self.unread = None;
            self.lane.pause(now + turn.config.handover / ROUNDS, None);
            return None;
        }
        // A timeline that ends before the backlog continues after a gap. If it has states that this cluster has lost, as
        // after `--force-new-cluster`, then its revisions would get a second meaning.
        let latest = turn.point();
        let is_in_past = |head: &&Head| {
            let is_earlier = head.end.index < latest.index && head.end.revision <= latest.revision;
            is_earlier && turn.backlog.agrees_with(head.end).is_none()
        };
        Some(match own.max_by_key(|head| head.end.time).filter(is_in_past) {
            Some(head) => Writer::continuing(*head, turn),
            None => Writer::founding(turn),
        })
    }
}
