//! Finds out which program each member runs, and whether it is alive.
//!
//! Followers exchange no Raft messages, so the adapter asks every member for its version twice per election timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::{Instant, NodeId};

use super::Turn;
use super::io::Output;
use crate::peer::{Answer, Program, Question, Version};

/// A member counts as unreachable at its peer URLs after this many failed questions in a row.
const FAILURES_MAX: u32 = 6;

/// The other members, as far as they have shown themselves.
#[derive(Debug)]
pub(super) struct Peers {
    by_id: BTreeMap<NodeId, Peer>,
    /// The time of the next round of questions.
    next_survey: Instant,
    /// The versions that the etcd members reported when there last was one: the cluster's, and the oldest program's.
    versions: Option<(Version, Version)>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The last answer to [`Question::Version`].
    program: Option<Program>,
    /// Whether the last message or answer came from etcd, if there was one.
    is_etcd: Option<bool>,
    /// The time of that message or answer, unless a question has failed since.
    heard: Option<Instant>,
    /// The number of times in a row that [`Question::Version`] has failed.
    failures: u32,
}

impl Peers {
    pub(super) fn new(now: Instant) -> Self {
        Self { by_id: BTreeMap::new(), next_survey: now, versions: None }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.next_survey
    }

    /// Makes the next round of questions due at `now`.
    pub(super) fn survey_soon(&mut self, now: Instant) {
        self.next_survey = now;
    }

    /// Asks all members for their version if that is due, and forgets removed members.
    pub(super) fn survey(&mut self, turn: &mut Turn<'_>) {
        if turn.now < self.next_survey {
            return;
        }
        let replica = turn.replica();
        self.next_survey = turn.now + replica.config().raft.election_timeout / 2;
        let configured = replica.status().config.members().map(|(id, _)| id);
        // A member that is catching up may know the leader only from its messages.
        let mut ids: BTreeSet<NodeId> = configured.chain(self.by_id.keys().copied()).collect();
        ids.retain(|id| *id != turn.own() && !replica.members().is_removed(*id));
        self.by_id.retain(|id, _| ids.contains(id));
        turn.out.extend(ids.into_iter().map(|to| Output::Ask { to, question: Question::Version }));
    }

    /// Handles the result of [`Question::Version`].
    pub(super) fn answered(&mut self, from: NodeId, answer: Option<Answer>, now: Instant) {
        let peer = self.by_id.entry(from).or_default();
        let Some(Answer::Version(program)) = answer else {
            return (peer.heard, peer.failures) = (None, peer.failures.saturating_add(1));
        };
        let is_etcd = Some(matches!(program, Program::Etcd { .. }));
        *peer = Peer { program: Some(program), is_etcd, heard: Some(now), failures: 0 };
        let etcds = self.by_id.values().filter_map(|peer| match peer.program? {
            Program::Etcd { server, cluster } => Some((cluster, server)),
            Program::Quorate { .. } => None,
        });
        // An etcd that lags reports an earlier version of the cluster.
        let cluster = etcds.clone().filter_map(|(cluster, _)| cluster).max().filter(|it| it.is_followed());
        self.versions = cluster.zip(etcds.map(|(_, server)| server).min()).or(self.versions);
    }

    pub(super) fn heard_etcd(&mut self, from: NodeId, now: Instant) {
        let peer = self.by_id.entry(from).or_default();
        (peer.is_etcd, peer.heard) = (Some(true), Some(now));
    }

    pub(super) fn heard_quorate(&mut self, from: NodeId, now: Instant) {
        let peer = self.by_id.entry(from).or_default();
        (peer.is_etcd, peer.heard) = (Some(false), Some(now));
    }

    /// Returns whether messages to `id` must use etcd's protocol.
    pub(super) fn is_etcd(&self, id: NodeId) -> bool {
        self.by_id.get(&id).is_some_and(|peer| peer.is_etcd == Some(true))
    }

    /// Returns whether `id` ran Quorate when it was last heard.
    pub(super) fn is_quorate(&self, id: NodeId) -> bool {
        self.by_id.get(&id).is_some_and(|peer| peer.is_etcd == Some(false))
    }

    /// Returns whether `id` has shown itself within the last `timeout`.
    pub(super) fn is_alive(&self, id: NodeId, now: Instant, timeout: Duration) -> bool {
        self.by_id.get(&id).and_then(|peer| peer.heard).is_some_and(|heard| now < heard + timeout)
    }

    /// Returns whether `id` answers questions at its peer URLs.
    pub(super) fn answers(&self, id: NodeId) -> bool {
        self.by_id.get(&id).is_some_and(|peer| peer.failures < FAILURES_MAX)
    }

    /// Returns the IDs of the members that run etcd and did not fail their last question.
    pub(super) fn etcds(&self) -> impl Iterator<Item = NodeId> {
        self.by_id.iter().filter(|(_, peer)| peer.is_etcd == Some(true) && peer.heard.is_some()).map(|(id, _)| *id)
    }

    pub(super) fn programs(&self) -> impl Iterator<Item = (NodeId, Program)> {
        self.by_id.iter().filter_map(|(id, peer)| Some((*id, peer.program?)))
    }

    pub(super) fn cluster_version(&self) -> Option<Version> {
        self.versions.map(|(cluster, _)| cluster)
    }

    /// Returns the version by whose rules entries are applied, or `None` while no etcd that Quorate can follow has
    /// answered.
    pub(super) fn oldest_etcd(&self) -> Option<Version> {
        self.versions.map(|(_, oldest)| oldest).filter(|it| it.is_followed())
    }
}
