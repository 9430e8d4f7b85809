//! The followers' part in the leader's decision to discard history: their capacities, and their retentions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use super::{Capacity, Schedule};
use crate::replica::io::Output;
use crate::replica::{PeerMessage, Replica};
use crate::{FeatureLevel, Instant, NodeId};

/// The lowest feature level at which a [`HistoryMessage`] may be sent unasked.
const LEVEL: FeatureLevel = FeatureLevel(11);

/// A capacity expires after this many ticks, plus the usual lifetime of a report about space.
const CAPACITY_TICKS: u32 = 2;
/// A follower repeats [`HistoryMessage::HasRetention`] at this interval.
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);
/// The leader respects a follower's retention for this long, which also covers a restart of that follower.
const RETENTION_TTL: Duration = Duration::from_mins(10);

/// A message about the room for history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HistoryMessage {
    /// The capacity of a follower that has too much history, or was asked.
    Capacity(Capacity),
    /// Asks a follower that lacks room for its capacity. Its own state may be too old to show the cause, or the feature level.
    WantCapacity,
    /// The follower's flags set a retention, so no history may give way, even if the leader's flags set none.
    HasRetention,
}

/// The leader's knowledge of its followers.
#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct HistoryReports {
    /// The latest capacities, each with its expiry.
    capacities: BTreeMap<NodeId, (Capacity, Instant)>,
    /// When the latest [`HistoryMessage::HasRetention`] expires.
    retention_expiry: Instant,
}

impl Replica {
    /// Handles [`PeerMessage::History`].
    pub(in crate::replica) fn on_history_message(
        &mut self,
        from: NodeId,
        message: HistoryMessage,
        out: &mut Vec<Output>,
    ) {
        let expiry = self.now + self.space_ttl() + Schedule::of(None).sampling * CAPACITY_TICKS;
        let is_voter = self.membership.records.get(from).is_none_or(|member| !member.is_learner);
        match (message, self.leading.as_mut().map(|leading| &mut leading.history_reports)) {
            (HistoryMessage::WantCapacity, _) => {
                let message = PeerMessage::History(HistoryMessage::Capacity(self.capacity()));
                out.push(Output::Send { to: from, message });
            }
            // No quorum needs a learner, so its lack of room must not cost the others their history.
            (HistoryMessage::Capacity(capacity), Some(reports)) if is_voter => {
                reports.capacities.insert(from, (capacity, expiry));
            }
            (HistoryMessage::HasRetention, Some(reports)) => reports.retention_expiry = self.now + RETENTION_TTL,
            (HistoryMessage::Capacity(_) | HistoryMessage::HasRetention, _) => {}
        }
    }

    /// Tells the leader about the retention in this member's flags, if that is due. It does so during an override too,
    /// which may end at any time.
    pub(super) fn report_retention(&mut self, out: &mut Vec<Output>) {
        if self.config.auto_compaction.is_none() {
            return;
        }
        // The first report to a new leader may be lost while the streams open.
        let is_leader_new = self.now < self.leader_since + self.space_ttl();
        let interval = if is_leader_new { self.config.raft.heartbeat } else { RETENTION_INTERVAL };
        let is_due = self.compactor.retention_reported.is_none_or(|at| self.now >= at + interval);
        if let Some(to) = self.remote_leader().filter(|_| is_due && self.level.active() >= LEVEL) {
            self.compactor.retention_reported = Some(self.now);
            out.push(Output::Send { to, message: PeerMessage::History(HistoryMessage::HasRetention) });
        }
    }

    /// Returns whether this leader must assume that a follower's flags set a retention.
    pub(super) fn may_follower_have_retention(&self) -> bool {
        let is_reported = self.leading.as_ref().is_some_and(|it| self.now < it.history_reports.retention_expiry);
        let is_new = self.now < self.leader_since + self.space_ttl();
        self.compactor.footprint.overrides.retention.is_none() && (is_reported || is_new)
    }

    /// Lets a follower with too much history report its capacity, and the leader ask those that lack room.
    pub(super) fn exchange_capacities(&self, out: &mut Vec<Output>) {
        if self.level.active() < LEVEL {
            return;
        }
        if let Some(to) = self.remote_leader().filter(|_| self.compactor.shortage.is_some()) {
            out.push(Output::Send { to, message: PeerMessage::History(HistoryMessage::Capacity(self.capacity())) });
        } else if let Some(leading) = &self.leading {
            for to in self.peers().into_iter().filter(|peer| leading.reports.contains(*peer)) {
                out.push(Output::Send { to, message: PeerMessage::History(HistoryMessage::WantCapacity) });
            }
        }
    }

    /// Returns the capacities that followers have recently reported to this leader.
    pub(super) fn follower_capacities(&self) -> impl Iterator<Item = (NodeId, Capacity)> {
        // A follower may not have applied the quota that overrides its flag yet.
        let uses_flags = self.compactor.footprint.overrides.quota.is_none();
        let reports = self.leading.iter().flat_map(|leading| &leading.history_reports.capacities);
        reports.filter(|(_, (_, expiry))| self.now < *expiry).map(move |(member, (capacity, _))| {
            (*member, Capacity { quota_bytes: capacity.quota_bytes.filter(|_| uses_flags), ..*capacity })
        })
    }
}
