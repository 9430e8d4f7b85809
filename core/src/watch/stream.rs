//! A client's watch stream. It assigns watch IDs and limits the bytes that are waiting for the client.

use alloc::collections::BTreeSet;
use core::ops::RangeInclusive;

use super::watcher::WatcherState;
use super::{Delivered, Output, Response, WatchHub, WatcherId, response_bytes};
use crate::{Revision, StreamId, WatchId};

/// A stream remembers at most this many watchers that the hub has canceled.
const ENDED_MAX: usize = 4096;

/// The state of one watch stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    /// The next ID to try when the client does not choose one.
    next_id: i64,
    /// The highest start revision of any watcher that the stream has had.
    pub(super) latest_start: Revision,
    /// The bytes that were sent but not yet consumed by the client.
    untaken: u64,
    /// While this is set, no events are sent. It is set when `untaken` reaches the limit, and cleared when `untaken`
    /// drops to half the limit.
    full: bool,
    /// While this is set, no events are sent. It is set when the hub's room refuses a response, and cleared by the next
    /// report of consumed bytes.
    lacks_room: bool,
    /// The only watcher that may receive events, from a refusal by the room until that watcher has been served. Otherwise
    /// a busy watcher could use the memory that the room has granted while this one waits for its history.
    turn: Option<WatchId>,
    /// The watcher whose response the room refused last. It is `None` during the turn of a starved watcher.
    refused: Option<WatchId>,
    /// The watcher that was furthest behind when the stream last stopped being full, with the next revision that it
    /// needed. If both are the same the next time, the watcher is *starved* and gets the `turn`.
    furthest_behind: Option<(Revision, WatchId)>,
    /// Watchers that are behind and wait for room, with the next revision that each needs.
    pub(super) blocked: BTreeSet<(Revision, WatchId)>,
    /// The watchers that the hub has canceled, and whose cancel request still gets a reply, as in etcd.
    ended: BTreeSet<WatchId>,
}

crate::at_rest! {
    Stream {
        temporary: untaken, full, lacks_room, turn, blocked;
        lasting: next_id, latest_start, refused, furthest_behind, ended;
    }
}

impl Stream {
    /// Whether the responses to `watch` have to wait.
    pub(super) fn blocks(&self, watch: WatchId) -> bool {
        self.full || self.lacks_room || self.turn.is_some_and(|turn| turn != watch)
    }

    pub(super) fn has_turn(&self, watch: WatchId) -> bool {
        self.turn == Some(watch)
    }
}

impl WatchHub {
    pub(super) fn open(&mut self, id: StreamId) {
        let old = self.streams.insert(id, Stream::default());
        assert!(old.is_none(), "stream {id} is opened twice");
    }

    pub(super) fn close(&mut self, id: StreamId) {
        for watcher in self.watcher_ids(id) {
            self.remove_watcher(watcher);
        }
        self.streams.remove(&id);
    }

    /// Records that the client has consumed `bytes`. The stream's blocked watchers resume once there is enough room.
    pub(super) fn taken(&mut self, id: StreamId, bytes: u64) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return; // The stream has been closed.
        };
        assert!(bytes <= stream.untaken, "{bytes} bytes taken of {}", stream.untaken);
        stream.untaken -= bytes;
        if stream.full && stream.untaken <= self.config.stream_bytes_max / 2 {
            reach!(StreamHasRoomAgain);
            stream.full = false;
            self.give_turn_to_starved(id);
        }
        let stream = self.streams.get_mut(&id).expect("the stream is still open");
        if core::mem::take(&mut stream.lacks_room) {
            // The watcher that is furthest behind goes first.
            let (next, first) = stream.blocked.pop_first().expect("the refused watcher is blocked");
            stream.turn = Some(first);
            self.unblock((id, first), next);
        } else {
            self.resume(id);
        }
    }

    /// Gives the turn to the stream's watcher that is furthest behind, if it has not advanced since the stream last had
    /// room. Otherwise a busy watcher could fill the stream again before every pass for the starved watcher.
    fn give_turn_to_starved(&mut self, id: StreamId) {
        let watchers = self.watchers.range(watchers_of(id));
        let lagging = watchers.filter(|(_, watcher)| watcher.state != WatcherState::Synced);
        let furthest = lagging.map(|(&(_, watch), watcher)| (watcher.next, watch)).min();
        let stream = self.streams.get_mut(&id).expect("only open streams have room");
        let before = core::mem::replace(&mut stream.furthest_behind, furthest);
        let Some((next, starved)) = furthest.filter(|_| furthest == before) else { return };
        (stream.turn, stream.refused) = (Some(starved), None);
        if stream.blocked.remove(&(next, starved)) {
            self.unblock((id, starved), next);
        }
    }

    /// Makes the blocked watchers of a stream ready, unless they still have to wait.
    fn resume(&mut self, id: StreamId) {
        let stream = self.streams.get_mut(&id).expect("only open streams are resumed");
        if !stream.full && stream.turn.is_none() {
            for (next, watch) in core::mem::take(&mut stream.blocked) {
                self.unblock((id, watch), next);
            }
        }
    }

    /// Reserves memory for a response with `events`. After `false`, the caller must block the watcher.
    pub(super) fn reserve(&mut self, (id, watch): WatcherId, events: &[Delivered]) -> bool {
        let stream = self.streams.get_mut(&id).expect("only open streams are sent to");
        if stream.blocks(watch) {
            return false;
        }
        if self.room.as_ref().is_some_and(|room| !room.reserve(id, response_bytes(events))) {
            (stream.lacks_room, stream.turn, stream.refused) = (true, Some(watch), Some(watch));
            return false;
        }
        if stream.turn.take().is_some() {
            self.resume(id);
        }
        true
    }

    /// Passes the turn from a watcher that found no event in a pass to the refused watcher, which has one. Otherwise a
    /// watcher on a quiet key would stop its stream until it had searched the whole history. Without a refused watcher,
    /// the turn ends.
    pub(super) fn pass_turn(&mut self, (id, watch): WatcherId) {
        let stream = self.streams.get_mut(&id).expect("a watcher's stream is open");
        if stream.turn != Some(watch) || stream.refused == Some(watch) {
            return;
        }
        let Some(refused) = stream.refused else { return self.give_up_turn((id, watch)) };
        match self.watchers.get(&(id, refused)).map(|watcher| watcher.next) {
            Some(next) if stream.blocked.remove(&(next, refused)) => {
                stream.turn = Some(refused);
                self.unblock((id, refused), next);
            }
            _ => self.give_up_turn((id, watch)),
        }
    }

    /// Ends the turn of a watcher that cannot use the memory that its stream has waited for.
    pub(super) fn give_up_turn(&mut self, (id, watch): WatcherId) {
        let stream = self.streams.get_mut(&id).expect("a watcher's stream is open");
        if stream.turn == Some(watch) {
            (stream.lacks_room, stream.turn) = (false, None);
            self.room.iter().for_each(|room| room.cancel(id));
            self.resume(id);
        }
    }

    /// Sends `response` to the client. Replies to the client's own requests are sent even if the stream is full. This
    /// is bounded because the driver reads no more requests until there is room.
    pub(super) fn send(&mut self, id: StreamId, response: Response, out: &mut alloc::vec::Vec<Output>) {
        let stream = self.streams.get_mut(&id).expect("only open streams are sent to");
        stream.untaken += response.bytes();
        stream.full |= stream.untaken >= self.config.stream_bytes_max;
        if let Some(watch) = stream.turn.filter(|_| stream.full) {
            self.give_up_turn((id, watch));
        }
        out.push(Output::Send(id, response));
    }

    /// Returns the ID for a new watcher, or `None` if the `wanted` ID is in use. Without a wanted ID, it picks the
    /// smallest ID that is not in use and that this stream has never assigned.
    pub(super) fn choose_id(&mut self, id: StreamId, wanted: Option<WatchId>) -> Option<WatchId> {
        let stream = self.streams.get_mut(&id)?;
        if let Some(wanted) = wanted {
            return (!self.watchers.contains_key(&(id, wanted))).then_some(wanted);
        }
        while self.watchers.contains_key(&(id, WatchId(stream.next_id))) {
            stream.next_id += 1;
        }
        stream.next_id += 1;
        Some(WatchId(stream.next_id - 1))
    }

    /// Removes a watcher without a request from its client.
    pub(super) fn end_watcher(&mut self, id: WatcherId) {
        self.remove_watcher(id);
        let ended = &mut self.streams.get_mut(&id.0).expect("a watcher's stream is open").ended;
        if ended.len() == ENDED_MAX {
            ended.pop_first();
        }
        ended.insert(id.1);
    }

    /// Forgets that the hub has canceled a watcher with this ID. Returns whether it had.
    pub(super) fn forget_ended(&mut self, id: WatcherId) -> bool {
        self.streams.get_mut(&id.0).is_some_and(|stream| stream.ended.remove(&id.1))
    }

    /// Returns the IDs of the stream's watchers.
    pub(super) fn watcher_ids(&self, id: StreamId) -> alloc::vec::Vec<WatcherId> {
        self.watchers.range(watchers_of(id)).map(|(&id, _)| id).collect()
    }
}

/// Returns the range of the IDs that the stream's watchers can have.
pub(super) fn watchers_of(id: StreamId) -> RangeInclusive<WatcherId> {
    (id, WatchId(i64::MIN))..=(id, WatchId(i64::MAX))
}
