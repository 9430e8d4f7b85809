//! Tests when and how far the leader raises the cluster's feature level when the replicas run different builds.

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::Config;
use quorate_core::replica::io::Request;
use quorate_core::request::{Member as Info, MemberChange};
use quorate_core::{FeatureLevel, Incarnation, NodeId};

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

/// A cluster at level 1 whose members have been upgraded to support these levels.
fn upgraded(levels: [u32; 3]) -> Cluster {
    let mut cluster = cluster([1; 3]).elected();
    (1..).zip(levels).for_each(|(id, level)| cluster.install(NodeId(id), level));
    assert_eq!(cluster.levels(), [1; 3], "an upgrade alone raises nothing");
    cluster
}

/// A put that needs level 2.
fn long() -> Request {
    put("k", vec![7; 61 << 20])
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
        let id = self.ask(at, request);
        self.run(5000 * MILLI);
        self.answer(id).expect("answered").clone().map(drop)
    }

    /// The active level on every member that is not cut off.
    fn levels(&self) -> Vec<u32> {
        let reached = self.members.iter().filter(|(id, _)| !self.cut_off.contains(id));
        reached.map(|(_, member)| member.store.feature_level().0).collect()
    }

    fn change(&mut self, change: MemberChange) {
        let leader = self.leader();
        let id = self.ask(leader, command(Command::Members(change)));
        self.run(2000 * MILLI);
        self.answer(id).expect("answered").as_ref().expect("it works");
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
fn commands_that_older_members_cannot_pass_on_need_level_2() {
    for levels in [[1, 2, 2], [2; 3]] {
        let mut cluster = cluster(levels).elected();
        let asked = cluster.follower();
        let id = cluster.ask(asked, long());
        cluster.run(5000 * MILLI);
        let answer = cluster.answer(id).expect("answered").as_ref().map(|_| ());
        assert_eq!(answer, if levels[0] == 2 { Ok(()) } else { Err(&Error::RequestTooLarge) });
    }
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
        let mut cluster = upgraded([4; 3]);
        let before = cluster[asked].replica.applied_index();
        for level in [4, 4, 2] {
            assert_eq!(cluster.result(asked, finalize(level)), Ok(()));
            assert_eq!(cluster.levels(), [4; 3]);
        }
        assert_eq!(cluster.result(asked, finalize(5)), Err(Error::FeatureLevelTooLow));
        assert_eq!(cluster[asked].replica.applied_index(), before.next());
    }
}

#[test]
fn a_write_raises_the_level_only_as_far_as_it_needs() {
    let mut cluster = upgraded([4; 3]);
    for (request, level) in [(put("k", "v"), 1), (long(), 2)] {
        assert_eq!(cluster.result(cluster.follower(), request), Ok(()));
        assert_eq!(cluster.levels(), [level; 3]);
    }
}

#[test]
fn a_refused_finalization_does_not_take_effect_later() {
    let mut cluster = upgraded([4; 3]);
    let old = cluster.follower();
    cluster.install(old, 3);
    assert_eq!(cluster.result(cluster.leader(), finalize(4)), Err(Error::FeatureLevelTooLow));
    cluster.install(old, 4);
    assert_eq!(cluster.levels(), [1; 3]);
}

#[test]
fn a_member_that_has_just_stopped_prevents_a_raise() {
    let mut cluster = upgraded([4; 3]);
    let stopped = cluster.follower();
    cluster.cut_off.insert(stopped);
    assert_eq!(cluster.result(cluster.leader(), finalize(4)), Err(Error::FeatureLevelTooLow));
    assert_eq!(cluster.result(stopped, finalize(4)), Err(Error::NoLeader));
    assert_eq!(cluster.levels(), [1; 2]);
}

#[test]
fn the_size_of_the_requests_that_wait_for_a_level_is_limited() {
    let (mut cluster, asked) = (upgraded([4, 4, 1]), NodeId(1));
    let ids = cluster.ask_all(asked, vec![long(); 3]);
    assert_eq!(cluster.answer(ids[1]), None);
    assert_eq!(cluster.answer(ids[2]), Some(&Err(Error::TooManyRequests)));
}
