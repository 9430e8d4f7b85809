//! A replica that lags behind the log receives a snapshot.

use quorate_core::error::Error;
use quorate_core::raft;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{Config, PeerMessage, SnapshotChunk, SnapshotId, TransferStage};
use quorate_core::{BootId, NodeId};

use crate::support::{self, CHUNKS, Cluster, HASHES, MILLI, NOTHING, RESTORES, put, record};

/// With logs that keep few entries.
fn config(member: u64) -> Config {
    let usual = support::config(member);
    let raft = raft::Config { catchup_entries: 10, catchup_bytes: 16 << 10, ..usual.raft };
    Config { raft, initial_members: (1..=3).map(record).collect(), ..usual }
}

fn elected() -> Cluster {
    Cluster::with(3, config).elected()
}

/// A follower that loses these offers gets one chunk at a time.
const WINDOW_OFFERS: support::Filter =
    |it| matches!(it, Output::Send { message: PeerMessage::SnapshotWindow { .. }, .. });

/// A put of its own key with 2 KiB.
fn large_put(number: usize) -> Request {
    put(format!("{number:08}").into_bytes(), vec![7; 2 << 10])
}

/// A cluster, its leader, and a member that was cut off during [`large_put`]s 0 to 499. The log has them no more.
fn left_behind() -> (Cluster, NodeId, NodeId) {
    let mut cluster = elected();
    let (leader, lagging) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(lagging);
    for number in 0..500 {
        cluster.ask(leader, large_put(number));
    }
    cluster.run(1000 * MILLI);
    cluster.cut_off.clear();
    (cluster, leader, lagging)
}

#[test]
fn a_leader_that_cannot_read_a_snapshot_hands_over_to_a_member_that_can() {
    let (mut cluster, leader, lagging) = left_behind();
    cluster[leader].loses = |it| matches!(it, Output::ReadSnapshot { .. });
    cluster.run(55_000 * MILLI);
    assert_eq!((cluster.leader(), cluster[lagging].count(RESTORES)), (leader, 0));
    cluster.run(15_000 * MILLI);
    assert_ne!(cluster.leader(), leader);
    assert_eq!(cluster[lagging].count(RESTORES), 1);
}

#[test]
fn a_snapshot_arrives_while_clients_write_more_than_the_log_keeps() {
    // A former bug: the log was compacted beyond the snapshot, and the transfer began again with a newer one, for ever.
    let (mut cluster, leader, lagging) = left_behind();
    cluster[lagging].loses = WINDOW_OFFERS;
    // 160 KiB a second of a MiB, while 100 KiB a second are written. For two seconds, nothing arrives.
    cluster[leader].holds = CHUNKS;
    for number in 500..1030 {
        match number {
            600 => _ = cluster.cut_off.insert(lagging),
            700 => cluster.cut_off.clear(),
            _ => {}
        }
        cluster.ask(leader, large_put(number));
        cluster.run(20 * MILLI);
        if number % 5 == 4 {
            cluster.release(leader);
        }
    }
    assert_eq!(cluster[lagging].count(RESTORES), 1, "within ten seconds: it did not begin again");
    cluster.run(2000 * MILLI);
    let applied = |id: NodeId| cluster[id].replica.applied_index();
    assert_eq!(applied(lagging), applied(leader), "and the log goes on from there");
    assert_eq!(cluster[lagging].count(RESTORES), 1);
    cluster.ask(leader, put("one", "more"));
    cluster.run(1000 * MILLI);
    assert!(cluster[leader].log_entries() < 20, "what was kept for the follower is not kept any more");
}

#[test]
fn a_snapshot_continues_as_soon_as_its_stream_has_reopened() {
    let (mut cluster, leader, lagging) = left_behind();
    cluster[leader].loses = CHUNKS;
    cluster.run(400 * MILLI);
    assert_eq!(cluster[lagging].count(RESTORES), 0);
    cluster[leader].loses = NOTHING;
    cluster[leader].replica.stream_opened(lagging);
    cluster.run(200 * MILLI);
    assert_eq!(cluster[lagging].count(RESTORES), 1);
}

/// Regression: the leader repeated one chunk for 16 s.
#[test]
fn a_snapshot_begins_again_at_once_if_its_receiver_has_lost_the_first_chunks() {
    let (mut cluster, leader, lagging) = left_behind();
    cluster[leader].holds = CHUNKS;
    cluster[lagging].loses = WINDOW_OFFERS;
    let pass_chunks = |cluster: &mut Cluster, count| {
        for _ in 0..count {
            cluster.run(20 * MILLI);
            cluster.release(leader);
        }
    };
    pass_chunks(&mut cluster, 35);
    assert_eq!(cluster[lagging].count(RESTORES), 0, "it is under way");
    // A late first chunk of another snapshot makes it forget them, as a restart does.
    let status = cluster.status(leader);
    let chunk = SnapshotChunk {
        snapshot: SnapshotId { member: leader, boot_id: BootId(99), number: 1 },
        term: status.term,
        sequence: 0,
        index: status.commit,
        index_term: status.term,
        config: status.config.clone(),
        rows: Vec::new(),
        last: false,
    };
    cluster.step(lagging, Input::Receive { from: leader, message: PeerMessage::Snapshot(chunk) });
    pass_chunks(&mut cluster, 50);
    assert_eq!(cluster[lagging].count(RESTORES), 0, "the first one would have arrived by now");
    pass_chunks(&mut cluster, 100);
    assert_eq!(cluster[lagging].count(RESTORES), 1);
}

#[test]
fn the_log_kept_for_a_follower_that_acknowledges_nothing_is_bounded() {
    let (mut cluster, leader, lagging) = left_behind();
    cluster[leader].loses = CHUNKS;
    for number in 500..1500 {
        cluster.ask(leader, large_put(number));
        cluster.run(20 * MILLI);
        let kept = cluster[leader].log_entries();
        assert!(kept <= 4 * 8 + 2, "{kept} entries of 2 KiB, with a budget of 4 times 16 KiB");
    }
    assert_eq!(cluster[lagging].count(RESTORES), 0);
}

#[test]
fn a_diverged_member_serves_again_once_a_snapshot_has_replaced_its_state() {
    let mut cluster = elected();
    cluster.allow_divergence();
    let (leader, diverged) = (cluster.leader(), cluster.follower());
    // Its state diverges, and it notices. Its hashes do not reach the others, and then it is cut off.
    cluster[diverged].loses = HASHES;
    cluster[diverged].hash_error = 1;
    cluster.ask(leader, put("k", "v"));
    cluster.run(1000 * MILLI);
    assert!(cluster[diverged].diverged().is_some(), "it noticed");
    let refused = cluster.ask(diverged, Request::ReadIndex);
    assert_eq!(cluster.answer(refused), Some(&Err(Error::Stopped)));
    cluster.cut_off.insert(diverged);
    cluster.lose(NOTHING);
    for number in 0..100 {
        cluster.ask(leader, large_put(number));
    }
    cluster.run(1000 * MILLI);
    cluster.cut_off.clear();
    cluster.run(5000 * MILLI);
    let member = &cluster[diverged];
    assert_eq!((member.count(RESTORES), member.diverged(), member.excluded()), (1, None, None));
    assert_eq!(member.store.hash(), cluster[leader].store.hash());
    let answer = cluster.answer_after(diverged, Request::ReadIndex, 1000 * MILLI);
    assert_eq!(answer, Some(Ok(Response::Readable)));
}

#[test]
fn a_repeated_acknowledgement_of_an_earlier_chunk_is_ignored() {
    let (mut cluster, leader, lagging) = left_behind();
    let mut acknowledgement = None;
    while acknowledgement.is_none() {
        cluster.now = cluster[leader].replica.deadline();
        cluster.step(leader, Input::Wake);
        cluster.deliver_unless(|_, message| {
            let is_acknowledgement = matches!(message, PeerMessage::SnapshotAck { .. });
            if is_acknowledgement {
                acknowledgement = Some(message.clone());
            }
            is_acknowledgement
        });
    }
    let message = acknowledgement.expect("the loop has ended");
    for _ in 0..2 {
        cluster.step(leader, Input::Receive { from: lagging, message: message.clone() });
    }
    let chunks = cluster.messages.iter().filter_map(|(_, _, message)| match message {
        PeerMessage::Snapshot(chunk) => Some(chunk.sequence),
        _ => None,
    });
    assert_eq!(chunks.collect::<Vec<_>>(), [1], "chunk 2 must wait until chunk 1 is acknowledged");
    cluster.run(2000 * MILLI);
    assert_eq!(cluster[lagging].count(RESTORES), 1);
}

#[test]
fn the_chunks_in_flight_grow_to_the_window_and_both_sides_report_progress() {
    let (mut cluster, leader, lagging) = left_behind();
    cluster.cut_off.insert(lagging);
    for number in 0..64 {
        cluster.ask(leader, put(vec![b'k', number], vec![7; 256 << 10]));
    }
    cluster.cut_off.clear();
    cluster[leader].holds = CHUNKS;
    let bytes = |output: &Output| match output {
        Output::Send { message: PeerMessage::Snapshot(chunk), .. } => chunk.rows.iter().map(|it| it.1.len()).sum(),
        _ => 0,
    };
    let mut most: usize = 0;
    for _ in 0..20 {
        cluster.run(600 * MILLI);
        most = most.max(cluster[leader].held.iter().map(bytes).sum());
        cluster.release(leader);
    }
    assert!((4 << 20..=4400 << 10).contains(&most), "{most} bytes were in flight");
    for member in [leader, lagging] {
        let stages = cluster[member].journal.iter().filter_map(|(_, output)| match output {
            Output::Transfer(report) => Some(report.stage),
            _ => None,
        });
        assert_eq!(Vec::from_iter(stages), [TransferStage::Started, TransferStage::Running, TransferStage::Finished]);
    }
}
