//! The calls that inspect and finalize an upgrade. etcd does not have them.

use quorate_api::quorate::upgrade::v1::{Conversion, FinalizeRequest, FinalizeResponse, LevelsRequest, LevelsResponse};
use quorate_core::FeatureLevel;
use quorate_core::command::Command;
use quorate_core::entry::{COMPRESSED_TABLES, FEATURE_LEVEL};
use quorate_core::replica::io::{Request, Response};
use quorate_core::rows::ConversionStep;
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
        let (active, usage) = (state.view.feature_level(), state.rows.disk_usage());
        let conversion = usage.conversion.filter(|_| active >= COMPRESSED_TABLES).map(|copy| Conversion {
            percent: (copy.copied_bytes * 100 / usage.table_bytes.max(1)).min(99) as u32,
            is_running: copy.step == ConversionStep::Copy,
            lacks_space: copy.step == ConversionStep::Discard,
        });
        // A new member has no tables, and is done at once.
        let conversion = conversion.filter(|_| usage.table_bytes > 0);
        Ok(LevelsResponse { active: active.0, supported: FEATURE_LEVEL.0, conversion })
    }
}

impl Method for FinalizeRequest {
    type Reply = FinalizeResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.upgrade.v1.Upgrade/Finalize";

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
