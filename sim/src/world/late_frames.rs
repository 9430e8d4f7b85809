//! Old frames arrive, or arrive again, just when they seem to fit. A network may delay and duplicate as it likes, but random
//! delays hardly ever hit these moments:
//! - Replies to a member's former process come when the next one has sent its first request. Each process numbers its
//!   requests from the start.
//! - Votes for a former candidate come when it campaigns again.
//! - Acknowledgements to a former leader come when it leads again.
//! - A forwarded proposal comes again after hundreds of later ones.
//! - Appends that a follower has missed come while it stores the snapshot that replaces them.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::format::codec;
use quorate_core::raft::{Body, Message};
use quorate_core::replica::{PeerMessage, SnapshotChunk};

use super::event::Event;
use super::frames::Summary;

/// So many of the first replies to a process are kept.
const REPLIES_MAX: usize = 4;
/// So many of the last appends to a member are kept: more than a leader has in flight.
const APPENDS_MAX: usize = 300;

/// A forwarded proposal comes again after so many others.
const FORWARDS_BETWEEN: usize = 300;

/// Frames to the processes of one machine.
#[derive(Default)]
pub(super) struct LateFrames {
    replies: Vec<Event>,
    former_replies: Vec<Event>,
    /// The last one from each machine.
    votes: BTreeMap<usize, Event>,
    /// The last one from each machine.
    acknowledgements: BTreeMap<usize, Event>,
    appends: VecDeque<Event>,
    forward: Option<Event>,
    forwards: usize,
}

impl LateFrames {
    /// A process starts.
    pub(super) fn start(&mut self) {
        if !self.replies.is_empty() {
            self.former_replies = std::mem::take(&mut self.replies);
        }
    }

    /// The machine `from` sends `frame` to the process. Returns an old one that arrives now.
    pub(super) fn keep(&mut self, from: usize, summary: &Summary, frame: impl FnOnce() -> Event) -> Option<Event> {
        use PeerMessage::{LeaderReply, Raft, ReadIndexReply};
        match summary {
            Summary::Short(ReadIndexReply { .. } | LeaderReply { .. }) if self.replies.len() < REPLIES_MAX => {
                self.replies.push(frame());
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

    /// The frames that arrive when the process sends such a one.
    pub(super) fn after_sending(&mut self, summary: &Summary) -> Vec<Event> {
        use PeerMessage::{FollowersReadIndex, LeaderRequest, ReadIndex};
        let is_request =
            matches!(summary, Summary::Short(ReadIndex { .. } | FollowersReadIndex { .. } | LeaderRequest { .. }));
        if is_request { std::mem::take(&mut self.former_replies) } else { Vec::new() }
    }

    /// The frames that arrive when the process has become candidate.
    pub(super) fn after_campaign(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.votes).into_values().collect()
    }

    /// The frames that arrive when the process has become leader.
    pub(super) fn after_election(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.acknowledgements).into_values().collect()
    }

    /// The frames that arrive behind this chunk of a snapshot. Behind the last one: the appends that were sent before its
    /// entry was committed, so that the log reaches it and does not know that the snapshot is of no use.
    pub(super) fn after_chunk(&mut self, chunk: &SnapshotChunk) -> Vec<Event> {
        let is_earlier = |frame: &Event| {
            let Event::Frame { bytes, .. } = frame else { return false };
            let message = codec::decode(bytes.clone());
            matches!(message, Ok(PeerMessage::Raft(Message { body: Body::Append { commit, .. }, .. })) if commit < chunk.index)
        };
        if chunk.last { self.appends.drain(..).filter(is_earlier).collect() } else { Vec::new() }
    }
}
