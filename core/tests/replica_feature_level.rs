//! Tests how far the leader raises the cluster's feature level when the replicas run different builds.

use std::sync::Arc;

use quorate_core::command::Command;
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::replica::{Config, Input, Request};
use quorate_core::request::{Member as Info, MemberChange, PutRequest};
use quorate_core::{FeatureLevel, Incarnation, NodeId};

use crate::support::{self, Cluster, MILLI, Member, put};

fn info(id: u64) -> Info {
    let peer_urls = vec![format!("http://127.0.0.1:{id}")];
    Info { id: NodeId(id), name: "n".into(), peer_urls, client_urls: vec![], is_learner: false }
}

/// Of member `id` of the cluster 1, 2, 3, which supports `level`.
fn config(id: u64, level: u32) -> Config {
    let mut config =
        Config { initial_members: (1..=3).map(info).collect(), publish: Some(info(id)), ..support::config(id) };
    config.raft.feature_level_max = FeatureLevel(level);
    config
}

/// Three members that support these levels.
fn cluster(levels: [u32; 3]) -> Cluster {
    Cluster::with(3, |id| config(id, levels[usize::try_from(id).unwrap() - 1]), &Arc::default())
}

impl Cluster {
    /// The active level on every member that is not cut off.
    fn levels(&self) -> Vec<u32> {
        let reached = self.members.iter().filter(|(id, _)| !self.cut_off.contains(id));
        reached.map(|(_, member)| member.store.feature_level().0).collect()
    }

    fn change(&mut self, change: MemberChange) {
        let leader = self.leader();
        let id = self.ask(leader, Request::Command(Command::Members(change)));
        self.run(2000 * MILLI);
        self.answer(leader, id).expect("answered").as_ref().expect("it works");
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
    let before = cluster.members[&NodeId(1)].replica.applied_index();
    cluster.run(20_000 * MILLI);
    assert_eq!(cluster.members[&NodeId(1)].replica.applied_index(), before, "once is enough");
}

#[test]
fn commands_that_older_members_cannot_pass_on_need_level_2() {
    let long = || {
        let Request::Command(Command::Put(put)) = put("k", "v") else { unreachable!("it is one") };
        Request::Command(Command::Put(PutRequest { value: vec![7; 61 << 20].into(), ..put }))
    };
    for levels in [[1, 2, 2], [2; 3]] {
        let mut cluster = cluster(levels).elected();
        let asked = cluster.follower();
        let id = cluster.ask(asked, long());
        cluster.run(1000 * MILLI);
        let answer = cluster.answer(asked, id).expect("answered").as_ref().map(|_| ());
        assert_eq!(answer, if levels[0] == 2 { Ok(()) } else { Err(&Error::RequestTooLarge) });
    }
}

#[test]
fn learners_limit_the_level_and_removed_members_do_not() {
    for (joiner, level) in [(0, 0), (1, 1)] {
        let mut cluster = cluster([1, 1, 0]).elected();
        let member = Info { is_learner: true, name: String::new(), ..info(4) };
        cluster.change(MemberChange::Add { member, learners_max: 1, strict: true });
        let voters = cluster.members.keys().map(|id| (*id, Incarnation(0))).collect();
        let learner = Config { initial_members: vec![], ..config(4, joiner) };
        let mut learner = Member::new(NodeId(4), learner, Arc::default(), &voters, RecoveryState::Recovering);
        learner.replica.step(cluster.now, Input::Wake, &mut Vec::new());
        cluster.members.insert(NodeId(4), learner);
        cluster.run(5000 * MILLI);
        assert_eq!(cluster.levels(), [0; 4]);
        cluster.change(MemberChange::Remove { id: NodeId(3), strict: true });
        cluster.cut_off.insert(NodeId(3));
        cluster.run(5000 * MILLI);
        assert_eq!(cluster.levels(), [level; 3], "the learner supports {joiner}");
    }
}
