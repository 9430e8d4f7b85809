//! A leader's knowledge of the other members, and the changes of membership that depend on it.

use std::collections::BTreeSet;

use quorate_core::entry::{Configuration, FEATURE_LEVEL};
use quorate_core::raft::{Body, Input, Message, Role, TargetMembership};
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, LogIndex};

use super::solo::{BEATS, Solo, accepted, answer, between, disk, id, message, named, refused, settings, voters};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// Returns the leader of three voters. It has not heard from member 3, which is a learner.
fn lead_with_learner(rng: &mut Rng) -> Solo {
    Solo::lead(settings(rng), Configuration { learners: named([3]), ..voters(0..3) })
}

/// Several disks of one member reply in any order. The leader ignores exactly those that are proven to be older.
pub(super) fn incarnations(rng: &mut Rng) -> Outcome {
    let mut solo = Solo::lead(settings(rng), voters(0..3));
    let (mut current, mut resets, mut seen, mut ended) = (1, 0, BTreeSet::new(), BTreeSet::new());
    for _ in 0..12 {
        solo.beat(1, 2);
        let sender = one_of(rng, &[current, 1, 7, 8, 9]);
        let (round, index) = (solo.round(), if sender == 1 { 3 } else { 2 });
        solo.receive(1, message(sender, 2, Body::Damaged { round }));
        solo.receive(1, message(sender, 2, answer(round, index, index)));
        if sender == current {
            ended.extend(seen.iter().copied().filter(|it| *it != current));
        } else if !ended.contains(&sender) {
            (current, resets) = (sender, resets + 1);
            seen.insert(sender);
            ended.insert(1);
        }
        let found = solo.match_indexes().next().map(|it| (it.incarnation, it.resets));
        same!("the disk after {ended:?} have ended", found, Some((disk(current), resets)));
        same!("disk {current} is to be excluded", solo.members_with_damaged_state().count() == 1, current == 1);
        same!("the configuration while no new disk has caught up", &solo.status().config, &voters(0..3));
    }
    for _ in 0..2 {
        solo.beat(1, 2);
        solo.receive(1, message(current, 2, answer(solo.round(), 3, 3)));
    }
    same!("the name of a disk that has caught up", solo.status().config.voters[&id(1)], disk(current));
    Ok(())
}

/// Members answer few heartbeats. Each answer is valid for exactly one election timeout.
pub(super) fn activity(rng: &mut Rng) -> Outcome {
    let mut solo = lead_with_learner(rng);
    // The round and the feature level of each member's last answer.
    let mut answers = [Some((1, FEATURE_LEVEL)), Some((1, FEATURE_LEVEL)), Some((1, FEATURE_LEVEL)), None];
    for round in 2..25 {
        solo.wake();
        answers = answers.map(|answer| answer.filter(|it| round < it.0 + u64::from(BEATS)));
        answers[0] = Some((round, FEATURE_LEVEL));
        same!("the leader stays after {answers:?}", solo.role() == Role::Leader, answers[1].or(answers[2]).is_some());
        if solo.role() != Role::Leader {
            break;
        }
        let (from, level) = (one_of(rng, &[1, 2, 3]), FeatureLevel(one_of(rng, &[1, 2, 99])));
        solo.hear(from, Body::HeartbeatReply { round, received: LogIndex(3), matched: LogIndex(3), level });
        solo.hear(from, answer(round - 1, 3, 3));
        answers[from] = Some((round, level));
        let active: BTreeSet<_> = (0..4).filter(|it| answers[*it].is_some()).map(id).collect();
        same!("the active members", solo.recently_active_members(), active);
        let common = answers.iter().map(|answer| answer.map(|it| it.1)).min().flatten();
        same!("the common level of {answers:?}", solo.feature_level_supported_by_all(), common);
        let since = round.saturating_sub(rng.below(7));
        let has_quorum = answers[2].is_some_and(|it| it.0 >= since);
        same!("a quorum in {answers:?} since {since}", solo.has_quorum_without(id(1), since), has_quorum);
        let mut leaving = solo.clone();
        leaving.step(Input::Transfer { to: Some(id(1)) });
        same!("a transfer after {answers:?}", leaving.sent(1).contains(&Body::TimeoutNow), answers[1].is_some());
        solo.out.clear();
    }
    Ok(())
}

/// A learner is promoted if it has 90% of the entries, unless there is any other obstacle.
pub(super) fn promote(rng: &mut Rng) -> Outcome {
    let obstacles = [(); 6].map(|()| rng.chance(1, 8));
    let [is_recovering, is_unproven, is_probed, is_silent, is_excluded, is_unwanted] = obstacles;
    let (mut solo, matched) = (lead_with_learner(rng), between(rng, 17, 20));
    let report = |solo: &mut Solo, body| solo.receive(3, Message { is_normal: !is_recovering, ..message(3, 2, body) });
    // The learner must reach the commit index at the time of its first answer to a heartbeat.
    let goal = one_of(rng, &[3, 3, 19]);
    solo.propose(17);
    solo.hear(1, accepted(goal));
    report(&mut solo, if is_unproven { accepted(3) } else { answer(1, 3, 3) });
    solo.confirm(1);
    solo.confirm(2);
    report(&mut solo, accepted(matched));
    same!("being in sync with {matched} of 20", [1, 3].map(|it| solo.is_in_sync(id(it))), [false, matched >= 18]);
    if is_probed {
        solo.propose(2);
        report(&mut solo, refused(21, (matched, 2)));
    }
    for _ in u32::from(!is_silent)..BEATS {
        solo.wake();
        (1..3).for_each(|from| solo.hear(from, accepted(20)));
    }
    solo.step(Input::SetMembership(TargetMembership {
        voters: (0..4 - usize::from(is_unwanted)).map(id).collect(),
        excluded: is_excluded.then_some((id(3), disk(3))).into_iter().collect(),
        ..TargetMembership::default()
    }));
    let is_promoted = solo.status().config == Configuration { outgoing: named(0..3), ..voters(0..4) };
    let is_ready = matched >= goal.max(18) && !obstacles.contains(&true);
    same!("the promotion at {matched} with {obstacles:?}", is_promoted, is_ready);
    same!("the configuration is settled", solo.is_config_settled(), !is_promoted);
    Ok(())
}

/// A removal waits for a quorum of the remaining voters. The leader then contacts the member for five election timeouts.
pub(super) fn remove(rng: &mut Rng) -> Outcome {
    let (mut solo, member, returns) = (lead_with_learner(rng), one_of(rng, &[1, 3]), rng.chance(1, 3));
    let is_listed = |solo: &Solo| solo.status().config.members().any(|it| it.0 == id(member));
    solo.beat(BEATS, 1);
    solo.step(Input::SetMembership(TargetMembership { removed: [id(member)].into(), ..TargetMembership::default() }));
    same!("the removal of member {member} waits", solo.last() == 3, member == 1);
    (0..3).for_each(|_| solo.confirm(2));
    require!(!is_listed(&solo) && solo.is_config_settled(), "member {member} is not removed");
    for beat in 1..=5 * BEATS + 1 {
        solo.out.clear();
        solo.beat(1, 2);
        let is_contacted = !solo.sent(member).is_empty();
        same!("a removed member gets heartbeat {beat}", is_contacted, returns || beat < 5 * BEATS);
        let learners = [id(if returns { member } else { 4 })].into();
        solo.step(Input::SetMembership(TargetMembership { learners, ..TargetMembership::default() }));
    }
    Ok(())
}
