//! The calls of an [online restore](quorate_core::restore). etcd does not have them.

use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CheckRestoreRequest, CommitRestoreRequest, PauseRestoreRequest, Phase,
    RestoreResponse, RestoreStatusRequest, StageRestoreRequest,
};
use quorate_core::Revision;
use quorate_core::entry::BASELINE;
use quorate_core::format::codec;
use quorate_core::operation::OperationResult;
use quorate_core::replica::io::{Request, Response};
use quorate_core::restore::{self, Command, Failure, PAUSE_LEVEL, Size};
use quorate_core::store::Need;

use super::{Access, Method, ServerState, mismatch};
use crate::status::{Code, Status};

/// The most bytes that a request takes in addition to its chunk.
const ENVELOPE_BYTES: u64 = 64;

/// A request that proposes a [`Command`].
trait Step: prost::Message + Default + 'static {
    const PATH: &'static str;
    /// Whether the reply lists the TTLs of the leases.
    const LISTS_TTLS: bool = false;

    fn command(self, state: &ServerState<'_>) -> Result<Command, Status>;
}

/// Implements [`Method`] for each [`Step`].
macro_rules! methods {
    ($($request:ty),*) => {$(
        impl Method for $request {
            type Reply = RestoreResponse;
            type Context = ();
            const PATH: &'static str = <Self as Step>::PATH;
            const IS_SERVED_BEFORE_RESTORE: bool = true;

            fn access((): &()) -> Access<'_> {
                Access::Command
            }

            fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
                Ok((Some(Request::Command(self.command(state)?.into())), ()))
            }

            fn is_long((): &()) -> bool {
                Self::LISTS_TTLS
            }

            fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<RestoreResponse, Status> {
                let Some(Response::Outcome(OperationResult::Restore(status))) = answer else { mismatch(answer.as_ref()) };
                let ttls = Self::LISTS_TTLS.then(|| state.view.session_ttls()).unwrap_or_default();
                Ok(RestoreResponse { lease_ttls: ttls.iter().map(|ttl| ttl.0).collect(), ..response(*status, state) })
            }
        }
    )*};
}

methods!(
    BeginRestoreRequest,
    CheckRestoreRequest,
    StageRestoreRequest,
    PauseRestoreRequest,
    CommitRestoreRequest,
    AbortRestoreRequest
);

impl Step for BeginRestoreRequest {
    const PATH: &'static str = "/quorate.restore.v1.Restore/BeginRestore";
    const LISTS_TTLS: bool = true;

    fn command(self, state: &ServerState<'_>) -> Result<Command, Status> {
        let size = Size { bytes: self.bytes, index_bytes: self.index_bytes };
        check_beginning(self.id, size, state).map(|()| Command::Begin { id: self.id, size })
    }
}

impl Step for CheckRestoreRequest {
    const PATH: &'static str = "/quorate.restore.v1.Restore/CheckRestore";
    const LISTS_TTLS: bool = true;

    fn command(self, state: &ServerState<'_>) -> Result<Command, Status> {
        let size = Size { bytes: self.bytes, index_bytes: self.index_bytes };
        check_beginning(self.id, size, state).map(|()| Command::Check { id: self.id, size })
    }
}

impl Step for PauseRestoreRequest {
    const PATH: &'static str = "/quorate.restore.v1.Restore/PauseRestore";
    const LISTS_TTLS: bool = true;

    fn command(self, _: &ServerState<'_>) -> Result<Command, Status> {
        Ok(Command::Pause { id: self.id })
    }
}

impl Step for StageRestoreRequest {
    const PATH: &'static str = "/quorate.restore.v1.Restore/StageRestore";

    fn command(self, _: &ServerState<'_>) -> Result<Command, Status> {
        let chunk = codec::decode(self.chunk)
            .map_err(|error| Status::new(Code::InvalidArgument, format!("the chunk is malformed: {error}")))?;
        Ok(Command::Stage { id: self.id, sequence: self.sequence, chunk })
    }
}

impl Step for CommitRestoreRequest {
    const PATH: &'static str = "/quorate.restore.v1.Restore/CommitRestore";

    fn command(self, _: &ServerState<'_>) -> Result<Command, Status> {
        let Self { id, chunks, revision, replaces_users } = self;
        Ok(Command::Commit { id, chunks, revision: Revision(revision), replaces_users })
    }
}

impl Step for AbortRestoreRequest {
    const PATH: &'static str = "/quorate.restore.v1.Restore/AbortRestore";

    fn command(self, _: &ServerState<'_>) -> Result<Command, Status> {
        Ok(Command::End { id: self.id, reason: Failure::Aborted })
    }
}

impl Method for RestoreStatusRequest {
    type Reply = RestoreResponse;
    /// The ID of the restore.
    type Context = u64;
    const PATH: &'static str = "/quorate.restore.v1.Restore/RestoreStatus";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access(_: &u64) -> Access<'_> {
        Access::State(Need::Nothing)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, u64), Status> {
        Ok((Some(Request::ReadIndex), self.id))
    }

    fn finish(id: u64, _: Option<Response>, state: &ServerState<'_>) -> Result<RestoreResponse, Status> {
        Ok(response(state.view.restore().status(id), state))
    }
}

/// Makes the checks that need no other member.
fn check_beginning(id: u64, size: Size, state: &ServerState<'_>) -> Result<(), Status> {
    // Otherwise three empty requests would replace the data with an empty backup.
    if id == 0 {
        return Err(Status::new(Code::InvalidArgument, "a restore needs a random ID other than 0"));
    }
    check_level(state)?;
    if let Some(quota) = state.quota_bytes().filter(|quota| size.bytes >= *quota) {
        let text = format!(
            "the backup has {} bytes of data, but the quota is {quota} bytes: raise it with \
             `quoratectl config set quota-backend-bytes=SIZE`",
            size.bytes
        );
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}

/// Explains why a cluster cannot restore yet, if its feature level is too low.
fn check_level(state: &ServerState<'_>) -> Result<(), Status> {
    match state.view.feature_level() {
        level if level >= PAUSE_LEVEL => Ok(()),
        level if level >= BASELINE => Err(Status::new(
            Code::FailedPrecondition,
            "a running cluster can be restored only after its upgrade: upgrade all members, and run `quoratectl upgrade \
             finalize`",
        )),
        _ => Err(Status::new(
            Code::Unavailable,
            "the cluster cannot be restored until all its members run Quorate: start the missing members, or finish the \
             migration from etcd",
        )),
    }
}

fn response(status: restore::Status, state: &ServerState<'_>) -> RestoreResponse {
    let common = RestoreResponse {
        header: Some(state.header_now()),
        awaits_restore: state.view.restore().is_awaited(),
        is_paused: state.view.restore().is_paused(),
        restored_revision: state.view.restore().revision().map_or(0, |revision| revision.0),
        incarnations: state.status.raft.config.voters.values().map(|incarnation| incarnation.0).collect(),
        chunk_bytes_max: state.settings.limits.message_bytes_max() - ENVELOPE_BYTES,
        ..RestoreResponse::default()
    };
    let has_sessions = state.view.has_sessions();
    match status {
        restore::Status::Unknown => common,
        restore::Status::Checking => RestoreResponse { phase: Phase::Checking.into(), ..common },
        restore::Status::Staging { next } => {
            RestoreResponse { phase: Phase::Staging.into(), next_sequence: next, has_sessions, ..common }
        }
        restore::Status::Paused => RestoreResponse { phase: Phase::Paused.into(), has_sessions, ..common },
        restore::Status::Done { revision, replaced_users } => {
            RestoreResponse { phase: Phase::Done.into(), revision: revision.0, replaced_users, ..common }
        }
        restore::Status::Failed(reason) => {
            RestoreResponse { phase: Phase::Failed.into(), reason: reason.to_string(), ..common }
        }
    }
}
