//! However a snapshot transfer ends, the receiver tells the applier whether to delete the received rows.

use quorate_core::entry::{Configuration, Entry, Payload};
use quorate_core::raft::{Body, Message};
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{PeerMessage, SnapshotChunk, SnapshotId};
use quorate_core::{BootId, Incarnation, Instant, LogIndex, NodeId, Term};

use crate::support::{Cluster, Filter, SECOND, config};

const RECEIVER: NodeId = NodeId(1);
const SENDER: NodeId = NodeId(2);
const SNAPSHOT: SnapshotId = SnapshotId { member: SENDER, boot_id: BootId(9), number: 1 };
const ABANDONS: Filter = |it| *it == Output::AbandonSnapshot { snapshot: SNAPSHOT };

/// Returns a cluster of three in which only the receiver runs. It follows the sender, whose messages the test sends.
fn receiver() -> Cluster {
    let mut cluster = Cluster::with(3, config);
    cluster.members.retain(|id, _| *id == RECEIVER);
    hear(&mut cluster, Body::Heartbeat { round: 1, commit: LogIndex(0) });
    cluster
}

fn hear(cluster: &mut Cluster, body: Body) {
    let message = Message { term: Term(1), incarnation: Incarnation(SENDER.0), is_normal: true, body };
    cluster.step(RECEIVER, Input::Receive { from: SENDER, message: PeerMessage::Raft(message) });
}

/// Delivers a chunk, and returns whether the receiver reacts to it.
fn offer(cluster: &mut Cluster, from: NodeId, chunk: SnapshotChunk) -> bool {
    let earlier = cluster[RECEIVER].journal.len();
    cluster.step(RECEIVER, Input::Receive { from, message: PeerMessage::Snapshot(chunk) });
    cluster[RECEIVER].journal.len() > earlier
}

fn chunk(sequence: u64, last: bool) -> SnapshotChunk {
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect();
    SnapshotChunk {
        snapshot: SNAPSHOT,
        term: Term(1),
        sequence,
        index: LogIndex(1),
        index_term: Term(1),
        config: Configuration { voters, ..Configuration::default() },
        rows: vec![("key".into(), "value".into())],
        last,
    }
}

#[test]
fn a_snapshot_whose_sender_is_gone_is_abandoned_once() {
    let mut cluster = receiver();
    offer(&mut cluster, SENDER, chunk(0, false));
    cluster.run(20 * SECOND);
    offer(&mut cluster, SENDER, chunk(1, false));
    cluster.run(100 * SECOND);
    assert_eq!(cluster[RECEIVER].times(ABANDONS), [Instant(0) + 50 * SECOND], "30 s after the last chunk");
    assert!(!offer(&mut cluster, SENDER, chunk(2, true)), "a late chunk is ignored");
}

#[test]
fn a_snapshot_that_consensus_refuses_is_abandoned() {
    let mut cluster = receiver();
    let without_voters = SnapshotChunk { config: Configuration::default(), ..chunk(0, true) };
    offer(&mut cluster, SENDER, without_voters);
    cluster.run(100 * SECOND);
    assert_eq!(cluster[RECEIVER].times(ABANDONS), [Instant(0)]);
}

#[test]
fn a_snapshot_that_is_being_installed_is_kept() {
    let mut cluster = receiver();
    cluster[RECEIVER].slow_disk = true;
    offer(&mut cluster, SENDER, chunk(0, true));
    assert!(!cluster[RECEIVER].writes.is_empty(), "the log records the snapshot");
    cluster.run(100 * SECOND);
    assert_eq!(cluster[RECEIVER].count(ABANDONS), 0, "it waits for the disk as long as that takes");
}

#[test]
fn a_snapshot_of_an_earlier_term_or_from_a_member_other_than_the_leader_is_ignored() {
    assert!(!offer(&mut receiver(), SENDER, SnapshotChunk { term: Term(0), ..chunk(0, true) }));
    assert!(!offer(&mut receiver(), NodeId(3), chunk(0, true)));
}

#[test]
fn only_the_next_chunk_is_stored_and_only_after_the_previous_write() {
    let mut cluster = receiver();
    cluster[RECEIVER].holds = |it| matches!(it, Output::WriteSnapshot { .. });
    offer(&mut cluster, SENDER, chunk(0, false));
    let other = SnapshotChunk { snapshot: SnapshotId { number: 2, ..SNAPSHOT }, ..chunk(0, false) };
    for during_the_write in [chunk(0, false), chunk(1, false), other] {
        assert!(!offer(&mut cluster, SENDER, during_the_write));
    }
    cluster.release(RECEIVER);
    for repeated_or_after_a_gap in [chunk(0, false), chunk(2, false)] {
        assert!(offer(&mut cluster, SENDER, repeated_or_after_a_gap), "the sender gets an answer");
        assert_eq!(cluster[RECEIVER].held, []);
    }
}

#[test]
fn a_snapshot_is_abandoned_if_the_log_overtakes_it_while_its_last_chunk_is_written() {
    let mut cluster = receiver();
    cluster[RECEIVER].holds = |it| matches!(it, Output::WriteSnapshot { .. });
    offer(&mut cluster, SENDER, chunk(0, true));
    let entries = vec![Entry { term: Term(1), index: LogIndex(1), payload: Payload::Empty }];
    hear(&mut cluster, Body::Append { prev_index: LogIndex(0), prev_term: Term(0), entries, commit: LogIndex(1) });
    cluster.release(RECEIVER);
    assert_eq!(cluster[RECEIVER].count(ABANDONS), 1);
}

#[test]
fn early_chunks_beyond_the_window_are_dropped() {
    let mut cluster = receiver();
    let rows = vec![("key".into(), vec![0; 4 << 20].into())];
    for sequence in [0, 1, 3, 4, 2] {
        offer(&mut cluster, SENDER, SnapshotChunk { rows: rows.clone(), ..chunk(sequence, false) });
    }
    let stored = cluster[RECEIVER].count(|it| matches!(it, Output::WriteSnapshot { .. }));
    assert_eq!(stored, 4, "chunk 3 fills the window");
}
