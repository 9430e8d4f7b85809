//! The calls that show and change the archive's replicated settings. etcd does not have them.

use quorate_api::quorate::archive::v1::{
    ArchivePolicyRequest, ArchivePolicyResponse, EndEncryptionRequest, EndEncryptionResponse, Settings,
};
use quorate_core::archive::{Command, LEVEL, Policy};
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::Need;

use super::{Access, Method, ServerState};
use crate::status::{Code, Status};

impl Method for ArchivePolicyRequest {
    type Reply = ArchivePolicyResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.archive.v1.Policy/ArchivePolicy";
    const IS_SERVED_BY_ANY_MEMBER: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::State(Need::AnyUser)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((None, ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<ArchivePolicyResponse, Status> {
        let archive = state.view.archive();
        let settings = |policy: &Policy| Settings {
            recipients: policy.recipients.clone(),
            retention_ms: policy.retention.map_or(0, |it| it.as_millis().try_into().unwrap_or(u64::MAX)),
        };
        Ok(ArchivePolicyResponse {
            timeline: archive.timeline.map(|id| format!("{id:016x}")).unwrap_or_default(),
            policy: archive.policy.as_ref().map(settings),
            declared: archive.declared.iter().map(|(id, flags)| (id.0, settings(flags))).collect(),
        })
    }
}

impl Method for EndEncryptionRequest {
    type Reply = EndEncryptionResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.archive.v1.Policy/EndEncryption";

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        if state.view.feature_level() < LEVEL {
            let text = "each leader follows its own --archive-recipients until all members are running and upgraded";
            return Err(Status::new(Code::FailedPrecondition, text));
        }
        Ok((Some(Request::Command(Command::EndEncryption.into())), ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<EndEncryptionResponse, Status> {
        let archive = state.view.archive();
        let has_keys = |policy: Option<&Policy>| policy.is_some_and(|it| !it.recipients.is_empty());
        if !has_keys(archive.policy.as_ref()) {
            return Ok(EndEncryptionResponse {});
        }
        let members = state.view.members().iter().filter(|member| has_keys(archive.declared.get(&member.id)));
        let text = match Vec::from_iter(members.map(|member| member.name.as_str())).join(", ").as_str() {
            "" => "the members' flags have just changed: try again".to_owned(),
            names => format!(
                "the archive stays encrypted: first restart {names} without --archive-recipients, but with --archive"
            ),
        };
        Err(Status::new(Code::FailedPrecondition, text))
    }
}
