//! Counts of the replication messages, for the statistics of the v2 API.

use alloc::collections::BTreeMap;

use super::Replica;
use crate::NodeId;
use crate::raft::Body;

/// The append messages that this process has sent and received, and the answers to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The appends that this member sent as the leader.
    pub sent: u64,
    /// The appends that this member received.
    pub received: u64,
    /// The number of acceptances and refusals from each follower.
    pub answers: BTreeMap<NodeId, (u64, u64)>,
}

impl Traffic {
    pub(super) fn count_sent(&mut self, body: &Body) {
        self.sent += u64::from(matches!(body, Body::Append { .. }));
    }

    pub(super) fn count_received(&mut self, from: NodeId, body: &Body) {
        match body {
            Body::Append { .. } => self.received += 1,
            Body::Accepted { .. } => self.answers.entry(from).or_default().0 += 1,
            Body::Refused { .. } => self.answers.entry(from).or_default().1 += 1,
            _ => {}
        }
    }
}

impl Replica {
    /// Returns the counts of replication messages since this process started.
    #[must_use]
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }
}
