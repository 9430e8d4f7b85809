//! Delivers old frames, or delivers them again, just when they appear to be current. A network may delay and duplicate
//! any frame, but random delays rarely hit these moments:
//!
//! - Replies to a member's previous process arrive after the next process has sent a request with their ID. Each
//!   process numbers its requests from the start.
//! - Votes for a former candidate arrive when it campaigns again.
//! - Acknowledgements to a former leader arrive when it leads again.
//! - A forwarded proposal arrives again after hundreds of later proposals.
//! - Appends that a follower has missed arrive while it stores the snapshot that replaces them.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::format::codec;
use quorate_core::raft::{Body, Message};
use quorate_core::replica::{PeerMessage, SnapshotChunk};

use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::frames::Summary;

/// This many of the first replies to a process are kept.
const REPLIES_MAX: usize = 200;

/// This many of the latest appends to a member are kept, which is more than a leader has in flight.
const APPENDS_MAX: usize = 300;

/// A forwarded proposal comes again after this many others.
const FORWARDS_BETWEEN: usize = 300;

/// The frames that are kept for late delivery, by receiving machine.
pub(crate) struct LateFrames(Vec<KeptFrames>);

impl LateFrames {
    pub(crate) fn new(machines: usize) -> Self {
        Self((0..machines).map(|_| KeptFrames::default()).collect())
    }

    pub(crate) fn observe_start(&mut self, member: usize) {
        self.0[member].start();
    }

    /// Keeps a copy of a frame that is being sent, and delivers the old frames that it triggers at either end.
    pub(crate) fn after_sending(
        &mut self,
        env: &mut Env,
        now: Nanos,
        (from, to): (usize, usize),
        summary: &Summary,
        copy: impl FnOnce() -> Event,
    ) {
        self.deliver(env, now, to, |kept| kept.keep(from, summary, copy));
        self.deliver(env, now, from, |kept| kept.after_sending(summary));
    }

    /// Delivers missed appends after a snapshot chunk that `member` has received.
    pub(crate) fn after_receiving(&mut self, env: &mut Env, now: Nanos, member: usize, summary: &Summary) {
        if let Summary::Chunk(chunk) = summary {
            self.deliver(env, now, member, |kept| kept.after_chunk(chunk));
        }
    }

    /// Delivers old votes to a member that has become a candidate.
    pub(crate) fn after_campaign(&mut self, env: &mut Env, now: Nanos, member: usize) {
        self.deliver(env, now, member, KeptFrames::after_campaign);
    }

    /// Delivers old acknowledgements to a member that has become leader.
    pub(crate) fn after_election(&mut self, env: &mut Env, now: Nanos, member: usize) {
        self.deliver(env, now, member, KeptFrames::after_election);
    }

    /// Delivers the frames that `select` returns to machine `to`, in order. Does nothing unless the run has lossy links
    /// and is not yet healed.
    fn deliver<I: IntoIterator<Item = Event>>(
        &mut self,
        env: &mut Env,
        now: Nanos,
        to: usize,
        select: impl FnOnce(&mut KeptFrames) -> I,
    ) {
        if env.setup.classes.lossy_links && !env.is_healed {
            for (at, frame) in (now + 1..).zip(select(&mut self.0[to])) {
                env.events.push(at, queue::member(to, 6), frame);
            }
        }
    }
}

/// Frames to the processes of one machine.
#[derive(Default)]
struct KeptFrames {
    /// The replies, by whether they carry a read index and by the ID of their request.
    replies: BTreeMap<(bool, u64), Event>,
    former_replies: BTreeMap<(bool, u64), Event>,
    /// The latest vote from each machine.
    votes: BTreeMap<usize, Event>,
    /// The latest acknowledgement from each machine.
    acknowledgements: BTreeMap<usize, Event>,
    appends: VecDeque<Event>,
    forward: Option<Event>,
    forwards: usize,
}

impl KeptFrames {
    /// A process starts.
    fn start(&mut self) {
        self.former_replies.append(&mut self.replies);
    }

    /// The machine `from` sends `frame` to the process. Returns an old frame that arrives now.
    fn keep(&mut self, from: usize, summary: &Summary, frame: impl FnOnce() -> Event) -> Option<Event> {
        use PeerMessage::{LeaderReply, Raft, ReadIndexReply};
        match summary {
            Summary::Short(reply @ (ReadIndexReply { read: id, .. } | LeaderReply { request_id: id, .. }))
                if self.replies.len() < REPLIES_MAX =>
            {
                self.replies.insert((matches!(reply, ReadIndexReply { .. }), *id), frame());
            }
            Summary::Short(Raft(Message { body: Body::VoteReply { granted: true, .. }, .. })) => {
                self.votes.insert(from, frame());
            }
            Summary::Short(Raft(Message { body: Body::Accepted { .. }, .. })) => {
                self.acknowledgements.insert(from, frame());
            }
            Summary::Append => {
                if self.appends.len() == APPENDS_MAX {
                    self.appends.pop_front();
                }
                self.appends.push_back(frame());
            }
            Summary::Forward => {
                self.forwards += 1;
                if self.forwards.is_multiple_of(FORWARDS_BETWEEN) {
                    return self.forward.replace(frame());
                }
            }
            _ => {}
        }
        None
    }

    /// Returns the frame that arrives when the process sends the frame `summary`.
    fn after_sending(&mut self, summary: &Summary) -> Option<Event> {
        use PeerMessage::{FollowersReadIndex, LeaderRequest, ReadIndex};
        self.former_replies.remove(&match *summary {
            Summary::Short(ReadIndex { read, .. } | FollowersReadIndex { read, .. }) => (true, read),
            Summary::Short(LeaderRequest { request_id, .. }) => (false, request_id),
            _ => return None,
        })
    }

    /// Returns the frames that arrive when the process has become candidate.
    fn after_campaign(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.votes).into_values().collect()
    }

    /// Returns the frames that arrive when the process has become leader.
    fn after_election(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.acknowledgements).into_values().collect()
    }

    /// Returns the frames that arrive after this snapshot chunk. The last chunk is followed by the appends that were
    /// sent before the snapshot's entry was committed. The log then reaches that entry, but the member does not know
    /// that the snapshot is redundant.
    fn after_chunk(&mut self, chunk: &SnapshotChunk) -> Vec<Event> {
        let is_earlier = |frame: &Event| {
            let Event::Frame { bytes, .. } = frame else { return false };
            let message = codec::decode(bytes.clone());
            matches!(message, Ok(PeerMessage::Raft(Message { body: Body::Append { commit, .. }, .. })) if commit < chunk.index)
        };
        if chunk.last { self.appends.drain(..).filter(is_earlier).collect() } else { Vec::new() }
    }
}
