//! A process's knowledge of its peers. The decisions are those of `quorate_member::peer`.

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::raft::Raft;
use quorate_core::store::Members;
use quorate_core::{LogIndex, NodeId};
use quorate_member::peer::link::Contact;
use quorate_member::peer::place::Marks;
use quorate_member::peer::roster::{Circumstances, Roster};
use quorate_member::peer::seat::Objection;
use quorate_member::peer::{Identity, inquiry};

use super::Process;

/// The peers of a process.
pub(super) struct Peers {
    pub(super) roster: Roster,
    /// The members whose URLs come from the flags, or from the answer with which the member joined.
    configured: Vec<NodeId>,
    /// The members that the transport has not been told about.
    new: Vec<NodeId>,
    /// Whether a membership or a hello may have changed the roster's progress.
    has_progress: bool,
    /// The incarnation about which the process asks if its state is lost.
    incarnation: pb::MemberIncarnation,
}

/// Returns the identity that the owner of `raft` presents to its peers.
pub(super) fn identity(raft: &Raft) -> Identity {
    let own = raft.identity();
    Identity { cluster: own.cluster, member: own.member, incarnation: own.incarnation }
}

impl Peers {
    /// Returns the peers of a process that starts with `raft`, and whose applied state lists `members`.
    pub(super) fn new(
        raft: &Raft,
        mut roster: Roster,
        members: &Members,
        configured: Vec<NodeId>,
        removed: &[NodeId],
    ) -> Self {
        for id in removed {
            roster.remove(*id);
        }
        let mut peers = Self {
            roster,
            new: configured.clone(),
            has_progress: false,
            configured,
            incarnation: inquiry::own_incarnation(raft),
        };
        peers.record(members);
        peers
    }

    /// Replaces the membership.
    pub(super) fn record(&mut self, members: &Members) {
        self.roster.record(members.iter());
        self.new.extend(self.roster.members());
        self.has_progress = true;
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

    pub(crate) fn roster(&mut self) -> &mut Roster {
        self.peers.has_progress = true;
        &mut self.peers.roster
    }

    /// Returns the commit index as far as a server's transport can see it.
    pub(crate) fn known_commit(&self) -> LogIndex {
        self.status.raft.commit.max(self.published.applied)
    }

    /// Returns its hello for `to`. `dialled` is the URL if this process has dialled.
    pub(crate) fn hello(&self, to: NodeId, dialled: Option<&str>) -> pb::Hello {
        self.peers.roster.hello(to, dialled, self.known_commit())
    }

    /// Receives the hello of a process that has dialled it. `contact` describes its link with that member.
    pub(crate) fn admit(&mut self, hello: &pb::Hello, contact: Contact) -> Result<(), Objection> {
        let commit = self.known_commit();
        self.roster().admit(hello, Circumstances { commit, contact })?;
        self.peers.new.push(NodeId(hello.member_id));
        Ok(())
    }

    /// Receives the hello of the process that it has dialled at `url`.
    pub(crate) fn answered(&mut self, url: &str, hello: &pb::Hello, contact: Contact) -> Result<(), Objection> {
        let commit = self.known_commit();
        self.roster().answered(url, hello, Circumstances { commit, contact })
    }

    /// Tells the replica where the member moves, and returns the marks to store.
    pub(crate) fn follow_place(&mut self) -> Option<Marks> {
        let progress = std::mem::take(&mut self.peers.has_progress).then(|| self.peers.roster.progress())??;
        self.driver.move_to(progress.destination);
        Some(progress.marks)
    }
}
