//! A client that observes an election. (etcd: Observe)

use std::collections::BTreeMap;

use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::request::{KeyValue, RangeRequest, RangeResult};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Revision};
use quorate_jepsen::history::Op;

use super::caller::Caller;
use super::contender::{Next, queue};
use super::watch_connection::WatchConnection;
use super::watcher::Notification;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::wire;

/// A key in the queue of an election, as an observer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leader {
    /// The revision at which the key was created: the place in the queue.
    pub place: Revision,
    /// The revision at which the key was written last: the leader's latest proclamation.
    pub proclaimed: Revision,
}

/// A span of revisions that an observer saw without a gap.
#[derive(Clone, Debug)]
pub(crate) struct ObservedSpan {
    /// The first revision. If there was a leader then, it is the first of `leaders`.
    pub from: Revision,
    /// The last revision.
    pub through: Revision,
    /// Every leader, and every proclamation, in order.
    pub leaders: Vec<Leader>,
}

/// An observer: it must see every leader and every proclamation.
#[derive(Clone, Debug)]
pub(crate) struct Observer {
    rng: Rng,
    /// The member that it talks to, and its request in flight.
    pub caller: Caller,
    /// The watch of the queue.
    pub watch: Option<WatchConnection>,
    /// Everything that it saw.
    pub spans: Vec<ObservedSpan>,
    /// The number of the latest timer. Earlier timers are ignored.
    pub timer: u64,
    places: BTreeMap<Blob, Leader>,
    connections: u64,
}

impl Observer {
    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(rng: Rng, member: usize) -> Self {
        Self {
            rng,
            caller: Caller::new(member),
            watch: None,
            spans: Vec::new(),
            timer: 0,
            places: BTreeMap::new(),
            connections: 0,
        }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Draws the next step.
    pub(crate) fn next(&mut self, is_last: bool) -> Next {
        let Some(watch) = &self.watch else {
            let serializable = self.rng.chance(1, 3);
            return Next::Request(Op::Range(RangeRequest { serializable, ..RangeRequest::new(queue()) }));
        };
        if !watch.connected || (!is_last && self.rng.chance(1, 8)) {
            return Next::OpenWatch;
        }
        Next::Wait(self.think_time())
    }

    /// The queue has been read: watches it from that revision on.
    pub(crate) fn start_watching(&mut self, result: RangeResult) {
        let RangeResult { revision, kvs, .. } = result;
        let known = |kv: KeyValue| (kv.key, Leader { place: kv.create_revision, proclaimed: kv.mod_revision });
        self.places = kvs.into_iter().map(known).collect();
        let leaders = self.leader().into_iter().collect();
        self.spans.push(ObservedSpan { from: revision, through: revision, leaders });
        self.connections += 1;
        self.watch = Some(WatchConnection::new(queue(), revision.next(), self.connections));
    }

    fn leader(&self) -> Option<Leader> {
        self.places.values().min().copied()
    }

    /// Opens the watch on a member. Returns the number of the stream, and the request to send.
    pub(crate) fn open_watch(&mut self, member: usize) -> Option<(u64, pb::WatchRequest)> {
        self.connections += 1;
        let connection = self.connections;
        Some((connection, self.watch.as_mut()?.connect(member, connection)))
    }

    /// Handles what the watch received.
    pub(crate) fn handle_notifications(&mut self, notifications: Vec<Notification>) {
        for notification in notifications {
            match notification {
                Notification::Created { .. } => {}
                Notification::Compacted(_) => self.watch = None,
                Notification::Progress(through) => {
                    let span = self.spans.last_mut().expect("it read before it watched");
                    span.through = span.through.max(through);
                }
                Notification::Events { events, .. } => {
                    for change in events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
                        self.apply(change);
                    }
                }
            }
        }
    }

    /// Applies the events of one revision.
    fn apply(&mut self, change: &[mvccpb::Event]) {
        for event in change {
            let Some(kv) = event.kv.clone() else { continue };
            let kv = wire::key_value(kv);
            if event.r#type == mvccpb::event::EventType::Delete as i32 {
                self.places.remove(&kv.key);
            } else {
                self.places.insert(kv.key, Leader { place: kv.create_revision, proclaimed: kv.mod_revision });
            }
        }
        let leader = self.leader();
        let span = self.spans.last_mut().expect("it read before it watched");
        span.through = revision_of(&change[0]);
        if let Some(leader) = leader.filter(|leader| span.leaders.last() != Some(leader)) {
            span.leaders.push(leader);
        }
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        300 * MILLI + self.rng.below(4 * SECOND)
    }

    /// Draws the pause before the next step.
    pub(crate) fn think_time(&mut self) -> Nanos {
        50 * MILLI + self.rng.below(2 * SECOND)
    }

    /// Chooses one of these members; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: &[usize]) {
        self.caller.switch_member(&mut self.rng, members);
    }
}

fn revision_of(event: &mvccpb::Event) -> Revision {
    Revision(event.kv.as_ref().map_or(0, |kv| kv.mod_revision))
}
