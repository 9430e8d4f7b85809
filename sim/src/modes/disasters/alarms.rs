//! The trial of the NOSPACE alarm: a store fills up and gets room again, while the member with the alarm restarts, falls behind
//! or loses its quorum.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_core::error::Error;
use quorate_core::replica::AutoCompaction;
use quorate_core::request::AlarmKind;
use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;

use super::cluster::TrialCluster;
use super::{Outcome, below};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::plan::draw::one_of;

const MEMBERS: usize = 3;
/// The quota takes 19 revisions of [`VALUE_BYTES`].
const QUOTA_BYTES: u64 = 20_000;
const VALUE_BYTES: usize = 935;
/// The time within which an alarm ends, if it ends at all.
const END_TIME: Nanos = 5 * SECOND;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.policies.quota_bytes = Some(QUOTA_BYTES);
    // Only the trial may compact, even if the run lets history give way early.
    cluster.policies.auto_compaction = Some(AutoCompaction::Periodic(Duration::from_hours(1)));
    cluster.bootstrap(MEMBERS)?;
    let owner = below(rng, MEMBERS);
    let newest = fill(cluster, owner)?;
    cluster.steps.push("a compaction leaves four fifths of the quota in use".into());
    compact(cluster, owner, newest - 15)?;
    check_alarm(cluster, true)?;

    let is_operators = rng.chance(1, 3);
    if is_operators {
        if rng.chance(1, 2) {
            operate(cluster, AlarmAction::Deactivate, owner)?;
        }
        operate(cluster, AlarmAction::Activate, owner)?;
    }
    match rng.below(6) {
        0 => {
            cluster.policies.quota_bytes = one_of(rng, &[Some(2 * QUOTA_BYTES), None]);
            cluster.steps.push(format!("all members restart with the quota {:?}", cluster.policies.quota_bytes));
            cluster.stop_all()?;
            (0..MEMBERS).try_for_each(|member| cluster.start(member, None))?;
        }
        1 => {
            cluster.steps.push(format!("{} misses the compactions, and may need a snapshot", Name(owner)));
            cluster.stop(owner)?;
            require!(cluster.run_until(2 * END_TIME, |it| it.leader().is_ok())?, "there is no leader");
            let leader = cluster.leader()?;
            (newest - 14..=newest).try_for_each(|revision| compact(cluster, leader, revision))?;
            cluster.start(owner, None)?;
        }
        2 | 3 => {
            cluster
                .steps
                .push(format!("{} gets room, and then loses its quorum until its request has failed", Name(owner)));
            compact(cluster, owner, newest)?;
            let others = || (0..MEMBERS).filter(|member| *member != owner);
            others().try_for_each(|member| cluster.stop(member))?;
            cluster.run_for(3 * END_TIME)?;
            others().try_for_each(|member| cluster.start(member, None))?;
        }
        _ => {
            cluster.steps.push("a compaction leaves less than three quarters of the quota in use".into());
            compact(cluster, below(rng, MEMBERS), newest - one_of(rng, &[0, 13]))?;
        }
    }
    cluster.await_serving()?;
    check_alarm(cluster, is_operators)
}

/// Puts through `member` until its quota raises the alarm. Returns the last revision.
fn fill(cluster: &mut TrialCluster, member: usize) -> Outcome<i64> {
    cluster.steps.push(format!("puts through {} fill the store", Name(member)));
    let put = pb::PutRequest { key: "k".into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() };
    let mut newest = 0;
    for _ in 0..2 * QUOTA_BYTES / VALUE_BYTES as u64 {
        match cluster.call(member, Rpc::Put, &put)? {
            Err(status) if status == Error::NoSpace.into() => return Ok(newest),
            answer => newest = answer?.header.unwrap_or_default().revision,
        }
    }
    Err("the quota refuses no put".into())
}

fn compact(cluster: &mut TrialCluster, member: usize, revision: i64) -> Outcome {
    cluster.call(member, Rpc::Compact, &pb::CompactionRequest { revision, physical: false })??;
    Ok(())
}

/// Raises or clears the NOSPACE alarm of `member`, as an operator does.
fn operate(cluster: &mut TrialCluster, action: AlarmAction, member: usize) -> Outcome {
    cluster.steps.push(format!("an operator sends {action:?} for {}", Name(member)));
    let (member_id, alarm) = (cluster.nodes[member].id.0, pb::AlarmType::Nospace.into());
    cluster.call(cluster.leader()?, Rpc::Alarm, &pb::AlarmRequest { action: action.into(), member_id, alarm })??;
    Ok(())
}

/// Waits without sending a request, and checks whether the alarm `stays` on all members and stops their puts.
fn check_alarm(cluster: &mut TrialCluster, stays: bool) -> Outcome {
    cluster.run_for(END_TIME)?;
    for member in 0..MEMBERS {
        let is_active = cluster.process(member).published().view.is_alarmed(AlarmKind::NoSpace);
        require!(is_active == stays, "the alarm {} on {}", if stays { "has ended" } else { "stays" }, Name(member));
        let answer = cluster.put(member)?;
        require!(answer.is_err() == stays, "a put through {} gives {answer:?}", Name(member));
    }
    Ok(())
}
