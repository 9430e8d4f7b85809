//! Changes of members, feature levels and the statistics of replication.

use quorate_core::command::Command;
use quorate_core::entry::BASELINE;
use quorate_core::error::Error;
use quorate_core::operation::Operation;
use quorate_core::raft::Body;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::{Alarm, AlarmKind, Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, Instant, NodeId, v2};

use super::steps::{NANO, ONE, THREE, TWO, any_member, config, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command, record};
use crate::components::in_memory::replica::{APPENDS, APPLIES, Cluster, HEARTBEATS, NOTHING, body};
use crate::plan::draw::one_of;

const LEARNER: NodeId = NodeId(4);

/// Changes are checked against current records, also on a member that lags. The initial records are proposed only once.
pub(super) fn change(rng: &mut Rng) -> Outcome {
    let (have_all_started, strict) = (rng.chance(1, 2), rng.chance(1, 2));
    let mut cluster = Cluster::elect(3, SECOND, rng, |member, it| {
        it.initial_members = (1..=4).map(|it| Member { name: String::new(), ..record(it) }).collect();
        it.publish = (have_all_started || member == ONE).then(|| record(member.0));
    });
    let member = Member { is_learner: true, ..record(LEARNER.0) };
    let removal = if strict && !have_all_started { Err(Error::NotEnoughStarted) } else { Ok(()) };
    for (change, expected) in [
        (MemberChange::Promote { id: LEARNER, strict }, Err(Error::MemberNotFound)),
        (MemberChange::Add { member, learners_max: 1, strict }, Ok(())),
        (MemberChange::Promote { id: LEARNER, strict }, Err(Error::LearnerNotReady)),
        (MemberChange::Remove { id: LEARNER, strict }, Ok(())),
        (MemberChange::Remove { id: THREE, strict }, removal),
    ] {
        cluster.appoint(any_member(rng, 2))?;
        let lagging = any_member(rng, 2);
        cluster[lagging].holds = APPLIES;
        cluster.submit(ONE, put(1));
        let request = cluster.request(lagging, command(Command::Members(change.clone())));
        let waits = cluster.answer(request).is_none();
        same!("{change:?} waits for the applier", waits, expected != Err(Error::NotEnoughStarted));
        cluster.resume(lagging);
        same!("the result of {change:?}", cluster.outcome(request), Some(expected));
    }
    same!("the proposals of initial records", bootstraps(&cluster), 1);
    same!("the reports of a removal", cluster[ONE].count(|it| *it == Output::MemberRemoved(LEARNER)), 1);
    hear_from_removed_learner(&mut cluster)?;
    alarm_before_records(rng)
}

/// Returns the number of committed proposals of initial records.
fn bootstraps(cluster: &Cluster) -> usize {
    cluster.commands(ONE).filter(|it| matches!(it, Command::Members(MemberChange::Bootstrap(_)))).count()
}

/// An alarm makes the first leader recompute its target membership while the initial records are in flight.
fn alarm_before_records(rng: &mut Rng) -> Outcome {
    let mut cluster =
        Cluster::with(3, |_| Config { initial_members: (1..=3).map(record).collect(), ..config(SECOND, rng) });
    for member in [ONE, TWO, THREE] {
        cluster[member].holds = APPLIES;
    }
    cluster.wait_for("an election", |cluster| cluster.find_leader().is_some())?;
    let leader = cluster.leader();
    cluster.submit(leader, Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: leader }));
    for member in [ONE, TWO, THREE] {
        cluster.resume(member);
    }
    cluster.run(SECOND);
    same!("the proposals of initial records after an early alarm", bootstraps(&cluster), 1);
    Ok(())
}

/// A removed member is told of its removal, but its own notice gets no reply.
fn hear_from_removed_learner(cluster: &mut Cluster) -> Outcome {
    let notice = Output::Send { to: LEARNER, message: PeerMessage::Removed };
    for (message, reaction) in [
        (PeerMessage::Forward { commands: Vec::new(), hops: 0 }, Some(notice)),
        (PeerMessage::Removed, Some(Output::Removed)),
        (PeerMessage::Removed, None),
    ] {
        cluster[ONE].journal.clear();
        cluster.receive(ONE, LEARNER, message);
        same!("the reaction to a removed member", cluster[ONE].journal.pop().map(|it| it.1), reaction);
    }
    Ok(())
}

/// A strict change needs a reachable majority of the new voters. Nobody else counts in a member's first five seconds.
pub(super) fn strict_change(rng: &mut Rng) -> Outcome {
    let (size, has_settled, strict) = (1 + rng.below(5), rng.chance(3, 4), rng.chance(5, 6));
    let (reachable, target) = (size - rng.below(size.div_ceil(2)), any_member(rng, size));
    let mut cluster = Cluster::elect(size, SECOND / 2, rng, |it, config| config.publish = Some(record(it.0)));
    cluster.cut_off.extend((reachable + 1..=size).map(NodeId));
    cluster.run((Instant(0) + 5 * SECOND).since(cluster.now) - u32::from(!has_settled) * NANO);
    let (change, is_safe) = if size == 1 || rng.chance(1, 2) {
        let is_safe = size == 1 || (has_settled && 2 * reachable > size + 1);
        (MemberChange::Add { member: record(size + 1), learners_max: 1, strict }, is_safe)
    } else {
        let is_safe = cluster.cut_off.contains(&target) || (has_settled && 2 * (reachable - 1) > size - 1);
        (MemberChange::Remove { id: target, strict }, is_safe)
    };
    let request = cluster.request(any_member(rng, reachable), command(Command::Members(change.clone())));
    // A sole member checks the change only in its next step.
    cluster.run(SECOND / 10);
    let error = cluster.outcome(request).and_then(Result::err);
    same!("{change:?} with {reachable} of {size} voters", error, (strict && !is_safe).then_some(Error::Unhealthy));
    Ok(())
}

/// An old cluster rises to the baseline once its last member is upgraded, and a write may wait for that.
pub(super) fn baseline(rng: &mut Rng) -> Outcome {
    let old_level = FeatureLevel(v2::LEVEL.0 - 1);
    let mut cluster = Cluster::elect(3, SECOND, rng, |member, it| {
        it.raft.feature_level_max = if member == THREE { old_level } else { BASELINE.next() };
    });
    cluster.cut_off.insert(THREE);
    cluster.upgrade(THREE, BASELINE.next());
    cluster.run(2 * SECOND);
    let write =
        v2::Command::Write(v2::Write { path: v2::Path::parse("/k").expect("a valid path"), ..v2::Write::default() });
    let early = cluster.request(ONE, Request::Command(write.clone().into()));
    cluster.run(4 * SECOND);
    same!("a write that has waited too long", cluster.outcome(early), Some(Err(Error::FeatureLevelTooLow)));
    let abandoned = cluster.request(ONE, Request::Command(write.clone().into()));
    cluster.step(ONE, Input::Abandoned(abandoned));
    let request = cluster.request(any_member(rng, 2), Request::Command(write.into()));
    same!("the level while a member is down", cluster[ONE].store.feature_level(), old_level);
    cluster.cut_off.clear();
    cluster.run(SECOND / 2);
    same!("the level once all members have reported", cluster[ONE].store.feature_level(), BASELINE);
    same!("a write that has waited for the level", cluster.outcome(request), Some(Ok(())));
    let writes = cluster.operations(ONE).filter(|it| matches!(it, Operation::V2(_)));
    same!("the applied writes, of which only one was still awaited", writes.count(), 1);
    Ok(())
}

/// An upgraded cluster raises its level on request, if all members answer within an election timeout and the same term.
pub(super) fn upgrade(rng: &mut Rng) -> Outcome {
    let new_level = BASELINE.next();
    let mut cluster = Cluster::elect(3, SECOND, rng, |member, it| {
        it.raft.feature_level_max = if member == THREE { BASELINE } else { new_level };
    });
    cluster.upgrade(THREE, new_level);
    cluster.run(SECOND / 2);

    let (delay, changes_term) = one_of(rng, &[(SECOND - NANO, false), (SECOND, false), (SECOND - NANO, true)]);
    cluster.appoint(TWO)?;
    cluster[TWO].holds = |it| HEARTBEATS(it) && matches!(it, Output::Send { to: THREE, .. });
    cluster.step(TWO, Input::Receive { from: ONE, message: PeerMessage::WantLevel(new_level) });
    if changes_term {
        cluster.appoint(ONE)?;
        cluster.appoint(TWO)?;
    }
    cluster.run(delay);
    cluster.resume(TWO);
    let has_risen = cluster[TWO].store.feature_level() == new_level;
    same!("the level rises after {delay:?}", has_risen, delay < SECOND && !changes_term);

    let raise = Command::RaiseFeatureLevel(new_level);
    let request = cluster.request(any_member(rng, 3), Request::Command(raise.clone().into()));
    cluster.run(SECOND / 5);
    same!("a request that needs the level", cluster.outcome(request), Some(Ok(())));
    same!("the raises", cluster.commands(ONE).filter(|it| *it == raise).count(), 1);
    Ok(())
}

/// The statistics count the appends and their answers.
pub(super) fn traffic(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(2, SECOND, rng, |_, _| {});
    for _ in 0..6 {
        cluster[ONE].holds = one_of(rng, &[NOTHING, APPENDS]);
        cluster.submit(ONE, put(1));
        cluster.run(10 * MILLI);
    }
    cluster.resume(ONE);
    let (leader, follower) = (cluster[ONE].replica.traffic(), cluster[TWO].replica.traffic());
    let appends = cluster[ONE].count(APPENDS) as u64;
    same!("the sent and the received appends", [leader.sent, follower.received], [appends; 2]);
    let accepted = cluster[TWO].count(|it| matches!(body(it), Some(Body::Accepted { .. }))) as u64;
    let refused = cluster[TWO].count(|it| matches!(body(it), Some(Body::Refused { .. }))) as u64;
    same!("the follower's answers", leader.answers.get(&TWO).copied(), Some((accepted, refused)));
    Ok(())
}
