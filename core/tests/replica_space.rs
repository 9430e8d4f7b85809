//! Tests members that are short of disk space. `room_scenarios.rs` has their ways back.

use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest,
};

use crate::support::{APPENDS, Cluster, MILLI, SECOND, command, config, put};

const MIB: u64 = 1 << 20;

/// Reports a disk with 200 MiB free, and lets the cluster react.
fn measure(cluster: &mut Cluster, member: NodeId, room: Room, store_mib: u64) {
    let store_bytes = store_mib * MIB;
    let disk =
        Measurement { room, free_bytes: 200 * MIB, needed_bytes: 100 * MIB, store_bytes, ..Measurement::default() };
    cluster.step(member, Input::DiskMeasured(disk));
    cluster.run(2 * SECOND);
}

fn elected(members: u64) -> Cluster {
    let mut cluster = Cluster::with(members, config).elected();
    (1..=members).for_each(|id| measure(&mut cluster, NodeId(id), Room::Enough, 100));
    cluster
}

fn error(cluster: &mut Cluster, member: NodeId, request: Request) -> Option<Error> {
    cluster.answer_after(member, request, 100 * MILLI).expect("no request waits").err()
}

fn assert_only_deletes_work(cluster: &mut Cluster, members: &[NodeId]) {
    for &member in members {
        let delete = Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key("k".into()), prev_kv: false });
        assert_eq!(error(cluster, member, put("k", "v")), Some(Error::NoSpace));
        assert_eq!(error(cluster, member, command(delete)), None);
    }
}

#[test]
fn a_full_member_steps_aside_and_returns() {
    for is_leader in [false, true] {
        let mut cluster = elected(3);
        let (leader, follower, other) = cluster.three();
        let short = if is_leader { leader } else { follower };
        measure(&mut cluster, short, Room::Full, 100);
        assert_ne!(cluster.leader(), short);
        assert_eq!(error(&mut cluster, other, put("k", "v")), None);
        assert_eq!(error(&mut cluster, short, Request::ReadIndex), Some(Error::Stopped));
        let appends = cluster[cluster.leader()].count(APPENDS);
        cluster.run(5 * SECOND);
        assert_eq!((cluster.value(short, "k"), cluster[cluster.leader()].count(APPENDS)), (None, appends));
        measure(&mut cluster, short, Room::Enough, 100);
        assert_eq!(error(&mut cluster, short, Request::ReadIndex), None);
        assert_eq!(cluster.value(short, "k"), Some("v".into()));
    }
}

#[test]
fn a_draining_member_finishes_calls_unless_its_store_grows_fast() {
    for (store_mib, refusal) in [(101, None), (120, Some(Error::Stopped))] {
        let mut cluster = elected(3);
        let short = cluster.follower();
        for store_bytes in [100 * MIB, store_mib * MIB] {
            let disk = Measurement { room: Room::Full, needed_bytes: 100 * MIB, store_bytes, ..Measurement::default() };
            cluster.step(short, Input::DiskMeasured(disk));
            cluster.run(20 * MILLI);
            assert!(cluster[short].replica.is_aside());
        }
        assert_eq!(error(&mut cluster, short, put("k", "v")), refusal);
    }
}

#[test]
fn puts_fail_while_a_majority_is_short() {
    for (size, short, room) in [(1, 1, Room::Full), (3, 2, Room::Short), (3, 3, Room::Full), (5, 3, Room::Short)] {
        let (mut cluster, all) = (elected(size), Vec::from_iter((1..=size).map(NodeId)));
        all[..short].iter().for_each(|id| measure(&mut cluster, *id, room, 100));
        let term = cluster[all[0]].replica.status().term;
        cluster.run(10 * SECOND);
        assert_eq!(cluster[all[0]].replica.status().term, term, "the leadership is stable");
        assert_only_deletes_work(&mut cluster, &all);
        all[..short].iter().for_each(|id| measure(&mut cluster, *id, Room::Enough, 100));
        all.iter().for_each(|id| assert_eq!(error(&mut cluster, *id, put("k", "v")), None));
    }
}

#[test]
fn other_small_writes_leave_room_for_the_record_of_a_compaction() {
    let (mut cluster, member) = (elected(1), NodeId(1));
    let record = |ignore_value| {
        let key = "compact_rev_key";
        let compare = Compare {
            range: KeyRange::Key(key.into()),
            result: CompareResult::Equal,
            target: CompareTarget::Value("1".into()),
        };
        let put = PutRequest { ignore_value, ..PutRequest::new(key, "") };
        command(Command::Txn(TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp::Put(put)],
            failure: vec![],
        }))
    };
    for _shortage in 0..2 {
        let disk = Measurement { room: Room::Short, small_write_bytes: 130 << 10, ..Measurement::default() };
        cluster.step(member, Input::DiskMeasured(disk));
        assert_eq!(error(&mut cluster, member, put("k", vec![0; 300])), Some(Error::NoSpace));
        assert_eq!(error(&mut cluster, member, record(true)), Some(Error::NoSpace));
        assert_eq!((0..20).filter(|_| error(&mut cluster, member, put("k", "v")).is_none()).count(), 9);
        assert_eq!((0..600).filter(|_| error(&mut cluster, member, record(false)).is_none()).count(), 511);
        cluster.run(130 * SECOND);
        assert_eq!(error(&mut cluster, member, record(false)), None);
        (0..2).for_each(|_| measure(&mut cluster, member, Room::Enough, 100));
    }
}

#[test]
fn a_new_leader_does_not_count_on_the_room_of_its_silent_predecessor() {
    let mut cluster = elected(3);
    let (leader, short, other) = cluster.three();
    [short, leader].into_iter().for_each(|id| measure(&mut cluster, id, Room::Full, 100));
    cluster.cut_off.insert(leader);
    for _ in 0..100 {
        cluster.run(50 * MILLI);
        assert!(!cluster[short].replica.is_aside());
    }
    assert_only_deletes_work(&mut cluster, &[short, other]);
}

#[test]
fn a_leader_knows_that_nothing_can_commit() {
    let mut cluster = elected(3);
    let (leader, full, down) = cluster.three();
    measure(&mut cluster, full, Room::Full, 60);
    assert!(!cluster[leader].replica.is_commit_stalled());
    cluster.cut_off.insert(down);
    cluster.run(2 * SECOND);
    assert!(cluster[leader].replica.is_commit_stalled());
    measure(&mut cluster, full, Room::Enough, 60);
    assert!(!cluster[leader].replica.is_commit_stalled());
}

#[test]
fn a_snapshot_is_retried_only_if_it_can_fit() {
    let mut cluster = elected(3);
    let (leader, short, _) = cluster.three();
    measure(&mut cluster, leader, Room::Enough, 300);
    cluster.step(short, Input::SnapshotOutOfSpace);
    cluster.run(20 * SECOND);
    let status = cluster[short].replica.space_status();
    assert_eq!((status.state.is_aside(), status.needed_bytes), (true, 332 * MIB));
    measure(&mut cluster, leader, Room::Enough, 100);
    assert!(!cluster[short].replica.is_aside());
}

#[test]
fn a_snapshot_needs_room_only_for_its_compressed_size() {
    let mut cluster = elected(3);
    let (leader, short, _) = cluster.three();
    let disk = Measurement { store_bytes: 300 * MIB, saved_bytes: 200 * MIB, ..Measurement::default() };
    cluster.step(leader, Input::DiskMeasured(disk));
    cluster.step(short, Input::SnapshotOutOfSpace);
    cluster.run(20 * SECOND);
    assert!(!cluster[short].replica.is_aside());
}

#[test]
fn under_a_leader_of_an_earlier_release_a_member_continues_until_its_disk_is_full() {
    let mut cluster = elected(3);
    let (leader, short, _) = cluster.three();
    cluster.lose(|output| {
        matches!(output, Output::Send { message: PeerMessage::SpaceReport(_) | PeerMessage::SpaceVerdict(_), .. })
    });
    for (room, refusal) in [(Room::Short, None), (Room::Full, Some(Error::Stopped)), (Room::Enough, None)] {
        measure(&mut cluster, short, room, 100);
        cluster.run(3 * SECOND);
        assert_eq!(error(&mut cluster, leader, put("k", "v")), None);
        assert_eq!(error(&mut cluster, short, put("k", "w")), refusal);
    }
}
