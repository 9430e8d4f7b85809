//! Member records, feature levels and the statistics of replication.

use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{ExtensionMessage, PeerMessage};
use quorate_core::request::{Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::v2;

use super::group::{APPENDS, APPLIES, FORWARDS, Group, HEARTBEATS, NOTHING, body, id, put, record, v2_command};
use super::{MILLI, NANO, SECOND};
use crate::components::{Outcome, below};
use crate::plan::workload::caller::one_of;

/// A member publishes only a changed name or URL. Its retries slow down, and start over with each leader.
pub(super) fn publish(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |member, it| it.publish = Some(record(member)));
    group.restart(1, true, |_| {});
    require!(group.nodes[1].replica.is_published(), "an unchanged member is not published");
    let mut own = record(1);
    match rng.chance(1, 2) {
        true => own.name.push('x'),
        false => own.client_urls.clone_from(&own.peer_urls),
    }
    group.restart(1, true, |it| (it.publish, it.read_retry) = (Some(own.clone()), MILLI));
    group.nodes[1].loses = FORWARDS;
    for (leader, retries) in [(2, rng.below(40)), (0, 85)] {
        let pauses: Vec<_> = (0..retries).map(|it| (1_u32 << (it / 16)).min(16) * MILLI).collect();
        let start = group.now;
        group.appoint(leader)?;
        group.run(pauses.iter().sum::<Duration>() + NANO);
        let times = group.times(1, start, FORWARDS);
        same!("the first attempt to publish", times.first(), Some(&Duration::ZERO));
        same!("the pauses between attempts", Vec::from_iter(times.windows(2).map(|it| it[1] - it[0])), pauses);
    }
    group.nodes[1].loses = NOTHING;
    let last = group.status(0).last;
    group.run(SECOND / 5);
    same!("the published record", group.nodes[1].replica.members().get(id(1)), Some(&own));
    same!("the last index after the publication", group.status(0).last, last.next());
    Ok(())
}

/// Changes are checked against current records, also on a member that lags. The initial records are proposed only once.
pub(super) fn change(rng: &mut Rng) -> Outcome {
    let (started, strict) = (one_of(rng, &[1, 3]), rng.chance(1, 2));
    let mut group = Group::elect(3, SECOND, rng, |member, it| {
        it.initial_members = (0..4).map(|it| Member { name: String::new(), ..record(it) }).collect();
        it.publish = (member < started).then(|| record(member));
    });
    let (learner, member) = (id(3), Member { is_learner: true, ..record(3) });
    let refusal = (strict && started == 1).then_some(Error::NotEnoughStarted);
    for (change, error) in [
        (MemberChange::Promote { id: learner, strict }, Some(Error::MemberNotFound)),
        (MemberChange::Add { member, learners_max: 1, strict }, None),
        (MemberChange::Promote { id: learner, strict }, Some(Error::LearnerNotReady)),
        (MemberChange::Remove { id: learner, strict }, None),
        (MemberChange::Remove { id: id(2), strict }, refusal),
    ] {
        group.appoint(below(rng, 2))?;
        let member = below(rng, 2);
        group.nodes[member].holds = APPLIES;
        group.submit(0, put(1));
        let request = group.request(member, Request::Command(Command::Members(change.clone()).into()));
        same!(
            "{change:?} waits for the applier",
            group.answer(request).is_none(),
            error != Some(Error::NotEnoughStarted)
        );
        group.resume(member);
        same!("the error of {change:?}", group.answer(request).map(Result::err), Some(error));
    }
    let bootstraps = group.commands(0).filter(|it| matches!(it, Command::Members(MemberChange::Bootstrap(_))));
    same!("the proposals of initial records", bootstraps.count(), 1);
    same!("the reports of a removal", group.count(0, |it| *it == Output::MemberRemoved(id(3))), 1);
    let notice = Output::Send { to: learner, message: PeerMessage::Removed };
    for (message, reaction) in [
        (PeerMessage::Forward { commands: Vec::new(), hops: 0 }, Some(notice)),
        (PeerMessage::Removed, Some(Output::Removed)),
        (PeerMessage::Removed, None),
    ] {
        group.nodes[0].journal.clear();
        group.receive(0, 3, message);
        same!("the reaction to a removed member", group.nodes[0].journal.pop().map(|it| it.1), reaction);
    }
    Ok(())
}

/// An upgraded cluster raises its level on demand, if all members answer within an election timeout and the same term.
pub(super) fn upgrade(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |member, it| it.raft.feature_level_max.0 = 4 - u32::from(member == 2));
    group.restart(2, true, |it| it.raft.feature_level_max = v2::LEVEL);
    group.run(SECOND / 2);
    let (delay, changes) = one_of(rng, &[(SECOND - NANO, false), (SECOND, false), (SECOND - NANO, true)]);
    group.appoint(1)?;
    group.nodes[1].holds = |it| HEARTBEATS(it) && matches!(it, Output::Send { to, .. } if *to == id(2));
    group.step(1, Input::ReceiveExtension { from: id(0), message: ExtensionMessage::WantLevel(v2::LEVEL) });
    if changes {
        [0, 1].into_iter().try_for_each(|it| group.appoint(it))?;
    }
    group.run(delay);
    group.resume(1);
    let has_risen = group.nodes[1].store.feature_level() == v2::LEVEL;
    same!("the level rises after {delay:?}", has_risen, delay < SECOND && !changes);
    let operation = if rng.chance(2, 3) { v2_command() } else { Command::RaiseFeatureLevel(v2::LEVEL).into() };
    let request = group.request(below(rng, 3), Request::Command(operation));
    group.run(SECOND / 5);
    same!("the error of a request that needs the level", group.answer(request).map(Result::err), Some(None));
    same!("the raises", group.commands(0).filter(|it| *it == Command::RaiseFeatureLevel(v2::LEVEL)).count(), 1);
    Ok(())
}

/// The statistics count the appends and their answers.
pub(super) fn traffic(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(2, SECOND, rng, |_, _| {});
    for _ in 0..6 {
        group.nodes[0].holds = one_of(rng, &[NOTHING, APPENDS]);
        group.submit(0, put(1));
        group.run(10 * MILLI);
    }
    group.resume(0);
    let count = |member, filter| group.count(member, filter) as u64;
    let (leader, follower) = (group.nodes[0].replica.traffic(), group.nodes[1].replica.traffic());
    same!("the sent and the received appends", [leader.sent, follower.received], [count(0, APPENDS); 2]);
    let accepted = count(1, |it| matches!(body(it), Some(Body::Accepted { .. })));
    let refused = count(1, |it| matches!(body(it), Some(Body::Refused { .. })));
    same!("the follower's answers", leader.answers.get(&id(1)).copied(), Some((accepted, refused)));
    Ok(())
}
