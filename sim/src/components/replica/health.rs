//! The exclusion and repair of members whose state has diverged, is damaged or is lost.

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::request::{Alarm, AlarmKind, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, Instant, NodeId, RequestId};

use self::Defect::{Damaged, Diverged, Fenced, Lost};
use super::steps::{ONE, SHORT_LOG, THREE, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster, FORWARDS, HASHES, NOTHING, body};
use crate::plan::draw::one_of;

/// An alarm that has nothing to do with the defects.
const NO_SPACE: Alarm = Alarm { kind: AlarmKind::NoSpace, member: NodeId(9) };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    Diverged,
    Damaged,
    Lost,
    Fenced,
}

/// Gives a member a defect. A divergence shows only after the next entry.
fn inflict(cluster: &mut Cluster, member: NodeId, defect: Defect) {
    cluster.allow_divergence();
    match defect {
        Diverged => cluster[member].hash_error = member.0,
        Damaged => cluster.step(member, Input::Damaged),
        Lost => cluster.lose_state(member),
        Fenced => cluster.call(member, |process, out| process.replica.fence(true, out)),
    }
}

/// Returns the alarms that were raised, including repetitions, but not [`NO_SPACE`].
fn raised(cluster: &Cluster) -> Vec<Alarm> {
    let alarms = cluster.commands(ONE).filter_map(|it| if let Command::RaiseAlarm(it) = it { Some(it) } else { None });
    alarms.filter(|it| *it != NO_SPACE).collect()
}

/// Defective members are excluded one at a time, once each, and only while the others form a quorum. Their defects
/// may differ, and their disks may be short too.
pub(super) fn exclude(rng: &mut Rng) -> Outcome {
    let size = one_of(rng, &[3, 5]);
    let mut cluster = Cluster::elect(size, SECOND, rng, |_, _| {});
    if rng.chance(1, 2) {
        cluster.submit(ONE, Command::RaiseAlarm(NO_SPACE));
    }
    let (minority, lacks_quorum) = (2..=size / 2 + 1, rng.chance(1, 2));
    if lacks_quorum {
        cluster.cut_off.extend((minority.end() + 1..=size).map(NodeId));
    }
    let mut waiting_puts = Vec::new();
    for member in minority.map(NodeId) {
        let defect = one_of(rng, &[Diverged, Damaged, Lost]);
        inflict(&mut cluster, member, defect);
        let room = one_of(rng, &[Room::Enough, Room::Short]);
        cluster.step(member, Input::DiskMeasured(Measurement { room, ..Measurement::default() }));
        cluster[member].loses = FORWARDS;
        let put = cluster.request(member, command(put(1)));
        waiting_puts.push((Alarm::excluding(member, Incarnation(member.0)), put, defect));
    }
    cluster.submit(ONE, put(1));
    if lacks_quorum {
        cluster.run(SECOND / 2);
        same!("the alarms without a quorum of intact members", raised(&cluster), []);
        cluster.cut_off.clear();
    }

    cluster[ONE].holds = one_of(rng, &[NOTHING, APPLIES]);
    for round in 0..waiting_puts.len() {
        cluster.wait_for("an exclusion", |cluster| raised(cluster).len() > round)?;
        cluster.run(6 * SECOND / 5);
        cluster.resume(ONE);
        let alarms = raised(&cluster);
        same!("the number of exclusions for {waiting_puts:?}", alarms.len(), round + 1);
        let &(alarm, put, defect) =
            waiting_puts.iter().find(|it| it.0 == alarms[round]).ok_or("an intact member is excluded")?;
        serves_nobody(&mut cluster, alarm.member, put, defect)?;
        if round == 0 && defect != Lost && size == 5 && rng.chance(1, 2) {
            cluster.submit(ONE, Command::Members(MemberChange::Remove { id: alarm.member, strict: false }));
        } else {
            cluster[alarm.member].loses = NOTHING;
            cluster.rebuild(alarm.member, Incarnation(100 + alarm.member.0));
        }
        cluster.wait_for("the end of an exclusion", |it| it[ONE].store.view().alarms().all(|it| it != alarm))?;
    }
    cluster.run(SECOND);
    same!("the number of exclusions after the repair", raised(&cluster).len(), waiting_puts.len());
    Ok(())
}

/// An excluded member refuses all requests. It also stops, unless it has no state in which it could see the alarm.
fn serves_nobody(cluster: &mut Cluster, member: NodeId, waiting_put: RequestId, defect: Defect) -> Outcome {
    same!("a waiting put on an excluded member", cluster.outcome(waiting_put), Some(Err(Error::Stopped)));
    same!("a new put on an excluded member", cluster.submit(member, put(1)), Some(Error::Stopped));
    let member = &cluster[member];
    same!("the memory of an excluded member", member.replica.memory_for_clients(), (0, 0));
    let has_stopped = member.count(|it| *it == Output::Excluded) == 1 && member.replica.deadline() == Instant::FAR;
    same!("the member stops by itself if {defect:?}", has_stopped, defect != Lost);
    Ok(())
}

/// A snapshot repairs the defects that the leader has not heard of, also two at once, and no exclusion follows.
pub(super) fn repair(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
    for _ in 0..3 {
        let defect = one_of(rng, &[Diverged, Damaged, Lost, Fenced]);
        cluster[THREE].journal.clear();
        suffer_unnoticed(&mut cluster, defect)?;
        if rng.chance(1, 2) {
            inflict(&mut cluster, THREE, one_of(rng, &[Damaged, Fenced]));
        }
        cluster.send_snapshot(THREE)?;
        cluster[THREE].loses = NOTHING;
        for leader in [ONE, THREE, ONE] {
            cluster.appoint(leader)?;
            cluster.run(SECOND / 2);
            same!("a put after the repair of {defect:?}", cluster.submit(THREE, put(1)), None);
            same!("the leader after the repair of {defect:?}", cluster.leader(), leader);
        }
        let repairs = cluster[THREE].count(|it| *it == Output::Repaired);
        same!("the reported repairs of {defect:?}", repairs, usize::from(matches!(defect, Diverged | Lost)));
        same!("the alarms after the repair of {defect:?}", raised(&cluster), []);
    }
    Ok(())
}

/// Gives [`THREE`] a defect whose reports are lost. Only a damaged member continues to serve.
fn suffer_unnoticed(cluster: &mut Cluster, defect: Defect) -> Outcome {
    cluster[THREE].loses = |it| HASHES(it) || FORWARDS(it) || matches!(body(it), Some(Body::Damaged { .. }));
    let waiting_put = matches!(defect, Diverged | Fenced).then(|| cluster.request(THREE, command(put(1))));
    inflict(cluster, THREE, defect);
    cluster.submit(ONE, put(1));
    cluster.run(SECOND / 2);
    if let Some(put) = waiting_put {
        same!("a waiting put if {defect:?}", cluster.outcome(put), Some(Err(Error::Stopped)));
    }
    let read = cluster.request(THREE, Request::ReadIndex);
    let expected = if defect == Damaged { Ok(()) } else { Err(Error::Stopped) };
    same!("a read if {defect:?}", cluster.outcome(read), Some(expected));
    Ok(())
}
