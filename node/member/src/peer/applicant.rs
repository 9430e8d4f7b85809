//! Decides which member of a running cluster a process without a log is.
//!
//! The process is the member that has its peer URLs. Its `--initial-cluster` only names peers to ask, so that list may be
//! incomplete or outdated. No answer can make the start unsafe:
//!
//! - The member starts as *recovering*, with a new incarnation. It never founds a cluster, and it does not vote until a quorum
//!   of the others has readmitted it.
//! - A peer that lags may report a member that has since been removed. IDs are never used again, so the cluster refuses that ID.

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::{ClusterId, Incarnation, NodeId};

use super::inquiry;
use crate::boot::{BootOptions, is_sound_quorum};
use crate::url::Url;

/// The membership that a running cluster reports to a starting member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// This member's ID, which it was given when it was added.
    pub member: NodeId,
    /// The IDs and peer URLs of the other members.
    pub others: Vec<(NodeId, Vec<Url>)>,
    /// The voters, including this member unless it is a learner.
    pub voters: Vec<NodeId>,
    /// The voters of each active configuration, or `None` if the responding member does not know them.
    pub active_configs: Option<Vec<Vec<NodeId>>>,
}

impl Joined {
    /// Returns the membership in `answer`, as `member` sees it.
    #[must_use]
    pub fn new(answer: &pb::MembersResponse, member: NodeId) -> Self {
        let others = answer.members.iter().filter(|other| other.id != member.0);
        Self {
            cluster: ClusterId(answer.cluster_id),
            member,
            others: others.map(|other| (NodeId(other.id), peer_urls(other))).collect(),
            voters: inquiry::voters(answer),
            active_configs: inquiry::active_configs(answer),
        }
    }

    /// Returns the options with which a member without a log joins. They never let it discard an applied state, because one
    /// peer's answer is not enough for that.
    #[must_use]
    pub fn boot_options(&self, incarnation: Incarnation) -> BootOptions {
        let Self { cluster, member, .. } = *self;
        BootOptions { cluster, member, voters: self.voters.clone(), incarnation, joins: true, active_configs: None }
    }

    /// Returns the options with which a member may give up its data, if the `sound` members, which have answered with an intact
    /// log, are a majority of each active configuration.
    #[must_use]
    pub fn confirmed_options(&self, incarnation: Incarnation, sound: &[NodeId]) -> Option<BootOptions> {
        let active_configs = self.active_configs.clone().filter(|configs| is_sound_quorum(configs, sound))?;
        Some(BootOptions { active_configs: Some(active_configs), ..self.boot_options(incarnation) })
    }
}

/// Returns the valid peer URLs in a member's record.
#[must_use]
pub fn peer_urls(record: &pb::Member) -> Vec<Url> {
    record.peer_urls.iter().filter_map(|url| url.parse().ok()).collect()
}

/// Why the answers of the peers do not identify the process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The process was never added, or it was removed.
    #[error("no member has these peer URLs")]
    NotAMember,
    /// The URLs belong to a member with this name, which may still be running.
    #[error("these peer URLs belong to the member {0:?}")]
    OtherName(String),
    /// The peers belong to different clusters, or one of them has missed a change of the URLs.
    #[error("the peers disagree about which member has these peer URLs")]
    Ambiguous,
}

/// The record of the process in a running cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Found<'a> {
    /// The answer that contains the record. It is from a peer with an intact log, if any of those has the record.
    pub answer: &'a pb::MembersResponse,
    /// The record.
    pub record: &'a pb::Member,
}

/// Finds the record that `has_own_urls` in the `answers` of the peers.
///
/// With a `name`, the record must have that name, unless its member has never started. That keeps a process whose flags were
/// copied from another member from taking that member's place.
///
/// # Errors
/// See [`Mismatch`].
pub fn find<'a>(
    answers: &'a [pb::MembersResponse],
    name: Option<&str>,
    has_own_urls: impl Fn(&pb::Member) -> bool,
) -> Result<Found<'a>, Mismatch> {
    let is_removed = |(cluster, id)| answers.iter().any(|it| it.cluster_id == cluster && it.removed.contains(&id));
    let records = answers.iter().flat_map(|answer| answer.members.iter().map(move |record| Found { answer, record }));
    let own: Vec<Found<'_>> = records.filter(|it| has_own_urls(it.record) && !is_removed(it.ids())).collect();
    let found = *own.iter().min_by_key(|it| it.answer.active_configs.is_empty()).ok_or(Mismatch::NotAMember)?;
    if own.iter().any(|it| it.ids() != found.ids()) {
        return Err(Mismatch::Ambiguous);
    }
    let mut names = own.iter().map(|it| it.record.name.as_str()).filter(|it| !it.is_empty());
    match (name, names.clone().next()) {
        (Some(name), Some(other)) if !names.any(|it| it == name) => Err(Mismatch::OtherName(other.to_owned())),
        _ => Ok(found),
    }
}

impl Found<'_> {
    /// Returns whether the process joins this cluster although its flags describe a new one, whose members have the IDs `initial`.
    ///
    /// IDs depend on the cluster's token. If the running cluster has never had any of them, the operator may have chosen another
    /// token in order to replace it. The process then joins only if it has just been added.
    #[must_use]
    pub fn overrides_new_cluster(&self, initial: &[NodeId]) -> bool {
        let pb::MembersResponse { members, removed, active_configs, .. } = self.answer;
        let mut ids = members.iter().map(|member| &member.id).chain(removed);
        let has_same_token = ids.any(|id| initial.contains(&NodeId(*id)));
        !active_configs.is_empty() && (has_same_token || self.record.name.is_empty())
    }

    /// Returns the membership with which the process starts.
    #[must_use]
    pub fn joined(self) -> Joined {
        Joined::new(self.answer, NodeId(self.record.id))
    }

    fn ids(&self) -> (u64, u64) {
        (self.answer.cluster_id, self.record.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the answer of a peer with an intact log. Each member has an ID, a name and a URL.
    fn answer(members: &[(u64, &str, &str)], removed: &[u64]) -> pb::MembersResponse {
        let record = |&(id, name, url): &(u64, &str, &str)| pb::Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            ..pb::Member::default()
        };
        pb::MembersResponse {
            cluster_id: 0xc1,
            members: members.iter().map(record).collect(),
            active_configs: vec![pb::Voters { ids: vec![1] }],
            removed: removed.to_vec(),
            is_excluded: false,
        }
    }

    fn own_id(answers: &[pb::MembersResponse], name: Option<&str>) -> Result<u64, Mismatch> {
        find(answers, name, |record| record.peer_urls == ["own"]).map(|found| found.record.id)
    }

    #[test]
    fn a_peer_that_lags_does_not_bring_back_a_removed_member() {
        let before = answer(&[(1, "a", "a"), (2, "b", "own")], &[]);
        let removed = answer(&[(1, "a", "a")], &[2]);
        let added_again = answer(&[(1, "a", "a"), (3, "", "own")], &[2]);
        assert_eq!(own_id(&[before.clone(), removed.clone()], None), Err(Mismatch::NotAMember));
        assert_eq!(own_id(&[before, removed, added_again], Some("c")), Ok(3));
    }

    #[test]
    fn another_cluster_counts_only_if_it_has_the_same_urls() {
        let ours = answer(&[(2, "b", "own")], &[]);
        let other = |url| pb::MembersResponse { cluster_id: 0xc2, ..answer(&[(5, "e", url)], &[2]) };
        assert_eq!(own_id(&[other("e"), ours.clone()], None), Ok(2));
        assert_eq!(own_id(&[other("own"), ours], None), Err(Mismatch::Ambiguous));
    }

    #[test]
    fn a_process_does_not_take_the_place_of_a_member_with_another_name() {
        let answers = [answer(&[(2, "", "own")], &[]), answer(&[(2, "b", "own")], &[])];
        assert_eq!(own_id(&answers, Some("c")), Err(Mismatch::OtherName("b".to_owned())));
        assert_eq!([own_id(&answers, Some("b")), own_id(&answers, None)], [Ok(2), Ok(2)]);
    }

    #[test]
    fn another_token_founds_another_cluster_unless_the_member_was_just_added() {
        let joins = |answer: pb::MembersResponse, initial| {
            find(&[answer], None, |_| true).unwrap().overrides_new_cluster(&[NodeId(initial)])
        };
        let running = answer(&[(2, "b", "own")], &[1]);
        assert_eq!([1, 2, 9].map(|initial| joins(running.clone(), initial)), [true, true, false]);
        assert!(joins(answer(&[(2, "", "own")], &[]), 9));
        assert!(!joins(pb::MembersResponse { active_configs: Vec::new(), ..running }, 2), "the peer is recovering too");
    }
}
