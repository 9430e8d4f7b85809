//! Tests membership changes on replicas with real stores: which changes are rejected, and which members learn of the
//! accepted changes.

use quorate_core::auth::Author;
use quorate_core::command::{Command, Outcome};
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::V3;
use quorate_core::replica::io::{Input, Request, Response};
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::{Alarm, AlarmKind, Member as MemberInfo, MemberChange};
use quorate_core::{Incarnation, NodeId};

use crate::support::{self, Cluster, MILLI, change, command, put, record, remove};

fn config(member: u64) -> Config {
    Config { publish: Some(info(member, "published")), initial_members: initial_members(), ..support::config(member) }
}

/// Records for every member a test may begin with.
fn initial_members() -> Vec<MemberInfo> {
    (1..=5).map(|id| info(id, "n")).collect()
}

fn info(id: u64, name: &str) -> MemberInfo {
    MemberInfo { name: name.into(), ..record(id) }
}

fn elected(count: u64) -> Cluster {
    Cluster::with(count, config).elected()
}

fn add(id: u64, is_learner: bool) -> Request {
    change(MemberChange::Add { member: MemberInfo { is_learner, ..info(id, "") }, learners_max: 1, strict: true })
}

fn promote(id: u64) -> Request {
    change(MemberChange::Promote { id: NodeId(id), strict: true })
}

impl Cluster {
    /// What `at` answers to a change within two seconds.
    fn ask_change(&mut self, at: NodeId, request: Request) -> Result<Vec<u64>, Error> {
        match self.answer_after(at, request, 2000 * MILLI).expect("answered") {
            Ok(Response::Outcome(V3(Outcome::Members(members)))) => {
                Ok(members.iter().map(|member| member.id.0).collect())
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error),
        }
    }

    fn set_room(&mut self, at: NodeId, room: Room) {
        self.step(at, Input::DiskMeasured(Measurement { room, ..Measurement::default() }));
        self.run(50 * MILLI);
    }

    fn accepts_put(&mut self) -> bool {
        self.succeeds(self.leader(), put("k", "v"), 200 * MILLI)
    }

    fn voters(&self, at: NodeId) -> Vec<u64> {
        self[at].replica.status().config.voters.keys().map(|id| id.0).collect()
    }
}

#[test]
fn the_initial_members_are_recorded_and_each_publishes_itself() {
    let cluster = elected(3);
    for member in cluster.members.values() {
        let members = member.store.members();
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["published"; 3], "no more than are in the configuration");
    }
}

#[test]
fn a_member_publishes_itself_again_if_its_record_is_overwritten_and_its_first_proposal_is_lost() {
    let mut cluster = elected(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // A proposal of the follower's previous process, which had another name, is committed late.
    cluster.ask(leader, Request::CommandBy(Author::Member, Command::Publish(info(follower.0, "previous")).into()));
    cluster.deliver_unless(|_, message| matches!(message, PeerMessage::Forward { .. }));
    assert!(!cluster[follower].replica.is_published());
    cluster.run(600 * MILLI);
    assert!(cluster[follower].replica.is_published());
    assert_eq!(cluster[leader].store.members().get(follower).unwrap().name, "published");
}

#[test]
fn a_member_is_added_through_any_other_and_votes_once_it_has_caught_up() {
    let mut cluster = elected(3);
    let follower = cluster.follower();
    assert_eq!(cluster.ask_change(follower, add(4, false)), Ok(vec![1, 2, 3, 4]));
    assert_eq!(cluster.voters(follower), [1, 2, 3], "it has not started");
    cluster.join(NodeId(4), config(4));
    cluster.run(3000 * MILLI);
    assert_eq!(cluster.voters(NodeId(4)), [1, 2, 3, 4]);
    assert_eq!(cluster[NodeId(4)].replica.status().recovery_state, RecoveryState::Normal);
    assert_eq!(cluster[follower].store.members().get(NodeId(4)).unwrap().name, "published");
    assert!(cluster.succeeds(NodeId(4), put("k", "v"), 200 * MILLI));
}

#[test]
fn a_learner_is_promoted_when_it_is_in_sync_and_not_before() {
    let mut cluster = elected(3);
    let follower = cluster.follower();
    assert_eq!(cluster.ask_change(follower, add(4, true)), Ok(vec![1, 2, 3, 4]));
    assert_eq!(cluster.ask_change(follower, promote(4)), Err(Error::LearnerNotReady));
    assert_eq!(cluster.ask_change(follower, add(5, true)), Err(Error::TooManyLearners));
    cluster.join(NodeId(4), config(4));
    cluster.run(3000 * MILLI);
    assert_eq!(cluster.voters(follower), [1, 2, 3], "nobody asked for its promotion");
    assert_eq!(cluster.ask_change(follower, promote(4)), Ok(vec![1, 2, 3, 4]));
    assert_eq!(cluster.voters(follower), [1, 2, 3, 4]);
    assert_eq!(cluster.ask_change(follower, promote(4)), Err(Error::MemberNotLearner));
}

/// Found by the simulator: a member that had just joined had no record of the learner that it was asked to promote
/// (itself), and proposed the promotion without checking the leader's report.
#[test]
fn a_member_that_lags_does_not_check_changes_against_old_records() {
    let mut cluster = elected(3);
    let follower = cluster.follower();
    assert_eq!(cluster.ask_change(follower, add(4, true)), Ok(vec![1, 2, 3, 4]));
    cluster.join(NodeId(4), config(4));
    let asked = cluster.ask(NodeId(4), promote(4));
    let leader = cluster.leader();
    let to_leader = cluster[NodeId(4)].replica.status().leader;
    assert_eq!(to_leader, None, "it knows nobody yet, and its records are empty");
    cluster[NodeId(4)].slow_disk = true;
    cluster.run(2000 * MILLI);
    assert_eq!(cluster[NodeId(4)].replica.status().leader, Some(leader));
    assert_eq!(cluster.answer(asked), None, "it waits for the records of the leader's time");
    assert!(cluster[leader].store.members().get(NodeId(4)).unwrap().is_learner);
    cluster.resume_disk(NodeId(4));
    cluster.run(1000 * MILLI);
    assert_eq!(cluster.answer(asked), Some(&Err(Error::LearnerNotReady)));
}

/// Found by the simulator: the alarm stayed on for ever, and no other member could be excluded.
#[test]
fn the_alarm_of_an_excluded_member_is_cleared_when_the_member_is_removed() {
    let mut cluster = elected(5);
    let (leader, asleep) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(asleep);
    cluster.run(2000 * MILLI);
    let alarm = Alarm { kind: AlarmKind::Excluded(Incarnation(99)), member: asleep };
    cluster.ask(leader, command(Command::RaiseAlarm(alarm)));
    cluster.run(3000 * MILLI);
    let alarms = |cluster: &Cluster| cluster[leader].store.view().alarms().collect::<Vec<_>>();
    assert_eq!(alarms(&cluster), [alarm]);
    assert_eq!(cluster.ask_change(leader, remove(asleep)).map(|left| left.len()), Ok(4));
    cluster.run(3000 * MILLI);
    assert_eq!(alarms(&cluster), []);
}

#[test]
fn a_removed_member_learns_of_it_whether_it_led_or_was_down() {
    let mut cluster = elected(5);
    let (leader, asleep) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(asleep);
    cluster.run(2000 * MILLI);
    assert_eq!(cluster.ask_change(leader, remove(asleep)).map(|left| left.len()), Ok(4));
    assert_eq!(cluster.ask_change(leader, remove(leader)).map(|left| left.len()), Ok(3), "it answers before it goes");
    assert!(cluster[leader].knows_of_its_removal());
    let next = cluster.leader();
    assert_ne!(next, leader);
    let follower = cluster.follower();
    let follower = if follower == leader {
        *cluster.members.keys().find(|id| ![leader, asleep, next].contains(id)).unwrap()
    } else {
        follower
    };
    assert_eq!(cluster.ask_change(follower, remove(follower)).map(|left| left.len()), Ok(2));
    assert!(cluster[follower].knows_of_its_removal() && !cluster[asleep].knows_of_its_removal());
    let term = cluster[next].replica.status().term;
    cluster.cut_off.clear();
    cluster.run(5000 * MILLI);
    assert!(cluster[asleep].knows_of_its_removal(), "it is told when it wakes up");
    assert_eq!(cluster[next].replica.status().term, term, "and it disturbs nobody");
    assert_eq!(cluster.members.values().filter(|member| member.knows_of_its_removal()).count(), 3);
    assert!(cluster.succeeds(next, put("k", "v"), 200 * MILLI));
}

#[test]
fn two_removed_members_do_not_answer_each_other_for_ever() {
    let mut cluster = elected(5);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    assert_eq!(cluster.ask_change(leader, remove(follower)).map(|left| left.len()), Ok(4));
    assert_eq!(cluster.ask_change(leader, remove(leader)).map(|left| left.len()), Ok(3));
    // `Cluster::run` panics if this never ends.
    for (from, to) in [(leader, follower), (follower, leader)] {
        cluster.messages.push_back((from, to, PeerMessage::Removed));
        cluster.run(MILLI);
    }
}

#[test]
fn a_change_that_could_cost_the_quorum_is_refused() {
    let mut cluster = elected(3);
    let (leader, follower, other) = cluster.three();
    cluster.cut_off.insert(follower);
    cluster.run(2000 * MILLI);
    assert_eq!(cluster.ask_change(leader, add(4, false)), Err(Error::Unhealthy));
    assert_eq!(cluster.ask_change(leader, add(4, true)), Err(Error::Unhealthy));
    assert_eq!(cluster.ask_change(leader, remove(other)), Err(Error::Unhealthy), "one of two would be left");
    assert_eq!(cluster.ask_change(other, remove(follower)).map(|left| left.len()), Ok(2), "what is down is no loss");
    assert_eq!(cluster.ask_change(other, remove(follower)), Err(Error::MemberNotFound));
    assert_eq!(cluster.voters(other).len(), 2);
}

#[test]
fn a_member_that_has_just_started_does_not_say_that_the_others_are_well() {
    let mut cluster = Cluster::with(3, config);
    cluster.run(2000 * MILLI);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    assert_eq!(cluster.ask_change(leader, add(4, true)), Err(Error::Unhealthy));
    assert_eq!(cluster.ask_change(leader, remove(follower)), Err(Error::Unhealthy));
    cluster.run(5000 * MILLI);
    assert_eq!(cluster.ask_change(leader, add(4, true)).map(|members| members.len()), Ok(4));
    assert_eq!(cluster.ask_change(leader, remove(follower)).map(|left| left.len()), Ok(3));
}

#[test]
fn a_removal_waits_until_the_remaining_voters_are_a_quorum() {
    let mut cluster = elected(3);
    let (leader, asleep) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(asleep);
    cluster.run(2000 * MILLI);
    cluster.ask(leader, change(MemberChange::Remove { id: leader, strict: false }));
    cluster.run(2000 * MILLI);
    assert_eq!(cluster.voters(leader).len(), 3, "the one that is left awake could not decide");
    cluster.cut_off.clear();
    cluster.run(3000 * MILLI);
    assert!(cluster[leader].knows_of_its_removal());
    assert_eq!(cluster.voters(asleep).len(), 2);
}

#[test]
fn a_removed_leader_has_a_successor_without_any_timeout() {
    for size in [2, 3, 5] {
        let mut cluster = elected(size);
        let leader = cluster.leader();
        assert!(cluster.succeeds(cluster.follower(), remove(leader), 10 * MILLI), "{size} members");
        assert_ne!(cluster.leader(), leader);
    }
}

#[test]
fn a_removed_member_soon_fails_the_requests_that_cannot_finish() {
    let mut cluster = elected(3);
    let (leader, follower, _) = cluster.three();
    cluster.ask(leader, remove(follower));
    cluster.run(10 * MILLI);
    let calls = cluster.ask_all(follower, vec![put("k", ""), Request::ReadIndex]);
    cluster.run(250 * MILLI);
    assert!(calls.iter().all(|call| matches!(cluster.answer(*call), Some(Err(Error::Stopped)))));
}

#[test]
fn a_removal_does_not_count_on_a_member_that_is_out_of_room() {
    let mut cluster = elected(3);
    let (leader, full, other) = cluster.three();
    cluster.set_room(full, Room::Full);
    // The first request arrives while the member still drains its clients.
    for removed in [other, other, leader] {
        assert_eq!(cluster.ask_change(leader, remove(removed)), Err(Error::Unhealthy));
    }
    assert!(cluster.ask_change(other, remove(full)).is_ok());
    assert!(cluster.accepts_put());
}

#[test]
fn a_short_member_that_the_quorum_needs_is_not_removed() {
    let mut cluster = elected(3);
    let (leader, short, down) = cluster.three();
    cluster.set_room(short, Room::Short);
    cluster.cut_off.insert(down);
    cluster.run(3000 * MILLI);
    assert_eq!(cluster.ask_change(leader, remove(short)), Err(Error::Unhealthy));
}

#[test]
fn a_new_member_that_is_out_of_room_gets_no_vote_and_stops_no_put() {
    for is_learner in [true, false] {
        let (mut cluster, leader, new) = (elected(1), NodeId(1), NodeId(2));
        assert!(cluster.ask_change(leader, add(2, is_learner)).is_ok());
        cluster.join(new, config(2));
        if is_learner {
            cluster.run(3000 * MILLI);
        }
        cluster.set_room(new, Room::Full);
        cluster.run(3000 * MILLI);
        if is_learner {
            assert_eq!(cluster.ask_change(leader, promote(2)), Err(Error::LearnerNotReady));
        }
        assert_eq!((cluster.voters(leader), cluster.accepts_put()), (vec![1], true));
        cluster.set_room(new, Room::Enough);
        cluster.run(3000 * MILLI);
        assert!(!is_learner || cluster.ask_change(leader, promote(2)).is_ok());
        assert_eq!(cluster.voters(leader), [1, 2]);
    }
}
