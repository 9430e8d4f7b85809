//! Clusters of replicas in which one member has kept its log but lost its applied state. Its votes and acknowledgements
//! still count, so it keeps sending them until the other members form a quorum without it.

use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::raft::{Body, Message};
use quorate_core::replica::io::{Input, Request};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::Alarm;
use quorate_core::{Incarnation, LogIndex, NodeId};

use crate::support::{self, Cluster, MILLI, put};

/// With logs that keep few entries.
fn config(member: u64) -> Config {
    let mut config = support::config(member);
    config.raft.catchup_entries = 3;
    config
}

/// Three members whose logs do not go back to the beginning.
fn three() -> Cluster {
    let mut cluster = Cluster::with(3, config);
    cluster.allow_divergence();
    let mut cluster = cluster.elected();
    write(&mut cluster, 20);
    assert!(cluster.members.values().all(|member| member.replica.raft().log_start() > LogIndex(10)));
    cluster
}

/// So many puts, all of which succeed.
fn write(cluster: &mut Cluster, count: u32) {
    for _ in 0..count {
        let leader = cluster.leader();
        let id = cluster.ask(leader, put("k", "v"));
        cluster.run(100 * MILLI);
        assert!(cluster.has_succeeded(id), "{:?}", cluster.answer(id));
    }
}

impl Cluster {
    /// The exclusions that members with a state know of.
    fn exclusions(&self) -> Vec<Alarm> {
        let whole = self.members.values().filter(|member| !member.replica.is_state_lost());
        let mut alarms: Vec<Alarm> =
            whole.flat_map(|member| member.store.view().alarms().collect::<Vec<_>>()).collect();
        alarms.sort();
        alarms.dedup();
        alarms
    }

    /// Rebuilds members without a state, each once an alarm excludes it, until none is left.
    fn rebuild_stateless(&mut self) {
        for round in 0..10 {
            self.run(10_000 * MILLI);
            let excluded: Vec<NodeId> = self.exclusions().iter().map(|alarm| alarm.member).collect();
            assert!(excluded.len() <= 1, "{excluded:?} at once");
            let over: Vec<NodeId> =
                excluded.into_iter().filter(|id| self.members[id].replica.is_state_lost()).collect();
            for id in over {
                assert_eq!(self[id].diverged(), None, "{id}");
                self.rebuild(id, Incarnation(100 + 10 * round + id.0));
            }
        }
        let stateless: Vec<&NodeId> =
            self.members.iter().filter(|(_, member)| member.replica.is_state_lost()).map(|it| it.0).collect();
        assert!(stateless.is_empty(), "{stateless:?} are without a state");
        assert_eq!(self.exclusions(), []);
        for (id, member) in &self.members {
            assert_eq!(
                (member.replica.status().recovery_state, member.diverged()),
                (RecoveryState::Normal, None),
                "{id}"
            );
        }
        write(self, 1);
    }
}

/// A former bug: its log was discarded at once, and with it the quorum that the recovering member needed to be
/// readmitted.
#[test]
fn a_member_without_its_state_votes_until_the_others_are_a_quorum_without_it() {
    for led in [false, true] {
        let mut cluster = three();
        let (leader, other, wiped) = cluster.three();
        let stateless = if led { leader } else { other };
        cluster.rebuild(wiped, Incarnation(99));
        cluster[wiped].slow_disk = true;
        cluster.run(2000 * MILLI);
        cluster.lose_state(stateless);
        cluster.run(10_000 * MILLI);
        assert_ne!(cluster.leader(), stateless, "it leads for no longer than it must");
        let id = cluster.ask(stateless, put("k", "v"));
        assert_eq!(cluster.answer(id), Some(&Err(Error::Stopped)), "it serves nobody");
        write(&mut cluster, 5);
        assert_eq!(cluster.exclusions(), [], "it is needed");
        cluster.resume_disk(wiped);
        cluster.run(10_000 * MILLI);
        assert_eq!(cluster[wiped].replica.status().recovery_state, RecoveryState::Normal);
        assert_eq!(cluster.exclusions(), [Alarm::excluding(stateless, Incarnation(stateless.0))]);
        assert!(cluster[stateless].replica.is_state_lost(), "it does not apply the alarm itself");
        cluster.rebuild_stateless();
    }
}

#[test]
fn members_without_their_state_are_rebuilt_one_by_one() {
    let ids = [1, 2, 3].map(NodeId);
    for leader in ids {
        for stateless in [&ids[..1], &ids[1..2], &ids[2..], &ids[..2], &ids[1..], &[ids[0], ids[2]]] {
            let mut cluster = three();
            cluster.ask(cluster.leader(), Request::Transfer(leader));
            cluster.run(1000 * MILLI);
            assert_eq!(cluster.leader(), leader);
            stateless.iter().for_each(|id| cluster.lose_state(*id));
            cluster.rebuild_stateless();
        }
    }
}

/// A former bug: the member was excluded because the third one had been heard a moment ago, although the third one had
/// lost its disk by then.
#[test]
fn exclusion_needs_a_quorum_heard_since_it_was_proposed() {
    let mut cluster = three();
    let (_, stateless, wiped) = cluster.three();
    cluster.cut_off.insert(wiped);
    cluster.rebuild(wiped, Incarnation(99));
    cluster.lose_state(stateless);
    cluster.run(10_000 * MILLI);
    assert_eq!(cluster.exclusions(), [], "two of three would remember nothing");
    cluster.cut_off.clear();
    cluster.rebuild_stateless();
}

/// The two others must not transfer leadership to each other for ever.
#[test]
fn the_only_member_with_a_state_becomes_the_leader() {
    for whole in [1, 2, 3].map(NodeId) {
        let mut cluster = three();
        let stateless: Vec<NodeId> = cluster.members.keys().copied().filter(|id| *id != whole).collect();
        stateless.iter().for_each(|id| cluster.lose_state(*id));
        cluster.cut_off.insert(whole);
        cluster.run(10_000 * MILLI);
        assert!(stateless.contains(&cluster.leader()));
        cluster.cut_off.clear();
        cluster.rebuild_stateless();
    }
}

/// A former bug: turns were a second long and leadership was transferred every two seconds, so always to the same
/// member, which could not lead.
#[test]
fn a_transfer_target_that_cannot_lead_does_not_keep_others_from_their_turn() {
    let slow = |member| {
        let mut config = config(member);
        config.raft.election_timeout = 2000 * MILLI;
        config
    };
    for delay in [0, 1000] {
        for (wiped, whole) in [(1, 2), (2, 1)] {
            let [wiped, whole] = [wiped, whole].map(NodeId);
            let mut cluster = Cluster::with(5, slow);
            cluster.allow_divergence();
            let mut cluster = cluster.elected();
            write(&mut cluster, 20);
            cluster.run(delay * MILLI);
            cluster.rebuild(wiped, Incarnation(99));
            cluster[wiped].slow_disk = true;
            cluster.cut_off.insert(whole);
            [3, 4, 5].map(NodeId).into_iter().for_each(|stateless| cluster.lose_state(stateless));
            cluster.run(20_000 * MILLI);
            assert!(cluster.leader().0 > 2, "nobody else can lead");
            cluster.cut_off.clear();
            cluster.run(20_000 * MILLI);
            assert_eq!(cluster.leader(), whole);
        }
    }
}

/// A former bug: a late report about a state that had been replaced excluded its member, although another member needed
/// it.
#[test]
fn a_member_repaired_by_a_snapshot_is_not_excluded() {
    let mut cluster = three();
    let (leader, stateless, other) = cluster.three();
    // It reports that its state is lost, and is not excluded because no other member is reachable.
    cluster.cut_off.insert(other);
    cluster.lose_state(stateless);
    cluster.run(300 * MILLI);
    let mut late = Vec::new();
    while late.is_empty() {
        cluster.now = cluster[leader].replica.deadline().max(cluster.now);
        cluster.step(leader, Input::Wake);
        cluster.deliver_unless(|_, message| {
            let is_said = matches!(message, PeerMessage::Raft(Message { body: Body::Damaged { .. }, .. }));
            late.extend(is_said.then(|| message.clone()));
            is_said
        });
    }
    cluster.cut_off = [stateless].into();
    write(&mut cluster, 10);
    cluster.cut_off.clear();
    cluster.run(5000 * MILLI);
    assert!(!cluster[stateless].replica.is_state_lost());
    late.into_iter().for_each(|message| cluster.step(leader, Input::Receive { from: stateless, message }));
    cluster.run(10_000 * MILLI);
    assert_eq!((cluster[stateless].excluded(), cluster.exclusions()), (None, vec![]));
    assert!(cluster.succeeds(stateless, put("k", "w"), 1000 * MILLI), "it serves again");
}
