//! Raises alarms, downgrades, and writes at the edge of the quota. Status must report the result of each step.

use std::collections::BTreeSet;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::AlarmType;
use quorate_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::error::Error;
use quorate_core::request::{RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_jepsen::history::Op;
use quorate_member::service::DOWNGRADE_VERSION;
use quorate_member::status::{Code, Status};

use crate::components::standalone::{ID, Standalone, put};
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;
use crate::plan::swarm::pick;
use crate::plan::wire;

/// The bytes that etcd adds to the key and value of a put when it checks the quota.
const PUT_BYTES: u64 = 256;

/// The active alarms, each with its member.
type Alarms = BTreeSet<(AlarmType, u64)>;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let (mut alarms, mut is_downgrading) = (Alarms::new(), false);
    for _ in 0..60 {
        match rng.below(4) {
            0 => check_downgrade(&mut member, &mut is_downgrading, rng)?,
            1 => check_quota(&mut member, &mut alarms, rng)?,
            _ => check_alarm(&mut member, &mut alarms, rng)?,
        }
        if rng.chance(1, 10) {
            member.load(&member.rows.clone())?;
        }
        (member.status.raft.leader, member.status.disk_bytes) = (rng.chance(3, 4).then_some(ID), rng.below(10_000));
        check_status(&mut member, &alarms, is_downgrading)?;
    }
    member.restore(rng)?;
    check_unsupported_level()
}

/// A batch that begins with a raise beyond this build's feature level changes nothing, so that a newer build can apply it.
fn check_unsupported_level() -> Outcome {
    let mut member = Standalone::new();
    member.prepare(Command::Put(put("k", "before")))?;
    let (applied, level) = (member.store.applied(), FEATURE_LEVEL.next());
    let commands = [Command::RaiseFeatureLevel(level), Command::Put(put("k", "after"))];
    let batch = member.execute(&member.proposals(&Author::Member, commands));
    same!("the unsupported level", batch.too_new.map(|it| it.level), Some(level));
    same!("the last entry before an unsupported level", member.store.applied(), applied);
    same!("the writes for an unsupported level", batch.writes.len(), 0);
    Ok(())
}

fn check_alarm(member: &mut Standalone, alarms: &mut Alarms, rng: &mut Rng) -> Outcome {
    let action = pick(rng, &[(2, AlarmAction::Get), (1, AlarmAction::Activate), (4, AlarmAction::Deactivate)]);
    let alarm @ (kind, member_id) =
        (one_of(rng, &[AlarmType::None, AlarmType::Nospace, AlarmType::Corrupt]), rng.below(2));
    let expected: Vec<_> = match action {
        AlarmAction::Get => alarms.iter().copied().filter(|it| [AlarmType::None, it.0].contains(&kind)).collect(),
        _ if kind == AlarmType::None => Vec::new(),
        AlarmAction::Activate => {
            alarms.insert(alarm);
            vec![alarm]
        }
        AlarmAction::Deactivate => alarms.take(&alarm).into_iter().collect(),
    };
    let reply =
        succeeds("Alarm", member.call(pb::AlarmRequest { action: action.into(), member_id, alarm: kind.into() }))?;
    same!(
        "{action:?} {alarm:?}",
        reply.alarms.iter().map(|it| (it.alarm(), it.member_id)).collect::<Vec<_>>(),
        expected
    );
    Ok(())
}

fn check_downgrade(member: &mut Standalone, is_downgrading: &mut bool, rng: &mut Rng) -> Outcome {
    let minor = DOWNGRADE_VERSION.trim_end_matches(".0");
    let (version, defect) = match rng.below(4) {
        0 => (format!("{minor}{}", one_of(rng, &[".", ".0.0", ".x"])), Some(Error::WrongDowngradeVersionFormat)),
        1 => (format!("{minor}0"), Some(Error::InvalidDowngradeTargetVersion)),
        _ => (format!("{minor}{}", one_of(rng, &["", ".0", ".12-rc.1"])), None),
    };
    let request = pb::DowngradeRequest { action: one_of(rng, &[0, 1, 2, 3]), version };
    let expected = match (DowngradeAction::try_from(request.action), defect) {
        (Err(_), _) => Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
        (Ok(DowngradeAction::Cancel), _) => Ok(false),
        (_, Some(defect)) => Err(defect.into()),
        _ if *is_downgrading => Err(Error::DowngradeInProcess.into()),
        (Ok(action), _) => Ok(action == DowngradeAction::Enable),
    };
    let expected = expected.map(|after| *is_downgrading = after);
    same!("{request:?}", member.call(request.clone()).map(drop), expected);
    Ok(())
}

/// Sends a txn whose more expensive branch either just reaches the quota, or stays one byte below it.
fn check_quota(member: &mut Standalone, alarms: &mut Alarms, rng: &mut Rng) -> Outcome {
    let (sizes, fits) = ([rng.below(2_000), rng.below(2_000)], rng.chance(3, 4));
    let [success, failure] = sizes.map(|bytes| vec![RequestOp::Put(put("k", vec![0; bytes as usize]))]);
    let nested = RequestOp::Txn(TxnRequest { compare: Vec::new(), success, failure });
    let txn = TxnRequest { success: vec![nested, RequestOp::Put(put("l", ""))], ..TxnRequest::default() };
    let cost = 2 * (PUT_BYTES + 1) + sizes[0].max(sizes[1]);
    member.settings.quota_bytes = Some(member.store.view().logical_bytes() + cost + u64::from(fits));
    alarms.extend((!fits).then_some((AlarmType::Nospace, ID.0)));
    let expected = match alarms.last() {
        Some((AlarmType::Corrupt, _)) if fits => Err(Error::Corrupt),
        Some(_) => Err(Error::NoSpace),
        None => member.model.apply(&Command::Txn(txn.clone())).map(drop),
    };
    let found = member.call(wire::message::<pb::TxnRequest>(wire::encode(&Op::Txn(txn)).1));
    same!("a txn at the edge of the quota", found.map(drop), expected.map_err(Status::from));
    Ok(())
}

fn check_status(member: &mut Standalone, alarms: &Alarms, is_downgrading: bool) -> Outcome {
    let found = succeeds("Status", member.call(pb::StatusRequest {}))?;
    let (status, in_use) = (&member.status, member.store.view().logical_bytes().max(4_096));
    let mut errors = Vec::from_iter(status.raft.leader.is_none().then(|| "etcdserver: no leader".to_owned()));
    errors.extend(
        alarms
            .iter()
            .map(|(kind, id)| format!("memberID:{id} alarm:{}", kind.as_str_name()).replace("memberID:0 ", "")),
    );
    let target_version = if is_downgrading { DOWNGRADE_VERSION.into() } else { String::new() };
    let expected = pb::StatusResponse {
        db_size: in_use.max(status.disk_bytes).cast_signed(),
        db_size_in_use: in_use.cast_signed(),
        db_size_quota: member.settings.quota_bytes.map_or(-1, u64::cast_signed),
        leader: status.raft.leader.map_or(0, |leader| leader.0),
        raft_index: status.applied.max(status.raft.commit).0,
        raft_applied_index: status.applied.0,
        errors,
        is_learner: false,
        downgrade_info: Some(pb::DowngradeInfo { enabled: is_downgrading, target_version }),
        ..found.clone()
    };
    same!("Status", found, expected);
    Ok(())
}
