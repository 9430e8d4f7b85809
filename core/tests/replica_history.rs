//! Tests how history gives way to writes, and the settings that override flags. The simulator's trial `protocol/giving-way`
//! tests the amount and the age of the discarded history.

use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::error::Error;
use quorate_core::overrides::{self, Change, Retention};
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::space::{IndexUsage, Measurement, Room};
use quorate_core::replica::{AutoCompaction, Config, PeerMessage};
use quorate_core::request::{Alarm, AlarmKind, PutRequest, RequestOp, TxnRequest};
use quorate_core::{FeatureLevel, NodeId};

use crate::support::{Cluster, MILLI, SECOND, command, config, put};

const ONE: NodeId = NodeId(1);
const QUOTA_BYTES: u64 = 100_000;
const MINUTE: Duration = Duration::from_mins(1);

fn elected(size: u64, quota_bytes: Option<u64>, level: FeatureLevel) -> Cluster {
    let config = |member| {
        let mut config = Config { quota_bytes, ..config(member) };
        config.raft.feature_level_max = level;
        config
    };
    let mut cluster = Cluster::with(size, config).elected();
    cluster.run(SECOND);
    cluster
}

fn perform(cluster: &mut Cluster, request: Request) -> Result<(), Error> {
    cluster.answer_after(cluster.leader(), request, 10 * MILLI).expect("no request waits").map(drop)
}

/// Overwrites a key `count` times. Each revision takes `bytes` of the quota.
fn write(cluster: &mut Cluster, key: &'static str, bytes: usize, count: usize) {
    (0..count).for_each(|_| perform(cluster, put(key, vec![0; bytes - key.len() - 64])).unwrap());
}

fn history_bytes(cluster: &Cluster) -> u64 {
    cluster[cluster.leader()].store.view().footprint().history_bytes
}

#[test]
fn a_store_with_room_or_full_of_live_data_keeps_its_history_and_stays_idle() {
    for live_bytes in [100, 98_000] {
        let mut cluster = elected(1, Some(QUOTA_BYTES), FEATURE_LEVEL);
        write(&mut cluster, "live", live_bytes, 1);
        write(&mut cluster, "k", 500, 4);
        cluster.run(3 * MINUTE);
        assert_eq!(history_bytes(&cluster), 1_500);
        assert_eq!(cluster[ONE].count(|it| matches!(it, Output::SaveAges(_) | Output::PlanCompaction { .. })), 0);
    }
}

#[test]
fn frequent_restarts_do_not_keep_history_young() {
    let mut cluster = elected(1, Some(QUOTA_BYTES), FEATURE_LEVEL);
    write(&mut cluster, "k", 1_000, 90);
    for _ in 0..5 {
        cluster.restart(ONE);
        cluster.run(20 * SECOND);
    }
    assert_eq!(history_bytes(&cluster), 59_000);
}

/// Returns a measurement of the test's store on a disk with `usable_bytes` for it.
fn disk(room: Room, usable_bytes: u64) -> Input {
    let (free_bytes, needed_bytes) = (usable_bytes, 90_000);
    Input::DiskMeasured(Measurement { room, free_bytes, needed_bytes, store_bytes: 90_000, ..Measurement::default() })
}

/// Returns a measurement of the test's index.
fn index(limit_bytes: u64) -> Input {
    let (bytes, logical_history_bytes) = (890, 89_000);
    Input::IndexMeasured(IndexUsage {
        bytes,
        limit_bytes,
        history_bytes: bytes,
        logical_history_bytes,
        is_compacting: false,
    })
}

#[test]
fn history_gives_way_for_one_follower_unless_its_disk_is_sick() {
    const AMPLE_BYTES: u64 = 300_000;
    for (input, level, left_bytes) in [
        (disk(Room::Enough, 100_000), FEATURE_LEVEL, 31_000),
        (disk(Room::Full, 80_000), FEATURE_LEVEL, 24_000),
        (disk(Room::Full, 50_000), FEATURE_LEVEL, 89_000),
        (index(1_000), FEATURE_LEVEL, 60_000),
        (index(1_000), FeatureLevel(10), 89_000),
    ] {
        let mut cluster = elected(3, None, level);
        for member in (1..=3).map(NodeId) {
            cluster.step(member, disk(Room::Enough, AMPLE_BYTES));
            cluster.step(member, index(AMPLE_BYTES));
        }
        write(&mut cluster, "k", 1_000, 90);
        cluster.run(MINUTE + 5 * SECOND);
        let follower = cluster.follower();
        cluster.step(follower, input.clone());
        cluster.run(20 * SECOND);
        assert_eq!(history_bytes(&cluster), left_bytes, "{input:?}");
        let reports = cluster[follower].count(|it| matches!(it, Output::Send { message: PeerMessage::History(_), .. }));
        assert_eq!(reports > 0, level == FEATURE_LEVEL, "an older leader cannot decode the report");
    }
}

#[test]
fn a_follower_that_starts_on_a_full_disk_costs_no_history() {
    let mut cluster = elected(3, None, FEATURE_LEVEL);
    (1..=3).for_each(|member| cluster.step(NodeId(member), disk(Room::Enough, 300_000)));
    write(&mut cluster, "k", 1_000, 90);
    cluster.run(MINUTE + 5 * SECOND);
    let follower = cluster.follower();
    cluster.restart(follower);
    cluster.step(follower, disk(Room::Full, 50_000));
    cluster.run(20 * SECOND);
    assert_eq!(history_bytes(&cluster), 89_000);
}

#[test]
fn the_retention_of_a_follower_binds_a_leader_without_one() {
    let mut cluster = elected(3, Some(QUOTA_BYTES), FEATURE_LEVEL);
    let follower = cluster.follower();
    cluster[follower].config.auto_compaction = Some(AutoCompaction::Periodic(60 * MINUTE));
    let change = |retention| Request::Command(overrides::Command { quota: Change::Keep, retention }.into());
    perform(&mut cluster, change(Change::Set(Retention::of_period(60 * MINUTE)))).unwrap();
    cluster.run(SECOND);
    cluster.restart(follower);
    write(&mut cluster, "k", 1_000, 90);
    cluster.run(MINUTE + 5 * SECOND);
    perform(&mut cluster, change(Change::Unset)).unwrap();
    cluster.run(MINUTE);
    assert_ne!(cluster.leader(), follower);
    assert_eq!(history_bytes(&cluster), 89_000);
}

#[test]
fn a_retention_keeps_the_history_until_it_is_unset() {
    let mut cluster = elected(1, Some(QUOTA_BYTES), FEATURE_LEVEL);
    let change = |retention| Request::Command(overrides::Command { quota: Change::Keep, retention }.into());
    perform(&mut cluster, change(Change::Set(Retention::of_period(60 * MINUTE)))).unwrap();
    write(&mut cluster, "k", 1_000, 90);
    cluster.restart(ONE);
    cluster.run(10 * MINUTE);
    assert_eq!(history_bytes(&cluster), 89_000);
    perform(&mut cluster, change(Change::Unset)).unwrap();
    cluster.run(MINUTE + 5 * SECOND);
    assert_eq!(history_bytes(&cluster), 59_000);
}

#[test]
fn nospace_lets_only_the_record_of_a_compaction_pass_and_only_if_all_members_would() {
    let txn = |key: &'static str, value: &'static str| {
        let success = vec![RequestOp::Put(PutRequest::new(key, value))];
        command(Command::Txn(TxnRequest { success, ..TxnRequest::default() }))
    };
    for (level, result) in [(FEATURE_LEVEL, Ok(())), (FeatureLevel(10), Err(Error::NoSpace))] {
        let mut cluster = elected(1, None, level);
        perform(&mut cluster, command(Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: ONE }))).unwrap();
        assert_eq!(perform(&mut cluster, txn("compact_rev_key", "12")), result);
        assert_eq!(perform(&mut cluster, txn("namespace/compact_rev_key", "12")), result);
        assert_eq!(perform(&mut cluster, txn("compact_rev_key", "12345678901234567890")), Err(Error::NoSpace));
        assert_eq!(perform(&mut cluster, txn("other", "12")), Err(Error::NoSpace));
    }
}
