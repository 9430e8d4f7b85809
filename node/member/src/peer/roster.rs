//! Decides at which URLs a member dials its peers, and whose streams it accepts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::NodeId;
use quorate_core::request::Member;

/// The peers that a process has heard of.
#[derive(Debug)]
pub struct Roster {
    own: NodeId,
    /// Members that were removed. IDs are never used again.
    removed: BTreeSet<NodeId>,
    /// Each member's peer URLs in the latest membership that this member knows.
    recorded: BTreeMap<NodeId, Vec<String>>,
    /// The peer URLs that each member announced in its latest hello.
    announced: BTreeMap<NodeId, Vec<String>>,
}

impl Roster {
    /// Returns the empty roster of member `own`.
    #[must_use]
    pub fn new(own: NodeId) -> Self {
        Self { own, removed: BTreeSet::new(), recorded: BTreeMap::new(), announced: BTreeMap::new() }
    }

    /// Replaces the membership.
    pub fn record<'a>(&mut self, members: impl Iterator<Item = &'a Member>) {
        self.recorded = members.map(|member| (member.id, member.peer_urls.clone())).collect();
    }

    /// Records the peer URLs that `id` has announced.
    pub fn announce(&mut self, id: NodeId, urls: Vec<String>) {
        self.announced.insert(id, urls);
    }

    /// Returns whether to accept a stream from `from`, whose hello has announced `urls`. Only a removed member is
    /// refused, and it learns of its removal from the refusal.
    ///
    /// Unknown members of the same cluster are accepted, because one of them may be the leader. The peer is also
    /// dialled at the URLs that it announces, because it may have moved since the flags were written or since the
    /// last entry that this member applied. If replies did not reach a leader that has moved, this member could never
    /// apply another entry.
    #[must_use]
    pub fn admit(&mut self, from: NodeId, urls: &[String]) -> bool {
        let is_admitted = !self.is_removed(from);
        if is_admitted {
            self.announce(from, urls.to_vec());
        }
        is_admitted
    }

    /// Records that `id` was removed from the cluster. Returns `false` if that was known.
    pub fn remove(&mut self, id: NodeId) -> bool {
        self.announced.remove(&id);
        self.removed.insert(id)
    }

    /// Returns whether `id` was removed from the cluster.
    #[must_use]
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns whether this member opens streams to `id` if it knows a URL.
    #[must_use]
    pub fn may_dial(&self, id: NodeId) -> bool {
        id != self.own && !self.is_removed(id)
    }

    /// Returns the URLs at which to dial `id`: those in the membership, and then those that it has announced.
    #[must_use]
    pub fn urls_of(&self, id: NodeId) -> Vec<String> {
        self.recorded_and(id, self.announced.get(&id).map_or(&[], Vec::as_slice))
    }

    /// Returns the URLs that this member announces: those in the membership, and then those in its flags, which may be
    /// newer.
    #[must_use]
    pub fn own_urls(&self, configured: &[String]) -> Vec<String> {
        self.recorded_and(self.own, configured)
    }

    /// Returns the URLs of `id` in the membership, followed by any additional URLs in `more`.
    fn recorded_and(&self, id: NodeId, more: &[String]) -> Vec<String> {
        let recorded = self.recorded.get(&id).map_or(&[][..], Vec::as_slice);
        let others = more.iter().filter(|url| !recorded.contains(url));
        recorded.iter().chain(others).cloned().collect()
    }
}
