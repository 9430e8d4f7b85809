//! The state that begins and ends with this member's leadership.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Replica;
use super::bottleneck::{Bottleneck, Workload};
use super::compactor::HistoryReports;
use super::deferred::Deferred;
use super::exclusion::Exclusions;
use super::io::Output;
use super::keep_alive::KeepAlives;
use super::lease_log::LeaseLog;
use super::offer::UnsyncedWrites;
use super::priority::Volunteers;
use super::snapshot::SnapshotSender;
use super::space::Reports;
use crate::{Instant, LogIndex, NodeId};

/// A replica has this value if and only if it leads. Add state here if no later leadership may see it.
#[derive(Clone, Debug, Default)]
pub(super) struct Leading {
    pub(super) bottleneck: Option<Bottleneck>,
    pub(super) workload: Workload,
    pub(super) deferred: Deferred,
    pub(super) unsynced: UnsyncedWrites,
    pub(super) keep_alives: KeepAlives,
    pub(super) lease_log: LeaseLog,
    pub(super) exclusions: Exclusions,
    pub(super) volunteers: Volunteers,
    pub(super) reports: Reports,
    pub(super) history_reports: HistoryReports,
    /// The outgoing snapshot transfers, keyed by the receiving follower.
    pub(super) senders: BTreeMap<NodeId, SnapshotSender>,
}

crate::at_rest! {
    Leading {
        temporary: bottleneck, senders;
        parts: deferred, unsynced, keep_alives, lease_log, exclusions, reports;
        lasting: workload, volunteers, history_reports;
    }
}

impl Leading {
    pub(super) fn deadline(&self, applied: LogIndex) -> Instant {
        self.senders.values().map(SnapshotSender::deadline).fold(self.keep_alives.deadline(applied), Instant::min)
    }
}

impl Replica {
    /// Begins or ends the leadership if the role in `self.status` calls for that.
    pub(super) fn follow_role(&mut self, out: &mut Vec<Output>) {
        if self.leads() == self.leading.is_some() {
            return;
        }
        self.pace.restart();
        match self.leading.take() {
            Some(leading) => self.end_leadership(*leading, out),
            None => {
                self.leading = Some(Box::new(Leading { bottleneck: self.inherit_bottleneck(), ..Leading::default() }))
            }
        }
    }

    /// Serves those that wait for the former leader. The rest of its state needs no cleanup.
    fn end_leadership(&mut self, Leading { deferred, keep_alives, senders, .. }: Leading, out: &mut Vec<Output>) {
        self.leases.demote();
        self.keep_for_next_leader(deferred, out);
        self.decline_keep_alives(keep_alives, out);
        self.reads.requeue_outstanding();
        for (requester, request) in self.reads.take_leader_requests() {
            self.decline(requester, request, out);
        }
        self.cancel_snapshots(senders, out);
    }
}
