//! The calls that inspect and finalize an upgrade. etcd does not have them.

use quorate_api::quorate::upgrade::v1::{FinalizeRequest, FinalizeResponse, LevelsRequest, LevelsResponse};
use quorate_core::FeatureLevel;
use quorate_core::command::Command;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::Need;

use super::{Access, Method, ServerState};
use crate::status::Status;

impl Method for LevelsRequest {
    type Reply = LevelsResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.upgrade.v1.Upgrade/Levels";
    const IS_SERVED_BY_ANY_MEMBER: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::State(Need::AnyUser)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((None, ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<LevelsResponse, Status> {
        Ok(LevelsResponse { active: state.view.feature_level().0, supported: FEATURE_LEVEL.0 })
    }
}

impl Method for FinalizeRequest {
    type Reply = FinalizeResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.upgrade.v1.Upgrade/Finalize";
    /// A restore needs the latest level, even if the cluster has begun to await it before an upgrade.
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::Beforehand(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::Command(Command::RaiseFeatureLevel(FeatureLevel(self.level)).into())), ()))
    }

    fn finish((): (), _: Option<Response>, _: &ServerState<'_>) -> Result<FinalizeResponse, Status> {
        Ok(FinalizeResponse {})
    }
}
