//! Bootstrap of a new cluster, and how a member with an empty disk distinguishes a bootstrap from a lost disk.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::entry::{Configuration, Entry, Payload, RESTORED_LOG_START, Recovered, RecoveryState};
use quorate_core::raft::{Body, Input, Message, Output, Raft, Role, TargetMembership};
use quorate_core::{Blob, Incarnation, LogIndex, NodeId, Term};

use crate::components::in_memory::Cluster;
use crate::support::{MILLI, config, recovered};

mod restores;

/// A disk as it is at the first start of a member; if it is `restored`, with what a snapshot file gave it.
fn new_disk(id: u64, incarnation: u64, voters: &[u64], recovery_state: RecoveryState, restored: bool) -> Recovered {
    let mut voters: BTreeMap<NodeId, Incarnation> = voters.iter().map(|id| (NodeId(*id), Incarnation(0))).collect();
    if recovery_state == RecoveryState::Bootstrapping {
        voters.insert(NodeId(id), Incarnation(incarnation));
    }
    let (start_index, start_term) = if restored { RESTORED_LOG_START } else { (LogIndex(0), Term(0)) };
    Recovered { start_index, start_term, ..recovered(NodeId(id), Incarnation(incarnation), voters, recovery_state) }
}

type World = Cluster<Raft>;

const START_OVER: fn(&Output) -> bool = |it| *it == Output::StartOver;
const OTHER_CLUSTER: fn(&Output) -> bool = |it| matches!(it, Output::OtherCluster { .. });

impl World {
    fn start(&mut self, disk: Recovered) {
        let (settings, applied) = (config(disk.identity.member.0).raft, disk.start_index);
        self.start_raft(settings, disk, applied);
    }

    /// Stops a member, and returns its disk.
    fn stop(&mut self, id: u64) -> Recovered {
        self.members.remove(&NodeId(id)).expect("it runs").log
    }

    /// Returns the running members that have emitted one of the selected outputs.
    fn members_with(&self, filter: fn(&Output) -> bool) -> Vec<u64> {
        self.members.iter().filter(|(_, member)| member.count(filter) > 0).map(|(id, _)| id.0).collect()
    }

    fn raft(&self, id: u64) -> &Raft {
        &self[NodeId(id)]
    }

    fn recovery_state(&self, id: u64) -> RecoveryState {
        self.raft(id).identity().recovery_state
    }

    /// Member 1 was the only initial member, 2 and 3 have joined, and `leader` leads.
    fn grown(leader: u64) -> Self {
        let mut world = Self::default();
        world.start(new_disk(1, 11, &[1], RecoveryState::Bootstrapping, false));
        world.run(3000 * MILLI);
        assert_eq!(world.raft(1).status().role, Role::Leader);
        for id in [2, 3] {
            world.start(new_disk(id, 10 * id + 1, &[1, 2, 3], RecoveryState::Recovering, false));
        }
        let voters = [1, 2, 3].map(NodeId).into_iter().collect();
        world.step(NodeId(1), Input::SetMembership(TargetMembership { voters, ..TargetMembership::default() }));
        world.run(5000 * MILLI);
        assert_eq!(world.raft(1).status().config.voters.len(), 3);
        world.step(NodeId(1), Input::Transfer { to: Some(NodeId(leader)) });
        world.run(3000 * MILLI);
        assert_eq!(world.raft(leader).status().role, Role::Leader);
        world
    }

    /// Member 1 is down, and comes back after a while with another disk.
    fn replace(&mut self, down: Duration, disk: Recovered) {
        self.members.remove(&NodeId(1));
        self.messages.clear();
        self.run(down);
        self.start(disk);
    }
}

/// The followers send it no messages as long as they believe that it leads, but they open streams to it.
#[test]
fn a_leader_that_was_the_only_initial_member_does_not_bootstrap_again_without_its_disk() {
    let mut world = World::grown(1);
    world.replace(100 * MILLI, new_disk(1, 12, &[1], RecoveryState::Bootstrapping, false));
    world.run(250 * MILLI);
    world.step(NodeId(1), Input::PeerConnected { from: NodeId(2) });
    world.run(500 * MILLI);
    assert_eq!(world.recovery_state(1), RecoveryState::Recovering);
    world.step(NodeId(1), Input::Propose { commands: vec![Blob::from("a")] });
    world.run(10_000 * MILLI);
    assert_eq!(world.recovery_state(1), RecoveryState::Normal, "it is readmitted");
    for index in (1..=world.raft(2).status().commit.0).map(LogIndex) {
        assert_eq!(world.raft(1).entry(index), world.raft(2).entry(index));
    }
}

/// A former bug: when it woke up, it had listened long enough, and it decided before it heard what had arrived
/// meanwhile.
#[test]
fn a_single_initial_member_that_was_suspended_listens_again() {
    for late in [590, 600, 700, 749, 751, 2000] {
        let mut world = World::grown(1);
        world.replace(100 * MILLI, new_disk(1, 12, &[1], RecoveryState::Bootstrapping, false));
        world.step(NodeId(1), Input::Wake);
        world.now = world.now + late * MILLI;
        world.step(NodeId(1), Input::Wake);
        world.step(NodeId(1), Input::PeerConnected { from: NodeId(2) });
        world.run(10 * MILLI);
        assert_eq!(world.recovery_state(1), RecoveryState::Recovering, "suspended for {late} ms");
    }
}

#[test]
fn a_peer_that_connects_is_noted_before_the_time_is() {
    let mut world = World::grown(1);
    world.replace(100 * MILLI, new_disk(1, 12, &[1], RecoveryState::Bootstrapping, false));
    for _ in 0..6 {
        world.step(NodeId(1), Input::Wake);
        world.now = world.now + 100 * MILLI;
    }
    world.step(NodeId(1), Input::PeerConnected { from: NodeId(2) });
    world.run(10 * MILLI);
    assert_eq!(world.recovery_state(1), RecoveryState::Recovering);
}

#[test]
fn a_peer_that_connects_changes_nothing_for_initial_members_or_after_bootstrap() {
    let mut world = World::default();
    (1..=3).for_each(|id| world.start(new_disk(id, 10 + id, &[1, 2, 3], RecoveryState::Bootstrapping, false)));
    world.step(NodeId(1), Input::PeerConnected { from: NodeId(2) });
    world.run(5000 * MILLI);
    world.step(NodeId(1), Input::PeerConnected { from: NodeId(9) });
    world.run(5000 * MILLI);
    assert_eq!([1, 2, 3].map(|id| world.recovery_state(id)), [RecoveryState::Normal; 3]);
}

/// When it wakes up, the time is handled before the message that has arrived.
#[test]
fn time_in_which_a_member_was_suspended_does_not_count_as_listening() {
    let mut world = World::default();
    world.start(new_disk(1, 12, &[1], RecoveryState::Bootstrapping, false));
    world.step(NodeId(1), Input::Wake);
    world.now = world.now + 1000 * MILLI;
    let body = Body::Heartbeat { round: 1, commit: LogIndex(0) };
    let message = Message { term: Term(7), incarnation: Incarnation(21), is_normal: true, body };
    world.step(NodeId(1), Input::Receive { from: NodeId(2), message });
    world.run(10 * MILLI);
    assert_eq!(world.recovery_state(1), RecoveryState::Recovering);
}

/// A former bug: it took the end of its state for a position in the others' log, became Normal, and counted.
#[test]
fn a_member_that_was_restored_alone_stays_out_of_the_running_cluster() {
    for initial in [&[1][..], &[1, 2]] {
        let mut world = World::grown(3);
        world.replace(3000 * MILLI, new_disk(1, 12, initial, RecoveryState::Bootstrapping, true));
        world.step(NodeId(1), Input::PeerConnected { from: NodeId(2) });
        world.run(10_000 * MILLI);
        assert_eq!(world.recovery_state(1), RecoveryState::Bootstrapping, "initially {initial:?}");
        assert_eq!(world.raft(1).status().last, LogIndex(1), "initially {initial:?}");
    }
}

/// A former bug: restarted members did not answer it, and it waited for ever.
#[test]
fn members_let_a_late_starter_bootstrap_after_they_were_restarted() {
    for restored in [false, true] {
        let (mut world, ids) = (World::default(), [1, 2, 3]);
        ids.iter().for_each(|id| world.start(new_disk(*id, 10 + id, &ids, RecoveryState::Bootstrapping, restored)));
        ids.iter().for_each(|id| world.step(NodeId(*id), Input::Wake));
        world.deliver_unless(|(_, to), message| to == NodeId(3) && matches!(message.body, Body::BootstrapReply { .. }));
        assert_eq!(
            ids.map(|id| world.recovery_state(id)),
            [RecoveryState::Normal, RecoveryState::Normal, RecoveryState::Bootstrapping]
        );
        for id in ids {
            let disk = world.stop(id);
            world.start(disk);
        }
        world.run(10_000 * MILLI);
        assert_eq!(world.recovery_state(3), RecoveryState::Normal, "restored: {restored}");
    }
}

/// The others are named as the restore of earlier releases names them.
fn restored_disk(id: u64, incarnation: u64, state: u64) -> Recovered {
    let mut disk = new_disk(id, incarnation, &[1, 2, 3], RecoveryState::Bootstrapping, true);
    disk.config
        .voters
        .iter_mut()
        .filter(|(other, _)| **other != NodeId(id))
        .for_each(|(_, it)| *it = Incarnation(state));
    disk
}

#[test]
fn a_restored_cluster_begins_with_a_majority_and_a_late_member_starts_over() {
    const STATE: u64 = 1 << 63;
    let mut world = World::default();
    world.start(restored_disk(1, 11, STATE));
    world.run(10_000 * MILLI);
    assert_eq!(world.recovery_state(1), RecoveryState::Bootstrapping, "one of three is no majority");
    assert_eq!(world.raft(1).missing_initial_members(), [2, 3].map(NodeId));
    world.start(restored_disk(2, 21, STATE));
    world.run(10_000 * MILLI);
    let leader = [1, 2].into_iter().find(|id| world.raft(*id).status().role == Role::Leader).expect("a leader");
    world.step(NodeId(leader), Input::Propose { commands: vec![Blob::from("a")] });
    world.run(1000 * MILLI);
    assert_eq!(world.raft(3 - leader).status().commit, LogIndex(3));

    world.start(restored_disk(3, 31, STATE));
    world.run(1000 * MILLI);
    assert_eq!(world.members_with(START_OVER), [3]);
    let voters: Vec<u64> = vec![1, 2, 3];
    world.start(new_disk(3, 32, &voters, RecoveryState::Recovering, false));
    assert_eq!(world.raft(leader).status().config.voters[&NodeId(3)], Incarnation(STATE), "it is still awaited");
}

#[test]
fn a_member_that_was_restored_from_another_state_stays_out() {
    let mut world = World::default();
    (1..=2).for_each(|id| world.start(restored_disk(id, 10 * id + 1, 1 << 63)));
    world.run(10_000 * MILLI);
    world.start(restored_disk(3, 31, 3 << 62));
    world.run(10_000 * MILLI);
    assert_eq!(world.recovery_state(3), RecoveryState::Bootstrapping);
    assert_eq!(world.members_with(START_OVER), []);
}

#[test]
fn a_new_cluster_begins_with_a_majority_only_if_it_is_told_to() {
    for needs_majority in [false, true] {
        let mut world = World::default();
        for id in 1..=2 {
            world.start(new_disk(id, 10 * id + 1, &[1, 2, 3], RecoveryState::Bootstrapping, false));
            if needs_majority {
                world[NodeId(id)].begin_with_majority();
            }
        }
        world.run(10_000 * MILLI);
        let expected = if needs_majority { RecoveryState::Normal } else { RecoveryState::Bootstrapping };
        assert_eq!([1, 2].map(|id| world.recovery_state(id)), [expected; 2]);
        world.start(new_disk(3, 31, &[1, 2, 3], RecoveryState::Bootstrapping, false));
        world.run(10_000 * MILLI);
        assert_eq!([1, 2, 3].map(|id| world.recovery_state(id)), [RecoveryState::Normal; 3]);
        assert!([1, 2, 3].iter().any(|id| world.raft(*id).status().role == Role::Leader));
    }
}

/// Returns the disk of one of five members, which has begun with the `majority`.
fn begun_with(id: u64, majority: [u64; 3]) -> Recovered {
    let mut disk = new_disk(id, id << 40, &[1, 2, 3, 4, 5], RecoveryState::Normal, false);
    disk.config.voters.extend(majority.map(|id| (NodeId(id), Incarnation(id << 40))));
    (disk.hard_state.term, disk.hard_state.commit) = (Term(0), LogIndex(0));
    disk
}

#[test]
fn a_cluster_begins_although_two_members_began_with_different_majorities() {
    let mut world = World::default();
    world.start(begun_with(1, [1, 2, 3]));
    world.start(begun_with(2, [1, 2, 4]));
    for id in 3..=4 {
        world.start(new_disk(id, id << 40, &[1, 2, 3, 4, 5], RecoveryState::Bootstrapping, false));
        world[NodeId(id)].begin_with_majority();
    }
    world.run(20_000 * MILLI);
    assert_eq!([1, 2, 3, 4].map(|id| world.recovery_state(id)), [RecoveryState::Normal; 4]);
    assert!((1..=4).all(|id| world.raft(id).status().commit > LogIndex(0)));
}

#[test]
fn a_member_that_is_cut_off_before_its_readmission_does_not_take_a_later_leader_for_another_cluster() {
    let mut world = World::default();
    (1..=3).for_each(|id| world.start(begun_with(id, [1, 2, 3])));
    world.run(5_000 * MILLI);
    let mut with_entries = begun_with(5, [1, 2, 5]);
    let first = world.raft(1).entry(LogIndex(1)).unwrap().clone();
    with_entries.hard_state.term = first.term;
    with_entries.hard_state.commit = first.index;
    with_entries.entries.push(first);
    world.start(new_disk(4, 44 << 40, &[1, 2, 3, 4, 5], RecoveryState::Recovering, false));
    world.run(5_000 * MILLI);
    world.step(world.raft(1).status().leader.unwrap(), Input::Transfer { to: Some(NodeId(4)) });
    world.run(3_000 * MILLI);
    assert_eq!(world.raft(4).status().role, Role::Leader);

    world.start(with_entries);
    world.run(3_000 * MILLI);
    assert_eq!((world.members_with(START_OVER), world.members_with(OTHER_CLUSTER)), (vec![5], vec![]));

    // The next two disks know an earlier disk of the leader. The first has a first entry that was never committed.
    world.stop(5);
    let mut deposed = begun_with(5, [1, 4, 5]);
    deposed.hard_state.term = Term(1);
    deposed.entries.push(Entry { term: Term(1), index: LogIndex(1), payload: Payload::Config(deposed.config.clone()) });
    world.start(deposed);
    world.run(3_000 * MILLI);
    assert_eq!((world.members_with(START_OVER), world.members_with(OTHER_CLUSTER)), (vec![5], vec![]));

    world.stop(5);
    world.start(begun_with(5, [1, 4, 5]));
    world.run(3_000 * MILLI);
    assert_eq!(world.raft(4).status().config.voters[&NodeId(5)], Incarnation(5 << 40));
}

#[test]
fn members_that_may_have_missed_an_election_give_no_majority_to_an_unknown_disk() {
    let mut world = World::default();
    (1..=2).for_each(|id| world.start(begun_with(id, [1, 2, 3])));
    world.start(new_disk(4, 4 << 40, &[1, 2, 3, 4, 5], RecoveryState::Bootstrapping, false));
    world[NodeId(4)].begin_with_majority();
    world.run(20_000 * MILLI);
    assert_eq!(world.recovery_state(4), RecoveryState::Bootstrapping);
}

#[test]
fn a_cluster_begins_although_a_member_crashed_between_its_configuration_and_its_state() {
    let mut world = World::default();
    for id in 1..=3 {
        let mut disk = new_disk(id, id << 40, &[1, 2, 3], RecoveryState::Bootstrapping, false);
        if id == 1 {
            disk.config.voters = (1..=3).map(|id| (NodeId(id), Incarnation(id << 40))).collect();
        }
        world.start(disk);
    }
    world.run(10_000 * MILLI);
    assert_eq!([1, 2, 3].map(|id| world.recovery_state(id)), [RecoveryState::Normal; 3]);
}

#[test]
fn an_interrupted_bootstrap_stops_waiting_for_a_silent_member_if_there_is_a_leader() {
    let mut world = World::default();
    for id in 1..=3 {
        let mut disk = begun_with(id, [1, 2, 3]);
        disk.config.voters = (1..=5).map(|id| (NodeId(id), Incarnation(id << 40))).collect();
        world.start(disk);
    }
    world.run(5000 * MILLI);
    world.start(new_disk(4, 4 << 40, &[1, 2, 3, 4, 5], RecoveryState::Bootstrapping, false));
    world.run(3000 * MILLI);
    assert_eq!(world.recovery_state(4), RecoveryState::Bootstrapping);
    world.run(12_000 * MILLI);
    assert_eq!(world.recovery_state(4), RecoveryState::Normal);
}

#[test]
fn a_member_that_the_first_entry_does_not_name_waits_for_its_readmission() {
    let voters = |third| [(1, 11), (2, 12), (3, third)].map(|(id, it)| (NodeId(id), Incarnation(it))).into();
    let disk = |id, third| {
        let mut disk = new_disk(id, 10 + id, &[], RecoveryState::Normal, false);
        let payload = Payload::Config(Configuration { voters: voters(0), ..Configuration::default() });
        (disk.config.voters, disk.entries) =
            (voters(third), vec![Entry { term: Term(1), index: LogIndex(1), payload }]);
        disk
    };
    let mut world = World::default();
    // Member 3 has heard all members during the bootstrap, but they have not heard it. Its timer ends first.
    world.start(disk(3, 13));
    world.run(3_000 * MILLI);
    (1..=2).for_each(|id| world.start(disk(id, 0)));
    world.run(10_000 * MILLI);
    assert_eq!((world.raft(3).status().role, &world.raft(3).status().config.voters), (Role::Follower, &voters(13)));
}

#[test]
fn empty_members_found_no_cluster_next_to_a_recovering_one() {
    let mut world = World::default();
    world.start(new_disk(1, 11, &[1, 2, 3], RecoveryState::Recovering, false));
    (2..=3).for_each(|id| world.start(new_disk(id, 10 + id, &[1, 2, 3], RecoveryState::Bootstrapping, false)));
    world.run(10_000 * MILLI);
    assert_eq!([2, 3].map(|id| world.recovery_state(id)), [RecoveryState::Bootstrapping; 2]);
}

/// An old cluster of members 1 to 3, and the disk of member 3 when it ended.
fn disk_of_former_cluster() -> Recovered {
    let mut world = World::default();
    (1..=3).for_each(|id| world.start(new_disk(id, id << 50, &[1, 2, 3], RecoveryState::Bootstrapping, false)));
    for leader in [1, 2, 1] {
        world.run(3000 * MILLI);
        for id in 1..=3 {
            world.step(NodeId(id), Input::Transfer { to: Some(NodeId(leader)) });
        }
        world.run(1000 * MILLI);
        let commands = (0..5).map(|n| Blob::from(vec![b'a', n])).collect();
        world.step(NodeId(leader), Input::Propose { commands });
    }
    world.run(1000 * MILLI);
    world.stop(3)
}

/// The operator restores the others from a backup, with the same names and URLs, and forgets this one.
#[test]
fn a_member_from_before_a_restore_does_not_follow_the_restored_cluster() {
    let old = disk_of_former_cluster();
    // Before, soon after and long after the others have begun. In between their logs have entries with the same index
    // and term as the old one.
    for commands in [0, 1, 10, 100] {
        let mut world = World::default();
        (1..=2).for_each(|id| world.start(restored_disk(id, id << 51, 1 << 63)));
        if commands > 0 {
            world.run(10_000 * MILLI);
        }
        for n in 0..commands {
            for id in 1..=2 {
                world.step(NodeId(id), Input::Propose { commands: vec![Blob::from(vec![b'b', n])] });
            }
            world.run(10 * MILLI);
        }
        world.start(old.clone());
        world.run(10_000 * MILLI);
        assert_eq!(world[NodeId(3)].log.entries, old.entries, "its log after {commands} commands");
        assert_eq!(world.raft(3).status().leader, None, "after {commands} commands");
        assert_eq!(world.members_with(OTHER_CLUSTER), [3], "after {commands} commands");
        assert!((1..=2).any(|id| world.raft(id).status().role == Role::Leader), "after {commands} commands");
    }
}

/// Regression: the member stopped, and told the operator to remove its data.
#[test]
fn a_removed_leader_that_never_knew_a_member_is_not_taken_for_another_cluster() {
    let mut world = World::default();
    (1..=3).for_each(|id| world.start(new_disk(id, id << 50, &[1, 2, 3], RecoveryState::Bootstrapping, false)));
    world.run(5000 * MILLI);
    let old = world.raft(1).status().leader.expect("one was elected");
    let suspended = world.members.remove(&old).expect("a member");
    world.run(5000 * MILLI);

    world.start(new_disk(4, 4 << 50, &[1, 2, 3, 4], RecoveryState::Recovering, false));
    let voters: BTreeSet<NodeId> = world.members.keys().copied().collect();
    for id in voters.clone() {
        let target = TargetMembership { voters: voters.clone(), removed: [old].into(), ..TargetMembership::default() };
        world.step(id, Input::SetMembership(target));
    }
    world.run(5000 * MILLI);
    let leader = world.raft(4).status().leader;
    assert_eq!(world.recovery_state(4), RecoveryState::Normal);
    assert!(world.raft(4).status().config.members().all(|(id, _)| id != old));

    let (term, incarnation) = (suspended.status().term, suspended.log.identity.incarnation);
    let body = Body::Heartbeat { round: 1, commit: LogIndex(0) };
    world.messages.push_back((old, NodeId(4), Message { term, incarnation, is_normal: true, body }));
    world.members.insert(old, suspended);
    world.deliver();
    assert_eq!(world.members_with(OTHER_CLUSTER), []);
    assert_eq!(world.raft(4).status().leader, leader);
}

/// A former bug: the leader repeated its append as fast as the network carried it.
#[test]
fn a_member_with_an_old_copy_of_its_disk_is_not_flooded() {
    let mut world = World::default();
    (1..=3).for_each(|id| world.start(new_disk(id, id << 50, &[1, 2, 3], RecoveryState::Bootstrapping, false)));
    world.run(3000 * MILLI);
    let leader = (1..=3).find(|id| world.raft(*id).status().role == Role::Leader).expect("a leader");
    let other = NodeId(leader % 3 + 1);
    let copy = world[other].log.clone();
    world.step(NodeId(leader), Input::Propose { commands: vec![Blob::from("a")] });
    world.run(1000 * MILLI);
    world.start(copy);
    let appends = Cell::new(0);
    for _ in 0..20 {
        world.now = world.now + 100 * MILLI;
        world.step(NodeId(leader), Input::Wake);
        world.step(NodeId(leader), Input::Propose { commands: vec![Blob::from("b")] });
        world.deliver_unless(|(_, to), message| {
            appends.set(appends.get() + u32::from(to == other && matches!(message.body, Body::Append { .. })));
            appends.get() > 1000
        });
    }
    assert!(appends.get() <= 100, "{} appends in two seconds", appends.get());
}
