//! Membership calls. (etcd: service Cluster)

use quorate_api::etcdserverpb as pb;
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::V3;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{Member, MemberChange};
use quorate_core::store::{Allowance, Need};
use quorate_core::{ClusterId, NodeId, Revision};
use sha1::{Digest as _, Sha1};

use super::reply_size::take_names;
use super::{Access, Method, ServerState, mismatch};
use crate::status::Status;
use crate::url::Url;
use crate::wire::response;

impl Method for pb::MemberListRequest {
    type Reply = pb::MemberListResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Cluster/MemberList";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::State(Need::AnyUser)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((self.linearizable.then_some(Request::ReadIndex), ()))
    }

    fn reply_within(
        (): &(),
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        for member in state.view.members().iter() {
            take_names(member.peer_urls.iter().chain(&member.client_urls).chain([&member.name]), allowance);
        }
        Ok(None)
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::MemberListResponse, Status> {
        let members = members(state).into_iter().map(response::member).collect();
        Ok(pb::MemberListResponse { header: header(state), members })
    }
}

impl Method for pb::MemberAddRequest {
    type Reply = pb::MemberAddResponse;
    /// The new member's ID.
    type Context = NodeId;
    const PATH: &'static str = "/etcdserverpb.Cluster/MemberAdd";

    fn access(_: &NodeId) -> Access<'_> {
        Access::Command
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, NodeId), Status> {
        let now = state.settings.wall_clock.unix_seconds();
        let peer_urls = peer_urls(&self.peer_ur_ls)?;
        // Without the cluster's token. (etcd)
        let id = member_id(&peer_urls, "", Some(now));
        let (name, client_urls) = (String::new(), Vec::new());
        let member = Member { id, name, peer_urls, client_urls, is_learner: self.is_learner };
        let (learners_max, strict) = (state.settings.learners_max, state.settings.strict_reconfig_check);
        Ok((Some(command(MemberChange::Add { member, learners_max, strict })), id))
    }

    fn finish(id: NodeId, answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::MemberAddResponse, Status> {
        let members = members_after(answer);
        let member = members.iter().find(|member| member.id == id.0).cloned();
        Ok(pb::MemberAddResponse { header: header(state), member, members })
    }
}

impl Method for pb::MemberRemoveRequest {
    type Reply = pb::MemberRemoveResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Cluster/MemberRemove";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        let strict = state.settings.strict_reconfig_check;
        Ok((Some(command(MemberChange::Remove { id: NodeId(self.id), strict })), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::MemberRemoveResponse, Status> {
        Ok(pb::MemberRemoveResponse { header: header(state), members: members_after(answer) })
    }
}

impl Method for pb::MemberUpdateRequest {
    type Reply = pb::MemberUpdateResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Cluster/MemberUpdate";

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    // Differs from etcd, which accepts any text as a URL here. Its members panic when they dial it.
    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        // Unlike `MemberAdd`, this call keeps the order of the URLs. (etcd)
        let peer_urls = parse_urls(&self.peer_ur_ls)?.iter().map(Url::to_string).collect();
        Ok((Some(command(MemberChange::Update { id: NodeId(self.id), peer_urls })), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::MemberUpdateResponse, Status> {
        Ok(pb::MemberUpdateResponse { header: header(state), members: members_after(answer) })
    }
}

impl Method for pb::MemberPromoteRequest {
    type Reply = pb::MemberPromoteResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Cluster/MemberPromote";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        let strict = state.settings.strict_reconfig_check;
        Ok((Some(command(MemberChange::Promote { id: NodeId(self.id), strict })), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::MemberPromoteResponse, Status> {
        Ok(pb::MemberPromoteResponse { header: header(state), members: members_after(answer) })
    }
}

/// etcd leaves the revision out of these headers.
fn header(state: &ServerState<'_>) -> Option<pb::ResponseHeader> {
    Some(state.header(Revision(0)))
}

fn command(change: MemberChange) -> Request {
    Request::Command(Command::Members(change).into())
}

/// The members after a change.
fn members_after(answer: Option<Response>) -> Vec<pb::Member> {
    match answer {
        Some(Response::Outcome(V3(Outcome::Members(members)))) => members.into_iter().map(response::member).collect(),
        answer => mismatch(answer.as_ref()),
    }
}

fn parse_urls(texts: &[String]) -> Result<Vec<Url>, Error> {
    let urls: Result<Vec<Url>, _> = texts.iter().map(|text| text.trim().parse()).collect();
    urls.ok().filter(|urls| !urls.is_empty()).ok_or(Error::BadMemberUrls)
}

/// Validates peer URLs and sorts them, as etcd does.
fn peer_urls(texts: &[String]) -> Result<Vec<String>, Status> {
    let mut urls = parse_urls(texts)?;
    urls.sort();
    Ok(urls.iter().map(Url::to_string).collect())
}

/// Returns all members in order of ID. Until the initial members are recorded, shortly after the first election,
/// returns the members from `--initial-cluster`.
#[must_use]
pub fn members(state: &ServerState<'_>) -> Vec<Member> {
    let recorded: Vec<Member> = state.view.members().iter().cloned().collect();
    if recorded.is_empty() { state.settings.initial_cluster.clone() } else { recorded }
}

/// A member's ID: a hash of its sorted peer URLs, the token of a new cluster, and the time at which it is added. (etcd)
#[must_use]
pub fn member_id(sorted_peer_urls: &[String], token: &str, added_unix_seconds: Option<u64>) -> NodeId {
    let mut hash = Sha1::new();
    sorted_peer_urls.iter().for_each(|url| hash.update(url));
    hash.update(token);
    if let Some(seconds) = added_unix_seconds {
        hash.update(seconds.to_string());
    }
    NodeId(first_eight(hash))
}

/// A cluster's ID: a hash of the IDs of its initial members, ascending. (etcd)
#[must_use]
pub fn cluster_id(ascending: impl Iterator<Item = NodeId>) -> ClusterId {
    let mut hash = Sha1::new();
    ascending.for_each(|id| hash.update(id.0.to_be_bytes()));
    ClusterId(first_eight(hash))
}

fn first_eight(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 digest has 20 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_checked_and_sorted() {
        let of = |texts: &[&str]| peer_urls(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>());
        assert_eq!(of(&["http://b:1", " http://a:1"]).unwrap(), ["http://a:1", "http://b:1"]);
        for bad in [&[][..], &["a:1"], &["http://a"], &["http://a:1", "ftp://b:1"], &["http://a:1/x"]] {
            assert_eq!(of(bad).unwrap_err().message, "etcdserver: given member URLs are invalid", "{bad:?}");
        }
    }

    #[test]
    fn a_member_that_is_added_again_has_another_id() {
        let urls = ["http://127.0.0.1:2380".to_owned()];
        let ids = [member_id(&urls, "", Some(1)), member_id(&urls, "", Some(2)), member_id(&urls, "", None)];
        assert!(ids[0] != ids[1] && ids[0] != ids[2]);
    }
}
