//! The detection, exclusion and repair of members whose state has diverged, is damaged or is lost.

use std::collections::BTreeSet;

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::request::{Alarm, AlarmKind, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::{Instant, LogIndex, NodeId};

use self::Defect::{Damaged, Diverged, Fenced, Lost};
use super::SECOND;
use super::events::SHORT_LOG;
use super::group::{APPLIES, FORWARDS, Filter, Group, NOTHING, TRANSFERS, body, id, put};
use crate::components::{Outcome, below};
use crate::plan::workload::caller::one_of;

const HASHES: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Hashes { .. }, .. });
const NO_SPACE: Alarm = Alarm { kind: AlarmKind::NoSpace, member: NodeId(9) };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    Diverged,
    Damaged,
    Lost,
    Fenced,
}

/// Gives a member a defect. A divergence shows only after the next entry.
fn inflict(group: &mut Group, member: usize, defect: Defect) {
    match defect {
        Diverged => group.nodes[member].hash_error = id(member).0,
        Damaged => group.step(member, Input::Damaged),
        Lost => group.restart(member, false, |_| {}),
        Fenced => group.call(member, |replica, out| replica.fence(true, out)),
    }
}

/// Returns the alarms that a member has seen raised, including repetitions, but not [`NO_SPACE`].
fn raised(group: &Group, member: usize) -> Vec<Alarm> {
    let alarms = group.commands(member).filter_map(|it| if let Command::RaiseAlarm(it) = it { Some(it) } else { None });
    alarms.filter(|it| *it != NO_SPACE).collect()
}

/// The leader compares new hashes twice per second, and asks again every two seconds while a voter's hash is missing.
pub(super) fn compare(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, _| {});
    let (start, is_silent) = (group.now + SECOND, rng.chance(1, 2));
    group.run(SECOND);
    group.nodes[2].loses = if is_silent { HASHES } else { NOTHING };
    (0..2 + rng.below(3)).for_each(|_| _ = group.submit(0, put(1)));
    group.run(SECOND);
    // A hash from before the latest agreement has no effect.
    let incarnation = group.nodes[1].replica.raft().identity().incarnation;
    group.receive(0, 1, PeerMessage::Hashes { incarnation, hashes: vec![(LogIndex(2), 0)], wants_reply: false });
    group.run(4 * SECOND);
    let rounds = [0, 1, 5, 9].into_iter().take(if is_silent { 4 } else { 2 });
    let expected: Vec<_> = rounds.flat_map(|it| [it * SECOND / 2; 2]).collect();
    for member in 0..3 {
        same!("the times at which member {member} sends hashes", &group.times(member, start, HASHES), &expected);
    }

    // A member that lags keeps 64 hashes of each peer, and compares each one as soon as it has applied that entry.
    group.nodes.iter_mut().for_each(|node| node.loses = HASHES);
    let (next, count, peers) = (group.status(0).last.0 + 1, one_of(rng, &[1, 64, 64, 65]), one_of(rng, &[1, 2, 2, 2]));
    for peer in 0..peers {
        let hashes = (next..next + count).map(|index| (LogIndex(index), 1)).collect();
        let incarnation = group.nodes[peer].replica.raft().identity().incarnation;
        group.receive(2, peer, PeerMessage::Hashes { incarnation, hashes, wants_reply: false });
    }
    group.submit(0, put(1));
    let reports = group.count(2, |it| matches!(it, Output::Diverged { theirs: 1, .. }));
    same!("divergences after {count} hashes of {peers} peers", reports, usize::from(peers == 2 && count <= 64));
    Ok(())
}

/// Defective members are excluded one at a time, once each, and only while the others form a quorum.
pub(super) fn exclude(rng: &mut Rng) -> Outcome {
    let (size, defect) = (one_of(rng, &[3, 5]), one_of(rng, &[Diverged, Damaged, Lost]));
    let mut group = Group::elect(size, SECOND, rng, |_, _| {});
    if rng.chance(1, 2) {
        group.submit(0, Command::RaiseAlarm(NO_SPACE));
    }
    let (mut victims, lacks_quorum) = (Vec::new(), rng.chance(1, 2));
    group.nodes[size / 2 + 1..].iter_mut().for_each(|node| node.is_isolated = lacks_quorum);
    for member in 1..=size / 2 {
        inflict(&mut group, member, defect);
        group.nodes[member].loses = FORWARDS;
        let alarm = Alarm::excluding(id(member), group.nodes[member].replica.raft().identity().incarnation);
        victims.push((member, alarm, group.request(member, Request::Command(put(1).into()))));
    }
    group.submit(0, put(1));
    if lacks_quorum {
        group.run(SECOND / 2);
        same!("the alarms without a quorum of intact members", raised(&group, 0), []);
        group.nodes.iter_mut().for_each(|node| node.is_isolated = false);
    }
    for round in 0..size / 2 {
        group.nodes[0].holds = if round == 0 { one_of(rng, &[NOTHING, APPLIES]) } else { NOTHING };
        group.wait_for("an exclusion", |group| raised(group, 0).len() > round)?;
        group.run(6 * SECOND / 5);
        group.resume(0);
        let alarms = raised(&group, 0);
        same!("the number of exclusions for {defect:?}", alarms.len(), round + 1);
        let victim = victims.iter().position(|it| it.1 == alarms[round]).ok_or("an intact member is excluded")?;
        let (member, alarm, request) = victims.remove(victim);
        same!("a waiting put on an excluded member", group.answer(request), Some(Err(Error::Stopped)));
        same!("a new put on an excluded member", group.submit(member, put(1)), Some(Error::Stopped));
        let replica = &group.nodes[member].replica;
        same!("the memory of an excluded member", replica.memory_for_clients(), (0, 0));
        let stop = (group.count(member, |it| *it == Output::Excluded), replica.deadline());
        same!("the member stops by itself if {defect:?}", stop == (1, Instant::FAR), defect != Lost);
        if round == 0 && defect != Lost && size == 5 && rng.chance(1, 2) {
            group.submit(0, Command::Members(MemberChange::Remove { id: id(member), strict: false }));
        } else {
            group.wipe(member);
        }
        group.wait_for("the end of an exclusion", |it| it.nodes[0].store.view().alarms().all(|it| it != alarm))?;
    }
    group.run(SECOND);
    same!("the number of exclusions after the repair", raised(&group, 0).len(), size / 2);
    Ok(())
}

/// A defective leader offers the leadership to one voter per election timeout, and tries them all.
pub(super) fn step_down(rng: &mut Rng) -> Outcome {
    let (size, defect) = (3 + below(rng, 2), one_of(rng, &[Diverged, Damaged]));
    let mut group = Group::elect(size, SECOND, rng, |_, _| {});
    group.nodes[0].holds = TRANSFERS;
    inflict(&mut group, 0, defect);
    group.submit(0, Command::ClearAlarm(NO_SPACE));
    let mut tried = BTreeSet::new();
    for _ in 0..size {
        group.nodes[0].held.clear();
        group.run(SECOND / 2);
        let offers = group.nodes[0].held.iter();
        let targets = BTreeSet::from_iter(
            offers.filter_map(|it| if let Output::Send { to, .. } = it { Some(*to) } else { None }),
        );
        same!("the number of targets within an election timeout", targets.len(), 1);
        tried.extend(targets);
        group.run(SECOND / 2);
    }
    same!("the targets if {defect:?}", tried, BTreeSet::from_iter((1..size).map(id)));
    group.resume(0);
    group.wait_for("the former leader's exclusion", |group| group.count(0, |it| *it == Output::Excluded) == 1)
}

/// A defect that no majority can repair raises one CORRUPT alarm. The alarm for damage does not return once it is cleared.
pub(super) fn corrupt(rng: &mut Rng) -> Outcome {
    let (size, defect) = one_of(rng, &[(1, Damaged), (2, Damaged), (2, Damaged), (2, Diverged), (3, Diverged)]);
    let mut group = Group::elect(size, SECOND, rng, |_, _| {});
    let alarm = Alarm { kind: AlarmKind::Corrupt, member: if defect == Damaged { id(size - 1) } else { NodeId(0) } };
    group.submit(0, one_of(rng, &[Some(alarm), Some(alarm), Some(NO_SPACE), None]).map_or(put(1), Command::RaiseAlarm));
    if rng.chance(1, 2) {
        group.restart(size - 1, true, |_| {});
    }
    (size / 2..size).for_each(|member| inflict(&mut group, member, defect));
    group.submit(0, put(1));
    group.run(2 * SECOND);
    same!("the alarms of {size} members if {defect:?}", raised(&group, 0), [alarm]);
    group.submit(0, Command::ClearAlarm(alarm));
    group.run(2 * SECOND);
    same!("the alarm returns if {defect:?}", raised(&group, 0).len() > 1, defect == Diverged);
    Ok(())
}

/// A snapshot repairs each defect that the leader has not heard of, and no exclusion follows.
pub(super) fn repair(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
    for _ in 0..3 {
        let defect = one_of(rng, &[Diverged, Damaged, Lost, Fenced]);
        group.nodes[2].journal.clear();
        group.nodes[2].loses = |it| HASHES(it) || FORWARDS(it) || matches!(body(it), Some(Body::Damaged { .. }));
        let request = matches!(defect, Diverged | Fenced).then(|| group.request(2, Request::Command(put(1).into())));
        inflict(&mut group, 2, defect);
        group.submit(0, put(1));
        group.run(SECOND / 2);
        require!(request.is_none_or(|it| group.answer(it) == Some(Err(Error::Stopped))), "a put waits if {defect:?}");
        let read = group.request(2, Request::ReadIndex);
        let expected = if defect == Damaged { Ok(Response::Readable) } else { Err(Error::Stopped) };
        same!("a read if {defect:?}", group.answer(read), Some(expected));
        same!("the state is lost if {defect:?}", group.nodes[2].replica.is_state_lost(), defect == Lost);
        group.send_snapshot(2)?;
        group.nodes[2].loses = NOTHING;
        for leader in [0, 2, 0] {
            group.appoint(leader)?;
            group.run(SECOND / 2);
            same!("a put after the repair of {defect:?}", (group.submit(2, put(1)), group.leader()?), (None, leader));
        }
        let repairs = group.count(2, |it| *it == Output::Repaired);
        same!("the reported repairs of {defect:?}", repairs, usize::from(matches!(defect, Diverged | Lost)));
        same!("the alarms after the repair of {defect:?}", raised(&group, 0), []);
    }
    Ok(())
}
