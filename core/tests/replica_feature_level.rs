//! Tests when and how far the leader raises the cluster's feature level when the replicas run different builds.

use quorate_core::command::Command;
use quorate_core::entry::BASELINE;
use quorate_core::error::Error;
use quorate_core::replica::Config;
use quorate_core::replica::io::Request;
use quorate_core::request::{Member as Info, MemberChange};
use quorate_core::{FeatureLevel, Incarnation, NodeId, v2};

use crate::support::{self, Cluster, MILLI, command, put, record};

/// Of member `id` of the cluster 1, 2, 3, which supports `level`.
fn config(id: u64, level: u32) -> Config {
    let mut config =
        Config { initial_members: (1..=3).map(record).collect(), publish: Some(record(id)), ..support::config(id) };
    config.raft.feature_level_max = FeatureLevel(level);
    config
}

/// Three members that support these levels.
fn cluster(levels: [u32; 3]) -> Cluster {
    Cluster::with(3, |id| config(id, levels[usize::try_from(id).unwrap() - 1]))
}

/// The level of the oldest supported release, and of the next two.
const BASE: u32 = BASELINE.0;
const NEXT: u32 = BASE + 1;
const LATER: u32 = BASE + 2;

/// A cluster at the baseline whose members have been upgraded to support these levels.
fn upgraded(levels: [u32; 3]) -> Cluster {
    let mut cluster = cluster([BASE; 3]).elected();
    (1..).zip(levels).for_each(|(id, level)| cluster.install(NodeId(id), level));
    assert_eq!(cluster.levels(), [BASE; 3], "an upgrade alone raises nothing");
    cluster
}

/// A cluster at `level` whose members support [`NEXT`]. Member 3 has been cut off since before its upgrade.
fn below_baseline(level: u32) -> Cluster {
    let mut cluster = cluster([level; 3]).elected();
    [1, 2].into_iter().for_each(|id| cluster.install(NodeId(id), NEXT));
    assert_eq!(cluster.levels(), [level; 3], "member 3 is too old");
    cluster.cut_off.insert(NodeId(3));
    cluster.install(NodeId(3), NEXT);
    cluster
}

/// A v2 write with a value of this size. It needs level 4.
fn v2_write(bytes: usize) -> Request {
    let write =
        v2::Write { path: v2::Path::parse("/k").unwrap(), value: "v".repeat(bytes).into(), ..v2::Write::default() };
    Request::Command(v2::Command::Write(write).into())
}

fn finalize(level: u32) -> Request {
    command(Command::RaiseFeatureLevel(FeatureLevel(level)))
}

impl Cluster {
    /// Replaces a member's build and its disk.
    fn install(&mut self, id: NodeId, level: u32) {
        self[id].config.raft.feature_level_max = FeatureLevel(level);
        self.rebuild(id, Incarnation(self.now.0));
        self.run(10_000 * MILLI);
    }

    fn result(&mut self, at: NodeId, request: Request) -> Result<(), Error> {
        self.answer_after(at, request, 5000 * MILLI).expect("answered").map(drop)
    }

    /// The active level on every member that is not cut off.
    fn levels(&self) -> Vec<u32> {
        let reached = self.members.iter().filter(|(id, _)| !self.cut_off.contains(id));
        reached.map(|(_, member)| member.store.feature_level().0).collect()
    }

    fn change(&mut self, change: MemberChange) {
        self.answer_after(self.leader(), support::change(change), 2000 * MILLI).expect("answered").expect("it works");
    }
}

#[test]
fn the_level_becomes_what_the_oldest_member_supports() {
    for (levels, level) in [([1, 1, 1], 1), ([1, 0, 1], 0), ([0, 1, 1], 0), ([1, 1, 0], 0), ([0, 0, 0], 0)] {
        assert_eq!(cluster(levels).elected().levels(), [level; 3], "{levels:?}");
    }
}

#[test]
fn the_level_stays_while_it_is_unknown_what_a_member_supports() {
    let mut cluster = cluster([1; 3]);
    cluster.cut_off.insert(NodeId(3));
    let mut cluster = cluster.elected();
    assert_eq!(cluster.levels(), [0, 0]);
    cluster.cut_off.clear();
    cluster.run(5000 * MILLI);
    assert_eq!(cluster.levels(), [1; 3]);
    let before = cluster[NodeId(1)].replica.applied_index();
    cluster.run(20_000 * MILLI);
    assert_eq!(cluster[NodeId(1)].replica.applied_index(), before, "once is enough");
}

#[test]
fn an_old_cluster_rises_to_the_baseline_and_no_further_once_all_members_report() {
    for level in [1, 4, 8] {
        let mut cluster = below_baseline(level);
        for request in [put("k", "v"), Request::ReadIndex] {
            assert_eq!(cluster.result(cluster.follower(), request), Ok(()));
        }
        assert_eq!(cluster.levels(), [level; 2], "member 3 is down");
        cluster.cut_off.clear();
        cluster.run(20_000 * MILLI);
        assert_eq!(cluster.levels(), [BASE; 3]);
    }
}

#[test]
fn removing_a_member_that_stays_down_lets_the_level_rise_to_the_baseline() {
    let mut cluster = below_baseline(8);
    cluster.change(MemberChange::Remove { id: NodeId(3), strict: false });
    assert_eq!(cluster.levels(), [BASE; 2]);
}

#[test]
fn a_write_waits_for_the_baseline_and_is_refused_while_a_member_is_down() {
    let mut cluster = below_baseline(1);
    let asked = cluster.follower();
    assert_eq!(cluster.result(asked, v2_write(1)), Err(Error::FeatureLevelTooLow));
    let id = cluster.ask(asked, v2_write(1));
    cluster.cut_off.clear();
    cluster.run(5000 * MILLI);
    assert!(matches!(cluster.answer(id), Some(Ok(_))), "{:?}", cluster.answer(id));
}

#[test]
fn a_long_command_needs_no_level() {
    let mut cluster = below_baseline(1);
    assert_eq!(cluster.result(cluster.follower(), put("k", vec![7; 61 << 20])), Ok(()));
}

#[test]
fn learners_limit_the_level_and_removed_members_do_not() {
    for (joiner, level) in [(0, 0), (1, 1)] {
        let mut cluster = cluster([1, 1, 0]).elected();
        let member = Info { is_learner: true, name: String::new(), ..record(4) };
        cluster.change(MemberChange::Add { member, learners_max: 1, strict: true });
        cluster.join(NodeId(4), Config { initial_members: vec![], ..config(4, joiner) });
        cluster.run(5000 * MILLI);
        assert_eq!(cluster.levels(), [0; 4]);
        cluster.change(MemberChange::Remove { id: NodeId(3), strict: true });
        cluster.cut_off.insert(NodeId(3));
        cluster.run(5000 * MILLI);
        assert_eq!(cluster.levels(), [level; 3], "the learner supports {joiner}");
    }
}

#[test]
fn finalizing_on_any_member_raises_the_level_once() {
    for asked in [1, 2, 3].map(NodeId) {
        let mut cluster = upgraded([LATER; 3]);
        let before = cluster[asked].replica.applied_index();
        for level in [LATER, LATER, NEXT] {
            assert_eq!(cluster.result(asked, finalize(level)), Ok(()));
            assert_eq!(cluster.levels(), [LATER; 3]);
        }
        assert_eq!(cluster.result(asked, finalize(LATER + 1)), Err(Error::FeatureLevelTooLow));
        assert_eq!(cluster[asked].replica.applied_index(), before.next());
    }
}

#[test]
fn a_refused_finalization_does_not_take_effect_later() {
    let mut cluster = upgraded([LATER; 3]);
    let old = cluster.follower();
    cluster.install(old, NEXT);
    assert_eq!(cluster.result(cluster.leader(), finalize(LATER)), Err(Error::FeatureLevelTooLow));
    cluster.install(old, LATER);
    assert_eq!(cluster.levels(), [BASE; 3]);
}

#[test]
fn a_member_that_has_just_stopped_prevents_a_raise() {
    let mut cluster = upgraded([LATER; 3]);
    let stopped = cluster.follower();
    cluster.cut_off.insert(stopped);
    assert_eq!(cluster.result(cluster.leader(), finalize(LATER)), Err(Error::FeatureLevelTooLow));
    assert_eq!(cluster.result(stopped, finalize(LATER)), Err(Error::NoLeader));
    assert_eq!(cluster.levels(), [BASE; 2]);
}

#[test]
fn the_size_of_the_requests_that_wait_for_a_level_is_limited() {
    let (mut cluster, asked) = (below_baseline(1), NodeId(1));
    let ids = cluster.ask_all(asked, vec![v2_write(61 << 20); 3]);
    assert_eq!(cluster.answer(ids[1]), None);
    assert_eq!(cluster.answer(ids[2]), Some(&Err(Error::TooManyRequests)));
}
