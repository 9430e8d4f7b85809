//! Classifies and describes the frames between members, for faults, oracles and logs.

use bytes::Bytes;
use quorate_core::format::codec;
use quorate_core::raft::{Body, Message};
use quorate_core::replica::{PeerMessage, SnapshotChunk};

/// The maximum size of a frame that carries no entries, commands, hashes or rows.
const SHORT_BYTES_MAX: usize = 64;

/// The tags of [`PeerMessage::Raft`], [`PeerMessage::Forward`] and [`PeerMessage::Snapshot`], in the byte after the
/// version.
const RAFT: u8 = 0;

const FORWARD: u8 = 1;

const SNAPSHOT: u8 = 7;

/// The part of a frame that faults and oracles need. A run has millions of frames, so long ones are not decoded,
/// except for snapshot chunks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Summary {
    Append,
    Forward,
    /// A chunk of a snapshot.
    Chunk(SnapshotChunk),
    Short(PeerMessage),
    Other,
}

impl Summary {
    pub(crate) fn of(bytes: &Bytes) -> Self {
        match bytes.get(1) {
            Some(&FORWARD) => Self::Forward,
            Some(&RAFT) if bytes.len() > SHORT_BYTES_MAX => Self::Append,
            Some(kind) if *kind != SNAPSHOT && bytes.len() > SHORT_BYTES_MAX => Self::Other,
            _ => match codec::decode(bytes.clone()) {
                Ok(PeerMessage::Raft(Message { body: Body::Append { .. }, .. })) => Self::Append,
                Ok(PeerMessage::Snapshot(chunk)) => Self::Chunk(chunk),
                Ok(message) => Self::Short(message),
                Err(_) => Self::Other,
            },
        }
    }
}

/// Describes a frame for the log.
pub(crate) fn describe(bytes: &Bytes) -> String {
    match codec::decode::<PeerMessage>(bytes.clone()) {
        Ok(PeerMessage::Raft(message)) => message.to_string(),
        Ok(PeerMessage::Snapshot(chunk)) => {
            format!(
                "Snapshot {:?} chunk {} of {} rows, last {}",
                chunk.snapshot,
                chunk.sequence,
                chunk.rows.len(),
                chunk.last
            )
        }
        Ok(other) => {
            let mut text = format!("{other:?}");
            text.truncate(300);
            text
        }
        Err(error) => error.to_string(),
    }
}

/// Describes a frame for the timeline. A report shows the commands in the logs, so this names only their indexes.
pub(crate) fn describe_briefly(bytes: &Bytes) -> String {
    match codec::decode::<PeerMessage>(bytes.clone()) {
        Ok(PeerMessage::Raft(Message {
            term, body: Body::Append { prev_index, prev_term, entries, commit }, ..
        })) => {
            let indexes = match &entries[..] {
                [] => "none".into(),
                [only] => only.index.to_string(),
                [first, .., last] => format!("{}..{}", first.index, last.index),
            };
            format!("Append term={term} prev={prev_index}@{prev_term} entries={indexes} commit={commit}")
        }
        Ok(PeerMessage::Forward { commands, .. }) => format!("Forward commands={}", commands.len()),
        Ok(PeerMessage::Hashes { hashes, .. }) => format!("Hashes count={}", hashes.len()),
        _ => describe(bytes),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::entry::{Configuration, Entry, Payload};
    use quorate_core::replica::{LeaderRequest, SnapshotId};
    use quorate_core::{BootId, FeatureLevel, Incarnation, LeaseId, LogIndex, NodeId, Term};

    use super::*;

    #[test]
    fn frames_are_told_apart_whatever_their_numbers_are() {
        let summary = |message: &PeerMessage| Summary::of(&codec::encode(message).0);
        let (term, index, boot_id) = (Term(u64::MAX), LogIndex(u64::MAX), BootId(u64::MAX));
        let raft =
            |body| PeerMessage::Raft(Message { term, incarnation: Incarnation(u64::MAX), is_normal: true, body });
        for entries in [0, 10] {
            let entries = vec![Entry { term, index, payload: Payload::Empty }; entries];
            let append = Body::Append { prev_index: index, prev_term: term, entries, commit: index };
            assert_eq!(summary(&raft(append)), Summary::Append);
        }
        assert_eq!(summary(&PeerMessage::Forward { commands: vec![], hops: 0 }), Summary::Forward);
        let reply = Body::HeartbeatReply { round: u64::MAX, received: index, matched: index, level: FeatureLevel(9) };
        let request = LeaderRequest::KeepAlive(LeaseId(i64::MAX));
        for short in [raft(reply), PeerMessage::LeaderRequest { request_id: u64::MAX, boot_id, request }] {
            assert_eq!(summary(&short), Summary::Short(short));
        }
        let (snapshot, config) = (SnapshotId { member: NodeId(1), boot_id, number: 1 }, Configuration::default());
        let rows = vec![("key".into(), vec![0; 100].into())];
        let chunk = SnapshotChunk { snapshot, term, sequence: 0, index, index_term: term, config, rows, last: true };
        assert_eq!(summary(&PeerMessage::Snapshot(chunk.clone())), Summary::Chunk(chunk));
    }
}
