//! The refusal trial: situations in which a running cluster must refuse a request, because it cannot repair the cause.

use quorate_api::etcdserverpb as pb;
use quorate_api::quorate::upgrade::v1::{FinalizeRequest, LevelsRequest};
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::error::Error;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::rng::Rng;
use quorate_core::store::ReplyLimits;
use quorate_core::{FeatureLevel, NodeId};
use quorate_member::boot::BootError;
use quorate_member::rpc::Rpc;
use quorate_member::service::maintenance::own_alarms;
use quorate_member::service::write_reply_too_large;

use super::cluster::{TIMEOUT, TrialCluster};
use super::disaster::{restart, try_start};
use super::{Outcome, below};
use crate::devices::name::Name;
use crate::devices::time::MILLI;
use crate::env::member::Process;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    match rng.below(4) {
        0 => check_rot_without_helpers(cluster, rng),
        1 => check_divergence_without_majority(cluster, rng),
        2 => check_rot_during_removal(cluster, rng),
        _ => check_reply_limits(cluster, rng).and_then(|()| check_outdated_build(cluster)),
    }
}

/// A scrub finds damage in a cluster that is too small to rebuild the member.
fn check_rot_without_helpers(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.bootstrap(1 + below(rng, 2))?;
    cluster.write(1)?;
    let member = below(rng, cluster.nodes.len());
    cluster.steps.push(format!("{member} finds bit rot", member = Name(member)));
    cluster.process(member).report_damage();
    let id = cluster.nodes[member].id;
    check_corrupt_alarm(cluster, id, &format!("memberID:{} alarm:CORRUPT", id.0))?;
    cluster.check_data()
}

/// A scrub finds damage just before or after a cluster of three removes another member. The cluster must rebuild the member
/// first, or else refuse writes until it has grown again and an operator has cleared the alarm.
fn check_rot_during_removal(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.bootstrap(3)?;
    cluster.write(1)?;
    let (member, leaving, is_found_first) = (below(rng, 2), cluster.nodes[2].id, rng.chance(2, 3));
    let id = cluster.nodes[member].id;
    let rotten = (id, cluster.process(member).replica().raft().identity().incarnation);
    for finds_rot in [is_found_first, !is_found_first] {
        if finds_rot {
            cluster.steps.push(format!("{member} finds bit rot", member = Name(member)));
            cluster.process(member).report_damage();
        } else {
            cluster.steps.push(format!("{} is removed", Name(2)));
            cluster.begin_call(1 - member, Rpc::MemberRemove, &pb::MemberRemoveRequest { id: leaving.0 });
        }
        cluster.run_for(rng.below(if is_found_first { 600 } else { 100 }) * MILLI)?;
    }
    let names_rotten = |process: &Process| process.status().config.members().any(|it| it == rotten);
    let has_removed = |process: &Process| process.refuses(leaving) && process.requests_waiting() == 0;
    let is_removed = |cluster: &TrialCluster| cluster.processes().take(2).all(has_removed);
    suspect_unless!(supervise(cluster, member, rng, is_removed)?, "the removal does not finish");
    cluster.nodes.pop();
    cluster.initial_members = 2;
    suspect_unless!(
        supervise(cluster, member, rng, |it| it.leader().is_ok())?,
        "the remaining members elect no leader"
    );
    if names_rotten(cluster.process(1 - member)) {
        check_corrupt_alarm(cluster, id, &format!("memberID:{} alarm:CORRUPT", id.0))?;
        let added = cluster.add_member(false)?;
        cluster.add_node(added);
        restart(cluster, 2, rng)?;
        let is_replaced = |cluster: &TrialCluster| !cluster.processes().any(names_rotten);
        suspect_unless!(supervise(cluster, member, rng, is_replaced)?, "three voters do not rebuild the member");
        let (action, alarm) = (pb::alarm_request::AlarmAction::Deactivate.into(), pb::AlarmType::Corrupt.into());
        cluster.call(1 - member, Rpc::Alarm, &pb::AlarmRequest { action, member_id: id.0, alarm })??;
    }
    let is_well = |it: &Process| it.gate().is_healthy() && it.published().view.alarms().next().is_none();
    suspect_unless!(cluster.run_until(TIMEOUT, |it| it.processes().all(is_well))?, "an alarm stays after the rebuild");
    cluster.write(1)?;
    cluster.run_for(cluster.knobs.heartbeat)?;
    cluster.check_data()
}

/// Runs until `is_done` holds, and restarts `member` if it is excluded. Returns false after a timeout.
fn supervise(
    cluster: &mut TrialCluster,
    member: usize,
    rng: &mut Rng,
    is_done: impl Fn(&TrialCluster) -> bool,
) -> Outcome<bool> {
    cluster.run_until(TIMEOUT, |it| is_done(it) || it.nodes[member].is_excluded)?;
    if cluster.nodes[member].is_excluded {
        cluster.steps.push(format!("{member} is excluded", member = Name(member)));
        cluster.stop(member)?;
        restart(cluster, member, rng)?;
        suspect_unless!(cluster.nodes[member].process.is_some(), "{member} does not start over", member = Name(member));
    }
    cluster.run_until(TIMEOUT, is_done)
}

/// Half of the members apply a put wrongly, so no state has a majority.
fn check_divergence_without_majority(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let half = 1 + below(rng, 2);
    cluster.bootstrap(2 * half)?;
    cluster.steps.push(format!("{half} of them diverge"));
    (0..half).for_each(|member| cluster.process(member).tamper());
    cluster.write(1)?;
    check_corrupt_alarm(cluster, NodeId(0), "alarm:CORRUPT")
}

/// Checks that all members get the CORRUPT alarm of member `id`, report it as `text`, and refuse puts.
fn check_corrupt_alarm(cluster: &mut TrialCluster, id: NodeId, text: &str) -> Outcome {
    let alarm = Alarm { kind: AlarmKind::Corrupt, member: id };
    let is_raised = |cluster: &TrialCluster| cluster.processes().all(|it| it.published().view.alarms().eq([alarm]));
    require!(cluster.run_until(TIMEOUT, is_raised)?, "{alarm:?} is not the only alarm of all members");
    for member in 0..cluster.nodes.len() {
        let answer = cluster.put(member)?;
        require!(answer == Err(Error::Corrupt.into()), "{member} answers a put with {answer:?}", member = Name(member));
        let errors = cluster.call(member, Rpc::Status, &pb::StatusRequest {})??.errors;
        require!(errors == [text], "{member} reports the errors {errors:?}", member = Name(member));
        let is_unhealthy = own_alarms(&cluster.process(member).server_state()).eq([pb::AlarmType::Corrupt]);
        require!(is_unhealthy, "the health check of {member} ignores the alarm", member = Name(member));
    }
    Ok(())
}

/// A write whose reply exceeds the memory limits must take effect, and its error must report that.
fn check_reply_limits(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.bootstrap(1)?;
    for rpc in [Rpc::Put, Rpc::DeleteRange, Rpc::Txn] {
        let [each, batch, pair, reserve] = [5, 5, 2, 2].map(|one_in| u64::from(rng.chance(1, one_in)) << 20);
        let limits = ReplyLimits { each, batch, pair, reserve };
        cluster.nodes[0].process = cluster.nodes[0].process.take().map(|process| process.limiting_replies(limits));
        cluster.write(1)?;
        let (key, _) = cluster.acknowledged.pop_first().expect("a key was just written");
        let delete = pb::DeleteRangeRequest { key: key.clone(), prev_kv: true, ..Default::default() };
        let error = match rpc {
            Rpc::Put => {
                cluster.acknowledged.insert(key.clone(), "".into());
                cluster.call(0, rpc, &pb::PutRequest { key, prev_kv: true, ..Default::default() })?.err()
            }
            Rpc::DeleteRange => cluster.call(0, rpc, &delete)?.err(),
            _ => {
                let success =
                    vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) }];
                cluster.call(0, rpc, &pb::TxnRequest { success, ..Default::default() })?.err()
            }
        };
        let fits = each > 0 || batch > 0 || (pair > 0 && reserve > 0);
        require!(error == (!fits).then(write_reply_too_large), "a {rpc:?} under {limits:?} has the error {error:?}");
        cluster.check_data()?;
    }
    Ok(())
}

/// An earlier build must refuse the state of a sole member whose upgrade was finalized.
fn check_outdated_build(cluster: &mut TrialCluster) -> Outcome {
    cluster.call(0, Rpc::Finalize, &FinalizeRequest { level: FEATURE_LEVEL.0 })??;
    let levels = cluster.call(0, Rpc::Levels, &LevelsRequest {})??;
    require!([levels.active, levels.supported] == [FEATURE_LEVEL.0; 2], "a finalized member reports {levels:?}");
    (cluster.nodes[0].process, cluster.level) = (None, FeatureLevel(FEATURE_LEVEL.0 - 1));
    let refusal = try_start(cluster, 0, None)?;
    require!(matches!(refusal, Some(BootError::TooNew(_))), "the start of an earlier build has the error {refusal:?}");
    Ok(())
}
