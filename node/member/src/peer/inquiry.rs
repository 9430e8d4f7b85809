//! Builds and interprets the answers to `Peer.Members`. A member makes this call if it joins the cluster, or has lost its
//! log or its applied state.

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::raft::Raft;
use quorate_core::request::Member;
use quorate_core::store::View;
use quorate_core::{ClusterId, Incarnation, LogIndex, NodeId};

use crate::quorum_info::QuorumInfo;
use crate::service::MemberStatus;

/// Returns the incarnation about which a member without an applied state asks its peers. Call it when the member starts.
#[must_use]
pub fn own_incarnation(raft: &Raft) -> pb::MemberIncarnation {
    let own = raft.identity();
    pb::MemberIncarnation {
        cluster_id: own.cluster.0,
        member_id: own.member.0,
        incarnation: own.incarnation.0,
        config_index: raft.config_index().0,
    }
}

/// The incarnation to ask about in order to learn only [whether a peer's log is intact](is_sound). No member has it.
pub const NO_INCARNATION: pb::MemberIncarnation =
    pb::MemberIncarnation { cluster_id: 0, member_id: 0, incarnation: 0, config_index: 0 };

/// Returns the answer of a member of `cluster`, which reports whether the cluster has excluded the incarnation `asked`.
///
/// A peer that asks about no incarnation needs the member list, so it gets `None` from a member without one. Other peers
/// always get an answer, because a member that has lost only its applied state still votes, and may complete their quorum.
#[must_use]
pub fn answer(
    cluster: ClusterId,
    quorum_info: &QuorumInfo,
    status: &MemberStatus,
    view: &View,
    asked: Option<pb::MemberIncarnation>,
) -> Option<pb::MembersResponse> {
    let members: Vec<pb::Member> = view.members().iter().map(record).collect();
    let is_excluded = asked.is_some_and(|asked| {
        let named = (NodeId(asked.member_id), Incarnation(asked.incarnation));
        asked.cluster_id == cluster.0 && quorum_info.reports_excluded(status, view, named, LogIndex(asked.config_index))
    });
    let set = |set: Vec<NodeId>| pb::Voters { ids: set.into_iter().map(|id| id.0).collect() };
    let active_configs = quorum_info.active_configs().into_iter().map(set).collect();
    let removed = view.members().removed().map(|id| id.0).collect();
    let is_useful = asked.is_some() || !members.is_empty();
    is_useful.then_some(pb::MembersResponse { cluster_id: cluster.0, members, active_configs, is_excluded, removed })
}

/// Converts a member record to its message.
#[must_use]
pub fn record(member: &Member) -> pb::Member {
    let Member { id, name, peer_urls, client_urls, is_learner } = member.clone();
    pb::Member { id: id.0, name, peer_urls, client_urls, is_learner }
}

/// Returns the members in `answer` that are not learners.
#[must_use]
pub fn voters(answer: &pb::MembersResponse) -> Vec<NodeId> {
    answer.members.iter().filter(|member| !member.is_learner).map(|member| NodeId(member.id)).collect()
}

/// Returns the voters of each active configuration, or `None` if the answering member does not know them.
#[must_use]
pub fn active_configs(answer: &pb::MembersResponse) -> Option<Vec<Vec<NodeId>>> {
    let sets = answer.active_configs.iter().map(|set| set.ids.iter().copied().map(NodeId).collect());
    (!answer.active_configs.is_empty()).then(|| sets.collect())
}

/// Returns whether `answer` comes from a member of `cluster` with an intact log. A member gives up its own data only if
/// such members [form a quorum](crate::boot::is_sound_quorum).
#[must_use]
pub fn is_sound(answer: &pb::MembersResponse, cluster: ClusterId) -> bool {
    answer.cluster_id == cluster.0 && !answer.active_configs.is_empty()
}
