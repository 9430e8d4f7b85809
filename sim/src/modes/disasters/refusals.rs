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
use super::disaster::try_start;
use super::{Outcome, below};

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    match rng.below(3) {
        0 => check_rot_without_helpers(cluster, rng),
        1 => check_divergence_without_majority(cluster, rng),
        _ => check_reply_limits(cluster, rng).and_then(|()| check_outdated_build(cluster)),
    }
}

/// A scrub finds damage in a cluster that is too small to rebuild the member.
fn check_rot_without_helpers(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.bootstrap(1 + below(rng, 2))?;
    cluster.write(1)?;
    let member = below(rng, cluster.nodes.len());
    cluster.steps.push(format!("member {member} finds bit rot"));
    cluster.process(member).report_damage();
    let id = cluster.nodes[member].id;
    check_corrupt_alarm(cluster, id, &format!("memberID:{} alarm:CORRUPT", id.0))?;
    cluster.check_data()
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
        require!(answer == Err(Error::Corrupt.into()), "member {member} answers a put with {answer:?}");
        let errors = cluster.call(member, Rpc::Status, &pb::StatusRequest {})??.errors;
        require!(errors == [text], "member {member} reports the errors {errors:?}");
        let is_unhealthy = own_alarms(&cluster.process(member).server_state()).eq([pb::AlarmType::Corrupt]);
        require!(is_unhealthy, "the health check of member {member} ignores the alarm");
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
