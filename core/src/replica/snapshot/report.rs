//! Reports on snapshot transfers, for logs and metrics.

use alloc::vec::Vec;
use core::time::Duration;

use crate::replica::io::Output;
use crate::{Instant, LogIndex, NodeId};

/// The shortest time between two reports that a transfer is running.
const INTERVAL: Duration = Duration::from_secs(5);

/// The state of a snapshot transfer, as one of its sides sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferReport {
    /// The other side.
    pub peer: NodeId,
    /// Whether this member is the sender.
    pub is_outgoing: bool,
    /// The last log index that the snapshot includes. The sender knows it once it has read the first rows.
    pub index: Option<LogIndex>,
    /// The size of the rows that have arrived.
    pub bytes: u64,
    /// The time since the start.
    pub took: Duration,
    /// The occasion of the report.
    pub stage: TransferStage,
}

/// The occasion of a [`TransferReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferStage {
    /// The transfer has started.
    Started,
    /// The transfer continues.
    Running,
    /// The follower has the snapshot's state.
    Finished,
    /// The transfer was given up for this reason.
    Failed(&'static str),
}

/// Produces the reports on one transfer.
#[derive(Clone, Debug)]
pub(super) struct Reporter {
    peer: NodeId,
    is_outgoing: bool,
    pub(super) index: Option<LogIndex>,
    bytes: u64,
    began: Instant,
    reported: Instant,
}

impl Reporter {
    pub(super) fn sending(peer: NodeId, now: Instant) -> Self {
        Self { peer, is_outgoing: true, index: None, bytes: 0, began: now, reported: now }
    }

    pub(super) fn receiving(peer: NodeId, index: LogIndex, now: Instant) -> Self {
        Self { is_outgoing: false, index: Some(index), ..Self::sending(peer, now) }
    }

    pub(super) fn report(&self, stage: TransferStage, now: Instant) -> Output {
        let Self { peer, is_outgoing, index, bytes, began, .. } = *self;
        Output::Transfer(TransferReport { peer, is_outgoing, index, bytes, took: now.since(began), stage })
    }

    /// Counts `bytes` more, and reports the progress if that is due.
    pub(super) fn advance(&mut self, bytes: u64, now: Instant, out: &mut Vec<Output>) {
        self.bytes += bytes;
        if now >= self.reported + INTERVAL {
            self.reported = now;
            out.push(self.report(TransferStage::Running, now));
        }
    }
}
