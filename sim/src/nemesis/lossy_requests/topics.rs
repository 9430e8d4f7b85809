//! Sorts the frames between members by their [`Topic`].

use bytes::Bytes;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::raft::Body;
use quorate_core::replica::{LeaderReply, LeaderRequest, PeerMessage};

use crate::env::frames::Summary;
use crate::plan::schedule::Topic;

/// A set of topics, as a bit mask.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Topics(u32);

impl FromIterator<Topic> for Topics {
    fn from_iter<I: IntoIterator<Item = Topic>>(topics: I) -> Self {
        Self(topics.into_iter().fold(0, |mask, topic| mask | 1 << topic as u32))
    }
}

impl Topics {
    /// Returns the topics of a frame. Forwarded proposals can have several, and the replication of the log has none.
    pub(super) fn of_frame(summary: &Summary, bytes: &Bytes) -> Self {
        match summary {
            Summary::Append => Self::default(),
            Summary::Chunk(_) => Self::from_iter([Topic::Snapshots]),
            Summary::Short(message) => Self::from_iter(of_message(message)),
            Summary::Forward | Summary::Other => match codec::decode(bytes.clone()) {
                Ok(PeerMessage::Forward { commands, .. }) => {
                    let proposals = commands.into_iter().filter_map(|command| codec::decode(command.0).ok());
                    proposals.map(|proposal| of_proposal(&proposal)).collect()
                }
                Ok(message) => Self::from_iter(of_message(&message)),
                Err(_) => Self::default(),
            },
        }
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn contains(self, topic: Topic) -> bool {
        self.0 & 1 << topic as u32 != 0
    }

    /// Whether members need such messages to detect a problem or to recover from it. The oracles that set deadlines for
    /// that must know if one is lost, and still apply if any other is.
    pub(super) fn concern_recovery(self) -> bool {
        let needed = [Topic::Alarms, Topic::Hashes, Topic::Snapshots, Topic::Space, Topic::Handovers, Topic::Votes];
        self.0 & Self::from_iter(needed).0 != 0
    }
}

fn of_message(message: &PeerMessage) -> Option<Topic> {
    use PeerMessage as M;
    // No `_` arm: a new message does not compile until it has a topic.
    Some(match message {
        M::Raft(message) => return of_raft(&message.body),
        M::Forward { .. } | M::Offer { .. } => Topic::Writes,
        M::ReadIndex { .. } | M::FollowersReadIndex { .. } | M::ReadIndexReply { .. } | M::Poll(_) => Topic::Reads,
        M::LeaderRequest { request: LeaderRequest::Members, .. }
        | M::LeaderReply { reply: Some(LeaderReply::Members(_)), .. }
        | M::Removed => Topic::Membership,
        M::LeaderRequest { .. } | M::LeaderReply { .. } => Topic::Leases,
        M::Hashes { .. } => Topic::Hashes,
        M::Snapshot(_) | M::SnapshotAck { .. } | M::SnapshotWindow { .. } | M::SnapshotSaving(_) => Topic::Snapshots,
        M::WantLevel(_) => Topic::Level,
        M::SpaceReport(_) | M::SpaceVerdict(_) | M::Index(_) | M::History(_) | M::RebuildForRoom { .. } => Topic::Space,
        M::Priority(_) | M::Choked { .. } | M::Throughput { .. } | M::CallsFail | M::AreYouWell | M::Well { .. } => {
            Topic::Handovers
        }
    })
}

fn of_raft(body: &Body) -> Option<Topic> {
    match body {
        Body::PreVote { .. } | Body::PreVoteReply { .. } | Body::Vote { .. } | Body::VoteReply { .. } => {
            Some(Topic::Votes)
        }
        Body::BootstrapQuery | Body::BootstrapReply { .. } => Some(Topic::Membership),
        Body::TimeoutNow => Some(Topic::Handovers),
        Body::Damaged { .. } => Some(Topic::Alarms),
        _ => None,
    }
}

fn of_proposal(proposal: &Proposal) -> Topic {
    match &proposal.operation {
        Operation::V3(Command::Publish(_)) => Topic::Publication,
        // A member that has moved publishes its peer URLs.
        Operation::V3(Command::Members(_)) if proposal.author == Author::Member => Topic::Publication,
        Operation::V3(Command::Members(_)) => Topic::Membership,
        Operation::V3(Command::RaiseAlarm(_) | Command::ClearAlarm(_)) => Topic::Alarms,
        Operation::V3(Command::Auth(_)) | Operation::Quota(_) | Operation::Override(_) => Topic::Operator,
        Operation::Restore(_) | Operation::Bump(_) => Topic::Restore,
        Operation::Archive(_) => Topic::Archive,
        _ => Topic::Writes,
    }
}
