//! A process's knowledge of its peers. The decisions are those of `quorate_member::peer`.

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::NodeId;
use quorate_core::raft::Raft;
use quorate_core::store::Members;
use quorate_member::peer::inquiry;
use quorate_member::peer::roster::Roster;

use super::Process;

/// The peers of a process.
pub(super) struct Peers {
    pub(super) roster: Roster,
    /// The members whose URLs come from the flags, or from the answer with which the member joined.
    configured: Vec<NodeId>,
    /// The members that the transport has not been told about.
    new: Vec<NodeId>,
    /// The incarnation about which the process asks if its state is lost.
    incarnation: pb::MemberIncarnation,
}

impl Peers {
    /// Returns the peers of a process that starts with `raft`, and whose applied state lists `members`.
    pub(super) fn new(raft: &Raft, members: &Members, configured: Vec<NodeId>, removed: &[NodeId]) -> Self {
        let mut roster = Roster::new(raft.identity().member);
        for id in removed {
            roster.remove(*id);
        }
        let mut peers =
            Self { roster, new: configured.clone(), configured, incarnation: inquiry::own_incarnation(raft) };
        peers.record(members);
        peers
    }

    /// Replaces the membership.
    pub(super) fn record(&mut self, members: &Members) {
        self.roster.record(members.iter());
        self.new.extend(members.iter().map(|member| member.id));
    }
}

impl Process {
    /// Returns its answer to a peer that asks for the membership, and whether the incarnation `asked` is excluded.
    pub(crate) fn answer_inquiry(&self, asked: Option<pb::MemberIncarnation>) -> Option<pb::MembersResponse> {
        inquiry::answer(self.identity().cluster, &self.quorum_info(), &self.status, &self.published.view, asked)
    }

    /// Whether it reports that the cluster has excluded the incarnation of `other`.
    #[must_use]
    pub(crate) fn excludes(&self, other: &Self) -> bool {
        let replica = other.replica();
        let asked =
            if replica.wants_rebuild() { inquiry::own_incarnation(replica.raft()) } else { other.peers.incarnation };
        self.answer_inquiry(Some(asked)).is_some_and(|answer| answer.is_excluded)
    }

    /// Whether it has asked for its exclusion, but cannot apply the alarm.
    pub(crate) fn polls_for_exclusion(&self) -> bool {
        self.is_state_lost() || self.replica().wants_rebuild()
    }

    /// Whether it refuses streams of `id`, because that member was removed from the cluster.
    #[must_use]
    pub(crate) fn refuses(&self, id: NodeId) -> bool {
        self.peers.roster.is_removed(id)
    }

    /// Whether it dials `id`.
    #[must_use]
    pub(crate) fn dials(&self, id: NodeId) -> bool {
        let Peers { roster, configured, .. } = &self.peers;
        roster.may_dial(id) && (configured.contains(&id) || !roster.urls_of(id).is_empty())
    }

    /// Returns the URLs at which it would dial `id`.
    pub(crate) fn urls_of(&self, id: NodeId) -> Vec<String> {
        self.peers.roster.urls_of(id)
    }

    /// Returns the peers to dial that it has heard of since the previous call. Some of them may be known already.
    pub(crate) fn take_new_peers(&mut self) -> Vec<NodeId> {
        let mut new = std::mem::take(&mut self.peers.new);
        new.retain(|id| self.dials(*id));
        new
    }

    /// Returns the peer URLs that it announces in a hello.
    pub(crate) fn announced_urls(&self) -> Vec<String> {
        self.peers.roster.own_urls(&self.own_record().peer_urls)
    }

    /// Receives the hello of `from`, which announces `urls`. Returns whether it accepts the stream.
    pub(crate) fn admit(&mut self, from: NodeId, urls: &[String]) -> bool {
        self.peers.new.push(from);
        self.peers.roster.admit(from, urls)
    }
}
