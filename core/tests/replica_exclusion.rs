//! A replica whose store has diverged or is damaged is excluded, and rejoins after it is rebuilt.

use quorate_core::command::Command;
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::raft::Role;
use quorate_core::replica::Config;
use quorate_core::replica::io::{Input, Request};
use quorate_core::request::{Member as MemberInfo, *};
use quorate_core::rows::RowWrite;
use quorate_core::{Incarnation, NodeId};

use crate::support::{self, Cluster, HASHES, MILLI, NOTHING, change, command, put, record, remove};

fn config(member: u64) -> Config {
    let initial_members = (1..=5).map(record).collect();
    Config { publish: Some(record(member)), initial_members, ..support::config(member) }
}

fn elected(count: u64) -> Cluster {
    let mut cluster = Cluster::with(count, config);
    cluster.allow_divergence();
    cluster.elected()
}

/// A bit of the value of `k` flips in what `at` has applied; then a txn decides on it, everywhere.
fn decide_on_flipped_bits(cluster: &mut Cluster, at: &[NodeId]) {
    let leader = cluster.leader();
    cluster.ask(leader, put("k", "v"));
    cluster.run(100 * MILLI);
    for id in at {
        let member = &mut cluster[*id];
        let (key, _) = member.rows.iter().filter(|(key, _)| key[0] == 0x20).last().expect("the value's row");
        let write = RowWrite { key, value: Some("w".into()) };
        member.rows.write(&[write]);
    }
    let op = |key: &'static str| RequestOp::Put(PutRequest::new(key, "1"));
    let target = CompareTarget::Value("v".into());
    let compare = Compare { range: KeyRange::Key("k".into()), result: CompareResult::Equal, target };
    let txn = TxnRequest { compare: vec![compare], success: vec![op("then")], failure: vec![op("else")] };
    cluster.ask(leader, command(Command::Txn(txn)));
}

fn alarms(cluster: &Cluster, at: NodeId) -> Vec<Alarm> {
    cluster[at].store.view().alarms().collect()
}

#[test]
fn a_diverged_member_is_excluded_within_a_second_and_returns_rebuilt() {
    for is_leader in [false, true] {
        let mut cluster = elected(3);
        let diverged = if is_leader { cluster.leader() } else { cluster.follower() };
        let since = cluster.now;
        decide_on_flipped_bits(&mut cluster, &[diverged]);
        cluster.run(3000 * MILLI);
        let member = &cluster[diverged];
        let (noticed, excluded) = (member.diverged().expect("it noticed"), member.excluded().expect("it was told"));
        assert!(noticed < since + 1000 * MILLI, "noticed after {:?}", noticed.since(since));
        assert!(noticed <= excluded && (is_leader || excluded < since + 1000 * MILLI), "{:?}", excluded.since(since));
        for (id, member) in cluster.members.iter().filter(|(id, _)| **id != diverged) {
            assert_eq!((member.diverged(), member.excluded()), (None, None), "{id}");
            let kind = AlarmKind::Excluded(Incarnation(diverged.0));
            assert_eq!(alarms(&cluster, *id), [Alarm { kind, member: diverged }]);
        }
        // It serves nobody; the others go on.
        let refused = cluster.ask(diverged, Request::ReadIndex);
        assert_eq!(cluster.answer(refused), Some(&Err(Error::Stopped)));
        let leader = cluster.members.keys().find(|id| **id != diverged && cluster.value(**id, "then").is_some());
        let leader = *leader.expect("both have it");
        assert!(cluster.succeeds(leader, put("k", "x"), 2000 * MILLI));

        cluster.rebuild(diverged, Incarnation(99));
        cluster.run(10_000 * MILLI);
        assert_eq!(cluster[diverged].replica.status().recovery_state, RecoveryState::Normal);
        assert_eq!(cluster[diverged].excluded(), None, "the alarm names its former incarnation");
        assert_eq!(cluster[diverged].replica.status().config.voters[&diverged], Incarnation(99));
        for id in cluster.members.keys() {
            assert_eq!(alarms(&cluster, *id), [], "cleared by {diverged}, seen by {id}");
            assert_eq!(cluster.value(*id, "k"), Some("x".into()));
            assert_eq!(cluster.value(*id, "else"), None);
            assert_eq!(cluster.members[id].store.hash(), cluster[diverged].store.hash());
        }
        assert!(cluster.succeeds(diverged, put("k", "y"), 1000 * MILLI), "it serves again");
    }
}

/// A leader goes on asking a silent member for its hash at the same index. A newer comparison must not wait for that.
#[test]
fn an_unreachable_member_does_not_delay_the_detection_of_a_divergence() {
    for wait in (0..2000).step_by(250) {
        let mut cluster = elected(5);
        let leader = cluster.leader();
        let mut others = cluster.members.keys().copied().filter(|id| *id != leader);
        let (silent, diverged) = (others.next().expect("five"), others.next().expect("five"));
        cluster.cut_off.insert(silent);
        cluster.ask(leader, put("k", "v"));
        cluster.run((5000 + wait) * MILLI);
        let since = cluster.now;
        decide_on_flipped_bits(&mut cluster, &[diverged]);
        cluster.run(3000 * MILLI);
        let noticed = cluster[diverged].diverged().expect("it noticed");
        assert!(noticed < since + 1000 * MILLI, "{wait}: noticed after {:?}", noticed.since(since));
    }
}

#[test]
fn a_diverged_member_is_not_excluded_while_the_quorum_needs_it() {
    let mut cluster = elected(3);
    let (leader, diverged, third) = cluster.three();
    decide_on_flipped_bits(&mut cluster, &[diverged]);
    // The third member applies the txn and sends its hash, then it is unreachable.
    while let Some((from, to, message)) = cluster.messages.pop_front() {
        cluster.step(to, Input::Receive { from, message });
    }
    cluster.run(200 * MILLI);
    cluster.cut_off.insert(third);
    cluster.run(5000 * MILLI);
    assert_eq!(cluster[diverged].excluded(), None);
    assert_eq!(alarms(&cluster, leader), []);
    cluster.cut_off.clear();
    cluster.run(5000 * MILLI);
    assert!(cluster[diverged].excluded().is_some(), "once there are enough others, it is");
}

/// Found by the simulator: a diverged member clears no alarm, and while one was on no other was raised. So it was never
/// rebuilt.
#[test]
fn a_member_that_diverges_again_before_it_clears_its_alarm_is_excluded_again() {
    let mut cluster = elected(3);
    let diverged = cluster.follower();
    cluster[diverged].loses = HASHES;
    decide_on_flipped_bits(&mut cluster, &[diverged]);
    cluster.run(1000 * MILLI);
    assert!(cluster[diverged].diverged().is_some(), "it alone knows");
    let former = Alarm { kind: AlarmKind::Excluded(Incarnation(99)), member: diverged };
    cluster.ask(cluster.leader(), command(Command::RaiseAlarm(former)));
    cluster.run(1000 * MILLI);
    assert_eq!(alarms(&cluster, diverged), [former], "it does not clear it");
    cluster.lose(NOTHING);
    cluster.ask(cluster.leader(), put("k", "w"));
    cluster.run(5000 * MILLI);
    assert!(cluster[diverged].excluded().is_some());
    cluster.rebuild(diverged, Incarnation(100));
    cluster.run(10_000 * MILLI);
    for id in cluster.members.keys() {
        assert_eq!(alarms(&cluster, *id), [], "both cleared by {diverged}, seen by {id}");
    }
}

#[test]
fn without_a_majority_nobody_is_excluded_and_writes_are_refused() {
    let mut cluster = elected(2);
    let diverged = cluster.follower();
    decide_on_flipped_bits(&mut cluster, &[diverged]);
    cluster.run(2000 * MILLI);
    let leader = cluster.leader();
    for (id, member) in &cluster.members {
        assert_eq!((member.diverged(), member.excluded()), (None, None), "{id}");
        assert_eq!(alarms(&cluster, *id), [Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) }]);
    }
    let answer = cluster.answer_after(leader, put("k", "x"), 500 * MILLI);
    assert_eq!(answer, Some(Err(Error::Corrupt)));
}

fn exclusion_of(id: NodeId, incarnation: Incarnation) -> Alarm {
    Alarm { kind: AlarmKind::Excluded(incarnation), member: id }
}

impl Cluster {
    /// `diverged` comes back without data; then these two are the voters.
    fn assert_rebuilt(&mut self, diverged: NodeId, other: NodeId) {
        self.rebuild(diverged, Incarnation(99));
        self.run(10_000 * MILLI);
        let mut voters = [other, diverged];
        voters.sort();
        self.assert_healthy(&voters);
    }

    /// `voters` are the voters, all of them in recovery state Normal, writes succeed, and no alarm is on.
    fn assert_healthy(&mut self, voters: &[NodeId]) {
        let leader =
            *voters.iter().find(|id| self.members[id].replica.status().role == Role::Leader).expect("a leader");
        let id = self.ask(leader, put("k", "well"));
        self.run(1000 * MILLI);
        assert!(self.has_succeeded(id), "{:?}", self.answer(id));
        assert_eq!(alarms(self, leader), []);
        let status = self[leader].replica.status();
        assert_eq!(status.config.voters.keys().copied().collect::<Vec<_>>(), voters, "{}", status.config);
        for id in voters {
            assert_eq!(self.members[id].replica.status().recovery_state, RecoveryState::Normal);
            assert_eq!((self.members[id].excluded(), self.members[id].diverged()), (None, None));
        }
    }
}

/// A former bug: such a member counted as reachable because it had been heard a moment ago. The configuration was
/// entered, and nothing was committed any more.
#[test]
fn no_configuration_is_entered_that_needs_an_excluded_member() {
    let mut cluster = elected(3);
    let (leader, right, diverged) = cluster.three();
    cluster.ask(leader, command(Command::RaiseAlarm(exclusion_of(diverged, Incarnation(diverged.0)))));
    cluster.run(MILLI);
    assert!(cluster[diverged].excluded().is_some());
    cluster.ask(leader, remove(right));
    cluster.run(3000 * MILLI);
    cluster.assert_rebuilt(diverged, leader);
}

/// Its alarm is in the log, and not applied yet when the other voter's removal is.
#[test]
fn no_configuration_is_entered_that_needs_a_member_about_to_be_excluded() {
    let mut cluster = elected(3);
    let (leader, right, diverged) = cluster.three();
    cluster[diverged].loses = HASHES;
    decide_on_flipped_bits(&mut cluster, &[diverged]);
    cluster.run(1000 * MILLI);
    for id in [leader, right] {
        cluster[id].slow_disk = true;
    }
    cluster.ask(leader, remove(right));
    cluster.run(100 * MILLI);
    let removal = cluster.status(leader).last;
    cluster.lose(NOTHING);
    cluster.run(2500 * MILLI);
    assert!(cluster.status(leader).last > removal, "the alarm is in the log");
    cluster.sync(leader, 1);
    assert_eq!(cluster[leader].replica.applied_index(), removal, "and not applied");
    cluster.run(MILLI);
    for id in [leader, right] {
        cluster.resume_disk(id);
    }
    cluster.run(3000 * MILLI);
    assert!(cluster[diverged].excluded().is_some());
    cluster.assert_rebuilt(diverged, leader);
}

/// The removal comes first: then the diverged member goes on.
#[test]
fn no_member_is_excluded_that_the_next_configuration_needs() {
    let mut cluster = elected(3);
    let (leader, right, diverged) = cluster.three();
    decide_on_flipped_bits(&mut cluster, &[diverged]);
    cluster.ask(leader, remove(right));
    cluster.run(5000 * MILLI);
    assert_eq!(cluster[diverged].excluded(), None);
    assert_eq!(alarms(&cluster, leader), [Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) }], "one against one");
}

#[test]
fn an_excluded_learner_gets_no_vote_before_it_is_rebuilt() {
    let mut cluster = elected(1);
    let (leader, diverged) = (NodeId(1), NodeId(2));
    let member = MemberInfo { is_learner: true, name: String::new(), ..record(diverged.0) };
    cluster.ask(leader, change(MemberChange::Add { member, learners_max: 1, strict: true }));
    cluster.run(1000 * MILLI);
    cluster.join(diverged, config(diverged.0));
    cluster.allow_divergence();
    cluster.run(3000 * MILLI);
    cluster.ask(leader, command(Command::RaiseAlarm(exclusion_of(diverged, Incarnation(diverged.0)))));
    cluster.run(MILLI);
    assert!(cluster[diverged].excluded().is_some());
    cluster.ask(leader, change(MemberChange::Promote { id: diverged, strict: true }));
    cluster.run(3000 * MILLI);
    cluster.assert_rebuilt(diverged, leader);
}

impl Cluster {
    /// These members find their state damaged on disk.
    fn damage(&mut self, members: &[NodeId]) {
        members.iter().for_each(|id| self.step(*id, Input::Damaged));
    }

    /// Rebuilds members that are excluded, until there are none. There is never more than one.
    fn rebuild_all(&mut self) -> Vec<NodeId> {
        let mut rebuilt = Vec::new();
        for round in 0..10 {
            self.run(10_000 * MILLI);
            let over: Vec<NodeId> =
                self.members.iter().filter(|(_, member)| member.excluded().is_some()).map(|it| *it.0).collect();
            assert!(over.len() <= 1, "{over:?} at once");
            over.iter().for_each(|id| self.rebuild(*id, Incarnation(100 + 10 * round + id.0)));
            rebuilt.extend(over);
        }
        rebuilt
    }
}

#[test]
fn damaged_members_are_rebuilt_one_by_one_whoever_leads() {
    let ids = [1, 2, 3].map(NodeId);
    for damaged in [&ids[..1], &ids[1..2], &ids[..2], &ids[1..], &ids] {
        let mut cluster = elected(3);
        cluster.damage(damaged);
        let mut rebuilt = cluster.rebuild_all();
        rebuilt.sort();
        assert_eq!(rebuilt, damaged);
        cluster.assert_healthy(&ids);
    }
}

/// A former bug: the damaged member itself counted the voters, and stopped although the quorum needed it.
#[test]
fn a_damaged_member_is_not_excluded_while_another_is_down_or_catches_up() {
    let mut cluster = elected(3);
    let (leader, other, damaged) = cluster.three();
    cluster.cut_off.insert(other);
    cluster.run(2000 * MILLI);
    cluster.damage(&[damaged]);
    cluster.run(10_000 * MILLI);
    assert_eq!((cluster[damaged].excluded(), alarms(&cluster, leader)), (None, vec![]));
    // It is back with an empty disk, and does not count yet.
    cluster.rebuild(other, Incarnation(99));
    cluster[other].slow_disk = true;
    cluster.cut_off.clear();
    cluster.run(10_000 * MILLI);
    assert_eq!((cluster[damaged].excluded(), alarms(&cluster, leader)), (None, vec![]));
    cluster.resume_disk(other);
    assert_eq!(cluster.rebuild_all(), [damaged]);
    cluster.assert_healthy(&[1, 2, 3].map(NodeId));
}

/// A former bug: it waited for the damaged member that was unreachable.
#[test]
fn a_damaged_leader_is_excluded_while_another_damaged_member_is_unreachable() {
    let mut cluster = elected(5);
    let (leader, silent, _) = cluster.three();
    cluster.damage(&[silent]);
    while cluster[leader].replica.raft().members_with_damaged_state().next().is_none() {
        cluster.run(MILLI);
    }
    cluster.cut_off.insert(silent);
    cluster.damage(&[leader]);
    cluster.run(5000 * MILLI);
    assert!(cluster[leader].excluded().is_some(), "{:?}", alarms(&cluster, cluster.leader()));
    assert_ne!(cluster.leader(), leader);
}

/// A former bug: they left the choice of the next leader to consensus. It took the member with the longest log and the
/// highest ID, which was the other diverged one.
#[test]
fn two_diverged_members_do_not_transfer_leadership_to_each_other_for_ever() {
    for diverged in [[4, 5], [1, 2], [2, 4]].map(|diverged| diverged.map(NodeId)) {
        let mut cluster = elected(5);
        cluster.ask(cluster.leader(), Request::Transfer(diverged[1]));
        cluster.run(1000 * MILLI);
        assert_eq!(cluster.leader(), diverged[1]);
        decide_on_flipped_bits(&mut cluster, &diverged);
        cluster.run(20_000 * MILLI);
        assert!(!diverged.contains(&cluster.leader()));
        assert!(diverged.iter().any(|id| cluster.members[id].excluded().is_some()), "{diverged:?}");
    }
}

#[test]
fn a_damaged_leader_goes_on_leading_while_the_others_are_no_quorum() {
    let mut cluster = elected(3);
    let (leader, other, _) = cluster.three();
    cluster.cut_off.insert(other);
    cluster.run(2000 * MILLI);
    let term = cluster.status(leader).term;
    cluster.damage(&[leader]);
    cluster.run(10_000 * MILLI);
    assert_eq!((cluster.leader(), cluster.status(leader).term), (leader, term));
    cluster.cut_off.clear();
    assert_eq!(cluster.rebuild_all(), [leader]);
}

#[test]
fn damage_is_reported_until_the_leader_hears_of_it() {
    let mut cluster = elected(3);
    let damaged = cluster.follower();
    cluster.cut_off.insert(damaged);
    cluster.damage(&[damaged]);
    cluster.run(5000 * MILLI);
    cluster.cut_off.clear();
    assert_eq!(cluster.rebuild_all(), [damaged]);
    cluster.assert_healthy(&[1, 2, 3].map(NodeId));
}

#[test]
fn a_damaged_member_that_no_quorum_can_do_without_raises_corrupt_once() {
    for count in [1, 2] {
        let mut cluster = elected(count);
        let damaged = NodeId(count);
        let corrupt = Alarm { kind: AlarmKind::Corrupt, member: damaged };
        cluster.damage(&[damaged]);
        cluster.run(5000 * MILLI);
        assert_eq!(alarms(&cluster, NodeId(1)), [corrupt]);
        cluster.ask(cluster.leader(), command(Command::ClearAlarm(corrupt)));
        cluster.run(5000 * MILLI);
        assert_eq!(alarms(&cluster, NodeId(1)), [], "an administrator knows better");
        assert_eq!(cluster[damaged].excluded(), None);
    }
}
