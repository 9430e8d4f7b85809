//! Calls for operators, such as status, alarms and defragmentation. (etcd: service Maintenance)

use quorate_api::etcdserverpb as pb;
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::V3;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::store::{Allowance, KvHash, Need, View};
use quorate_core::{NodeId, Revision};

use super::io::Step;
use super::reply_size::ITEM_BYTES;
use super::{Access, CLUSTER_VERSION, DOWNGRADE_VERSION, ETCD_VERSION, Method, ServerState, check_restored, mismatch};
use crate::status::{Code, Status};

impl Method for pb::StatusRequest {
    type Reply = pb::StatusResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Maintenance/Status";
    const IS_SERVED_BY_ANY_MEMBER: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::State(Need::AnyUser)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((None, ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::StatusResponse, Status> {
        let raft = &state.status.raft;
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(pb::StatusResponse {
            header: Some(state.header_now()),
            version: ETCD_VERSION.to_owned(),
            db_size: signed(state.db_bytes()),
            leader: raft.leader.map_or(0, |leader| leader.0),
            raft_index: raft.commit.max(state.status.applied).0,
            raft_term: raft.term.0,
            raft_applied_index: state.status.applied.0,
            errors: errors(state),
            db_size_in_use: signed(state.db_bytes_in_use()),
            is_learner: state.is_learner(),
            storage_version: CLUSTER_VERSION.to_owned(),
            db_size_quota: state.quota_bytes().map_or(-1, signed),
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: state.view.downgrade().is_some(),
                target_version: state.view.downgrade().unwrap_or_default().to_owned(),
            }),
        })
    }
}

/// The errors of this member as text: no leader, an awaited restore or a pause, and the alarms that are on.
fn errors(state: &ServerState<'_>) -> Vec<String> {
    let leaderless = state.status.raft.leader.is_none().then(|| Error::NoLeader.to_string());
    let alarms = alarms(state.view.alarms());
    let awaited = check_restored(state.view).err().map(|error| error.to_string());
    leaderless.into_iter().chain(awaited).chain(alarms.iter().map(alarm_text)).collect()
}

/// Returns protobuf's text form of an alarm, which leaves out what is 0.
pub(crate) fn alarm_text(alarm: &pb::AlarmMember) -> String {
    match alarm.member_id {
        0 => format!("alarm:{}", alarm.alarm().as_str_name()),
        member => format!("memberID:{member} alarm:{}", alarm.alarm().as_str_name()),
    }
}

impl Method for pb::MoveLeaderRequest {
    type Reply = pb::MoveLeaderResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Maintenance/MoveLeader";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::Beforehand(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::Transfer(NodeId(self.target_id))), ()))
    }

    fn finish((): (), answer: Option<Response>, _: &ServerState<'_>) -> Result<pb::MoveLeaderResponse, Status> {
        match answer {
            Some(Response::Transferred) => Ok(pb::MoveLeaderResponse::default()), // etcd sends no header
            other => mismatch(other.as_ref()),
        }
    }
}

impl Method for pb::DefragmentRequest {
    type Reply = pb::DefragmentResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Maintenance/Defragment";

    fn access((): &()) -> Access<'_> {
        Access::Beforehand(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((None, ()))
    }

    fn before_reply((): &()) -> Step {
        Step::Defragment
    }

    fn finish((): (), _: Option<Response>, _: &ServerState<'_>) -> Result<pb::DefragmentResponse, Status> {
        Ok(pb::DefragmentResponse::default()) // etcd sends no header
    }
}

impl Method for pb::HashRequest {
    type Reply = pb::HashResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Maintenance/Hash";

    fn is_long((): &()) -> bool {
        true
    }

    fn access((): &()) -> Access<'_> {
        Access::State(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((None, ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::HashResponse, Status> {
        let hash = state.view.hash_rows(state.rows);
        Ok(pb::HashResponse { header: Some(state.header_now()), hash })
    }
}

impl Method for pb::HashKvRequest {
    type Reply = pb::HashKvResponse;
    /// The last revision to hash, or `None` for the current revision.
    type Context = Option<Revision>;
    const PATH: &'static str = "/etcdserverpb.Maintenance/HashKV";

    fn tries_read_index(revision: &Self::Context, view: &View) -> bool {
        revision.is_none_or(|revision| revision > view.revision())
    }

    fn is_long(_: &Self::Context) -> bool {
        true
    }

    fn access(_: &Self::Context) -> Access<'_> {
        Access::State(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        Ok((None, (self.revision != 0).then_some(Revision(self.revision))))
    }

    fn finish(
        revision: Self::Context,
        _: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::HashKvResponse, Status> {
        let KvHash { hash, revision, compacted } = state.view.hash_kv(state.rows, revision)?;
        Ok(pb::HashKvResponse {
            header: Some(state.header_now()),
            hash,
            compact_revision: compacted.0,
            hash_revision: revision.0,
        })
    }
}

impl Method for pb::DowngradeRequest {
    type Reply = pb::DowngradeResponse;
    /// Whether a downgrade in progress is an error. An `Err` means that the request is invalid, which is reported only
    /// to root.
    type Context = Result<bool, Status>;
    const PATH: &'static str = "/etcdserverpb.Maintenance/Downgrade";

    fn access(validates: &Self::Context) -> Access<'_> {
        if matches!(validates, Ok(false)) { Access::Command } else { Access::State(Need::Root) }
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        use pb::downgrade_request::DowngradeAction;
        let set = |target| (Some(Request::Command(Command::Downgrade(target).into())), Ok(false));
        let target = downgrade_target(&self.version);
        Ok(match (DowngradeAction::try_from(self.action), target) {
            (Ok(DowngradeAction::Cancel), _) => set(None),
            (Ok(DowngradeAction::Enable), Ok(target)) => set(Some(target)),
            (Ok(DowngradeAction::Validate), Ok(_)) => (Some(Request::ReadIndex), Ok(true)),
            (Ok(_), Err(error)) => (None, Err(error.into())),
            (Err(_), _) => (None, Err(Status::new(Code::Unknown, "etcdserver: unknown method"))),
        })
    }

    fn finish(
        validates: Self::Context,
        _: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::DowngradeResponse, Status> {
        if validates? && state.view.downgrade().is_some() {
            return Err(Error::DowngradeInProcess.into());
        }
        let version = CLUSTER_VERSION.trim_end_matches(".0").to_owned();
        Ok(pb::DowngradeResponse { header: Some(state.header_now()), version })
    }
}

/// Returns `text` as X.Y.0 if it is a valid downgrade target, which is the cluster's previous minor version.
fn downgrade_target(text: &str) -> Result<String, Error> {
    let plain = text.split(['-', '+']).next().unwrap_or_default();
    let parts: Option<Vec<u64>> = plain
        .split('.')
        .map(|part| part.parse().ok().filter(|_| part.bytes().all(|byte| byte.is_ascii_digit())))
        .collect();
    let (major, minor) = match parts.as_deref() {
        Some([major, minor] | [major, minor, _]) => (*major, *minor),
        _ => return Err(Error::WrongDowngradeVersionFormat),
    };
    let target = format!("{major}.{minor}.0");
    if target == DOWNGRADE_VERSION { Ok(target) } else { Err(Error::InvalidDowngradeTargetVersion) }
}

/// The action of an alarm request.
pub enum AlarmTask {
    /// List the alarms of this type. NONE means all types.
    List(pb::AlarmType),
    /// Raise or clear an alarm.
    Change,
    /// Raise or clear the alarm NONE, which changes nothing. The reply is linearizable, because etcd sends this through
    /// the log too.
    ChangeNone,
}

impl Method for pb::AlarmRequest {
    type Reply = pb::AlarmResponse;
    type Context = AlarmTask;
    const PATH: &'static str = "/etcdserverpb.Maintenance/Alarm";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access(task: &Self::Context) -> Access<'_> {
        match task {
            AlarmTask::List(_) => Access::State(Need::AnyUser),
            AlarmTask::Change => Access::Command,
            AlarmTask::ChangeNone => Access::State(Need::Root),
        }
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        use pb::alarm_request::AlarmAction;
        let kind = match self.alarm() {
            pb::AlarmType::Nospace => Some(AlarmKind::NoSpace),
            pb::AlarmType::Corrupt => Some(AlarmKind::Corrupt),
            pb::AlarmType::None => None,
        };
        let alarm = kind.map(|kind| Alarm { kind, member: NodeId(self.member_id) });
        let (request, task) = match (self.action(), alarm) {
            (AlarmAction::Get, _) => (Request::ReadIndex, AlarmTask::List(self.alarm())),
            (AlarmAction::Activate, Some(alarm)) => {
                (Request::Command(Command::RaiseAlarm(alarm).into()), AlarmTask::Change)
            }
            (AlarmAction::Deactivate, Some(alarm)) => {
                (Request::Command(Command::ClearAlarm(alarm).into()), AlarmTask::Change)
            }
            (AlarmAction::Activate | AlarmAction::Deactivate, None) => (Request::ReadIndex, AlarmTask::ChangeNone),
        };
        Ok((Some(request), task))
    }

    fn reply_within(
        task: &Self::Context,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        if let AlarmTask::List(_) = task {
            allowance.take_each(state.view.alarms().map(|_| ITEM_BYTES));
        }
        Ok(None)
    }

    fn finish(
        task: Self::Context,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::AlarmResponse, Status> {
        let alarms = match (task, answer) {
            (AlarmTask::List(kind), Some(Response::Readable)) => {
                let mut alarms = alarms(state.view.alarms());
                alarms.retain(|alarm| kind == pb::AlarmType::None || alarm.alarm() == kind);
                alarms
            }
            (AlarmTask::Change, Some(Response::Outcome(V3(Outcome::Alarms(changed))))) => alarms(changed.into_iter()),
            (AlarmTask::ChangeNone, Some(Response::Readable)) => vec![],
            (_, other) => mismatch(other.as_ref()),
        };
        Ok(pb::AlarmResponse { header: Some(state.header_now()), alarms })
    }
}

/// Alarms as clients see them, each once.
pub fn alarms(alarms: impl Iterator<Item = Alarm>) -> Vec<pb::AlarmMember> {
    let wire = |alarm: Alarm| pb::AlarmMember { member_id: alarm.member.0, alarm: alarm_type(alarm.kind).into() };
    let mut alarms: Vec<_> = alarms.map(wire).collect();
    alarms.sort_unstable_by_key(|alarm| (alarm.alarm, alarm.member_id));
    alarms.dedup();
    alarms
}

/// Converts an alarm kind to etcd's alarm type.
fn alarm_type(kind: AlarmKind) -> pb::AlarmType {
    match kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt | AlarmKind::Excluded(_) => pb::AlarmType::Corrupt,
    }
}

/// Returns the alarms that make this member unhealthy. The exclusion of *another* member is not one of them.
pub fn own_alarms(state: &ServerState<'_>) -> impl Iterator<Item = pb::AlarmType> {
    let own = state.settings.responder.member;
    state.view.alarms().filter(move |alarm| concerns(*alarm, own)).map(|alarm| alarm_type(alarm.kind))
}

/// Returns whether `alarm` affects the calls of `member`.
pub(crate) fn concerns(alarm: Alarm, member: NodeId) -> bool {
    alarm.excluded().is_none() || alarm.member == member
}
